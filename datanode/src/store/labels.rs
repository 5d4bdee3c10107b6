//! The storage classes of the volumes. They belong to paths, so a replaced disk keeps its class.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use dfs_proto::class::Class;
use dfs_proto::msg::placement::VolumeLabel;
use dfs_rpc::small_file;

use super::volume::Volume;
use super::{Store, VolumeError};

const NAME: &str = "CLASSES";

pub struct Labels {
    data_dir: PathBuf,
    /// From the configuration file. These take precedence.
    configured: BTreeMap<PathBuf, Class>,
    /// From `dfs volume add --class`, kept in `DATA_DIR/CLASSES`.
    stored: BTreeMap<PathBuf, Class>,
}

impl Labels {
    pub fn load(data_dir: &Path) -> anyhow::Result<Labels> {
        let path = data_dir.join(NAME);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let stored: BTreeMap<PathBuf, Class> =
            toml::from_str(&text).with_context(|| format!("cannot parse {}", path.display()))?;
        ensure!(stored.values().all(Class::is_valid), "{} contains an invalid storage class", path.display());
        Ok(Labels { data_dir: data_dir.to_owned(), configured: BTreeMap::new(), stored })
    }

    pub fn store(&mut self, dir: &Path, class: Option<Class>) -> io::Result<()> {
        if self.stored.get(dir) == class.as_ref() {
            return Ok(());
        }
        let mut stored = self.stored.clone();
        stored.remove(dir);
        stored.extend(class.map(|class| (dir.to_owned(), class)));
        small_file::replace(&self.data_dir.join(NAME), toml::to_string(&stored).map_err(io::Error::other)?, 0o666)?;
        self.stored = stored;
        Ok(())
    }
}

impl Store {
    /// Applies the `classes` of the configuration file.
    pub fn configure_classes(&self, classes: &BTreeMap<PathBuf, Class>) -> anyhow::Result<()> {
        for dir in classes.keys() {
            let is_known = self.register.lock().known(dir).is_some();
            ensure!(is_known, "`classes` lists {}, which is not a volume of this datanode", dir.display());
        }
        self.labels.write().configured = classes.clone();
        Ok(())
    }

    pub fn label_volume(&self, dir: &Path, class: Option<Class>) -> Result<(), VolumeError> {
        let volume = self.volume_at(dir).ok_or_else(|| VolumeError::Unknown(dir.to_owned()))?;
        let mut labels = self.labels.write();
        match labels.configured.get(dir) {
            Some(configured) if Some(configured) == class.as_ref() => Ok(()),
            Some(configured) => Err(VolumeError::ClassConfigured(dir.to_owned(), configured.clone())),
            None => Ok(labels.store(volume.path(), class)?),
        }
    }

    /// The volumes in use that have a class. A stall changes no label, because the leader would review all chunks.
    pub fn labels(&self) -> Vec<VolumeLabel> {
        let label = |volume: &Volume| {
            let (path, writable) = (volume.path().display().to_string(), volume.is_in_service());
            Some(VolumeLabel { path, class: self.class_of(volume)?, writable })
        };
        self.volumes().iter().filter(|volume| volume.is_in_use()).filter_map(|volume| label(volume)).collect()
    }

    pub(super) fn class_of(&self, volume: &Volume) -> Option<Class> {
        let labels = self.labels.read();
        labels.configured.get(volume.path()).or(labels.stored.get(volume.path())).cloned()
    }
}
