//! Takes over a volume of another datanode. See FORMAT.md, "Volumes".

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use dfs_proto::{PeerIdentity, Role};
use dfs_rpc::data_dir::{identity_of, reassign};
use dfs_rpc::{DataDir, DataDirError};
use tracing::info;

use super::register::Register;
use super::volume::sync_dir;
use super::{Store, VolumeError};

/// An empty file, whose modification time is that of the adoption.
const ADOPTED: &str = "ADOPTED";

impl Store {
    /// Makes a volume this datanode's own if it is another's in the same cluster, or a copy of one of its own. It leaves
    /// any other directory unchanged, for the caller to open or refuse.
    pub(super) fn adopt(&self, me: PeerIdentity, register: &Register, dir: &Path) -> Result<(), VolumeError> {
        let Ok((owner, disk)) = identity_of(dir) else { return Ok(()) };
        let id = format!("{disk:016x}");
        let twin = register.volumes().iter().find(|known| known.disk == id && known.path != dir);
        let works = |path: &Path| self.volume_at(path).is_some_and(|it| it.check().is_ok() && it.probe().is_ok());
        let is_copy = twin.is_some_and(|twin| twin.retired || works(&twin.path));
        if (owner.cluster, owner.role) != (me.cluster, Role::Datanode) || (owner == me && !is_copy) {
            return Ok(());
        }
        if register.known(dir).is_some_and(|known| !known.retired && known.disk != id) {
            return Err(VolumeError::OtherDisk(dir.to_owned()));
        }
        // This fails while the owner uses the volume.
        let data_dir = DataDir::open(dir, owner)?;
        let io = |source| DataDirError::Io { path: dir.to_owned(), source };
        if !data_dir.contents().join("chunks").try_exists().map_err(io)? {
            return Err(VolumeError::NoChunks(dir.to_owned()));
        }
        self.require_same_forming(dir)?;
        mark(dir).map_err(io)?;
        reassign(data_dir, me, if twin.is_some() { rand::random() } else { disk })?;
        info!(volume = %dir.display(), from = %owner.id, "volume adopted");
        Ok(())
    }
}

fn mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(ADOPTED))?.sync_all()?;
    sync_dir(dir)
}

/// When the volume was adopted, in seconds since 1970. Earlier verifications do not count.
pub(super) fn adopted_s(dir: &Path) -> Option<u64> {
    Some(fs::metadata(dir.join(ADOPTED)).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Why a registered volume is no longer this datanode's, if another one has adopted it.
pub(super) fn departure(me: PeerIdentity, register: &Register, dir: &Path) -> Option<String> {
    let (owner, disk) = identity_of(dir).ok()?;
    let has_moved = owner != me && register.known(dir)?.disk == format!("{disk:016x}") && adopted_s(dir).is_some();
    has_moved.then(|| format!("datanode {} has adopted it", owner.id))
}
