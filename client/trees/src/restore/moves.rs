//! Guards restores from a snapshot that is older than a `dfs junction move`. The copies have new inodes, so only their paths
//! tie them to the snapshot.

use std::collections::HashSet;

use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{ErrorKind, FileKind, InodeId};

use crate::pairing::Side;
use crate::walk::shown;

fn numbers(side: &Side) -> HashSet<InodeId> {
    side.entries.values().map(|entry| present(entry.attr.inode)).collect()
}

/// The snapshot's directories that were the top of a move or had keys or settings, each with its copy in the present tree.
async fn moved<'a>(dfs: &Dfs, [have, want]: &'a [Side; 2]) -> Result<Vec<(&'a TreeEntry, InodeId)>> {
    let is_in_first = |inode: InodeId| GroupId::of_inode(inode).is_first();
    if !dfs.knows_groups() || have.entries.values().all(|entry| is_in_first(entry.attr.inode)) {
        return Ok(Vec::new());
    }
    let (existing, mut found) = (numbers(have), Vec::new());
    for old in want.entries.values() {
        let inode = present(old.attr.inode);
        if old.attr.kind == FileKind::Directory && is_in_first(inode) && !existing.contains(&inode) {
            let copy = dfs.find_moved_copy(inode).await?;
            found.extend(copy.filter(|copy| existing.contains(copy)).map(|copy| (old, copy)));
        }
    }
    Ok(found)
}

/// Refuses a restore that would leave a directory's keys and settings with other data.
pub(crate) async fn require_same_places(dfs: &Dfs, sides: &[Side; 2]) -> Result<()> {
    let all = moved(dfs, sides).await?;
    let Some((old, copy)) = all.into_iter().find(|(old, copy)| sides[1].identity(old) != *copy) else { return Ok(()) };
    let (problem, hint) = match numbers(&sides[1]).contains(&copy) {
        true => (
            "the snapshot was taken during its move to another metadata group",
            "restore each directory of `/` by itself",
        ),
        false => ("it has moved to another metadata group and has another name now", "give it this name again first"),
    };
    Err(Error::new(ErrorKind::InvalidArgument, problem).context(shown(&old.path)).with_hint(hint))
}

/// The feed names the move as the author of every copy. `staged` are the junctions that it shows as the targets of moves.
pub(crate) async fn require_known_authors(dfs: &Dfs, sides: &[Side; 2], staged: &HashSet<InodeId>) -> Result<()> {
    let old = moved(dfs, sides).await?.first().map(|(old, _)| *old);
    let new = sides[0].entries.values().find(|entry| staged.contains(&present(entry.attr.inode)));
    let group = |entry: &TreeEntry| dfs.local(entry.attr.inode).group_id();
    let tops = sides[0].entries.values().next().zip(sides[1].entries.values().next());
    let top = tops.filter(|(now, then)| group(then).is_first() && !group(now).is_first()).map(|(now, _)| now);
    let Some(entry) = old.or(new).or(top) else { return Ok(()) };
    let problem = "it has moved to another metadata group since the snapshot, so the authors of its files are unknown";
    Err(Error::new(ErrorKind::InvalidArgument, problem)
        .context(shown(&entry.path))
        .with_hint("choose a later snapshot, undo the directories beside it, or use `dfs snapshot restore`"))
}
