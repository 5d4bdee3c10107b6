//! What is tied to a tree: it moves along, or keeps the tree from moving. Section 20.7 of
//! `namenode/consistency/migration.md` has the list.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS};
use dfs_proto::msg::migration::{Binding, MOUNTS_MAX, Survey};
use dfs_proto::{InodeId, Name, NodeId, SessionId, codec};

use super::{contains, shown, writers};
use crate::machine::domain::settings::{Settings, in_snapshot};
use crate::machine::history::keys::OrphanedKeys;
use crate::machine::history::{mounts, snapshottable};
use crate::machine::links::{self, Link};
use crate::machine::reserved::{HDFS_NAMES, HDFS_SNAPSHOTTABLE, HDFS_TOKENS, S3_UPLOADS};
use crate::machine::tx::settle;
use crate::machine::{junctions, removal};
use crate::state::rows;
use crate::state::rows::migration::MountRootRow;
use crate::state::view::{Fault, View};

/// The bindings travel in one message, and in one command.
const BINDINGS_BYTES_MAX: usize = 512 << 10;

/// The end of the obstacle of a survey that omits its bindings.
pub const TOO_LARGE: &str = "are too large; move its parts";

/// The sentences in one list.
const REASONS_MAX: usize = 16;

/// The inodes in use, of all sessions together, that one search for mounts looks at. Each needs a walk to the root.
const SAMPLED_MAX: usize = 1 << 16;

const BUCKETS: &[u8] = b"buckets";
const UPLOADS: &[u8] = S3_UPLOADS.as_bytes();
const VOLUMES: &[u8] = b"csi-volumes";
const HDFS_STATE: [&str; 3] = [HDFS_NAMES, HDFS_TOKENS, HDFS_SNAPSHOTTABLE];

pub fn survey(view: &dyn View, top: InodeId) -> Result<Survey, Fault> {
    let Some(path) = links::path(view, top)?.filter(|path| !path.is_empty()) else {
        let reason = "it is the root directory, lies in the trash or in a snapshot, or was removed";
        return Ok(Survey { obstacles: vec![reason.into()], ..saved(view, top)? });
    };
    let (mut bindings, mut obstacles) = (bindings(view, top, path.len())?, obstacles(view, top, &path)?);
    if !codec::encode(&bindings).is_ok_and(|bytes| bytes.len() <= BINDINGS_BYTES_MAX) {
        obstacles.push(format!("the settings of its {} directories {TOO_LARGE}", bindings.len()));
        bindings.clear();
    }
    Ok(Survey { bindings, obstacles, uses: uses(view, top, path[path.len() - 1].0)? })
}

/// For a restore into another group: one binding with the settings of a directory in a snapshot, which are empty if it had
/// none. `uses` reports subtree keys, because they cannot follow.
fn saved(view: &dyn View, directory: InodeId) -> Result<Survey, Fault> {
    if directory.snapshot().is_none() {
        return Ok(Survey::default());
    }
    let Ok(settings) = settle(in_snapshot(view, directory))? else { return Ok(Survey::default()) };
    let labels: Vec<_> = labels(&settings).collect();
    let settings = if labels.is_empty() { Vec::new() } else { settings.without_progress().encode()? };
    let has_keys =
        OrphanedKeys::find(view)?.command(directory, directory).is_some() || OrphanedKeys::have_moved(view, directory)?;
    Ok(Survey {
        bindings: vec![Binding { directory, path: Vec::new(), settings, keys: Vec::new(), labels }],
        obstacles: Vec::new(),
        uses: if has_keys { vec!["it had subtree keys".to_owned()] } else { Vec::new() },
    })
}

fn bindings(view: &dyn View, top: InodeId, depth: usize) -> Result<Vec<Binding>, Fault> {
    let mut directories = BTreeMap::<InodeId, Vec<KeyInfo>>::new();
    directories.extend(rows::history::schedules(view)?.into_iter().map(|(directory, _)| (directory, Vec::new())));
    rows::domains_from(view, InodeId(0), &mut |directory, _| {
        directories.insert(directory, Vec::new());
        Ok(true)
    })?;
    let mut mounted = BTreeSet::new();
    for (session, _) in rows::sessions(view)? {
        mounted.extend(rows::get(view, &MountRootRow::key(session))?.map(|row| row.0));
    }
    directories.extend(mounted.iter().map(|directory| (*directory, Vec::new())));
    let revoked = rows::revoked(view)?;
    for key in rows::key_infos(view, NodeId(RESTRICTED_IDS.start), usize::MAX)? {
        if let Some(subtree) = key.scope.subtree.filter(|_| revoked.binary_search(&key.id).is_err()) {
            directories.entry(subtree).or_default().push(key);
        }
    }
    let mut found = Vec::new();
    for (directory, keys) in directories {
        if !removal::lies_in(view, directory, &[top])? {
            continue;
        }
        let settings = Settings::of(view, directory)?.without_progress();
        let mut labels: Vec<_> = labels(&settings).chain(keys.iter().map(|key| format!("key {}", key.name))).collect();
        labels.extend(mounted.contains(&directory).then(|| "running mounts".to_owned()));
        if !labels.is_empty() {
            let path = links::path(view, directory)?.into_iter().flatten().skip(depth).map(|(_, name)| name).collect();
            let keys = keys.iter().map(|key| key.id).collect();
            found.push(Binding { directory, path, settings: settings.encode()?, keys, labels });
        }
    }
    Ok(found)
}

