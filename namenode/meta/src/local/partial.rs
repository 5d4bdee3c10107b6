//! Directories of which the copy has only some entries.
//!
//! No queued step touches a name that the copy does not know, so the leader's answer for such a name is current.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::{InodeId, Name};

use super::LocalTree;
use crate::machine::effects::Effects;
use crate::state::rows::{self, DentryRow, DirIndexRow, InodeRow};
use crate::state::view::{Change, Fault, Table};

/// The size of a Bloom filter: 1 MiB. It has 0.03 % false positives with 300,000 names and 2 % with a million. Each costs
/// one look-up at the leader.
const FILTER_BITS: u64 = 1 << 23;
const FILTER_PROBES: u64 = 4;

/// The rows that take about as much memory as a filter.
const FILTER_ROWS: usize = 4096;

#[derive(Default)]
pub(super) struct Partial {
    /// The ranges of cookies whose entries are all here. They do not touch each other.
    loaded: Vec<Range<u64>>,
    /// Names that do not exist, each with the queue position from which on the leader knows that too.
    absent: HashMap<Name, u64>,
    /// If the directory was complete once: the names that were evicted since. No other name exists outside the copy.
    evicted: Option<Filter>,
}

impl Partial {
    fn rows(&self) -> usize {
        self.absent.len() + self.evicted.as_ref().map_or(0, |_| FILTER_ROWS)
    }

    /// Whether a name without an entry in the copy certainly does not exist.
    fn lacks(&self, name: &Name) -> bool {
        self.absent.contains_key(name) || self.evicted.as_ref().is_some_and(|filter| !filter.may_contain(name))
    }

    /// Records a loaded page. Returns whether the directory is complete with it.
    pub(super) fn load(&mut self, mut page: Range<u64>) -> bool {
        self.loaded.retain(|other| {
            let touches = other.start <= page.end && page.start <= other.end;
            if touches {
                page = page.start.min(other.start)..page.end.max(other.end);
            }
            !touches
        });
        self.loaded.push(page.clone());
        page == (0..u64::MAX)
    }

    fn first_unloaded(&self) -> u64 {
        self.loaded.iter().find(|range| range.start == 0).map_or(0, |range| range.end)
    }
}

struct Filter(Vec<u64>);

impl Filter {
    fn new() -> Filter {
        Filter(vec![0; (FILTER_BITS / 64) as usize])
    }

    /// The word and the bit of each probe.
    fn probes(name: &Name) -> impl Iterator<Item = (usize, u64)> + use<> {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let hash = hasher.finish();
        let bits = (0..FILTER_PROBES).map(move |probe| hash.wrapping_add(probe * ((hash >> 32) | 1)) % FILTER_BITS);
        bits.map(|bit| ((bit / 64) as usize, 1 << (bit % 64)))
    }

    fn insert(&mut self, name: &Name) {
        Filter::probes(name).for_each(|(word, bit)| self.0[word] |= bit);
    }

    fn may_contain(&self, name: &Name) -> bool {
        Filter::probes(name).all(|(word, bit)| self.0[word] & bit != 0)
    }
}

/// What the copy lacks to decide about a name in a directory that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// Whether the name exists.
    Name,
    /// The inode that it refers to.
    Target(InodeId),
}

impl LocalTree {
    /// Whether the copy holds the directory, and knows whether the name exists in it.
    pub fn knows(&self, parent: InodeId, name: &Name) -> Result<bool, Fault> {
        Ok(match self.partial.get(&parent) {
            Some(partial) => self.entry(parent, name)?.is_some() || partial.lacks(name),
            None => self.is_directory(parent),
        })
    }

    pub fn missing(&self, parent: InodeId, name: &Name) -> Result<Option<Missing>, Fault> {
        Ok(match self.entry(parent, name)? {
            Some(target) => (!self.has(target)?).then_some(Missing::Target(target)),
            None => (!self.knows(parent, name)?).then_some(Missing::Name),
        })
    }

