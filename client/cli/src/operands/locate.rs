//! Decides which operands are paths below a mount point, selects their cluster, and translates them.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use dfs_client::api::groups::group_of;
use dfs_client::discovery::unless_stuck;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_fuse::mountinfo::Mounted;
use dfs_proto::{ErrorKind, Name};

use super::ambiguity;
use super::kernel::{self, Entrance, Table};
use super::mounts::{Origin, origin_of};
use super::view::{self, View};
use crate::context::{Context, load_config};
use crate::error::{Failure, Result};
use crate::path::{DfsPath, Form};
use crate::users;

/// Replaces paths below a mount point by their cluster paths, selects the mount's cluster if the user named none, and
/// refuses ambiguous paths. An absolute path stays as it is if the cluster itself has an entry at the path that leads
/// into the mount. It is refused if that entry is not the mounted directory.
pub async fn locate<'a>(context: &Context, paths: impl IntoIterator<Item = &'a mut DfsPath>) -> Result {
    locate_for(context, paths, Intent::reading_if(false)).await
}

/// As `locate`, for a command that changes nothing in the cluster.
pub async fn locate_to_read<'a>(context: &Context, paths: impl IntoIterator<Item = &'a mut DfsPath>) -> Result {
    locate_for(context, paths, Intent::reading_if(true)).await
}

pub async fn locate_for<'a>(
    context: &Context,
    paths: impl IntoIterator<Item = &'a mut DfsPath>,
    intent: Intent,
) -> Result {
    let mut paths = Vec::from_iter(paths);
    let table = Table::read();
    let entrances = entrances(&table, &paths);
    if entrances.iter().any(Option::is_some) {
        translate(context, &table, &mut paths, entrances, intent).await?;
    }
    ambiguity::refuse(context, paths.iter().map(|path| &**path)).await
}

/// For an option that names a directory of the cluster. Refuses the same ambiguous paths as `locate`, but translates none.
pub async fn require_cluster_path(context: &Context, path: &DfsPath) -> Result {
    ambiguity::refuse(context, [path].into_iter()).await?;
    let Some(entrance) = entrances(&Table::read(), &[&mut path.clone()]).pop().flatten() else { return Ok(()) };
    let config = context.config()?;
    let is_same_cluster = origin_of(&entrance.mount).is_ok_and(|it| it.cluster == config.cluster.to_string());
    let alternative = "the path that the mounted directory has in its cluster";
    Box::pin(ambiguity::refuse_shadowed(&config, path, &entrance.prefix, is_same_cluster, alternative)).await
}

/// What a command does with its operands.
#[derive(Clone, Copy)]
pub struct Intent {
    /// An absolute path with two meanings then causes a warning instead of a refusal.
    pub only_reads: bool,
    /// The command would also have worked on the untranslated path, so the user is told which one is used.
    pub may_be_missing: bool,
}

impl Intent {
    pub const fn reading_if(only_reads: bool) -> Intent {
        Intent { only_reads, may_be_missing: false }
    }

    /// For a command that changes its operands, and with `may_be_missing` succeeds on a missing one.
    pub const fn changing(may_be_missing: bool) -> Intent {
        Intent { only_reads: false, may_be_missing }
    }
}

fn entrances(table: &Table, paths: &[&mut DfsPath]) -> Vec<Option<Entrance>> {
    // A cluster path must work while a local file system with the same names hangs.
    let mut is_stuck = table.dfs_mounts().next().is_none();
    let mut entrances = Vec::new();
    for some in paths.chunks(256) {
        let text = |path: &&mut DfsPath| path.typed().filter(|it| it.form != Form::Cluster).map(|it| it.text.clone());
        let (table, texts) = (table.clone(), some.iter().map(text).collect::<Vec<_>>());
        let find = move || texts.iter().map(|text| kernel::entrance(&table, text.as_ref()?)).collect::<Vec<_>>();
        let found = if is_stuck { None } else { unless_stuck(find) };
        is_stuck = found.is_none();
        entrances.extend(found.unwrap_or_else(|| some.iter().map(|_| None).collect()));
    }
    entrances
}

/// Where an operand lies in a mount.
struct Place {
    mount: Mounted,
    origin: Origin,
    local: PathBuf,
    alias: Option<Name>,
    /// What leads into the mount, if the operand could also have been a cluster path.
    prefix: Option<DfsPath>,
}

