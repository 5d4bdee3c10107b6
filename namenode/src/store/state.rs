//! The state database: the rows that `dfs_meta` works on, and the mark that says how far the log has been applied to
//! them.
//!
//! A snapshot from the leader can replace the database while the node runs. Each database is a generation in its own
//! directory, and the file `LIVE` names the one in use.
//!
//! Until the newest rules are in force, the database has only the column families and the version of the previous
//! release, so that release can open it and its checkpoints.

mod bulk;
mod creation;
mod feed;
mod generations;
mod latest;
mod statistics;
mod steps;
mod tables;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dfs_meta::{Fault, Table, View};
use dfs_proto::codec::{self, CodecError};
use dfs_proto::version::{PREVIOUS_STATE_VERSION, STATE_VERSION};
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DBRecoveryMode, DBWithThreadMode, Direction, IteratorMode,
    MultiThreaded, ReadOptions, SnapshotWithThreadMode,
};

use super::files::{Folder, clone_database, remove_dir, sync_dir, write_durably};
use super::hash::StateHash;
use super::tuning::{Resources, Tuning};
use super::{StoreError, Visit, compaction, db, io, options};
use feed::Feed;
pub use feed::Roster;
use generations::{live_number, numbers, path_of, set_live, unused_number};
pub use latest::Latest;

/// Rows of `Table::Meta`, which is the store's own.
const VERSION_KEY: &[u8] = b"version";
const MARK_KEY: &[u8] = b"mark";
const HASH_KEY: &[u8] = b"hash";
const CHECKS_KEY: &[u8] = b"checks";

/// This file marks a state that differs from the group's. A namenode that finds it refuses to start.
const DIVERGED: &str = "DIVERGED";

/// The most earlier hashes that are kept. One is taken every few seconds, and the other members lag by less than that
/// history.
const CHECKS_MAX: usize = 16;

/// The version of a database until the rules of the previous release are in force. That release takes its own version
/// to mean that its rules are in force, so the version must not rise before they do.
const LOWEST_VERSION: u32 = PREVIOUS_STATE_VERSION - 1;

/// Memory for rows not yet in table files, over all tables.
const WRITE_BUFFERS_BYTES: usize = 128 << 20;
/// The space that a checkpoint needs apart from the memtables: the end of the log, which is copied, and small files.
const CHECKPOINT_MARGIN: u64 = 4 << 20;

/// RocksDB flushes when its write-ahead log exceeds this size, so that opening after a crash stays fast.
const WAL_BYTES_MAX: u64 = 256 << 20;

/// In this mode, column families can be created while the database is shared.
type Db = DBWithThreadMode<MultiThreaded>;

/// One generation: an open database.
struct Generation {
    db: Db,
    /// The newest rules are in force.
    is_finalized: AtomicBool,
    /// The tables have the options for stepwise compactions.
    is_stepwise: AtomicBool,
    /// The current state hash, and the hashes at the last checked entries.
    hashes: Mutex<Hashes>,
    feed: Feed,
    /// Declared after `db`, so that a doomed directory is removed only after its database is closed.
    folder: Folder,
}

#[derive(Clone, Default)]
struct Hashes {
    now: StateHash,
    checks: Vec<(u64, StateHash)>,
}

