//! The state as ordered tables of bytes, which `apply` reads, and the changes that it returns.
//!
//! Nothing in this crate writes: it reads through a [`View`] and returns [`Change`]s. The store implements `View` over
//! RocksDB, and tests and simulations use a [`MemoryView`].

mod key;
mod overlay;

use std::collections::BTreeMap;

use key::Key;
pub use overlay::{Mark, Overlay};

/// Declares each table once, with its name on disk.
macro_rules! tables {
    ($($(#[$doc:meta])* $table:ident = $name:literal,)+) => {
        /// A table of the state. The store keeps each in its own column family. [`crate::state::rows`] describes their
        /// rows and keys.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Table {
            $($(#[$doc])* $table,)+
        }

        impl Table {
            pub const ALL: [Table; [$($name),+].len()] = [$(Table::$table),+];

            /// The name on disk. Never changes for a table that exists.
            pub fn name(self) -> &'static str {
                match self {
                    $(Table::$table => $name,)+
                }
            }
        }
    };
}

tables! {
    /// The store's own rows (last applied index, membership, row version). Never read or written here.
    Meta = "meta",
    Inodes = "inodes",
    Dentries = "dentries",
    DirIndex = "dir_index",
    Extents = "extents",
    Chunks = "chunks",
    ChunkFiles = "chunk_files",
    NodeChunks = "node_chunks",
    NodeDigests = "node_digests",
    Datanodes = "datanodes",
    Sessions = "sessions",
    SessionChunks = "session_chunks",
    Replies = "replies",
    Orphans = "orphans",
    Attention = "attention",
    Counters = "counters",
    Locks = "locks",
    SessionLocks = "session_locks",
    Holders = "holders",
    Xattrs = "xattrs",
    AdminStates = "duties",
    LostEnds = "lost_ends",
    SessionInodes = "session_inodes",
    Compactions = "compactions",
    Journals = "journals",
    Snapshots = "snapshots",
    PreImages = "past",
    Kept = "kept",
    Hashes = "hashes",
    Leases = "leases",
    LeaseHolders = "lease_holders",
    Delegations = "delegations",
    SessionDelegations = "session_delegations",
    Keys = "keys",
    Parents = "parents",
    Retained = "retained",
    Stripes = "stripes",
    Codings = "codings",
    PreImageIndex = "past_index",
    Domains = "domains",
    Members = "members",
    Lifecycle = "lifecycle",
    Classes = "classes",
    Trash = "trash",
    Calls = "calls",
    Links = "links",
    History = "history",
    Changes = "changes",
}

impl Table {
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
