//! Detached trees: which requests they refuse, and the order in which the leader removes their entries.

use std::collections::VecDeque;

use dfs_proto::{ErrorKind, FileKind, InodeId, Name, SessionId};

use crate::machine::command::Pruned;
use crate::machine::delegated::{self, Touched};
use crate::machine::tx::{Failure, refuse};
use crate::state::rows::{self, DirIndexRow, RECLAIM_QUEUE, RemovalRow};
use crate::state::view::{Fault, View};

/// The most entries in one `Command::Prune`. All other commands wait while it is applied.
pub const STEP_MAX: usize = if cfg!(test) { 4 } else { 512 };

/// Entries that a pass keeps in memory for each level of the tree.
const PAGE: usize = if cfg!(test) { 3 } else { 128 };

/// One depth-first pass over a detached tree. It keeps its position, because a new scan would have to skip every row that
/// was just deleted.
pub struct Pass {
    levels: Vec<Level>,
}

struct Level {
    directory: InodeId,
    /// `None` for the top directory.
    name: Option<Name>,
    after: u64,
    page: VecDeque<(u64, DirIndexRow)>,
}

impl Level {
    fn new(directory: InodeId, name: Option<Name>) -> Level {
        Level { directory, name, after: 0, page: VecDeque::new() }
    }
}

impl Pass {
    pub fn new(top: InodeId) -> Pass {
        Pass { levels: vec![Level::new(top, None)] }
    }

    /// Whether every entry has been returned.
    pub fn is_over(&self) -> bool {
        self.levels.is_empty()
    }

    /// The next entries, each directory after its content. All are marked as open.
    pub fn step(&mut self, view: &dyn View) -> Result<Vec<Pruned>, Fault> {
        let mut entries = Vec::new();
        for _ in 0..STEP_MAX {
            let Some(level) = self.levels.last_mut() else { break };
            let parent = level.directory;
            if level.page.is_empty() {
                level.page = rows::list_dir(view, parent, level.after, PAGE)?.into();
            }
            let Some((cookie, entry)) = level.page.pop_front() else {
                let name = self.levels.pop().and_then(|level| level.name);
                if let (Some(name), Some(above)) = (name, self.levels.last()) {
                    entries.push(Pruned { parent: above.directory, name, inode: parent, open: true });
                }
                continue;
            };
            level.after = cookie;
            match entry.kind {
                FileKind::Directory => self.levels.push(Level::new(entry.inode, Some(entry.name))),
                _ => entries.push(Pruned { parent, name: entry.name, inode: entry.inode, open: true }),
            }
        }
        Ok(entries)
    }
}

/// The delegations that keep `Command::Prune` from removing these entries.
pub fn delegations(view: &dyn View, top: InodeId, entries: &[Pruned]) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let names = entries.iter().map(|entry| (entry.parent, &entry.name)).collect();
    delegated::in_the_way(view, RECLAIM_QUEUE, &Touched { inodes: vec![top], names, ..Touched::default() })
}

/// The delegations that keep `Command::Prune` from giving the tree a name again.
pub fn delegations_above(view: &dyn View, top: InodeId) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let parents = rows::get(view, &RemovalRow::key(top))?.map(|row| [row.parent, row.key_root]);
    let inodes = parents.into_iter().flatten().chain([InodeId::ROOT]).collect();
    delegated::in_the_way(view, RECLAIM_QUEUE, &Touched { inodes, ..Touched::default() })
}

/// Refuses a request for a directory in a detached tree, as if the directory had been removed already.
pub(crate) fn require_attached(view: &dyn View, inodes: impl IntoIterator<Item = InodeId>) -> Result<(), Failure> {
    let mut inodes = inodes.into_iter().peekable();
    let tops = if inodes.peek().is_some() { rows::removals(view)? } else { Vec::new() };
    for inode in inodes.take_while(|_| !tops.is_empty()) {
        if lies_in(view, inode, &tops)? {
            return Err(refuse(ErrorKind::Stale, format!("directory {inode} was removed")));
        }
    }
    Ok(())
}

/// Whether `inode` is one of the directories `tops`, or a directory below one.
pub fn lies_in(view: &dyn View, mut inode: InodeId, tops: &[InodeId]) -> Result<bool, Fault> {
    // Brent's cycle detection: a damaged tree must not make the walk endless.
    let (mut mark, mut steps) = (inode, 0u64);
    while inode != InodeId::ROOT {
        if tops.contains(&inode) {
            return Ok(true);
        }
        let Some(parent) = rows::parent_of(view, inode)? else { break };
        if parent == mark {
            return Err(Fault(format!("the parents of inode {inode} form a cycle")));
        }
        (inode, steps) = (parent, steps + 1);
        if steps.is_power_of_two() {
            mark = inode;
        }
    }
    Ok(false)
}

/// The number of entries removed so far, or `None` when the tree is gone. Refused if the tree has a name again.
pub(crate) fn progress(view: &dyn View, top: InodeId) -> Result<Option<u64>, Failure> {
    if let Some(removal) = rows::get(view, &RemovalRow::key(top))? {
        return Ok(Some(removal.removed));
    }
    let trash = rows::trash(view)?.and_then(|trash| trash.directory);
    match rows::inode(view, top)?.is_some() && !lies_in(view, top, trash.as_slice())? {
        true => Err(refuse(ErrorKind::AccessDenied, "permission denied for a part of the tree, which remains")),
        false => Ok(None),
    }
}