impl Generation {
    fn open(path: &Path, resources: &Resources) -> Result<Generation, StoreError> {
        let mut options = options();
        // Writes are not synced, so a power cut can leave any part of the last ones. Recovery stops before the first
        // incomplete write, and the Raft log is replayed from there.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_max_background_jobs(resources.background_jobs());
        options.set_db_write_buffer_size(WRITE_BUFFERS_BYTES);
        options.set_max_total_wal_size(WAL_BYTES_MAX);
        let is_stepwise = compaction::opens_stepwise(path);
        let mut table_options = tables::options(resources)?;
        let mut replica_lists = tables::replica_lists(resources)?;
        table_options.set_disable_auto_compactions(is_stepwise);
        replica_lists.set_disable_auto_compactions(is_stepwise);
        let options_of = |name: &str| if name == Table::NodeChunks.name() { &replica_lists } else { &table_options };
        let required = || Table::ALL.into_iter().map(Table::name);
        let open = |path: &Path| {
            // A new database has no list. If the list is unreadable, opening fails and reports why.
            let names = Db::list_cf(&options, path).unwrap_or_else(|_| required().map(str::to_owned).collect());
            let names: BTreeSet<_> =
                names.iter().map(String::as_str).chain([rocksdb::DEFAULT_COLUMN_FAMILY_NAME]).collect();
            let descriptors = names.into_iter().map(|name| ColumnFamilyDescriptor::new(name, options_of(name).clone()));
            Db::open_cf_descriptors(&options, path, descriptors).map_err(db("cannot open the metadata store"))
        };
        if !path.try_exists().map_err(io(path))? {
            creation::create_database(path, open)?;
        }
        let generation = Generation::new(open(path)?, path);
        creation::create_tables(&generation, required().map(|name| (name, options_of(name))))?;
        generation.set_stepwise(is_stepwise)?;
        generation.check_version()?;
        let hashes = generation.read_hashes()?;
        *generation.hashes.lock() = hashes;
        Ok(generation)
    }

    /// Opens a checkpoint only to read `Table::Meta`, and changes nothing in its directory. The other tables stay
    /// closed, because a checkpoint from an older program may lack some of them.
    fn open_read_only(path: &Path) -> Result<Generation, StoreError> {
        let names = [Table::Meta.name(), rocksdb::DEFAULT_COLUMN_FAMILY_NAME];
        let meta = names.map(|name| ColumnFamilyDescriptor::new(name, options()));
        let db_handle = Db::open_cf_descriptors_read_only(&options(), path, meta, false)
            .map_err(db("cannot open the Raft snapshot"))?;
        Ok(Generation::new(db_handle, path))
    }

    fn new(db: Db, path: &Path) -> Generation {
        let (hashes, folder) = (Mutex::default(), Folder::new(path.to_owned()));
        let (is_finalized, is_stepwise) = Default::default();
        Generation { db, is_finalized, is_stepwise, hashes, feed: Feed::default(), folder }
    }

