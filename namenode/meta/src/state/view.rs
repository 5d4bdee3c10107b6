//! The state as ordered tables of bytes, which `apply` reads, and the changes that it returns.
//!
//! Nothing in this crate writes: it reads through a [`View`] and returns [`Change`]s. The store implements `View` over
//! RocksDB, and tests and simulations use a [`MemoryView`].

mod key;
mod overlay;

use std::collections::BTreeMap;

use key::Key;
pub use overlay::{Mark, Overlay};

/// A table of the state. The store keeps each in its own column family. [`crate::state::rows`] describes their rows and
/// keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Table {
    /// The store's own rows (last applied index, membership, row version). Never read or written here.
    Meta,
    Inodes,
    Dentries,
    DirIndex,
    Extents,
    Chunks,
    ChunkFiles,
    NodeChunks,
    NodeDigests,
    Datanodes,
    Sessions,
    SessionChunks,
    Replies,
    Orphans,
    Attention,
    Counters,
    Locks,
    SessionLocks,
    Holders,
    Xattrs,
    AdminStates,
    LostEnds,
    SessionInodes,
    Compactions,
    Journals,
    Snapshots,
    PreImages,
    Kept,
    Hashes,
    Leases,
    LeaseHolders,
    Delegations,
    SessionDelegations,
    Keys,
    Parents,
    Retained,
    Stripes,
    Codings,
    PreImageIndex,
    Domains,
    Members,
    Lifecycle,
    Classes,
    Trash,
    Calls,
    Links,
    History,
    Changes,
}

impl Table {
    pub const ALL: [Table; 48] = [
        Table::Meta,
        Table::Inodes,
        Table::Dentries,
        Table::DirIndex,
        Table::Extents,
        Table::Chunks,
        Table::ChunkFiles,
        Table::NodeChunks,
        Table::NodeDigests,
        Table::Datanodes,
        Table::Sessions,
        Table::SessionChunks,
        Table::Replies,
        Table::Orphans,
        Table::Attention,
        Table::Counters,
        Table::Locks,
        Table::SessionLocks,
        Table::Holders,
        Table::Xattrs,
        Table::AdminStates,
        Table::LostEnds,
        Table::SessionInodes,
        Table::Compactions,
        Table::Journals,
        Table::Snapshots,
        Table::PreImages,
        Table::Kept,
        Table::Hashes,
        Table::Leases,
        Table::LeaseHolders,
        Table::Delegations,
        Table::SessionDelegations,
        Table::Keys,
        Table::Parents,
        Table::Retained,
        Table::Stripes,
        Table::Codings,
        Table::PreImageIndex,
        Table::Domains,
        Table::Members,
        Table::Lifecycle,
        Table::Classes,
        Table::Trash,
        Table::Calls,
        Table::Links,
        Table::History,
        Table::Changes,
    ];

    /// The table's code in the keys of `PreImages`, or `None` if it is not part of the directory tree and so not covered by
    /// snapshots. The codes never change. The keys of these tables begin with the inode to which the row belongs.
    pub(crate) const fn pre_image_code(self) -> Option<u8> {
        match self {
            Table::Inodes => Some(1),
            Table::Dentries => Some(2),
            Table::DirIndex => Some(3),
            Table::Extents => Some(4),
            Table::Xattrs => Some(5),
            Table::Hashes => Some(6),
            Table::Links => Some(7),
            // `PreImageRow::settings_key` uses 8.
            _ => None,
        }
    }

