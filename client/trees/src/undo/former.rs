//! Finds snapshots by the paths that their directories had when they were taken. Only the change feed has those paths.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use dfs_client::api::history::blame::Blame;
use dfs_client::api::history::translated;
use dfs_client::api::junctions::Paths;
use dfs_client::{Dfs, Error, Result, Tolerate};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{ChangeAction, Snapshot};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name, Timestamp};

use crate::versions::names_of;
use crate::walk::shown;

/// The time of a directory's move, its old path and its new one.
type Move = (Timestamp, Vec<u8>, Vec<u8>);

/// The snapshot with this name, or else of this age, that covered `path` when it was taken. It has its path of that time.
///
/// # Errors
/// `NotFound` with the present path if its directory still exists, because an undo at `path` would duplicate the tree.
pub async fn snapshot_at_former_path(
    dfs: &Dfs,
    path: &[u8],
    name: Option<&Name>,
    age: Duration,
) -> Result<Option<Snapshot>> {
    let (names, (mut listed, _)) = (names_of(path)?, dfs.available_snapshots().await?);
    listed.retain(|snapshot| name.is_none_or(|name| *name == snapshot.name));
    // The feed may be off, or the key may not be allowed to read it.
    let unreadable = [ErrorKind::NotSupported, ErrorKind::NotPermitted, ErrorKind::AccessDenied];
    let Some(mut former) = with_former_paths(dfs, &listed).await.tolerate(&unreadable)? else { return Ok(None) };
    former.retain(|snapshot| names_of(&snapshot.path).is_ok_and(|top| names.starts_with(&top)));
    former.sort_by_key(|snapshot| snapshot.taken);
    let chosen = match name {
        Some(_) => former.into_iter().max_by_key(|snapshot| snapshot.path.len()),
        None => super::newest_of_age(dfs, former, age).await?,
    };
    let Some(chosen) = chosen else { return Ok(None) };
    match listed.iter().find(|now| now.root() == chosen.root() && !now.directory_removed) {
        None => Ok(Some(chosen)),
        // The caller cannot reach it.
        Some(now) if now.path == chosen.path => Ok(None),
        Some(now) => {
            let (from, to) = (shown(&chosen.path), shown(&now.path));
            let text = format!("the directory of snapshot `{}` has moved from {from} to {to}", now.name);
            Err(Error::new(ErrorKind::NotFound, text)
                .with_hint("move it back first, or undo the changes at its new path"))
        }
    }
}

/// Leaves out the snapshots that are older than the feed.
async fn with_former_paths(dfs: &Dfs, listed: &[Snapshot]) -> Result<Vec<Snapshot>> {
    let mut groups: BTreeSet<_> = listed.iter().map(|snapshot| GroupId::of_inode(snapshot.directory)).collect();
    groups.remove(&GroupId::FIRST);
    let ((mut all, moves), paths) = (read_feed(dfs, listed).await?, Paths::load(dfs, &Caller::ROOT).await?);
    for group in groups {
        let handle = dfs.in_group(group).await?;
        for mut snapshot in translated(&paths, handle, read_feed(handle, listed).await?.0).await? {
            // The path begins with the last one of its junction, which only group 0 can have changed.
            for (_, from, to) in moves.iter().rev().take_while(|(time, ..)| *time >= snapshot.taken) {
                if let Some(rest @ ([] | [b'/', ..])) = snapshot.path.strip_prefix(&to[..]) {
                    snapshot.path = [&from[..], rest].concat();
                }
            }
            all.push(snapshot);
        }
    }
    Ok(all)
}

/// Returns the listed snapshots that one group's feed records, with their paths in that group, and the group's moves.
async fn read_feed(dfs: &Dfs, listed: &[Snapshot]) -> Result<(Vec<Snapshot>, Vec<Move>)> {
    let listed: HashMap<_, _> = listed.iter().map(|it| ((it.directory, it.taken.secs, it.taken.nanos), it)).collect();
    let (mut feed, mut found, mut moves) = (Blame::new(dfs), Vec::new(), Vec::new());
    while let Some((page, _)) = feed.next().await? {
        for change in page.iter().filter(|change| !change.is_cut) {
            if matches!(change.action, ChangeAction::Snapshot(_)) {
                let snapshot = listed.get(&(change.inode, change.time.secs, change.time.nanos));
                found.extend(snapshot.map(|it| Snapshot { path: path_of(&change.place), ..Snapshot::clone(it) }));
            } else if let (Some(from), FileKind::Directory) = (&change.from, change.kind) {
                moves.push((change.time, path_of(from), path_of(&change.place)));
            }
        }
    }
    Ok((found, moves))
}

fn path_of(levels: &[(InodeId, Name)]) -> Vec<u8> {
    [b"/".to_vec(), Vec::from_iter(levels.iter().map(|(_, name)| name.as_bytes())).join(&b'/')].concat()
}
