//! Translates local paths below a dfs mount point into cluster paths, and finds the cluster of the mount.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_fuse::mountinfo::{self, Mounted};
use dfs_proto::ErrorKind;

use crate::context::{Context, load_config};
use crate::error::{Failure, Result};
use crate::local::mounts::FUSE_TYPE;
use crate::path::{DfsPath, Form};
use crate::users;

/// The mount process answers without asking the cluster, so only a stopped process takes this long.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// What a mount shows. The mount process publishes it as the attribute `dfs_fuse::origin::NAME`.
#[derive(PartialEq, Eq, Debug)]
pub struct Origin {
    pub cluster: String,
    pub cluster_file: PathBuf,
    pub subdir: PathBuf,
}

impl Origin {
    /// The three fields, separated by NUL.
    pub fn encode(&self) -> Vec<u8> {
        [self.cluster.as_bytes(), self.cluster_file.as_os_str().as_bytes(), self.subdir.as_os_str().as_bytes()].join(&0)
    }

    fn decode(bytes: &[u8]) -> Option<Origin> {
        let mut fields = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let cluster = fields.next()?.to_str()?.to_owned();
        Some(Origin { cluster, cluster_file: fields.next()?.into(), subdir: fields.next()?.into() })
    }

    fn of(mount: &Mounted) -> Result<Origin> {
        let (done, answer) = mpsc::channel();
        let mountpoint = mount.mountpoint.clone();
        // A detached thread, because the call cannot be cancelled.
        std::thread::spawn(move || {
            let mut value = vec![0; 3 * dfs_proto::limits::PATH_MAX];
            let len = rustix::fs::getxattr(&mountpoint, dfs_fuse::origin::NAME, &mut value[..]);
            let _ = done.send(len.ok().and_then(|len| Origin::decode(&value[..len])));
        });
        answer.recv_timeout(ANSWER_WAIT).ok().flatten().ok_or_else(|| {
            Failure::usage(format!("cannot find the cluster of the mount on {}", mount.mountpoint.display()))
                .cause("the mount does not answer, belongs to another user, or was made by an older version")
                .hint("give the path in the cluster, starting with `/`")
        })
    }

    /// A mount of `dfs up` has its own key. Commands use the cluster file that lists the mount, if they can read it.
    fn file_for_commands(&self) -> PathBuf {
        let lists_mounts = |file: &PathBuf| {
            ClusterConfig::load(file).is_ok_and(|it| it.cluster.to_string() == self.cluster && !it.mounts.is_empty())
        };
        let mut nearby = self.cluster_file.ancestors().skip(1).take(2).map(|dir| dir.join("cluster.toml"));
        nearby.find(lists_mounts).unwrap_or_else(|| self.cluster_file.clone())
    }
}

/// The cluster file of the mount that holds the working directory.
pub fn cluster_file_here() -> Option<PathBuf> {
    let table = mountinfo::all().ok()?;
    let mount = covering(&table, &std::env::current_dir().ok()?)?;
    Some(Origin::of(mount).ok()?.file_for_commands())
}

/// Whether an absolute local path is in a dfs mount.
pub fn is_mounted(path: &Path) -> bool {
    covering(&mountinfo::all().unwrap_or_default(), path).is_some()
}

/// Later mounts hide earlier ones.
fn covering<'a>(table: &'a [Mounted], path: &Path) -> Option<&'a Mounted> {
    let top = table.iter().rfind(|mount| mount.mountpoint.parent().is_some() && path.starts_with(&mount.mountpoint));
    top.filter(|mount| mount.fs_type == FUSE_TYPE)
}

/// Replaces paths below a mount point by their cluster paths, and selects the mount's cluster if the user named none.
/// An absolute path stays as it is if the cluster itself has an entry at the path of the mount point.
pub async fn locate<'a>(context: &Context, paths: impl IntoIterator<Item = &'a mut DfsPath>) -> Result {
    translate(context, paths.into_iter().collect(), false).await
}

/// As `locate`, for a command that succeeds on a missing path. It would also have worked on the untranslated path, so
/// the user is told which one is used.
pub async fn locate_optional<'a>(context: &Context, paths: impl IntoIterator<Item = &'a mut DfsPath>) -> Result {
    translate(context, paths.into_iter().collect(), true).await
}