    /// The name on disk. Never changes for a table that exists.
    pub fn name(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Inodes => "inodes",
            Table::Dentries => "dentries",
            Table::DirIndex => "dir_index",
            Table::Extents => "extents",
            Table::Chunks => "chunks",
            Table::ChunkFiles => "chunk_files",
            Table::NodeChunks => "node_chunks",
            Table::NodeDigests => "node_digests",
            Table::Datanodes => "datanodes",
            Table::Sessions => "sessions",
            Table::SessionChunks => "session_chunks",
            Table::Replies => "replies",
            Table::Orphans => "orphans",
            Table::Attention => "attention",
            Table::Counters => "counters",
            Table::Locks => "locks",
            Table::SessionLocks => "session_locks",
            Table::Holders => "holders",
            Table::Xattrs => "xattrs",
            Table::AdminStates => "duties",
            Table::LostEnds => "lost_ends",
            Table::SessionInodes => "session_inodes",
            Table::Compactions => "compactions",
            Table::Journals => "journals",
            Table::Snapshots => "snapshots",
            Table::PreImages => "past",
            Table::Kept => "kept",
            Table::Hashes => "hashes",
            Table::Leases => "leases",
            Table::LeaseHolders => "lease_holders",
            Table::Delegations => "delegations",
            Table::SessionDelegations => "session_delegations",
            Table::Keys => "keys",
            Table::Parents => "parents",
            Table::Retained => "retained",
            Table::Stripes => "stripes",
            Table::Codings => "codings",
            Table::PreImageIndex => "past_index",
            Table::Domains => "domains",
            Table::Members => "members",
            Table::Lifecycle => "lifecycle",
            Table::Classes => "classes",
            Table::Trash => "trash",
            Table::Calls => "calls",
            Table::Links => "links",
            Table::History => "history",
            Table::Changes => "changes",
        }
    }
}

/// The state could not be read, or a row does not decode. This is not a reply to a client: the namenode must stop,
/// because continuing would make its state differ from the others'.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the state cannot be read: {0}")]
pub struct Fault(pub String);

/// The state at one log index.
pub trait View {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault>;

    /// Visits the rows with `start <= key < end` in key order until `visit` returns false.
    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault>;

    /// As `scan`, from the last row to the first.
    fn scan_back(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault>;
}

/// As [`View::scan`], with a `visit` that can fail. The scan ends at the first failure.
pub(crate) fn try_scan(
    view: &dyn View,
    table: Table,
    start: &[u8],
    end: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let mut outcome = Ok(true);
    view.scan(table, start, end, &mut |key, value| {
        outcome = visit(key, value);
        matches!(outcome, Ok(true))
    })?;
    outcome.map(drop)
}

/// One row written (`Some`) or deleted (`None`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub table: Table,
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// A state in memory, for a session's delegated directories and for tests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryView {
    /// By `Table as usize`.
    tables: [BTreeMap<Key, Vec<u8>>; Table::ALL.len()],
}

impl Default for MemoryView {
    fn default() -> MemoryView {
        MemoryView { tables: std::array::from_fn(|_| BTreeMap::new()) }
    }
}

impl MemoryView {
    pub fn new() -> MemoryView {
        MemoryView::default()
    }

    /// Applies the changes of one `apply`.
    pub fn write(&mut self, changes: Vec<Change>) {
        for Change { table, key, value } in changes {
            match value {
                Some(value) => self.tables[table as usize].insert(Key::new(&key), value),
                None => self.tables[table as usize].remove(&Key::new(&key)),
            };
        }
    }

    pub fn len(&self) -> usize {
        self.tables.iter().map(BTreeMap::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.tables.iter().all(BTreeMap::is_empty)
    }

    /// Every row, by table and key.
    pub fn rows(&self) -> impl Iterator<Item = (Table, &[u8], &[u8])> {
        let tables = Table::ALL.into_iter().zip(&self.tables);
        tables.flat_map(|(table, rows)| rows.iter().map(move |(key, value)| (table, key.as_slice(), value.as_slice())))
    }

    fn range(&self, table: Table, start: &[u8], end: &[u8]) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        // `BTreeMap::range` would panic if the start were after the end.
        let rows = (start < end).then(|| self.tables[table as usize].range(Key::new(start)..Key::new(end)));
        rows.into_iter().flatten().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }
}

impl View for MemoryView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.tables[table as usize].get(&Key::new(key)).cloned())
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        // `all` stops when `visit` returns false.
        self.range(table, start, end).all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn scan_back(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        self.range(table, start, end).rev().all(|(key, value)| visit(key, value));
        Ok(())
    }
}
