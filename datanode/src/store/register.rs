//! `DATA_DIR/VOLUMES`: the list of all volumes that this datanode has opened, by which it detects a missing one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use dfs_rpc::small_file;
use serde::{Deserialize, Serialize};

const NAME: &str = "VOLUMES";
/// Version 1 has `path`, `disk` and `failed`. Version 2 adds `added`, `draining` and `retired`, and version 3 adds
/// `mounted`. A file of an older version is also valid as the newer one.
const VERSION: u32 = 3;

/// The file's content. Every change rewrites the whole file.
#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Register {
    version: u32,
    #[serde(default, rename = "volume")]
    volumes: Vec<Known>,
    #[serde(skip)]
    dir: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Known {
    pub path: PathBuf,
    /// The disk number in the volume's `IDENTITY`, in hexadecimal.
    pub disk: String,
    /// Why the volume was marked as failed. An administrator removes this after replacing or checking the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// The volume was added while the datanode ran. Every start opens it, even if the configuration does not list it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub added: bool,
    /// Its replicas are being moved away.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// The volume has been drained and is no longer used, even if the configuration lists it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retired: bool,
    /// When the volume was last opened, it was on its own disk and not on that of `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mounted: bool,
}

/// What the register knows about a volume that was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The volume belongs to this datanode. It has a reason if it was marked as failed earlier.
    Known(Option<String>),
    /// The volume is unknown, and the register has another volume at this path.
    Stranger,
}

impl Register {
    /// Reads the file; empty if there is none.
    pub fn load(dir: &Path) -> anyhow::Result<Register> {
        let path = dir.join(NAME);
        let mut register = match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).with_context(|| format!("cannot parse {}", path.display()))?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                Register { version: VERSION, volumes: Vec::new(), dir: PathBuf::new() }
            }
            Err(e) => return Err(e).with_context(|| format!("cannot read {}", path.display())),
        };
        ensure!(
            register.version <= VERSION,
            "{} has format version {}, which is newer than this program supports; run the newer version of dfs",
            path.display(),
            register.version
        );
        register.dir = dir.to_owned();
        Ok(register)
    }

    /// The datanode's data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn volumes(&self) -> &[Known] {
        &self.volumes
    }

    pub fn known(&self, path: &Path) -> Option<&Known> {
        self.volumes.iter().find(|known| known.path == path)
    }

    /// Records where a volume was found. It may be new, at its known path, or at a new path.
    pub fn found(&mut self, path: &Path, disk: u64) -> io::Result<Found> {
        let disk = format!("{disk:016x}");
        let elsewhere = self.known(path).is_some_and(|known| known.disk != disk);
        match self.volumes.iter_mut().find(|known| known.disk == disk) {
            Some(known) if known.path == path => return Ok(Found::Known(known.failed.clone())),
            Some(known) => known.path = path.to_owned(),
            None if elsewhere => return Ok(Found::Stranger),
            None => self.volumes.push(Known { path: path.to_owned(), disk: disk.clone(), ..Known::default() }),
        }
        self.save()?;
        let failed = self.volumes.iter().find(|known| known.disk == disk).and_then(|known| known.failed.clone());
        Ok(Found::Known(failed))
    }

    /// Records that a volume has failed. The first reason is kept.
    pub fn set_failed(&mut self, path: &Path, reason: &str) -> io::Result<()> {
        match self.volumes.iter_mut().find(|known| known.path == path) {
            Some(known) if known.failed.is_none() => known.failed = Some(reason.to_owned()),
            _ => return Ok(()),
        }
        self.save()
    }

    /// Changes the entry of the volume at `path`, if there is one.
    pub fn change(&mut self, path: &Path, change: impl FnOnce(&mut Known)) -> io::Result<()> {
        match self.volumes.iter_mut().find(|known| known.path == path) {
            Some(known) => change(known),
            None => return Ok(()),
        }
        self.save()
    }

    /// Removes the entry of the volume at `path`, because another disk replaces it.
    pub fn forget(&mut self, path: &Path) -> io::Result<()> {
        self.volumes.retain(|known| known.path != path);
        self.save()
    }

    fn save(&mut self) -> io::Result<()> {
        self.version = VERSION;
        let text = toml::to_string(&*self).map_err(io::Error::other)?;
        small_file::replace(&self.dir.join(NAME), text, 0o666)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_known_of_a_volume_survives_and_its_first_failure_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = Path::new("/disk1");
        let mut register = Register::load(dir.path()).unwrap();
        assert_eq!(register.found(path, 255).unwrap(), Found::Known(None));
        register.set_failed(path, "first").unwrap();
        register.set_failed(path, "second").unwrap();
        let mut again = Register::load(dir.path()).unwrap();
        assert_eq!(again.known(path).unwrap().failed.as_deref(), Some("first"));
        assert_eq!(again.volumes()[0].disk, "00000000000000ff");
        assert_eq!(again.found(path, 7).unwrap(), Found::Stranger);
    }

    #[test]
    fn a_file_of_version_one_is_read_and_what_is_changed_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let text = "version = 1\n\n[[volume]]\npath = \"/disk1\"\ndisk = \"00000000000000ff\"\n";
        fs::write(dir.path().join(NAME), text).unwrap();
        let mut register = Register::load(dir.path()).unwrap();
        let path = Path::new("/disk1");
        assert!(!register.known(path).unwrap().added);
        register.change(path, |known| (known.draining, known.retired) = (true, false)).unwrap();
        assert!(Register::load(dir.path()).unwrap().known(path).unwrap().draining);
        register.forget(path).unwrap();
        assert!(Register::load(dir.path()).unwrap().known(path).is_none());
    }

    #[test]
    fn volumes_that_changed_places_are_known_by_their_disks() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b] = [Path::new("/a"), Path::new("/b")];
        let mut register = Register::load(dir.path()).unwrap();
        register.found(a, 1).unwrap();
        register.found(b, 2).unwrap();
        register.set_failed(b, "worn out").unwrap();
        assert_eq!(register.found(a, 2).unwrap(), Found::Known(Some("worn out".into())));
        assert_eq!(register.found(b, 1).unwrap(), Found::Known(None));
        assert_eq!(register.volumes().len(), 2);
    }
}