    /// `None` for a table that a read-only checkpoint has not opened.
    fn find(&self, table: Table) -> Option<Arc<BoundColumnFamily<'_>>> {
        self.db.cf_handle(table.name())
    }

    fn table(&self, table: Table) -> Result<Arc<BoundColumnFamily<'_>>, StoreError> {
        self.find(table).ok_or_else(|| StoreError::Damaged(format!("the metadata store has no table {}", table.name())))
    }

    fn view(&self) -> SnapshotView<'_> {
        SnapshotView { generation: self, snapshot: self.db.snapshot() }
    }

    /// Reads a row of `Table::Meta`.
    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.db.get_cf(&self.table(Table::Meta)?, key).map_err(db("cannot read the metadata store"))
    }

    fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.db.put_cf(&self.table(Table::Meta)?, key, value).map_err(db("cannot write the metadata store"))
    }

    fn version(&self) -> Result<Option<u32>, StoreError> {
        let damaged = |_| StoreError::Damaged("cannot read the format version of the metadata store".into());
        self.meta(VERSION_KEY)?.map(|bytes| bytes.try_into().map(u32::from_le_bytes).map_err(damaged)).transpose()
    }

    /// Refuses rows written by a newer program. Marks a new or very old database with `LOWEST_VERSION`, so that programs
    /// that cannot read what this one writes refuse it from then on.
    fn check_version(&self) -> Result<(), StoreError> {
        match self.version()? {
            Some(found) if found > STATE_VERSION => Err(StoreError::Newer { found, known: STATE_VERSION }),
            Some(STATE_VERSION) => {
                self.is_finalized.store(true, Ordering::Release);
                Ok(())
            }
            Some(LOWEST_VERSION..) => Ok(()),
            // Older rows are read as they are: see `STATE_VERSION`.
            _ => self.put_meta(VERSION_KEY, &LOWEST_VERSION.to_le_bytes()),
        }
    }

    /// Reads the stored hashes. For an old state that has none, computes the hash once.
    fn read_hashes(&self) -> Result<Hashes, StoreError> {
        let damaged = |error: CodecError| StoreError::Damaged(format!("cannot decode the state hash: {error}"));
        let checks = self.meta(CHECKS_KEY)?.map(|bytes| codec::decode(&bytes)).transpose().map_err(damaged)?;
        let now = match self.meta(HASH_KEY)? {
            Some(bytes) => codec::decode(&bytes).map_err(damaged)?,
            None => {
                let hash = StateHash::of(&self.view()).map_err(|fault| StoreError::Damaged(fault.0))?;
                self.put_meta(HASH_KEY, &codec::encode(&hash).map_err(damaged)?)?;
                hash
            }
        };
        Ok(Hashes { now, checks: checks.unwrap_or_default() })
    }

    fn checkpoint(&self, path: &Path) -> Result<(), StoreError> {
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(db("cannot create a checkpoint of the metadata store"))?;
        // The checkpoint can contain writes that arrived while RocksDB created it.
        self.db.flush_wal(true).map_err(db("cannot sync the metadata store"))?;
        sync_dir(path.parent().unwrap_or(path))
    }

    fn has_space_for_checkpoint(&self) -> Result<bool, StoreError> {
        let dir = self.folder.path();
        let mut needed = CHECKPOINT_MARGIN;
        // The MANIFEST is copied too.
        for entry in std::fs::read_dir(dir).map_err(io(dir))?.flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(b"MANIFEST-") {
                needed += entry.metadata().map_or(0, |file| file.len());
            }
        }
        for handle in Table::ALL.into_iter().filter_map(|table| self.find(table)) {
            let unwritten = self.db.property_int_value_cf(&handle, "rocksdb.cur-size-all-mem-tables");
            needed += unwritten.map_err(db("cannot determine the size of the metadata store"))?.unwrap_or(0);
        }
        let space = rustix::fs::statvfs(dir).map_err(|error| io(dir)(error.into()))?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize) >= needed)
    }
}

/// The state of this node.
pub struct StateStore {
    dir: PathBuf,
    live: RwLock<Arc<Generation>>,
    resources: Resources,
}

impl StateStore {
    /// As [`StateStore::open_tuned`], with a small cache.
    pub fn open(dir: &Path) -> Result<StateStore, StoreError> {
        StateStore::open_tuned(dir, Tuning::default())
    }

    /// Opens the generation that `LIVE` names, or creates the first one. Removes other generations that a crash has
    /// left.
    pub fn open_tuned(dir: &Path, tuning: Tuning) -> Result<StateStore, StoreError> {
        fs::create_dir_all(dir).map_err(io(dir))?;
        if let Ok(reason) = fs::read_to_string(dir.join(DIVERGED)) {
            return Err(StoreError::Damaged(reason));
        }
        let number = match live_number(dir)? {
            Some(number) => number,
            None => set_live(dir, 1).map(|()| 1)?,
        };
        for other in numbers(dir)?.into_iter().filter(|other| *other != number) {
            remove_dir(&path_of(dir, other))?;
        }
        let resources = Resources::new(tuning);
        let generation = Generation::open(&path_of(dir, number), &resources)?;
        Ok(StateStore { dir: dir.to_owned(), live: RwLock::new(Arc::new(generation)), resources })
    }

    fn current(&self) -> Arc<Generation> {
        self.live.read().clone()
    }

