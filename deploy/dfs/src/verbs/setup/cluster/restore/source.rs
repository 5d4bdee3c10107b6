//! Opens and checks the backup of `dfs cluster restore`, before any machine is changed.

use std::path::Path;

use dfs_backup::{Depth, KeyService, Location, Progress};
use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_client::ClusterConfig;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::group::NamenodeAddr;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{NodeId, Timestamp};

use crate::backup_file::download::Download;
use crate::backup_file::keyring::Keyring;
use crate::disk_list::{self, DiskList};
use crate::invitation::holders::read;
use crate::invitation::messages::RepositoryAccess;
use crate::verbs::recovery::backup::full::keys::KeyChoice;
use crate::verbs::recovery::backup::{self, files, full, parts};

pub struct Source {
    pub name: String,
    pub taken: Timestamp,
    pub parts: Vec<Part>,
    /// Of a full backup.
    pub datanodes: Vec<NodeId>,
    pub disks: DiskList,
    pub repository: Option<RepositoryAccess>,
    pub key_service: Option<KeyService>,
}

/// The backup of one metadata group.
pub struct Part {
    pub config: ClusterConfig,
    /// The voters at the time of the backup. The cluster's directory may be older or newer.
    pub namenodes: Vec<NamenodeAddr>,
    /// Of a metadata backup.
    pub file: Option<Download>,
}

impl Source {
    /// A directory stands for all metadata groups.
    pub async fn metadata(context: &Context, typed: &Path, keyring: &Keyring) -> Result<Source> {
        if typed.extension().is_some_and(|extension| extension == "toml") {
            return Err(Failure::usage("a full backup needs its secret key").hint("pass the key's file with -i"));
        }
        let path = files::choose(typed)?;
        if path == Path::new("-") || path.exists() && !path.is_file() {
            return Err(Failure::usage("the backup must be a regular file, because it is read twice"));
        }
        let manifest = keyring.verify(context, &path).await?;
        let mut parts = vec![Part::open(context, &path, &manifest, keyring)?];
        context.out.note(format!("The backup has {}.", backup::contents(&manifest)));
        if typed.is_dir() && parts::group_of(&manifest).is_first() {
            for group in parts::other_groups(&path).map_err(|error| Failure::local(&path, &error))? {
                let (path, manifest) = backup::verified_part(context, keyring, typed, &manifest.name, group).await?;
                context.out.note(format!("For metadata group {group}, it also has {}.", backup::contents(&manifest)));
                parts.push(Part::open(context, &path, &manifest, keyring)?);
            }
        }
        let disks = disk_list::load(&path.with_file_name(""), manifest.cluster).unwrap_or_else(|failure| {
            context.out.warning(format!("cannot read the list of the datanodes' disks: {failure}"));
            DiskList::new()
        });
        Ok(Source {
            name: manifest.name,
            taken: manifest.taken,
            parts,
            datanodes: Vec::new(),
            disks,
            repository: None,
            key_service: None,
        })
    }

    pub async fn full(context: &Context, file: &Path, key: &Path, name: Option<&str>) -> Result<Source> {
        let file = std::path::absolute(file).map_err(|error| Failure::local(file, &error))?;
        let identity = dfs_backup::Identity::parse(&read(key)?).map_err(|error| Failure::usage(error.message))?;
        let repo = full::Repo { repository: file.clone() };
        let repository = repo.open(context, None).await?;
        let manifest = repository.manifest(name).await?;
        repository.verify(&manifest, &Depth::Sizes, &Progress::default()).await?;
        let dir = Layout::of(None, &context.global.cluster)?.dir;
        if !dir.exists() {
            full::keys::restore(context, &repository, &identity, &dir, KeyChoice::Saved).await?;
        }
        let mut parts = Vec::new();
        for group in manifest.metadata_groups() {
            let config = config_of(context, group, &manifest.cluster)?;
            parts.push(Part {
                namenodes: repository.namenodes(&manifest, group, &identity).await?,
                config,
                file: None,
            });
        }
        full::warn_of_gaps(context, &manifest);
        context.out.note(format!("The backup has {}.", full::contents(&manifest)));
        let s3_roots = match repo.access()?.location {
            Location::Bucket { s3, .. } => s3.ca_file.as_deref().map(read).transpose()?,
            Location::Folder(_) => None,
        };
        let (_, manifest_key) = (repository.backups().await?.into_iter())
            .rfind(|(name, _)| *name == manifest.name)
            .ok_or_else(|| Failure::failed("the backup was removed meanwhile"))?;
        // The error would quote the file, which has secrets.
        let unreadable = |_| Failure::usage("the file is not valid TOML").at(file.display());
        let mut config = read(&file)?.parse::<toml_edit::DocumentMut>().map_err(unreadable)?;
        config.remove("signing_secret");
        let access = RepositoryAccess {
            config: config.to_string(),
            dir: file.with_file_name(""),
            manifest: manifest_key,
            s3_roots,
        };
        let key_service = Some(KeyService::new(&repository, identity).await?);
        Ok(Source {
            name: manifest.name,
            taken: manifest.taken,
            parts,
            datanodes: manifest.datanodes,
            disks: manifest.disks,
            repository: Some(access),
            key_service,
        })
    }
}

impl Part {
    fn open(context: &Context, path: &Path, manifest: &BackupManifest, keyring: &Keyring) -> Result<Part> {
        Ok(Part {
            config: config_of(context, parts::group_of(manifest), &manifest.cluster.to_string())?,
            namenodes: manifest.namenodes.clone(),
            file: Some(Download::open(path, keyring)?),
        })
    }
}

fn config_of(context: &Context, group: GroupId, cluster: &str) -> Result<ClusterConfig> {
    let path = Layout::of(None, &context.global.cluster)?.group_toml(group);
    if !group.is_first() && !path.exists() {
        return Err(Failure::usage(format!(
            "the backup has metadata group {group}, but {} is missing",
            path.display()
        ))
        .hint(match path.with_added_extension("removed").exists() {
            true => "the group was removed later; to restore it, remove `.removed` from the name of its file",
            false => "use a copy of the cluster's directory that has this group, or a backup without it",
        }));
    }
    let config = load_config(&path)?;
    if config.cluster.to_string() != cluster {
        return Err(Failure::usage(format!("the backup belongs to another cluster than {}", path.display())));
    }
    Ok(config)
}