    /// The directory that the operation removes, if only the leader knows whether it is empty, and the first cookie whose
    /// page is not loaded.
    pub fn removed_partial(&self, op: &Op) -> Result<Option<(InodeId, u64)>, Fault> {
        let removed = match op {
            Op::Rmdir { parent, name }
            | Op::Rename { to_parent: parent, to_name: name, mode: RenameMode::Replace, .. } => {
                self.entry(*parent, name)?
            }
            _ => None,
        };
        let Some((directory, partial)) = removed.and_then(|inode| self.partial.get_key_value(&inode)) else {
            return Ok(None);
        };
        Ok((!rows::has_entries(&self.view, *directory)?).then(|| (*directory, partial.first_unloaded())))
    }

    /// Records that a name does not exist, and keeps that until the leader has the step at `position`.
    pub fn record_absent(&mut self, parent: InodeId, name: &Name, position: u64) -> Result<(), Fault> {
        if !self.partial.contains_key(&parent) || self.entry(parent, name)?.is_some() {
            return Ok(());
        }
        if let Some(partial) = self.partial.get_mut(&parent) {
            self.partial_rows += usize::from(partial.absent.insert(name.clone(), position).is_none());
        }
        Ok(())
    }

    /// Records the names that the step at `position` has removed. The leader still has them.
    pub fn record_removed(&mut self, op: &Op, position: u64) -> Result<(), Fault> {
        if self.partial.is_empty() {
            return Ok(());
        }
        Effects::of(op)
            .touched
            .names
            .into_iter()
            .try_for_each(|(parent, name)| self.record_absent(parent, name, position))
    }

    /// Drops the absent names that the leader knows of. Not while a page is on its way, which may be older.
    pub fn drop_absent(&mut self, sent: u64) {
        for partial in self.partial.values_mut() {
            self.partial_rows -= partial.absent.extract_if(|_, position| *position <= sent).count();
        }
    }

    /// Replaces what is known of a directory beyond its entries, and returns the previous value.
    pub(super) fn set_partial(&mut self, directory: InodeId, partial: Option<Partial>) -> Option<Partial> {
        self.partial_rows += partial.as_ref().map_or(0, Partial::rows);
        let before = match partial {
            Some(partial) => self.partial.insert(directory, partial),
            None => self.partial.remove(&directory),
        };
        self.partial_rows -= before.as_ref().map_or(0, Partial::rows);
        before
    }

    /// Evicts up to `count` of the directory's oldest entries with their files, and keeps the directory. Does nothing
    /// unless at least half as many can go. The leader must have every step that touched a target that `is_idle`.
    /// Returns the targets, each with whether its delegation must be returned.
    pub fn evict(
        &mut self,
        directory: InodeId,
        count: usize,
        is_idle: &dyn Fn(InodeId) -> bool,
    ) -> Result<Vec<(InodeId, bool)>, Fault> {
        let mut chosen = Vec::new();
        for (cookie, entry) in rows::list_dir(&self.view, directory, 0, 2 * count)? {
            // This keeps held directories too, which have two links or more.
            let has_one_name = || Ok::<_, Fault>(self.attr(entry.inode)?.is_none_or(|attr| attr.nlink == 1));
            if chosen.len() < count && is_idle(entry.inode) && has_one_name()? {
                chosen.push((cookie, entry));
            }
        }
        if chosen.is_empty() || chosen.len() < count / 2 {
            return Ok(Vec::new());
        }
        let was_complete = || Partial { evicted: Some(Filter::new()), ..Partial::default() };
        let mut partial = self.set_partial(directory, None).unwrap_or_else(was_complete);
        partial.loaded.clear();
        let mut evicted = Vec::with_capacity(chosen.len());
        for (cookie, DirIndexRow { name, inode, .. }) in chosen {
            partial.absent.remove(&name);
            if let Some(filter) = &mut partial.evicted {
                filter.insert(&name);
            }
            self.view.write(vec![
                Change { table: Table::Dentries, key: DentryRow::key(directory, &name).into_bytes(), value: None },
                Change { table: Table::DirIndex, key: DirIndexRow::key(directory, cookie).into_bytes(), value: None },
                Change { table: Table::Inodes, key: InodeRow::key(inode).into_bytes(), value: None },
            ]);
            self.delete_all(Table::Xattrs, inode)?;
            self.hints.remove(&inode);
            evicted.push((inode, self.unlist(inode)));
        }
        self.set_partial(directory, Some(partial));
        Ok(evicted)
    }
}
