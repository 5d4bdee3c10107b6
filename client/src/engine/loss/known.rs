//! Tells a mount's own changes of an inode from those of other clients. It compares values only for equality, so it does
//! not depend on any clock being right.

use std::collections::{BTreeMap, HashSet};

use dfs_proto::{Attr, InodeId, Timestamp};

use super::Unsaved;
use crate::engine::delegated::Unsent;

/// The versions and ctimes that the inodes can have if no other client has changed them.
#[derive(Default)]
pub(super) struct Known {
    versions: HashSet<(InodeId, u64)>,
    ctimes: HashSet<(InodeId, Timestamp)>,
    /// The leader may have applied some steps, and gives their inodes these ctimes.
    step_times: HashSet<Timestamp>,
}

impl Known {
    pub fn new(steps: &[Unsent], files: &BTreeMap<InodeId, Unsaved>) -> Known {
        let mut known = Known { step_times: steps.iter().map(|unsent| unsent.step.at).collect(), ..Known::default() };
        for state in steps.iter().flat_map(|unsent| &unsent.states) {
            known.versions.insert((state.inode, state.version));
            known.ctimes.insert((state.inode, state.ctime));
        }
        for Unsaved { attr, .. } in files.values() {
            known.versions.insert((attr.inode, attr.version));
            known.ctimes.insert((attr.inode, attr.ctime));
        }
        // The reply to a commit may have been lost.
        for (inode, unsaved) in files.iter().filter(|(_, unsaved)| unsaved.may_be_committed()) {
            known.versions.insert((*inode, unsaved.attr.version + 1));
            known.ctimes.extend(unsaved.write_times().map(|written| (*inode, written)));
        }
        known
    }

    /// The replay has given the inode this version.
    pub fn add_version(&mut self, inode: InodeId, version: u64) {
        self.versions.insert((inode, version));
    }

    pub fn has_version(&self, inode: InodeId, version: u64) -> bool {
        self.versions.contains(&(inode, version))
    }

    pub fn explains(&self, attr: &Attr) -> bool {
        self.has_version(attr.inode, attr.version)
            && (self.ctimes.contains(&(attr.inode, attr.ctime)) || self.step_times.contains(&attr.ctime))
    }
}

impl Unsaved {
    fn may_be_committed(&self) -> bool {
        !self.in_doubt.is_empty() || !self.sent_times.is_empty()
    }

    /// A replay commits the data with `mtime`.
    fn write_times(&self) -> impl Iterator<Item = Timestamp> {
        self.sent_times.iter().copied().chain(self.mtime)
    }

    /// Whether the file's last change was a commit of these writes: from the expired session, from its journal, or from an
    /// interrupted replay. A program that restores the mtime after its change cannot restore the ctime.
    pub(super) fn made_last_change(&self, attr: &Attr) -> bool {
        attr.mtime != self.attr.mtime
            && self.write_times().any(|time| time == attr.mtime)
            && (attr.version == self.attr.version + 1 || attr.ctime == attr.mtime)
    }
}
