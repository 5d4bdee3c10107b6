//! Keeps the source of a move between groups until its copy is stored. A mount sees only the copy and the removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name};
use parking_lot::Mutex;
use tracing::warn;

use crate::api::dfs::Dfs;
use crate::api::time::ClusterTime;
use crate::boxed::Boxed;
use crate::error::{Error, Result};

/// Bounds the memory. Inode numbers that differ by a multiple of this prime share a bit, which only causes a needless wait.
const BITS: u64 = 4_194_301;

/// The entries of which a program may have made a copy through this client.
#[derive(Default)]
pub(in crate::api) struct Sources(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    /// A sparse bitmap of the inodes that were read.
    read: BTreeMap<u64, u64>,
    /// After a refused rename, `mv` copies directories and special files without opening them.
    has_refused_rename: bool,
    /// An earlier worker of the mount may have read any file.
    is_incomplete: bool,
}

fn bit(inode: InodeId) -> (u64, u64) {
    (inode.0 % BITS / 64, 1 << (inode.0 % BITS % 64))
}

impl Seen {
    fn contains(&self, attr: &Attr) -> bool {
        let (word, mask) = bit(attr.inode);
        self.is_incomplete
            || self.has_refused_rename && attr.kind != FileKind::File
            || self.read.get(&word).is_some_and(|bits| bits & mask != 0)
    }
}

impl Dfs {
    fn with_sources<T>(&self, work: impl FnOnce(&mut Seen) -> T) -> Option<T> {
        self.router
            .as_ref()
            .filter(|_| self.client.options.write_behind)
            .map(|router| work(&mut router.sources.0.lock()))
    }

    pub(in crate::api) fn record_source(&self, inode: InodeId) {
        let (word, mask) = bit(inode);
        self.with_sources(|seen| *seen.read.entry(word).or_default() |= mask);
    }

    pub(in crate::api) fn record_refused_rename(&self) {
        self.with_sources(|seen| seen.has_refused_rename = true);
    }

    pub(in crate::api) fn record_unknown_sources(&self) {
        self.with_sources(|seen| seen.is_incomplete = true);
    }

    /// As `at`, once no copy of the entry in another group can be pending or lost.
    pub(in crate::api) fn at_for_removal<'a>(
        &'a self,
        caller: &'a Caller,
        parent: InodeId,
        name: &'a Name,
    ) -> Boxed<'a, Result<&'a Dfs>> {
        Box::pin(async move {
            let dfs = self.at(parent).await?;
            if self.knows_groups() && self.client.options.write_behind {
                Box::pin(self.require_stored_copies(dfs, caller, parent, name)).await?;
            }
            Ok(dfs)
        })
    }

    async fn require_stored_copies(&self, own: &Dfs, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        let entry = own.client.lookup(caller, parent, name).await?;
        if self.with_sources(|seen| seen.contains(&entry)) != Some(true) {
            return Ok(());
        }
        for other in self.group_clients().filter(|client| !Arc::ptr_eq(client, &own.client)) {
            tokio::select! {
                biased;
                stored = other.store_pending() => stored?,
                () = self.await_group_removal(other) => {
                    return Err(Error::new(ErrorKind::Corrupt, "a removed metadata group may have had a copy of the file"));
                }
            }
            if other.time_since_loss().is_some() {
                // The reply says whether an administrator has cleared it.
                other.report_losses().await;
            }
            let Some(since_loss) = other.time_since_loss() else { continue };
            // A lock file or a journal that is newer than the loss was not the source of a lost copy.
            if ClusterTime::read(own).await?.since(entry.crtime) >= since_loss {
                let text = "this mount has lost changes in another metadata group, which may include a copy of the \
                            file; use `dfs rm`, or run `dfs clients --clear-losses`";
                warn!(%name, "refused a removal: {text}");
                return Err(Error::new(ErrorKind::Corrupt, text));
            }
        }
        Ok(())
    }
}
