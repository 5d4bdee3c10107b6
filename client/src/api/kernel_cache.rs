//! Lets a mount's kernel cache attributes and names, and invalidates them again.

use std::time::Duration;

use dfs_proto::{Attr, InodeId, Name};

use crate::api::dfs::Dfs;
use crate::engine::kernel_cache::{Mark, TakeBack};

impl Dfs {
    /// Whom to ask to forget what was lent. Nothing is lent before; can be set once.
    pub fn set_take_back(&self, take_back: TakeBack) {
        // The first one stays.
        let _ = self.client.watch.lent.take_back.set(take_back);
    }

    /// Returns when attributes that were lent of the inode are believed no more: something has changed them without a
    /// request of the one to whom they were lent.
    pub async fn take_back(&self, inode: InodeId) {
        self.client.watch.lent.take_back(&[inode]).await;
    }

    /// Before a question: to tell later what has changed since.
    pub fn mark(&self) -> Mark {
        Mark(self.client.watch.asked())
    }

    /// Whether attributes in the answer to a question that was asked after `since` are the latest, as far as this
    /// client was told.
    pub fn is_latest(&self, attr: &Attr, since: Mark) -> bool {
        self.client.is_latest(attr, since)
    }

    /// For how long from now on, `at_most`, attributes that this client has just answered may be believed: zero if they
    /// are not the latest any more, or nobody tells this client of changes.
    pub fn lend(&self, attr: &Attr, at_most: Duration) -> Duration {
        self.client.lend(attr, at_most)
    }

    /// As `lend`, that the name, which was just looked up, leads to this inode; only in private directories, and of
    /// directories that are looked up all the time. No longer than `usual`, but up to half a second in a private
    /// directory of which hundreds of names have just been lent.
    pub fn lend_name(&self, parent: InodeId, name: &Name, attr: &Attr, usual: Duration) -> Duration {
        self.client.lend_name(parent, name, attr, usual)
    }

    /// As `lend`, of a name that was listed; only in private directories, and to programs that look at what they
    /// list.
    pub fn lend_listed_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Duration {
        self.client.lend_listed_name(parent, name, attr, at_most)
    }
}
