//! The checks of a rename that group 0 cannot make, because they concern the targets of the junctions that it moves.

use dfs_proto::internal::groups::GroupId;
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name};

use super::removal::WRITE;
use crate::api::dfs::Dfs;
use crate::api::history::protection;
use crate::error::{Error, Result};

impl Dfs {
    /// Whether the move of this entry to the directory `to` needs [`Dfs::require_movable`]. It sends no request.
    pub(crate) fn may_move_junction(&self, (parent, name): (InodeId, &Name), to: InodeId) -> bool {
        self.is_routing()
            && GroupId::of_inode(parent).is_first()
            && (self.knows_groups() || parent != to)
            && self.client.private.entry(parent, name).is_none_or(|attr| attr.kind == FileKind::Directory)
    }

    pub(crate) async fn require_movable(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, &Name),
        to: InodeId,
    ) -> Result<()> {
        if !self.knows_groups() && self.client.session(self.client.deadline()).await?.is_governed() {
            self.refresh_groups().await?;
        }
        if !self.knows_groups() {
            return Ok(());
        }
        let Some(moved) = unless_refused(self.client.lookup(caller, parent, name).await)? else { return Ok(()) };
        match self.target_behind(moved.inode).await? {
            _ if moved.inode.snapshot().is_some() => return Ok(()),
            Some(target) if caller.uid != 0 => {
                self.require_removable(caller, parent, target).await?;
                if parent != to {
                    self.access(caller, target, WRITE).await?;
                }
            }
            // A directory with two links has no subdirectory.
            None if moved.kind != FileKind::Directory || moved.nlink == 2 => return Ok(()),
            _ => {}
        }
        let viewer = if self.is_confined().await? { caller.clone() } else { Caller::ROOT };
        let junctions = unless_refused(self.junctions_below(&viewer, moved.inode).await)?.unwrap_or_default();
        let targets: Vec<_> = junctions.iter().map(|junction| junction.id.target()).collect();
        if !protection::of_files(self, &Caller::ROOT, &targets).await?.is_empty() {
            let text = "the directory contains locked files; `dfs retain list` shows them";
            return Err(Error::new(ErrorKind::NotPermitted, text));
        }
        if parent == to || junctions.is_empty() {
            return Ok(());
        }
        self.require_same_policy(&junctions, parent, to).await
    }
}

/// The rename itself reports refusals, in their usual order.
fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind.retryable() => Err(error),
        result => Ok(result.ok()),
    }
}
