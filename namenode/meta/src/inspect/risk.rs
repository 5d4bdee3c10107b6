//! Finds the chunks that a failure would make unavailable, and the files in them. Each function reads a bounded page or
//! holds memory in proportion to its arguments.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::diagnose::{CHUNKS_MAX, ExposedChunk, INODES_MAX, PATHS_BYTES_MAX};
use dfs_proto::{ChunkId, InodeId, Name, NodeId};

use crate::inspect::health::Known;
use crate::machine::links;
use crate::state::rows::{self, ChunkState};
use crate::state::spread::Place;
use crate::state::view::{Fault, View};

const CHUNKS_PAGE: usize = if cfg!(test) { 2 } else { CHUNKS_MAX };
const INODES_PAGE: usize = if cfg!(test) { 2 } else { INODES_MAX };
/// Entries and holders of erasure-coded chunks in one page, which keeps it within a control frame.
const LISTED_MAX: usize = CHUNKS_MAX;
/// Directories whose names one call of [`paths`] holds.
const ANCESTORS_MAX: usize = 65_536;

/// One page of `DiagnoseRequest::Exposed`, and where the next one begins. If `candidates` is given, no other chunk can be
/// exposed, and no other is read.
pub fn exposed(
    view: &dyn View,
    known: Known<'_>,
    places: &BTreeMap<NodeId, Place>,
    failed: &BTreeSet<NodeId>,
    candidates: Option<&BTreeSet<ChunkId>>,
    from: ChunkId,
) -> Result<(Vec<ExposedChunk>, Option<ChunkId>), Fault> {
    let (page, next) = match candidates {
        Some(candidates) => {
            let mut page = Vec::new();
            for chunk in candidates.range(from..).take(CHUNKS_PAGE) {
                page.extend(rows::chunk(view, *chunk)?.map(|row| (*chunk, row)));
            }
            (page, candidates.range(from..).nth(CHUNKS_PAGE).copied())
        }
        None => rows::chunks_from(view, from, CHUNKS_PAGE)?,
    };
    let (mut chunks, mut listed) = (Vec::new(), 0);
    for (chunk, row) in page {
        if listed >= LISTED_MAX {
            return Ok((chunks, Some(chunk)));
        }
        if row.live_bytes == 0 || row.state == ChunkState::Compacting || row.is_written_off() {
            continue;
        }
        if let Some(sets) = crate::inspect::health::exposure(view, chunk, known, places, failed)? {
            let bytes = row.live_bytes.min(row.len.into());
            listed += sets.iter().map(|holders| 1 + holders.len()).sum::<usize>();
            chunks.extend(sets.into_iter().map(|holders| ExposedChunk { chunk, bytes, holders }));
            continue;
        }
        let mut holders = row.replicas;
        holders.retain(|node| (known.live)(*node) && !(known.bad)(chunk, *node));
        let is_exposed = match failed.is_empty() {
            true => fail_together(&holders, places),
            false => holders.iter().all(|node| failed.contains(node)),
        };
        if is_exposed {
            chunks.push(ExposedChunk { chunk, bytes: row.live_bytes.min(row.len.into()), holders });
        }
    }
    Ok((chunks, next))
}

/// Whether the failure of one datanode, machine or named rack takes all of them.
fn fail_together(holders: &[NodeId], places: &BTreeMap<NodeId, Place>) -> bool {
    let [first, _, ..] = holders else { return true };
    let Some(first) = places.get(first) else { return false };
    let all = |same: &dyn Fn(&Place) -> bool| holders.iter().all(|node| places.get(node).is_some_and(same));
    (first.machine.is_some() && all(&|place| place.machine == first.machine))
        || (!first.rack.is_empty() && all(&|place| place.rack == first.rack))
}

/// The index of a chunk, and its first inode that the page did not have.
pub type FilesCursor = (u32, InodeId);

/// One page of `DiagnoseRequest::Files`.
pub fn files(
    view: &dyn View,
    chunks: &[ChunkId],
    mut from: InodeId,
) -> Result<(Vec<InodeId>, Option<FilesCursor>), Fault> {
    let mut inodes = Vec::new();
    for (index, chunk) in (0..).zip(chunks) {
        inodes.extend(rows::chunk_files_from(view, *chunk, from, INODES_PAGE + 1 - inodes.len())?);
        if inodes.len() > INODES_PAGE {
            let next = inodes.pop().map(|inode| (index, inode));
            return Ok((inodes, next));
        }
        from = InodeId(0);
    }
    Ok((inodes, None))
}

/// The answer to `DiagnoseRequest::Paths`. Until the link index is complete, it takes two passes over all names: one for
/// the files, one for the directories above them.
pub fn paths(view: &dyn View, inodes: &[InodeId]) -> Result<Vec<Option<Vec<u8>>>, Fault> {
    paths_among(view, inodes, usize::MAX)
}

