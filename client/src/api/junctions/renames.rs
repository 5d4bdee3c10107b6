//! The checks of a rename that group 0 cannot make, because they concern the targets of the junctions that it moves.

use dfs_proto::attr::mode_bits::STICKY;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::MAPPED_RENAME;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name};

use super::removal::WRITE;
use crate::api::dfs::Dfs;
use crate::boxed::Boxed;
use crate::error::{Error, Result};

impl Dfs {
    /// Whether the move of this entry needs [`Dfs::require_movable`]. It sends no request.
    pub(crate) fn may_move_junction(&self, (parent, name): (InodeId, &Name)) -> bool {
        self.is_routing()
            && GroupId::of_inode(parent).is_first()
            && self.client.delegated.entry(parent, name).is_none_or(|attr| self.may_hold_junction(&attr))
    }

    /// A directory with two links has no subdirectory.
    fn may_hold_junction(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Directory && (attr.nlink != 2 || self.may_be_stub(attr.inode))
    }

    pub(crate) fn require_movable<'a>(
        &'a self,
        caller: &'a Caller,
        (parent, name): (InodeId, &'a Name),
        to: InodeId,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            // The first junction makes all sessions governed.
            if !self.knows_groups() && self.client.session(self.client.deadline()).await?.has_domains() {
                self.refresh_groups().await?;
            }
            if !self.knows_groups() {
                return Ok(());
            }
            let Some(moved) = unless_refused(self.client.lookup(caller, parent, name).await)? else { return Ok(()) };
            match self.target_behind(moved.inode).await? {
                _ if moved.inode.snapshot().is_some() => return Ok(()),
                Some(target) if self.client.key.caller(caller).uid != 0 => {
                    if self.scope().await?.users.map_uid(0) != 0
                        && (parent != to || self.getattr(caller, parent).await?.mode & STICKY != 0)
                    {
                        return Err(Error::new(ErrorKind::NotPermitted, MAPPED_RENAME));
                    }
                    self.require_removable(caller, parent, target).await?;
                    if parent != to {
                        self.access(caller, target, WRITE).await?;
                    }
                }
                None if !self.may_hold_junction(&moved) => return Ok(()),
                _ => {}
            }
            if self.has_locked_junction(caller, moved.inode).await? {
                let text = "the directory contains locked files; `dfs retain list` shows them";
                return Err(Error::new(ErrorKind::NotPermitted, text));
            }
            Ok(())
        })
    }

    /// Whether a junction at or below this entry of group 0 has a locked file.
    pub async fn has_locked_junction(&self, caller: &Caller, top: InodeId) -> Result<bool> {
        let viewer = if self.scope().await?.users.map_uid(0) != 0 { caller.clone() } else { Caller::ROOT };
        let junctions = unless_refused(self.junctions_below(&viewer, top).await)?.unwrap_or_default();
        if junctions.iter().any(|junction| junction.path.is_none()) {
            let text = "permission denied: this key cannot check a junction in the directory for locked files";
            return Err(Error::new(ErrorKind::AccessDenied, text));
        }
        let targets: Vec<_> = junctions.iter().map(|junction| junction.id.target()).collect();
        Ok(!self.file_protections(&viewer, &targets).await?.is_empty())
    }
}

/// The rename itself reports refusals, in their usual order.
fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind.retryable() => Err(error),
        result => Ok(result.ok()),
    }
}
