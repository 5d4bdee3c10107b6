//! Loads only the entries of the trash that a restore can need.
//!
//! The trash is ordered by time, so the client has to list all of it. The first pass keeps the entries that are named like
//! a component of an operand, which is enough for a file. If an operand is or was a directory, a second pass adds its tree.

use std::collections::{HashMap, HashSet};

use dfs_proto::msg::meta::DirEntry;
use dfs_proto::trash::Removed;
use dfs_proto::trash::records::Record;
use dfs_proto::{FileKind, InodeId, Name};

use super::contents::Contents;
use super::directories::Directories;
use crate::error::Result;
use crate::path::DfsPath;
use crate::remote::Remote;

pub async fn load(remote: &Remote, paths: &[DfsPath]) -> Result<Contents> {
    let contents = load_trees(remote, paths).await?;
    // A later operand can lead through a link that an earlier one restores, and so to any directory.
    if paths.len() > 1 && contents.has_symlink() { Contents::load(remote, paths).await } else { Ok(contents) }
}

async fn load_trees(remote: &Remote, paths: &[DfsPath]) -> Result<Contents> {
    let names: HashSet<&[u8]> = paths.iter().flat_map(DfsPath::names).map(Name::as_bytes).collect();
    let (mut contents, mut outline) = (Contents::without_entries(remote, paths).await?, Outline::default());
    let first_pass = contents.read(remote, |bin, entry, removed| {
        outline.note(bin, removed.parent, (entry.inode, entry.kind));
        may_be_named(&names, entry, removed)
    });
    first_pass.await?;
    let mut tops = HashSet::new();
    for path in paths {
        if let Some((_, directories)) = contents.find(remote, path).await? {
            tops.extend(directories);
        }
    }
    if tops.is_empty() {
        return Ok(contents);
    }
    // The outline does not follow junctions, or trees that have moved to another metadata group.
    let needs_all = contents.has_groups || tops.contains(&remote.dfs.root().await?);
    let skipped = if needs_all { HashSet::new() } else { unrelated(remote, outline, tops).await? };
    // A directory that has lost its first entry since the first pass is not among the skipped ones.
    let second_pass = contents
        .read(remote, |_, entry, removed| !skipped.contains(&removed.parent) || may_be_named(&names, entry, removed));
    second_pass.await?;
    Ok(contents)
}

/// Whether the entry had one of the names. A name that the trash has truncated may be any.
fn may_be_named(names: &HashSet<&[u8]>, entry: &DirEntry, removed: &Removed) -> bool {
    match Record::parse(removed) {
        Some((Record::Name(_), _)) => true,
        Some((Record::Link(_), start)) => {
            names.contains(start) || entry.attr.as_ref().is_none_or(|attr| attr.size_bytes != start.len() as u64)
        }
        None => {
            let name = removed.name.as_bytes();
            // The error for a missing file names an editor's backup of it.
            let is_backup = name.strip_suffix(b"~").is_some_and(|saved| names.contains(saved));
            names.contains(name) || is_backup || name.ends_with(format!("~{}", removed.inode.0).as_bytes())
        }
    }
}

/// The directories that have lost entries, and that neither are nor were in the trees of `tops`.
async fn unrelated(remote: &Remote, outline: Outline, tops: HashSet<InodeId>) -> Result<HashSet<InodeId>> {
    let mut related = Vec::from_iter(tops.iter().copied());
    if tops.iter().any(|top| !outline.removed.contains_key(top)) {
        // A directory that has entered a bin since the first pass may have come from one of the trees.
        let (above, mut directories) = (&tops | &outline.bins, Directories::new(remote));
        for directory in &outline.parents {
            if !outline.removed.contains_key(directory) && !directories.is_outside(&above, *directory).await? {
                related.push(*directory);
            }
        }
    }
    Ok(outline.parents_outside(related))
}

/// The shape of the trash. It has a few numbers for each directory, and nothing for a file.
#[derive(Default)]
struct Outline {
    bins: HashSet<InodeId>,
    /// The directories that have lost entries.
    parents: HashSet<InodeId>,
    /// The directories in the trash, each with its former parent.
    removed: HashMap<InodeId, InodeId>,
}

impl Outline {
    fn note(&mut self, bin: InodeId, parent: InodeId, (inode, kind): (InodeId, FileKind)) {
        self.bins.insert(bin);
        self.parents.insert(parent);
        if kind == FileKind::Directory {
            self.removed.insert(inode, parent);
        }
    }

    /// The directories that have lost entries, except those in `open` and those that were removed from their trees.
    fn parents_outside(mut self, mut open: Vec<InodeId>) -> HashSet<InodeId> {
        let mut children: HashMap<InodeId, Vec<InodeId>> = HashMap::new();
        for (directory, parent) in self.removed {
            children.entry(parent).or_default().push(directory);
        }
        while let Some(directory) = open.pop() {
            self.parents.remove(&directory);
            open.extend(children.remove(&directory).unwrap_or_default());
        }
        self.parents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_skips_the_directories_outside_its_tree() {
        let mut outline = Outline::default();
        let (file, directory) = (FileKind::File, FileKind::Directory);
        for (parent, inode, kind) in
            [(12, 30, file), (11, 12, directory), (10, 11, directory), (13, 31, file), (10, 13, directory)]
        {
            outline.note(InodeId(2), InodeId(parent), (InodeId(inode), kind));
        }
        assert_eq!(outline.parents_outside(vec![InodeId(11)]), HashSet::from([InodeId(10), InodeId(13)]));
    }
}
