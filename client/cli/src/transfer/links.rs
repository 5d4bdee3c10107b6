//! Hard links. The first name of a file is copied; its other names become links to that copy.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::tree::{FileId, Meta};

/// Files of which some names have yet to be found, in about 100 MiB.
pub const GROUPS_MAX: usize = 450_000;

/// Files of the target with several names whose sources are remembered, in about 70 MiB.
const KEPT_MAX: usize = 1_800_000;

/// Where the first name was copied to.
pub type Original = (Box<Path>, FileId);

/// The names of one file.
pub struct Group<T>(Mutex<State<T>>);

enum State<T> {
    /// Other names that wait for the first.
    Copying(Vec<T>),
    /// `None` if the copy failed.
    Done(Option<Original>),
}

pub enum Role<T> {
    First(Arc<Group<T>>),
    Other(Arc<Group<T>>),
}

/// A group, and the number of its names that have yet to be found.
type Open<T> = (Arc<Group<T>>, u32);

pub struct Links<T> {
    groups: Mutex<HashMap<FileId, Open<T>>>,
    /// For files of the target with several names: the source whose copy each one stays.
    kept: Mutex<HashMap<FileId, FileId>>,
}

impl<T> Links<T> {
    pub fn new() -> Links<T> {
        Links { groups: Mutex::default(), kept: Mutex::default() }
    }

    /// Whether `target` may stay as the copy of `source`. It may not if another of its names is the copy of another file.
    pub fn may_keep(&self, source: &Meta, target: &Meta) -> bool {
        if target.nlink < 2 {
            return true;
        }
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX && !kept.contains_key(&target.id) {
            return target.nlink <= source.nlink;
        }
        *kept.entry(target.id).or_insert(source.id) == source.id
    }

    /// Whether another name of this file has been registered.
    pub fn knows(&self, source: &Meta) -> bool {
        self.groups.lock().contains_key(&source.id)
    }

    /// Registers one name of a file that has several. `None` if the table is full.
    pub fn register(&self, source: &Meta) -> Option<Role<T>> {
        let mut groups = self.groups.lock();
        if let Some((group, left)) = groups.get_mut(&source.id) {
            let group = Arc::clone(group);
            *left -= 1;
            if *left == 0 {
                groups.remove(&source.id);
            }
            return Some(Role::Other(group));
        }
        if groups.len() >= GROUPS_MAX {
            return None;
        }
        let group = Arc::new(Group(Mutex::new(State::Copying(Vec::new()))));
        groups.insert(source.id, (Arc::clone(&group), source.nlink - 1));
        Some(Role::First(group))
    }
}

impl<T> Group<T> {
    /// Records the result for the first name, and returns the names that have waited for it.
    pub fn finish(&self, original: Option<Original>) -> Vec<T> {
        match std::mem::replace(&mut *self.0.lock(), State::Done(original)) {
            State::Copying(waiting) => waiting,
            State::Done(_) => Vec::new(),
        }
    }

    /// Returns the name with the result for the first name, or keeps it until there is one.
    pub fn join(&self, name: T) -> Option<(T, Option<Original>)> {
        match &mut *self.0.lock() {
            State::Copying(waiting) => waiting.push(name),
            State::Done(original) => return Some((name, original.clone())),
        }
        None
    }

    pub fn is_copied_to(&self, target: FileId) -> bool {
        matches!(&*self.0.lock(), State::Done(Some((_, id))) if *id == target)
    }
}
