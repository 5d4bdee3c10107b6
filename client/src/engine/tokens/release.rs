//! Gives tokens up: after a recall, and when the session ends. See `namenode/CONSISTENCY.md`, section 16.3.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::internal::tokens::{Token, TokenMode};
use dfs_rpc::Moment;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{EVERYTHING, Link, OPEN_MAX};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::turn::{DELAY_MAX, TURN_POLL};

/// Makes the kernel write back and drop the pages of a range.
pub type DropPages = Box<dyn Fn(InodeId, Range<u64>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Marks the file as shared at once. The future ends when another mount can have `wanted`.
pub(super) fn release(client: Arc<Client>, inode: InodeId, wanted: Token) -> impl Future<Output = ()> {
    let releasing = client.tokens.state.lock().share(inode).releasing.clone();
    async move {
        let (_alone, tokens, end) = (releasing.lock().await, &client.tokens, Instant::now() + DELAY_MAX);
        while Instant::now() < end
            && tokens.with_held(inode, |held| held.is_in_turn(wanted, Instant::now())) == Some(true)
        {
            sleep(TURN_POLL).await;
        }
        tokens.with_held(inode, |held| held.yield_to(wanted));
        let file = client.files.get(inode);
        if let Some(file) = &file {
            let calls = std::mem::take(&mut *file.calls.lock());
            calls.close();
            calls.wait().await;
        }
        if let Some(drop_pages) = tokens.drop_pages.get().filter(|_| wanted.mode == TokenMode::Write) {
            client.watch.lent.take_back(&[inode]).await;
            drop_pages(inode, wanted.start..wanted.end).await;
        }
        let Some(file) = file else { return };
        let mut stored = client.end_journal(&file, Deadline::NEVER).await;
        if !file.inner.lock().writes.ranges(wanted.start, wanted.end).is_empty() {
            stored = client.flush(&file, Deadline::NEVER).await;
        }
        if let Err(error) = stored {
            // The data has left the buffer, and the file's descriptors report that.
            debug!(%inode, %error, "failed to store a file before releasing its token");
        }
    }
}

/// The session has ended, and its tokens with it. Other mounts may have changed any open file.
pub(crate) fn forget_session(client: &Arc<Client>) {
    let mut state = client.tokens.state.lock();
    if matches!(state.link, Link::Unused) {
        return;
    }
    state.set_link(Link::Down);
    state.shared.values_mut().for_each(|file| file.held.yield_to(EVERYTHING));
    drop(state);
    for inode in client.files.open_inodes().into_iter().filter(|inode| inode.snapshot().is_none()) {
        tokio::spawn(release(client.clone(), inode, EVERYTHING));
    }
}

/// Called every second. Forgets the files that are no longer used, and gives up contended ones before the lease ends.
pub(crate) fn look_after(client: &Arc<Client>) {
    let is_expiring = client.sessions.current().is_some_and(|session| session.lease_left() <= Duration::from_secs(1));
    let inodes: Vec<_> = client.tokens.state.lock().shared.keys().copied().collect();
    for inode in inodes {
        let is_open = client.holding.is_opening(inode) || client.holds(inode) || client.holding.is_untold(inode);
        let (mut state, now) = (client.tokens.state.lock(), Moment::now());
        let Some(file) = state.shared.get_mut(&inode).filter(|file| Arc::strong_count(&file.releasing) == 1) else {
            continue;
        };
        if is_open {
            file.used = now;
        }
        if now.since(file.used) > 2 * OPEN_MAX {
            state.shared.remove(&inode);
        } else if is_expiring && file.held.is_contended {
            drop(state);
            tokio::spawn(release(client.clone(), inode, EVERYTHING));
        }
    }
}
