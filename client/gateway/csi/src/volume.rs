//! Volume IDs, and the directories that they stand for.
//!
//! Resolving a volume follows no symlink, because a pod could point one at any directory.

use dfs_client::proto::limits::PATH_MAX;
use dfs_client::{Attr, Caller, Dfs, FileKind, Name};
use tonic::Status;

use crate::status::{Result, missing, of_cluster};

/// The directory of the dynamic volumes.
pub const HOME: &str = "/csi-volumes";

/// The directory of a dynamic volume that pods see.
pub const DATA: &str = "data";

/// CSI's limit for an ID.
const ID_MAX_BYTES: usize = 128;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeId(String);

impl VolumeId {
    /// The ID of the dynamic volume with this name.
    pub fn of_name(name: &str) -> Result<VolumeId> {
        id_of(name).map(VolumeId)
    }

    pub fn parse(id: &str) -> Result<VolumeId> {
        let invalid = |cause| Err(Status::invalid_argument(format!("the volume path {id:?} {cause}")));
        match id {
            "" => Err(missing("volume ID")),
            _ if is_dynamic(id) => Ok(VolumeId(id.to_owned())),
            _ if !id.starts_with('/') => Err(Status::not_found(format!(
                "there is no volume {id:?}; the handle of a static volume is a path that begins with a slash"
            ))),
            _ if id.len() >= PATH_MAX => invalid("is too long"),
            // The path becomes a mount option, which a comma would end.
            _ if id.contains(|c: char| c == ',' || c.is_control()) => invalid("has a comma or a control character"),
            _ if id.split('/').any(|part| part == "." || part == "..") => invalid("has a `.` or `..` component"),
            _ => Ok(VolumeId(id.to_owned())),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_static(&self) -> bool {
        self.0.starts_with('/')
    }

    /// The directory that has the quota and the policy of a dynamic volume.
    pub fn outer_path(&self) -> Result<String> {
        if self.is_static() {
            let message =
                format!("{:?} is a static volume, which the driver does not resize, snapshot, clone or delete", self.0);
            return Err(Status::invalid_argument(message));
        }
        Ok(format!("{HOME}/{}", self.0))
    }

    /// The directory that pods see.
    pub fn path(&self) -> String {
        self.outer_path().map_or_else(|_| self.0.clone(), |outer| format!("{outer}/{DATA}"))
    }
}

/// The ID of a new volume or snapshot.
pub fn id_of(name: &str) -> Result<String> {
    match name {
        "" => Err(missing("name")),
        _ if is_dynamic(name) && !name.starts_with('_') => Ok(name.to_owned()),
        _ => Ok(format!("_{}", blake3::hash(name.as_bytes()))),
    }
}

pub fn name(text: &str) -> Result<Name> {
    Name::new(text).map_err(|error| of_cluster(error.into()))
}

fn is_dynamic(id: &str) -> bool {
    id.len() <= ID_MAX_BYTES
        && !id.starts_with(['.', '-'])
        && id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Follows no symlink, because a pod that can write to a parent could point one at any directory.
pub async fn directory(dfs: &Dfs, path: &str) -> Result<Attr> {
    let names = path.split('/').filter(|part| !part.is_empty()).map(name).collect::<Result<Vec<_>>>()?;
    let root = dfs.root().await.map_err(of_cluster)?;
    let found = dfs.resolve_from(&Caller::ROOT, root, &names, None).await.map_err(of_cluster)?;
    match (found.last().kind, found.complete) {
        (FileKind::Directory, true) => Ok(found.last().clone()),
        (FileKind::Directory, false) => Err(Status::not_found(format!("the cluster has no directory {path:?}"))),
        _ => Err(Status::failed_precondition(format!("a component of {path:?} is a file or a symlink"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_gets_its_own_directory_below_the_home() {
        assert_eq!(VolumeId::of_name("pvc-1").unwrap().path(), "/csi-volumes/pvc-1/data");
        let hashed = VolumeId::of_name("..").unwrap();
        let mut paths = std::collections::BTreeSet::new();
        for name in ["..", ".", "/", "/etc", "a/../b", "a,subdir=/", "größe", &"x".repeat(129), hashed.as_str()] {
            let id = VolumeId::of_name(name).unwrap();
            assert_eq!(VolumeId::parse(id.as_str()).unwrap(), id);
            assert!(id.path().starts_with("/csi-volumes/_") && id.path().matches('/').count() == 3, "{name}");
            assert!(paths.insert(id.path()), "{name}");
        }
    }

    #[test]
    fn an_id_cannot_leave_its_directory_or_add_a_mount_option() {
        for id in ["", ".", "..", "a/..", "../a", "a,ro", "/a,subdir=/", "/a/../b", "/a/.", "/a\n", "/a\0"] {
            assert!(VolumeId::parse(id).is_err(), "{id:?}");
        }
        let id = VolumeId::parse("/data sets/a=1").unwrap();
        assert_eq!(id.path(), "/data sets/a=1");
        assert!(id.outer_path().is_err());
    }
}