    /// Runs `read` on a consistent view of the current rows. Entries that are applied meanwhile do not show.
    pub fn read<T>(&self, read: impl FnOnce(&dyn View) -> T) -> T {
        read(&self.current().view())
    }

    /// The newest rows, for the writer. No other write may run meanwhile.
    pub fn latest(&self) -> Latest {
        Latest::new(self.current())
    }

    /// Whether the newest rules are in force. It is true shortly before readers see their row.
    pub fn is_finalized(&self) -> bool {
        self.live.read().is_finalized.load(Ordering::Acquire)
    }

    /// Whether a write would proceed at once. RocksDB stalls writes while it is behind with compactions.
    pub fn takes_writes(&self) -> bool {
        let stopped = self.current().db.property_int_value(rocksdb::properties::IS_WRITE_STOPPED);
        let delayed = self.current().db.property_int_value(rocksdb::properties::ACTUAL_DELAYED_WRITE_RATE);
        matches!((stopped, delayed), (Ok(Some(0)), Ok(Some(0))))
    }

    /// The hashes at the last entries where the log asked for one, oldest first.
    pub fn checks(&self) -> Vec<(u64, StateHash)> {
        self.current().hashes.lock().checks.clone()
    }

    /// Marks this state as different from the group's, so that it is never opened again.
    pub fn condemn(&self, reason: &str) -> Result<(), StoreError> {
        write_durably(&self.dir.join(DIVERGED), reason.as_bytes())
    }

    /// The mark that was written last; `None` in a new state.
    pub fn mark(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.current().meta(MARK_KEY)
    }

    /// Makes all writes so far durable.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.current().db.flush_wal(true).map_err(db("cannot sync the metadata store"))
    }

    /// Makes `path` a checkpoint of the state, durable with everything in it, and returns its mark. The
    /// live state is then durable up to that mark too: the log behind it may be purged.
    pub fn checkpoint(&self, path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
        self.current().checkpoint(path)?;
        mark_of_checkpoint(path)
    }

    /// Whether there is space for a checkpoint, which flushes the memtables and links the table files. A failed flush
    /// would end the process.
    pub fn has_space_for_checkpoint(&self) -> Result<bool, StoreError> {
        self.current().has_space_for_checkpoint()
    }

    /// Replaces this state with a checkpoint. Readers in progress keep the old state. After a crash in the middle,
    /// either the old or the new state is in use. Only the state machine calls this, so no write runs meanwhile.
    pub fn replace_with(&self, checkpoint: &Path) -> Result<(), StoreError> {
        let number = unused_number(&self.dir)?;
        let path = path_of(&self.dir, number);
        clone_database(checkpoint, &path)?;
        let generation = Generation::open(&path, &self.resources)?;
        sync_dir(&self.dir)?;
        set_live(&self.dir, number)?;
        // Opening and closing a large database takes long, and readers on the runtime's threads wait for this lock.
        let old = std::mem::replace(&mut *self.live.write(), Arc::new(generation));
        old.folder.doom();
        Ok(())
    }
}

/// Recomputes the hash of the rows in `view`, and compares it with the stored one. Returns a description of the
/// difference, or `None` if they agree.
pub fn recount_hash(view: &dyn View) -> Result<Option<String>, Fault> {
    let Some(kept) = view.get(Table::Meta, HASH_KEY)? else { return Ok(None) };
    let kept: StateHash = codec::decode(&kept).map_err(fault)?;
    let counted = StateHash::of(view)?;
    let differ = || format!("the metadata rows hash to {counted:?}, but the stored state hash is {kept:?}");
    Ok((kept != counted).then(differ))
}

/// The mark and the state hash that are stored with the rows of `view`.
pub fn mark_and_hash(view: &dyn View) -> Result<(Option<Vec<u8>>, StateHash), Fault> {
    let hash = view.get(Table::Meta, HASH_KEY)?.ok_or_else(|| fault("the state hash is missing"))?;
    Ok((view.get(Table::Meta, MARK_KEY)?, codec::decode(&hash).map_err(fault)?))
}

