//! Turns differences into HDFS's diff report, on whose conventions DistCp relies:
//!
//! * Every path but the target of a rename is spelled as in the earlier tree, even that of a new entry.
//! * A created or deleted directory is one entry. What has moved out of a deleted directory counts as created.
//! * A directory whose entries have changed is modified, and comes directly before those changes.
//! * A report from the later tree to the earlier one has the same paths, with the opposite changes.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::exception::{Class, Result};

/// The size limit of one reply. Each page of a listing repeats the comparison, so pages are large.
const REPLY_BYTES_MAX: usize = 16 << 20;
/// The size of an entry in JSON, without its paths.
const ENTRY_BYTES: usize = 80;

/// One name, with its relative paths in the earlier and the later tree.
pub struct Change {
    pub before: Option<String>,
    pub after: Option<String>,
    /// It was created, removed or renamed.
    pub has_moved: bool,
    pub is_modified: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Modify,
    Create,
    Delete,
    Rename,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entry {
    pub kind: Kind,
    pub path: String,
    pub target: Option<String>,
}

pub struct Report {
    /// From the earlier tree to the later one.
    entries: Vec<Entry>,
    is_forward: bool,
}

/// A page of a report, as three lists that the client joins by their IDs.
#[derive(Default)]
pub struct Listing {
    pub modified: Vec<Listed>,
    pub created: Vec<Listed>,
    pub deleted: Vec<Listed>,
    pub is_forward: bool,
    /// Where the next page begins, or -1.
    pub next: i32,
}

/// The IDs are positions in the report. With inode numbers, the client would confuse the hard links of a file.
pub struct Listed {
    pub entry: Entry,
    pub id: u64,
    pub directory_id: u64,
    /// The entry is a rename, or the client should look for changes in it.
    pub is_reference: bool,
}

impl Report {
    pub fn new(changes: &[Change], is_forward: bool) -> Report {
        let (moves, mut groups) = (Moves::of(changes), BTreeMap::<String, Vec<Entry>>::new());
        for Change { before, after, has_moved, is_modified } in changes {
            let before = before.as_deref().filter(|path| moves.is_reported(path));
            if let (Some(path), Some(_), true) = (before, after, is_modified) {
                groups.entry(path.to_owned()).or_default();
            }
            if let (Some(path), true) = (before, has_moved) {
                let kind = if after.is_some() { Kind::Rename } else { Kind::Delete };
                let entry = Entry { kind, path: path.to_owned(), target: after.clone() };
                groups.entry(split(path).0.to_owned()).or_default().push(entry);
            }
            if let (Some((parent, name)), true) = (after.as_deref().map(split), has_moved)
                && let Some(parent) = moves.earlier_path(parent).filter(|path| moves.is_reported(path))
            {
                let path = if parent.is_empty() { name.to_owned() } else { format!("{parent}/{name}") };
                let created = before.is_none().then_some(Entry { kind: Kind::Create, path, target: None });
                groups.entry(parent).or_default().extend(created);
            }
        }
        let mut entries = Vec::new();
        for (path, mut group) in groups {
            group.sort();
            entries.push(Entry { kind: Kind::Modify, path, target: None });
            entries.append(&mut group);
        }
        Report { entries, is_forward }
    }

    /// All entries, in the direction that the caller asked for.
    pub fn whole(self) -> Result<Vec<Entry>> {
        if self.entries.iter().map(Entry::bytes).sum::<usize>() > REPLY_BYTES_MAX {
            return Err(
                Class::Io.with("the diff is too large for one reply; compare two snapshots with a diff listing")
            );
        }
        Ok(if self.is_forward { self.entries } else { self.entries.into_iter().map(Entry::reversed).collect() })
    }