fn labels(Settings { quota, policy, schedule, owners, lock }: &Settings) -> impl Iterator<Item = String> + use<> {
    let all = [
        (quota.is_set(), "quota"),
        (!owners.is_empty(), "quotas of users and groups"),
        (policy.is_set(), "policy"),
        (schedule.is_some(), "snapshot schedule"),
        (lock.is_some(), "lock period"),
    ];
    all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, label)| label.to_owned())
}

fn obstacles(view: &dyn View, top: InodeId, path: &[Link]) -> Result<Vec<String>, Fault> {
    let (first, (parent, name)) = (path[0].1.as_bytes(), &path[path.len() - 1]);
    let mut is_in_bucket = first == BUCKETS && path.len() > 2;
    for (directory, _) in &path[..path.len() - 1] {
        is_in_bucket |= uploads_in(view, *directory)?.is_some();
    }
    let is_internal = HDFS_STATE.map(str::as_bytes).contains(&first) || name.as_bytes() == UPLOADS;
    let all = [
        (!junctions::below(view, top)?.is_empty(), "it contains a junction, and junctions cannot be nested"),
        (junctions::is_under_quota(view, *parent)?, "it lies below a quota; move the directory that has the quota"),
        (rows::protection::is_pinned(view, top)?, "it contains files with a lock or a hold; see `dfs retain list`"),
        (is_in_bucket, "it lies inside an S3 bucket; move the whole bucket"),
        (first == VOLUMES, "it belongs to the Kubernetes driver; clone the volume into a class with `metadataGroup`"),
        (is_internal, "it holds the state of a gateway"),
    ];
    Ok(all.into_iter().filter(|(applies, _)| *applies).map(|(_, reason)| reason.to_owned()).collect())
}

fn uses(view: &dyn View, top: InodeId, parent: InodeId) -> Result<Vec<String>, Fault> {
    let mut found = Vec::new();
    for (session, row) in rows::sessions(view)? {
        // Only a mount follows its key.
        if let Some(root) = rows::key_info(view, row.holder)?.and_then(|key| key.scope.subtree)
            && rows::get(view, &MountRootRow::key(session))?.is_none()
            && removal::lies_in(view, root, &[top])?
        {
            found.push(writers::describe(view, (root, session), "is the root directory of")?);
        }
    }
    for row in rows::losses::losses(view)?.values().filter(|row| row.is_unsettled) {
        let mount = row.description.escape_debug();
        found.push(format!("{mount} may return with changes; if it was killed, run `dfs clients --clear-losses`"));
    }
    if let Some(uploads) = uploads_in(view, parent)?
        && !rows::list_names(view, uploads, b"", format!("{:x}-", top.0).as_bytes(), 1)?.is_empty()
    {
        found.push("the bucket has unfinished multipart uploads".into());
    }
    found.truncate(REASONS_MAX);
    Ok(found)
}

/// Describes the mounts that begin in the tree, have a delegation there, or use one of its inodes. `in_use` returns at
/// most the given number of a session's inodes.
pub fn mounts_in(
    view: &dyn View,
    top: InodeId,
    in_use: impl Fn(SessionId, usize) -> Vec<InodeId>,
) -> Result<Vec<String>, Fault> {
    let (sessions, delegated, mut found) = (rows::sessions(view)?, writers::recallable(view, top)?, Vec::new());
    let limit = SAMPLED_MAX.div_ceil(sessions.len().max(1));
    for (session, row) in sessions {
        if found.len() == MOUNTS_MAX || !mounts::is_mount(view, session)? {
            continue;
        }
        let mut is_user = delegated.iter().any(|(_, holder)| *holder == session);
        let root = rows::get(view, &MountRootRow::key(session))?.map(|row| row.0);
        for inode in root.into_iter().chain(in_use(session, limit)) {
            is_user = is_user || contains(view, top, inode)?;
        }
        if is_user {
            found.push(format!("session {session} ({})", row.description.escape_debug()));
        }
    }
    Ok(found)
}

/// The S3 gateway's directory of uploads, which lies beside the buckets and names them by their inodes.
fn uploads_in(view: &dyn View, parent: InodeId) -> Result<Option<InodeId>, Fault> {
    let name = Name::new(UPLOADS).map_err(|bad| Fault(bad.to_string()))?;
    let Some(entry) = rows::dentry(view, parent, &name)? else { return Ok(None) };
    let row = rows::inode(view, entry.inode)?;
    Ok(row.filter(|row| row.is_directory() && row.uid == 0 && row.mode & 0o077 == 0).map(|_| entry.inode))
}

/// The obstacles among inodes that the client has found, because no index leads to them.
pub fn examine(view: &dyn View, top: InodeId, inodes: &[InodeId]) -> Result<Vec<String>, Fault> {
    let mut found = Vec::new();
    for &inode in inodes {
        let Some(row) = rows::inode(view, inode)?.filter(|_| found.len() < REASONS_MAX) else { continue };
        if !contains(view, top, inode)? {
            continue;
        }
        let mut reason = snapshottable::is_marked(view, inode, &row)?.then_some("is snapshottable in HDFS");
        for parent in links::parents(view, inode, usize::MAX)?.into_iter().filter(|_| inode != top) {
            if !removal::lies_in(view, parent, &[top])? && links::path(view, parent)?.is_some() {
                reason = Some("has hard links both inside and outside the tree");
            } else if uploads_in(view, parent)? == Some(inode) && rows::has_entries(view, inode)? {
                reason = Some("has unfinished multipart uploads");
            }
        }
        if let Some(reason) = reason {
            found.push(format!("{} {reason}", shown(view, inode)?));
        }
    }
    Ok(found)
}