/// The mark inside a checkpoint.
pub fn mark_of_checkpoint(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let checkpoint = Generation::open_read_only(path)?;
    match checkpoint.version()? {
        Some(version) if version <= STATE_VERSION => checkpoint.meta(MARK_KEY),
        _ => Err(StoreError::Damaged(
            "the Raft snapshot's format version is missing or newer than this program supports".into(),
        )),
    }
}

fn fault(error: impl std::fmt::Display) -> Fault {
    Fault(error.to_string())
}

struct SnapshotView<'a> {
    generation: &'a Generation,
    snapshot: SnapshotWithThreadMode<'a, Db>,
}

impl View for SnapshotView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let Some(table) = self.generation.find(table) else { return Ok(None) };
        self.snapshot.get_cf(&table, key).map_err(fault)
    }

    fn scan(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        if start >= end {
            return Ok(());
        }
        let Some(table) = self.generation.find(table) else { return Ok(()) };
        let mode = IteratorMode::From(start, Direction::Forward);
        visit_rows(self.snapshot.iterator_cf_opt(&table, up_to(end), mode), visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        if start >= end {
            return Ok(());
        }
        let Some(table) = self.generation.find(table) else { return Ok(()) };
        visit_rows(self.snapshot.iterator_cf_opt(&table, between(start, end), IteratorMode::End), visit)
    }
}

fn up_to(end: &[u8]) -> ReadOptions {
    let mut read = ReadOptions::default();
    read.set_iterate_upper_bound(end);
    read
}

fn between(start: &[u8], end: &[u8]) -> ReadOptions {
    let mut read = up_to(end);
    read.set_iterate_lower_bound(start);
    read
}

type Row = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