async fn translate(
    context: &Context,
    table: &Table,
    paths: &mut [&mut DfsPath],
    entrances: Vec<Option<Entrance>>,
    Intent { only_reads, may_be_missing }: Intent,
) -> Result {
    let global = &context.global;
    let selected = (!global.cluster_is_default || global.cluster.exists()).then(|| load_config(&global.cluster));
    let (origins, taken) = Default::default();
    let mut finder = Finder { context, table, selected: selected.transpose()?, origins, taken };
    let mut places = Vec::new();
    let mut checked = HashSet::new();
    for (path, entrance) in paths.iter().zip(entrances) {
        let Some(entrance) = entrance else {
            places.push(None);
            continue;
        };
        let place = finder.place(path, &entrance).await?;
        if place.is_none() && checked.insert(entrance.prefix.clone()) {
            let config = finder.selected.clone().map_or_else(|| context.config(), Ok)?;
            let is_same_cluster =
                finder.origin(&entrance.mount).is_ok_and(|it| it.cluster == config.cluster.to_string());
            let alternative = "a relative path for the file in the mount";
            if !only_reads {
                Box::pin(ambiguity::refuse_shadowed(&config, path, &entrance.prefix, is_same_cluster, alternative))
                    .await?;
            } else if Box::pin(ambiguity::is_shadowed(&config, &entrance.prefix, is_same_cluster)).await? {
                context.out.warning(format!("{path} is ambiguous, and is read as a cluster path; write {alternative}"));
            }
        }
        places.push(place);
    }
    // An operand without a place belongs to whichever cluster the others select, unless there is a default.
    let selected = finder.selected.map(|config| config.cluster.to_string());
    let mut clusters = places.iter().filter_map(|it| it.as_ref().map(|it| &it.origin.cluster).or(selected.as_ref()));
    if clusters.next().is_some_and(|first| clusters.any(|other| other != first)) {
        return Err(Failure::usage("the paths are in different clusters")
            .hint("copy between clusters through a mount, with `dfs put` or `dfs get`, or use `dfs mirror`"));
    }
    if places.iter().all(Option::is_none) {
        return Ok(());
    }
    if !group_of(&context.config()?).is_first() {
        return Err(Failure::usage(
            "a path below a mount point is in metadata group 0, but the cluster file names another group",
        ));
    }
    context
        .with_remote(async |remote| {
            let (mut views, mut has_told) = (HashMap::new(), selected.is_none());
            for (path, place) in paths.iter_mut().zip(places) {
                let Some(Place { mount, origin, local, alias, prefix }) = place else { continue };
                let view = match views.entry(mount.mountpoint.clone()) {
                    Entry::Occupied(known) => Arc::clone(known.get()),
                    Entry::Vacant(new) => {
                        Arc::clone(new.insert(Arc::new(View::open(remote, table, &mount, &origin).await?)))
                    }
                };
                let translated = view.cluster_path(&local)?;
                if let Some(prefix) = prefix.filter(|_| !has_told && translated != **path) {
                    let is_mount_point = prefix.to_bytes() == mount.mountpoint.as_os_str().as_bytes();
                    has_told = !is_mount_point || may_be_missing || local == mount.mountpoint;
                    if has_told {
                        context.out.note(match is_mount_point {
                            true => {
                                format!("{prefix} is a mount point, so it stands for {} in its cluster", view.top())
                            }
                            false => format!("{prefix} leads into a mount, so {path} stands for {translated}"),
                        });
                    }
                }
                let translated = translated.ending_like(path).known_as(alias).seen_through(Some(view));
                **path = translated;
            }
            Ok(())
        })
        .await
}

struct Finder<'a> {
    context: &'a Context,
    table: &'a Table,
    /// The cluster that the command would use without a mount.
    selected: Option<ClusterConfig>,
    origins: HashMap<PathBuf, Result<Origin>>,
    /// Whether the cluster has an entry at each prefix that leads into a mount.
    taken: HashMap<Vec<u8>, bool>,
}

impl Finder<'_> {
    /// `None` if the operand stays a cluster path.
    async fn place(&mut self, path: &DfsPath, entrance: &Entrance) -> Result<Option<Place>> {
        let Some(typed) = path.typed() else { return Ok(None) };
        let prefix = (typed.form == Form::Absolute).then(|| DfsPath::from_bytes(&entrance.prefix)).transpose()?;
        match (self.origin(&entrance.mount), &prefix) {
            (Ok(origin), Some(prefix)) if self.is_cluster_path(&origin, prefix).await? => return Ok(None),
            (Err(_), Some(_)) => return Ok(None),
            (origin, _) => drop(origin?),
        }
        let at_operand = |failure: Failure| failure.at(String::from_utf8_lossy(&typed.text));
        let entry = kernel::resolve(typed.text.clone(), path.ends_in_dots()).await.map_err(at_operand)?.path;
        // The command decides whether it follows a link in the cluster. A local link is no use to it unless followed.
        let local = match self.table.covering(&entry) {
            Some(_) => entry.clone(),
            None => kernel::resolve(typed.text.clone(), true).await.map_err(at_operand)?.path,
        };
        let mount = self.table.covering(&local).ok_or_else(|| at_operand(view::outside(&local)))?.clone();
        let origin = self.origin(&mount)?;
        if !self.is_selected(&origin) {
            if !self.context.global.cluster_is_default {
                return Err(Failure::usage(format!("{} is a mount of another cluster", mount.mountpoint.display()))
                    .hint("leave out `--cluster` and unset DFS_CLUSTER to use the cluster of the mount"));
            }
            self.context.select_cluster(origin.file_for_commands());
        }
        let has_alias = (local != entry || local == mount.mountpoint) && !path.ends_in_dots();
        let alias = path.names().last().filter(|_| has_alias).cloned();
        Ok(Some(Place { mount, origin, local, alias, prefix }))
    }

    fn origin(&mut self, mount: &Mounted) -> Result<Origin> {
        self.origins.entry(mount.mountpoint.clone()).or_insert_with(|| origin_of(mount)).clone()
    }

    fn is_selected(&self, origin: &Origin) -> bool {
        self.selected.as_ref().is_some_and(|config| config.cluster.to_string() == origin.cluster)
    }

    /// Whether an absolute path that starts with `prefix` keeps its meaning in the cluster.
    async fn is_cluster_path(&mut self, origin: &Origin, prefix: &DfsPath) -> Result<bool> {
        if !self.is_selected(origin) && !self.context.global.cluster_is_default {
            return Ok(true);
        }
        if let Some(is_taken) = self.taken.get(&prefix.to_bytes()) {
            return Ok(*is_taken);
        }
        let config = match &self.selected {
            Some(config) => config.clone(),
            None => {
                self.context.select_cluster(origin.file_for_commands());
                self.context.config()?
            }
        };
        let is_taken = exists(&config, prefix).await?;
        self.taken.insert(prefix.to_bytes(), is_taken);
        Ok(is_taken)
    }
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