async fn translate(context: &Context, mut paths: Vec<&mut DfsPath>, may_be_missing: bool) -> Result {
    let table = mountinfo::all().unwrap_or_default();
    let mount_of = |path: &DfsPath| covering(&table, &path.to_local()).filter(|_| path.form() != Form::Cluster);
    let mounts: Vec<_> = paths.iter().map(|path| mount_of(path)).collect();
    if mounts.iter().all(Option::is_none) {
        return Ok(());
    }
    let global = &context.global;
    let selected = (!global.cluster_is_default || global.cluster.exists()).then(|| load_config(&global.cluster));
    let selected = selected.transpose()?;
    let selected_id = selected.as_ref().map(|config| config.cluster.to_string());
    // For each operand, the ID of its cluster; `None` if it belongs to whichever cluster the others select.
    let mut clusters = vec![selected_id.clone(); paths.len()];
    for mount in table.iter().filter(|mount| mounts.contains(&Some(*mount))) {
        let members: Vec<_> = (0..paths.len()).filter(|at| mounts[*at] == Some(mount)).collect();
        let has = |form: Form| members.iter().any(|at| paths[*at].form() == form);
        let (has_local, has_absolute) = (has(Form::Local), has(Form::Absolute));
        let origin = match Origin::of(mount) {
            Err(_) if !has_local => continue,
            origin => origin?,
        };
        let is_selected = selected_id.as_ref() == Some(&origin.cluster);
        if !is_selected && !global.cluster_is_default {
            if has_local {
                return Err(Failure::usage(format!("{} is a mount of another cluster", mount.mountpoint.display()))
                    .hint("leave out `--cluster` and unset DFS_CLUSTER to use the cluster of the mount"));
            }
            continue;
        }
        let file = if is_selected { global.cluster.clone() } else { origin.file_for_commands() };
        let mountpoint = DfsPath::parse(mount.mountpoint.as_os_str())?;
        let keeps_absolute = has_absolute
            && match &selected {
                Some(other) if !is_selected => exists(other, &mountpoint).await?,
                _ => exists(&context.config_at(&file)?, &mountpoint).await?,
            };
        if !is_selected && (has_local || !keeps_absolute || selected.is_none()) {
            context.select_cluster(file);
        }
        let top = DfsPath::parse(origin.subdir.join(mount.root.strip_prefix("/").unwrap_or(&mount.root)).as_os_str())?;
        let mut is_ambiguous = false;
        for at in members {
            let (path, is_absolute) = (&*paths[at], paths[at].form() == Form::Absolute);
            if is_absolute && keeps_absolute {
                continue;
            }
            let below = &path.names()[mountpoint.names().len()..];
            is_ambiguous |= is_absolute && (may_be_missing || below.is_empty());
            let translated = below.iter().fold(top.clone(), |path, name| path.join(name)).ending_like(path);
            *paths[at] = translated;
            clusters[at] = Some(origin.cluster.clone());
        }
        if is_ambiguous && selected.is_some() {
            context.out.note(format!("{mountpoint} is a mount point, so it stands for {top} in its cluster"));
        }
    }
    let mut clusters = clusters.iter().flatten();
    if clusters.next().is_some_and(|first| clusters.any(|other| other != first)) {
        return Err(Failure::usage("the paths are in different clusters")
            .hint("copy between clusters through a mount, with `dfs put` or `dfs get`"));
    }
    Ok(())
}

async fn exists(config: &ClusterConfig, path: &DfsPath) -> Result<bool> {
    let dfs = Dfs::connect(config, Options::default()).await?;
    let found = dfs.resolve_nofollow(&users::caller(), path.to_bytes()).await;
    let closed = dfs.shutdown().await;
    let exists = match found {
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => false,
        // The entry may exist, so the path keeps its meaning.
        Err(error) if error.kind == ErrorKind::AccessDenied => true,
        found => found.map(|_| true)?,
    };
    closed?;
    Ok(exists)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_survives_its_encoding() {
        let origin = Origin { cluster: "1f".into(), cluster_file: "/a,b/c.toml".into(), subdir: "/x y".into() };
        assert_eq!(Origin::decode(&origin.encode()), Some(origin));
        assert_eq!(Origin::decode(b"1f"), None);
    }
}
