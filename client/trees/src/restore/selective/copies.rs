//! Finds the new entries that may be the only copy of a file from another metadata group. The feeds record such a move as
//! a creation and an unrelated removal, so the same author or the same name counts as evidence.

use std::collections::{HashMap, HashSet};

use dfs_client::api::history::blame::AuthoredChange;
use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::msg::history::{ChangeAction, present};
use dfs_proto::{FileKind, InodeId, Name, NodeId, Timestamp};

use super::trail::{Authors, Trail};
use crate::pairing::Side;

#[derive(PartialEq, Eq, Hash)]
enum Evidence {
    /// The selected work of a process. It has one session in each group, all with the same key and description.
    Process(Option<NodeId>, String),
    /// One user of a process. `session:N` can select the creation without the removal.
    User(Option<NodeId>, String, Option<u32>),
    Name(Name),
}

/// A creation or a removal.
struct Step {
    inode: InodeId,
    group: GroupId,
    time: Timestamp,
    evidence: Vec<Evidence>,
}

#[derive(Default)]
pub(super) struct Copies {
    /// Whether the removals of all groups are known. Otherwise any new entry can be a copy.
    pub is_complete: bool,
    skew_ms: i64,
    /// Those of the selected clients.
    creations: HashMap<InodeId, Step>,
    removals: Vec<Step>,
    /// The directory and the name of the previous record, if that is the last of `removals`.
    vacated: Option<(InodeId, Name)>,
    /// The directories that have had more below them than the selected clients' own work.
    filled: HashSet<InodeId>,
}

impl Copies {
    /// The groups' clocks differ by at most `skew_ms`.
    pub fn new(skew_ms: i64) -> Copies {
        Copies { skew_ms, ..Copies::default() }
    }

    pub fn add(&mut self, group: GroupId, change: &AuthoredChange, authors: Authors) {
        let (vacated, AuthoredChange { inode, time, .. }) = (self.vacated.take(), change);
        let Some(place) = change.place.last() else { return };
        // An entry that the same operation has replaced was not the source of a move.
        self.removals.pop_if(|last| last.time == *time && vacated.as_ref() == Some(place));
        let author = change.author.as_ref();
        let mut evidence = Vec::from_iter(author.map(|it| Evidence::User(it.key, it.client.clone(), it.uid)));
        if authors.has_selected() {
            evidence.extend(author.map(|it| Evidence::Process(it.key, it.client.clone())));
            evidence.push(Evidence::Name(place.1.clone()));
        }
        let mut step = Step { inode: *inode, group, time: *time, evidence };
        match change.action {
            ChangeAction::Removed => {
                self.removals.push(step);
                self.vacated = Some(place.clone());
            }
            ChangeAction::Created if authors.has_selected() => {
                // The removal of a tree names only its top.
                let new = change.place.windows(2).filter(|pair| self.creations.contains_key(&pair[1].0));
                step.evidence.extend(new.map(|pair| Evidence::Name(pair[0].1.clone())));
                self.creations.entry(*inode).or_insert(step);
            }
            _ => {}
        }
        match self.creations.get_mut(inode).filter(|_| authors == Authors::Selected) {
            Some(creation) => creation.evidence.extend(change.from.as_ref().map(|_| Evidence::Name(place.1.clone()))),
            None if change.action == ChangeAction::Removed => {}
            None => self.filled.extend(change.place.iter().map(|(directory, _)| *directory)),
        }
    }

    /// Keeps only the name as evidence for a file with which a program has replaced the snapshot's, as `sed -i` does.
    /// A move keeps the modification time, which is then older than the copy.
    pub fn record_rewrites(&mut self, [now, old]: &[Side; 2]) {
        for (path, entry) in &now.entries {
            if entry.attr.kind == FileKind::File
                && entry.attr.mtime >= entry.attr.crtime
                && old.entries.get(path).is_some_and(|old| old.attr.kind == FileKind::File)
                && let Some(creation) = self.creations.get_mut(&present(entry.attr.inode))
            {
                creation.evidence.retain(|evidence| matches!(evidence, Evidence::Name(_)));
            }
        }
    }

    /// The new inodes that may be copies of a removed one. `returning` are those that the undo brings back intact.
    pub fn of_lost(&self, trail: &Trail, returning: &HashSet<InodeId>) -> HashSet<InodeId> {
        if !self.is_complete {
            return self.creations.keys().copied().collect();
        }
        let mut found = HashSet::<InodeId>::new();
        // A copy can have been moved again. Each pass finds more, or is the last.
        loop {
            let is_own_work = |inode: &InodeId| {
                self.creations.contains_key(inode)
                    && !(found.contains(inode) || self.filled.contains(inode) || trail.of(*inode).any.has_others())
            };
            let mut latest_ms = HashMap::<&Evidence, [i64; GROUPS_MAX]>::new();
            for removal in self.removals.iter().filter(|it| !returning.contains(&it.inode) && !is_own_work(&it.inode)) {
                for evidence in &removal.evidence {
                    let latest =
                        &mut latest_ms.entry(evidence).or_insert([i64::MIN; GROUPS_MAX])[removal.group.index()];
                    *latest = removal.time.as_millis().max(*latest);
                }
            }
            let is_copy = |new: &&Step| {
                let mut times =
                    new.evidence.iter().filter_map(|it| latest_ms.get(it)).flat_map(|it| it.iter().enumerate());
                times.any(|(group, time_ms)| {
                    group != new.group.index() && *time_ms >= new.time.as_millis() - self.skew_ms
                })
            };
            let before = found.len();
            found.extend(self.creations.values().filter(is_copy).map(|new| new.inode));
            if found.len() == before {
                return found;
            }
        }
    }
}
