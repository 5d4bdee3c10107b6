//! Tells a mount's own changes of an inode from those of other clients. It compares values only for equality, so it does
//! not depend on any clock being right.

use std::collections::{BTreeMap, HashSet};

use dfs_proto::{Attr, InodeId, Timestamp};

use super::Unsaved;
use crate::engine::private::Unsent;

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
        // The reply to a commit may have been lost.
        for (inode, unsaved) in files.iter().filter(|(_, unsaved)| !unsaved.in_doubt.is_empty()) {
            known.versions.insert((*inode, unsaved.attr.version + 1));
            known.ctimes.extend(unsaved.mtime.map(|written| (*inode, written)));
        }
        known
    }

    pub fn explains(&self, attr: &Attr) -> bool {
        self.versions.contains(&(attr.inode, attr.version))
            && (self.ctimes.contains(&(attr.inode, attr.ctime)) || self.step_times.contains(&attr.ctime))
    }
}