fn visit_rows(rows: impl Iterator<Item = Row>, visit: Visit<'_>) -> Result<(), Fault> {
    for row in rows {
        let (key, value) = row.map_err(fault)?;
        if !visit(&key, &value) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_meta::Change;
    use dfs_meta::machine::rules;

    use super::tables::DELETED_IN_THE_WAY;
    use super::*;

    fn put(key: &[u8], value: &[u8]) -> Change {
        Change { table: Table::Inodes, key: key.to_vec(), value: Some(value.to_vec()) }
    }

    fn rows(store: &StateStore) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        store.read(|view| {
            let mut visit = |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                true
            };
            view.scan(Table::Inodes, &[], &[0xff], &mut visit).unwrap();
        });
        found
    }

    #[test]
    fn deleted_rows_do_not_stay_in_the_way_of_scans() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        let key = |number: usize| (number as u64).to_be_bytes();
        for numbers in (0..10 * DELETED_IN_THE_WAY).collect::<Vec<_>>().chunks(100) {
            let put: Vec<Change> = numbers.iter().map(|number| put(&key(*number), b"row")).collect();
            store.latest().write(&put, b"mark", None).unwrap();
            let gone: Vec<Change> = put.into_iter().map(|change| Change { value: None, ..change }).collect();
            store.latest().write(&gone, b"mark", None).unwrap();
        }
        let in_memory = || {
            let live = store.current();
            let deleted = live.db.property_int_value_cf(
                &live.table(Table::Inodes).unwrap(),
                rocksdb::properties::NUM_DELETES_ACTIVE_MEM_TABLE,
            );
            deleted.unwrap().unwrap() as usize
        };
        assert_eq!(in_memory(), 10 * DELETED_IN_THE_WAY);
        assert!(rows(&store).is_empty());
        // The next write notices the deleted rows, and the one after it flushes them.
        for name in [b"next", b"more"] {
            store.latest().write(&[put(name, b"row")], b"mark", None).unwrap();
        }
        assert!(in_memory() < DELETED_IN_THE_WAY, "{}", in_memory());
    }

    #[test]
    fn rows_and_mark_are_written_together_and_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        {
            let store = StateStore::open(dir.path()).unwrap();
            assert_eq!(store.mark().unwrap(), None);
            store.latest().write(&[put(b"a", b"1"), put(b"b", b"2")], b"mark 1", None).unwrap();
            let gone = Change { value: None, ..put(b"a", b"") };
            let live = store.current();
            let before = live.db.latest_sequence_number();
            store.latest().write(&[gone, put(b"b", b"2")], b"mark 2", Some(1)).unwrap();
            // A batch in the write-ahead log survives a crash completely or not at all.
            let batches: Vec<u64> = live.db.get_updates_since(before).unwrap().map(|batch| batch.unwrap().0).collect();
            assert_eq!(batches, [before + 1]);
        }
        let store = StateStore::open(dir.path()).unwrap();
        assert_eq!(rows(&store), [(b"b".to_vec(), b"2".to_vec())]);
        assert_eq!(store.mark().unwrap().unwrap(), b"mark 2");
    }

    #[test]
    fn the_hash_follows_the_rows_and_a_check_keeps_the_one_of_its_moment() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        store.latest().write(&[put(b"a", b"1"), put(b"b", b"2")], b"mark", None).unwrap();
        let before = store.read(StateHash::of).unwrap();
        store.latest().write(&[put(b"a", b"3"), Change { value: None, ..put(b"b", b"") }], b"mark", Some(7)).unwrap();
        assert_eq!(store.checks(), [(7, before)]);
        assert_eq!(store.read(recount_hash), Ok(None));
        // The write takes a row's old value from an earlier read, if there was one.
        let latest = store.latest();
        assert_eq!(latest.get(Table::Inodes, b"a").unwrap().unwrap(), b"3");
        assert_eq!(latest.get(Table::Inodes, b"c"), Ok(None));
        latest.write(&[put(b"a", b"4"), put(b"c", b"5")], b"mark", None).unwrap();
        assert_eq!(store.read(recount_hash), Ok(None));
        drop(store);
        let store = StateStore::open(dir.path()).unwrap();
        assert_eq!(store.checks(), [(7, before)]);
        // A row that was changed without updating the hash.
        let live = store.current();
        live.db.put_cf(&live.table(Table::Inodes).unwrap(), b"a", b"9").unwrap();
        assert!(store.read(recount_hash).unwrap().is_some());
    }

    #[test]
    fn the_cache_has_the_configured_size_and_holds_the_indexes_and_filters() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open_tuned(dir.path(), Tuning { cache_bytes: 20 << 20, threads: 3 }).unwrap();
        let rows: Vec<Change> = (0..20_000_u64).map(|number| put(&number.to_be_bytes(), b"row")).collect();
        store.latest().write(&rows, b"mark", None).unwrap();
        let live = store.current();
        let table = live.table(Table::Inodes).unwrap();
        live.db.flush_cf(&table).unwrap();
        assert_eq!(store.latest().get(Table::Inodes, &7_u64.to_be_bytes()).unwrap().unwrap(), b"row");
        let property = |name: &str| live.db.property_int_value_cf(&table, name).unwrap().unwrap();
        assert_eq!(property("rocksdb.block-cache-capacity"), 20 << 20);
        // The filter alone has 25,000 bytes.
        assert!(property("rocksdb.estimate-table-readers-mem") < 10_000);
        assert!(property("rocksdb.block-cache-usage") > 25_000);
    }

    #[test]
    fn a_condemned_state_is_not_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        StateStore::open(dir.path()).unwrap().condemn("it differs").unwrap();
        assert!(matches!(StateStore::open(dir.path()), Err(StoreError::Damaged(_))));
    }

    #[test]
    fn a_scan_backwards_stays_within_its_range() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        store
            .latest()
            .write(&[put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3"), put(b"d", b"4")], b"mark", None)
            .unwrap();
        let back = |view: &dyn View| {
            let mut keys = Vec::new();
            view.scan_back(Table::Inodes, b"b", b"d", &mut |key, _| {
                keys.push(key.to_vec());
                true
            })
            .unwrap();
            view.scan_back(Table::Inodes, b"d", b"b", &mut |_, _| panic!("an empty range")).unwrap();
            keys
        };
        assert_eq!(store.read(back), [b"c", b"b"]);
        assert_eq!(back(&store.latest()), [b"c", b"b"]);
    }

    #[test]
    fn a_checkpoint_keeps_its_moment_and_can_take_the_place_of_another_state() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoint = dir.path().join("checkpoint");
        let first = StateStore::open(&dir.path().join("first")).unwrap();
        first.latest().write(&[put(b"a", b"1")], b"mark 1", None).unwrap();
        assert_eq!(first.checkpoint(&checkpoint).unwrap().unwrap(), b"mark 1");
        first.latest().write(&[put(b"a", b"2")], b"mark 2", None).unwrap();

        let second = StateStore::open(&dir.path().join("second")).unwrap();
        second.latest().write(&[put(b"z", b"9")], b"other", None).unwrap();
        second.read(|before| {
            second.replace_with(&checkpoint).unwrap();
            // A reader that began before the swap still sees its own state.
            assert_eq!(before.get(Table::Inodes, b"z").unwrap().unwrap(), b"9");
        });
        assert_eq!(rows(&second), [(b"a".to_vec(), b"1".to_vec())]);
        assert_eq!(numbers(&dir.path().join("second")).unwrap().len(), 1);
        second.latest().write(&[put(b"b", b"3")], b"mark 3", None).unwrap();
        drop(second);
        let second = StateStore::open(&dir.path().join("second")).unwrap();
        assert_eq!(second.mark().unwrap().unwrap(), b"mark 3");
        // What the second state wrote did not reach the checkpoint.
        assert_eq!(mark_of_checkpoint(&checkpoint).unwrap().unwrap(), b"mark 1");
    }

    #[test]
    fn the_state_and_its_checkpoints_keep_the_previous_format_until_the_newest_rules() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        let format = |store: &StateStore, name: &str| {
            let path = dir.path().join(name);
            store.checkpoint(&path).unwrap();
            let version = Generation::open_read_only(&path).unwrap().version().unwrap().unwrap();
            // One column family is RocksDB's own.
            (store.is_finalized(), version, Db::list_cf(&options(), &path).unwrap().len() - 1)
        };
        let store = StateStore::open(&state).unwrap();
        store.latest().write(&[rules::change_to(rules::PREVIOUS - 1)], b"mark", None).unwrap();
        assert_eq!(format(&store, "older").1, LOWEST_VERSION);
        store.latest().write(&[rules::change_to(rules::PREVIOUS)], b"mark", None).unwrap();
        assert_eq!(store.read(recount_hash), Ok(None));
        assert_eq!(format(&store, "before"), (false, PREVIOUS_STATE_VERSION, Table::ALL.len()));

        store.latest().write(&[rules::change_to(rules::NEWEST)], b"mark", None).unwrap();
        assert_eq!(format(&store, "after"), (true, STATE_VERSION, Table::ALL.len()));
        drop(store);
        let store = StateStore::open(&state).unwrap();
        assert!(store.is_finalized());
        assert_eq!(store.read(recount_hash), Ok(None));
    }

    #[test]
    fn a_state_of_a_newer_program_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        {
            let store = StateStore::open(dir.path()).unwrap();
            let live = store.current();
            let meta = live.table(Table::Meta).unwrap();
            live.db.put_cf(&meta, VERSION_KEY, (STATE_VERSION + 1).to_le_bytes()).unwrap();
            live.db.create_cf("newer", &options()).unwrap();
        }
        assert!(matches!(StateStore::open(dir.path()), Err(StoreError::Newer { .. })));
    }
}
