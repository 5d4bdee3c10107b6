//! Where a caller sees a directory or its snapshot.

use dfs_proto::{Caller, ErrorKind, InodeId, Name, SnapshotId};

use crate::machine::links::{self, Link};
use crate::machine::past::Past;
use crate::machine::permission::{self, EXECUTE};
use crate::machine::tx::{Failure, refuse};
use crate::state::rows;
use crate::state::view::{Fault, View};

/// A caller, after the key's user mapping, and the directory at which its paths begin.
#[derive(Clone, Copy)]
pub(crate) struct Viewer<'a> {
    pub root: InodeId,
    pub caller: &'a Caller,
}

impl Viewer<'_> {
    /// The names that lead to a directory, if the caller may search it and all above it.
    pub fn path(&self, view: &dyn View, directory: InodeId) -> Result<Option<Vec<Name>>, Fault> {
        let Some(links) = below(view, self.root, directory)? else { return Ok(None) };
        for passed in links.iter().map(|(parent, _)| *parent).chain([directory]) {
            if !self.may(view, passed, EXECUTE)? {
                return Ok(None);
            }
        }
        Ok(Some(links.into_iter().map(|(_, name)| name).collect()))
    }

    /// As `path`, for the root of a snapshot. The snapshot supplies the directories that have been removed. Their last
    /// permissions are unknown and may have been stricter, so only root and the owner see a removed root.
    pub fn path_of_root(
        &self,
        view: &dyn View,
        mut directory: InodeId,
        snapshot: SnapshotId,
    ) -> Result<Option<Vec<Name>>, Fault> {
        let (past, mut removed) = (Past::at(view, snapshot)?, Vec::new());
        let is_owner = rows::inode(&past, directory)?.is_some_and(|row| [0, row.uid].contains(&self.caller.uid));
        let mut then = links::path(&past, directory)?.unwrap_or_default();
        while links::path(view, directory)?.is_none() {
            let (Some((parent, name)), true) = (then.pop(), is_owner && self.may(&past, directory, EXECUTE)?) else {
                return Ok(None);
            };
            removed.push(name);
            directory = parent;
        }
        Ok(self.path(view, directory)?.map(|anchor| anchor.into_iter().chain(removed.into_iter().rev()).collect()))
    }

    /// Only directories are restricted, so that a caller who names a file learns that it is not a directory.
    pub fn may(&self, view: &dyn View, directory: InodeId, access: u8) -> Result<bool, Fault> {
        let Some(row) = rows::inode(view, directory)? else { return Ok(false) };
        Ok(!row.is_directory() || permission::allows(view, directory, &row, self.caller, access)?)
    }
}

/// The names that lead from `top` to a directory, if that is `top` or lies below it.
pub(crate) fn below(view: &dyn View, top: InodeId, directory: InodeId) -> Result<Option<Vec<Link>>, Fault> {
    let Some(mut links) = links::path(view, directory)? else { return Ok(None) };
    let start = links.iter().map(|(parent, _)| *parent).chain([directory]).position(|passed| passed == top);
    Ok(start.map(|start| links.split_off(start)))
}

pub(crate) fn joined<'a>(names: impl IntoIterator<Item = &'a Name>) -> Vec<u8> {
    names.into_iter().map(Name::as_bytes).collect::<Vec<_>>().join(&b'/')
}

pub(crate) fn denied(directory: InodeId) -> Failure {
    refuse(ErrorKind::AccessDenied, format!("directory {directory} was removed, or the caller has no access to it"))
}