/// As [`paths`], but each pass reads at most `names_max` names.
pub(crate) fn paths_among(
    view: &dyn View,
    inodes: &[InodeId],
    names_max: usize,
) -> Result<Vec<Option<Vec<u8>>>, Fault> {
    let mut entries = entries_of(view, inodes.iter().copied().collect(), names_max)?;
    let mut ancestors = BTreeSet::new();
    let mut fit = 0;
    for inode in inodes {
        let mut above = entries.get(inode).map(|(parent, _)| *parent);
        while let Some(directory) = above.filter(|directory| *directory != InodeId::ROOT)
            && ancestors.insert(directory)
        {
            above = rows::parent_of(view, directory)?;
        }
        fit += 1;
        if ancestors.len() >= ANCESTORS_MAX {
            break;
        }
    }
    entries.extend(entries_of(view, ancestors, names_max)?);
    let (mut paths, mut bytes) = (Vec::new(), 0);
    for inode in &inodes[..fit] {
        let path = path_of(*inode, &entries);
        bytes += 9 + path.as_ref().map_or(0, Vec::len);
        if bytes > PATHS_BYTES_MAX && !paths.is_empty() {
            break;
        }
        paths.push(path);
    }
    Ok(paths)
}

/// The parent and the name of each inode that has one.
fn entries_of(
    view: &dyn View,
    mut wanted: BTreeSet<InodeId>,
    mut names_left: usize,
) -> Result<BTreeMap<InodeId, (InodeId, Name)>, Fault> {
    let mut found = BTreeMap::new();
    if links::complete_from(view)?.is_some() {
        for inode in wanted {
            found.extend(links::first_name(view, inode)?.map(|link| (inode, link)));
        }
    } else if !wanted.is_empty() {
        rows::all_entries(view, &mut |parent, row| {
            if wanted.remove(&row.inode) {
                found.insert(row.inode, (parent, row.name));
            }
            names_left = names_left.saturating_sub(1);
            !wanted.is_empty() && names_left > 0
        })?;
    }
    Ok(found)
}

/// `None` also for a path that would not fit a reply.
fn path_of(mut inode: InodeId, entries: &BTreeMap<InodeId, (InodeId, Name)>) -> Option<Vec<u8>> {
    let (mut names, mut bytes) = (Vec::new(), 0);
    while inode != InodeId::ROOT {
        let (parent, name) = entries.get(&inode).filter(|_| bytes < PATHS_BYTES_MAX)?;
        names.extend([name.as_bytes(), b"/"]);
        bytes += name.as_bytes().len() + 1;
        inode = *parent;
    }
    names.reverse();
    Some(names.concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NODES, Rig, place};

    fn all_pages(rig: &Rig, known: Known<'_>, places: [Place; 4], failed: &[NodeId]) -> Vec<ExposedChunk> {
        let (places, failed) = (NODES.into_iter().zip(places).collect(), failed.iter().copied().collect());
        let (mut all, mut next) = (Vec::new(), Some(ChunkId(0)));
        while let Some(from) = next {
            let (page, after) = exposed(&rig.state, known, &places, &failed, None, from).unwrap();
            all.extend(page);
            next = after;
        }
        all
    }

    #[test]
    fn a_chunk_is_exposed_if_one_failure_takes_every_readable_replica() {
        let mut rig = Rig::new();
        for name in ["a", "b", "c", "d", "e"] {
            rig.write_new(InodeId::ROOT, name, 100);
        }
        rig.allocate(1);
        let spread = || [place(1, 1), place(1, 2), place(2, 1), place(3, 1)];
        let count = |known, places, failed: &[NodeId]| all_pages(&rig, known, places, failed).len();
        assert_eq!(count(Known::ALL_WELL, spread(), &[]), 0);
        assert_eq!(count(Known::ALL_WELL, Default::default(), &[]), 0, "unnamed racks are no failure domain");
        assert_eq!(count(Known::ALL_WELL, spread(), &NODES[..2]), 0);
        assert_eq!(count(Known::ALL_WELL, spread(), &NODES[..3]), 5);
        let third_is_dead = Known { live: &|node| node != NODES[2], ..Known::ALL_WELL };
        assert_eq!(count(third_is_dead, spread(), &[]), 5, "the other two share a rack");
        let one_machine = [(); 4].map(|()| Place { rack: "".into(), ..place(1, 1) });
        assert_eq!(count(Known::ALL_WELL, one_machine, &[]), 5);
        let two_are_damaged = Known { bad: &|_, node| node != NODES[1], ..Known::ALL_WELL };
        let found = all_pages(&rig, two_are_damaged, spread(), &[]);
        assert_eq!((found.len(), found[0].bytes, &found[0].holders[..]), (5, 100, &NODES[1..2]));
    }

    #[test]
    fn pages_name_every_file_of_a_shared_chunk() {
        let mut rig = Rig::new();
        let top = rig.mkdir(InodeId::ROOT, "top").inode;
        let below = rig.mkdir(top, "below").inode;
        let chunk = rig.allocate(1)[0];
        let mut expected = Vec::new();
        for (at, name) in (0..).zip(["a", "b", "c"]) {
            expected.push(rig.create(below, name).inode);
            rig.commit_at(expected[at as usize], chunk, at * 10, 10, false).unwrap();
        }
        expected.push(rig.write_new(InodeId::ROOT, "d", 10));
        let chunks = [chunk, rig.extents(expected[3])[0].chunk];
        let (mut found, next) = files(&rig.state, &chunks, InodeId(0)).unwrap();
        assert_eq!(next, Some((0, expected[2])));
        let (rest, next) = files(&rig.state, &chunks, expected[2]).unwrap();
        found.extend(rest);
        assert_eq!((found, next), (expected.clone(), None));

        let named = paths(&rig.state, &[expected[1], InodeId(999), expected[3]]).unwrap();
        assert_eq!(named, [Some(b"/top/below/b".to_vec()), None, Some(b"/d".to_vec())]);
    }
}
