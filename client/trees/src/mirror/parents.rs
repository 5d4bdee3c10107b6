//! Compares the parents of a mirror's two directories, because a pass does not copy their permissions.

use dfs_client::{AccessAcl, Result};
use dfs_proto::msg::gateway::FilePermissions;
use dfs_proto::{Attr, XattrKinds};

use super::records::Kind;
use super::{Mirror, ROOT, Site};
use crate::diff::xattrs_where;

const SEARCH: u8 = 1;

impl Mirror<'_> {
    /// Whether no pass has run between the two directories, in either direction.
    pub async fn is_new(&self) -> Result<bool> {
        let records = self.target.records().await?;
        let mut passes = [Kind::Sent, Kind::Copy, Kind::Filling].into_iter().flat_map(|kind| records.of_kind(kind));
        Ok(passes.all(|record| record.pass.link != self.link()))
    }

    /// Whether a user whom a parent keeps out of the source may be able to enter the target.
    pub async fn widens_access(&self) -> Result<bool> {
        let (source, target) = (self.source, self.target);
        let mut guards = target.dfs.closed_parents(target.directory).await?;
        // The target gets these permissions.
        guards.push(source.permissions(&source.dfs.getattr(&ROOT, source.directory).await?).await?);
        let is_matched = |parent: &FilePermissions| is_open(parent) || guards.iter().any(|it| is_as_strict(it, parent));
        Ok(!source.dfs.closed_parents(source.directory).await?.iter().all(is_matched))
    }
}

impl Site {
    async fn permissions(&self, directory: &Attr) -> Result<FilePermissions> {
        let acl = xattrs_where(&self.dfs, &ROOT, directory, |name| name.kind() == XattrKinds::ACCESS_ACL).await?;
        Ok(FilePermissions::new(directory, acl.into_values().next()))
    }
}

fn search_rights(directory: &FilePermissions) -> Option<AccessAcl> {
    AccessAcl::new(directory.mode, directory.acl.as_ref()).ok().map(|acl| acl.limited(|_| SEARCH))
}

fn is_open(directory: &FilePermissions) -> bool {
    search_rights(directory).is_some_and(|acl| acl.permits_all(SEARCH))
}

/// Whether `guard` keeps out all users that `parent` does, whatever their groups are.
fn is_as_strict(guard: &FilePermissions, parent: &FilePermissions) -> bool {
    let has_fewer_rights = search_rights(parent).zip(search_rights(guard)).is_some_and(|(all, own)| all.includes(&own));
    [0, parent.uid].contains(&guard.uid) && (guard.mode & 0o011 == 0 || (guard.gid == parent.gid && has_fewer_rights))
}