    /// The first page begins at -1.
    pub fn page(self, start: i32) -> Listing {
        let mut listing = Listing { is_forward: self.is_forward, next: -1, ..Listing::default() };
        let (mut directory_id, mut bytes) = (0, 0);
        for (position, entry) in (1..i32::MAX).zip(self.entries) {
            let id = position as u64;
            if entry.kind == Kind::Modify {
                directory_id = id;
            }
            if position < start {
                continue;
            }
            if bytes >= REPLY_BYTES_MAX {
                listing.next = position;
                break;
            }
            bytes += entry.bytes();
            let list = match entry.kind {
                Kind::Modify => &mut listing.modified,
                Kind::Create => &mut listing.created,
                Kind::Delete | Kind::Rename => &mut listing.deleted,
            };
            list.push(Listed {
                is_reference: matches!(entry.kind, Kind::Modify | Kind::Rename),
                entry,
                id,
                directory_id,
            });
        }
        listing
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.path.len() + self.target.as_ref().map_or(0, String::len)
    }

    fn reversed(mut self) -> Entry {
        match (self.kind, &mut self.target) {
            (Kind::Create, _) => self.kind = Kind::Delete,
            (Kind::Delete, _) => self.kind = Kind::Create,
            (_, Some(target)) => std::mem::swap(&mut self.path, target),
            (_, None) => {}
        }
        self
    }
}

struct Moves<'a> {
    removed: HashSet<&'a str>,
    /// The earlier path of each later one that was renamed, and `None` for one that was created.
    origins: HashMap<&'a str, Option<&'a str>>,
}

impl<'a> Moves<'a> {
    fn of(changes: &'a [Change]) -> Moves<'a> {
        let moves = changes.iter().filter(|change| change.has_moved);
        Moves {
            removed: moves.clone().filter(|it| it.after.is_none()).filter_map(|it| it.before.as_deref()).collect(),
            origins: moves.filter_map(|it| Some((it.after.as_deref()?, it.before.as_deref()))).collect(),
        }
    }

    /// Whether all directories above this earlier path still exist.
    fn is_reported(&self, path: &str) -> bool {
        !upwards(path).skip(1).any(|above| self.removed.contains(above))
    }

    fn earlier_path(&self, later: &str) -> Option<String> {
        match upwards(later).find_map(|above| self.origins.get_key_value(above)) {
            Some((above, origin)) => origin.map(|origin| format!("{origin}{}", &later[above.len()..])),
            None => Some(later.to_owned()),
        }
    }
}

/// The path, and those above it except the top.
fn upwards(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(before: &str, after: &str) -> Change {
        let path = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Change { before: path(before), after: path(after), has_moved: true, is_modified: false }
    }

    fn text(changes: &[Change], is_forward: bool) -> String {
        let line = |entry: Entry| {
            format!("{:?} {}", entry.kind, [vec![entry.path], Vec::from_iter(entry.target)].concat().join(">"))
        };
        Report::new(changes, is_forward).whole().unwrap().into_iter().map(line).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn changes_in_a_renamed_directory_have_its_earlier_path_in_both_directions() {
        let changes = [moved("a", "b"), moved("", "b/c/new"), moved("", "b/c/new/file")];
        assert_eq!(text(&changes, true), "Modify , Rename a>b, Modify a/c, Create a/c/new");
        assert_eq!(text(&changes, false), "Modify , Rename b>a, Modify a/c, Delete a/c/new");
    }

    #[test]
    fn a_directory_that_has_left_a_deleted_one_is_created_as_a_whole() {
        let changes = [moved("a", ""), moved("a/file", ""), moved("a/b", "b"), moved("", "b/new")];
        assert_eq!(text(&changes, true), "Modify , Create b, Delete a");
    }

    #[test]
    fn a_report_that_exceeds_one_reply_continues_on_the_next_page() {
        let changes = ["a", "b", "c"].map(|name| moved("", &format!("d/{}", name.repeat(REPLY_BYTES_MAX / 2))));
        assert!(Report::new(&changes, true).whole().is_err());
        let first = Report::new(&changes, true).page(-1);
        let second = Report::new(&changes, true).page(first.next);
        assert_eq!((first.created.len(), second.created.len(), second.modified.len(), second.next), (2, 1, 0, -1));
        assert_eq!(second.created[0].directory_id, first.modified[0].directory_id);
    }
}
