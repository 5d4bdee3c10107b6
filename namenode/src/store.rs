//! The namenode's storage on disk. Only this module uses RocksDB.
//!
//! There are two databases. Every write to the Raft log is synced. Writes to the state are not, because the log is
//! replayed after a crash. The two are separate because a write stall stops a whole database, and because a sync of the
//! log must not also have to flush the state.
//!
//! ```text
//! data_dir/
//!   IDENTITY, LOCK        the directory's owner, and the lock of the process that uses it
//!   log/                  the Raft log
//!   state/LIVE            which generation of the state is in use
//!   state/<generation>/   the state database
//!   snapshots/<name>/     META and db/: a checkpoint of the state
//!   incoming/             a snapshot that is being received; emptied at start
//! ```

pub mod compaction;
pub mod files;
pub mod hash;
pub mod log;
pub mod log_writer;
mod padding;
pub mod reserve;
pub mod state;
pub mod tuning;
mod wal;

/// Receives the key and the value of each row of a scan, and returns whether the scan goes on.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// RocksDB or the file system failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{what}: {source}")]
    Db {
        what: &'static str,
        #[source]
        source: rocksdb::Error,
    },
    #[error("{}: {source}", path.display())]
    Io {
        path: std::path::PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{0}")]
    Damaged(String),
    /// The store is intact, but a newer program has written it.
    #[error(
        "the metadata store has format version {found}, but this program supports only up to {known}; run the \
         newer version of dfs"
    )]
    Newer { found: u32, known: u32 },
}

impl StoreError {
    /// Whether the stored data is corrupt, as opposed to temporarily unavailable.
    pub fn is_damage(&self) -> bool {
        match self {
            StoreError::Damaged(_) => true,
            StoreError::Db { source, .. } => is_damage_text(source.as_ref()),
            StoreError::Io { .. } | StoreError::Newer { .. } => false,
        }
    }

    /// Whether the only problem is a full disk.
    pub fn is_no_space(&self) -> bool {
        match self {
            StoreError::Io { source, .. } => source.kind() == std::io::ErrorKind::StorageFull,
            // RocksDB has no error kind for this, but passes on the system's message.
            StoreError::Db { source, .. } => source.as_ref().contains("No space left on device"),
            StoreError::Damaged(_) | StoreError::Newer { .. } => false,
        }
    }
}

/// Whether an error of RocksDB means damage. It has one kind for all system errors, so the text decides.
fn is_damage_text(text: &str) -> bool {
    const NOT_DAMAGE: [&str; 10] = [
        "No space left on device",
        "Disk quota exceeded",
        "Permission denied",
        "Operation not permitted",
        "Read-only file system",
        "Too many open files",
        "Cannot allocate memory",
        // The database is in use.
        "While lock file",
        "lock hold by current process",
        // A newer program has added tables.
        "Column families not opened",
    ];
    !NOT_DAMAGE.iter().any(|sign| text.contains(sign))
}

/// For `map_err`: adds the failed action.
fn db(what: &'static str) -> impl Fn(rocksdb::Error) -> StoreError {
    move |source| StoreError::Db { what, source }
}

/// For `map_err`: adds the path.
fn io(path: &std::path::Path) -> impl Fn(std::io::Error) -> StoreError + '_ {
    move |source| StoreError::Io { path: path.to_owned(), source }
}

/// Makes each flush and compaction write a new MANIFEST, which a rename puts in use once it is synced. A power cut could
/// tear an appended record, and that looks like damage to a record whose write-ahead log has already been deleted.
const REPLACE_MANIFEST: &str = "max_manifest_file_size=1;max_manifest_space_amp_pct=0;manifest_preallocation_size=0";

/// The settings that both databases share. With paranoid checks, a read error counts as damage. A damaged node stops
/// and is rebuilt from its peers; it must never repair itself and then lead.
fn options() -> rocksdb::Options {
    let mut options =
        rocksdb::Options::default().get_options_from_string(REPLACE_MANIFEST).expect("RocksDB has these options");
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    // RocksDB's default silently drops a damaged record and all that follow it. This mode refuses them, and also most
    // torn tails, which `wal` therefore removes first.
    options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(8 << 20);
    options
}

/// Checks the result of changing the options of an open database. RocksDB applies them before it saves them in a file
/// that the namenode never reads, so a full disk is not a failure.
fn options_applied(result: Result<(), rocksdb::Error>) -> Result<(), StoreError> {
    match result.map_err(db("cannot change the options of a database")) {
        Err(error) if error.is_no_space() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::*;

    #[test]
    fn a_full_disk_is_told_from_a_broken_one() {
        let of = |kind: std::io::ErrorKind| io(Path::new("/disk"))(kind.into());
        assert!(of(std::io::ErrorKind::StorageFull).is_no_space());
        assert!(!of(std::io::ErrorKind::Other).is_no_space());
        assert!(!StoreError::Damaged("a row is cut off".into()).is_no_space());
    }

    #[test]
    fn limits_of_the_machine_and_tables_of_a_newer_program_are_not_damage() {
        for errno in [rustix::io::Errno::MFILE, rustix::io::Errno::DQUOT, rustix::io::Errno::ROFS] {
            assert!(!is_damage_text(&format!("IO error: While open a file: {}", std::io::Error::from(errno))));
        }
        assert!(is_damage_text("Corruption: checksum mismatch"));
        let dir = tempfile::tempdir().unwrap();
        let newer = rocksdb::DB::open_cf(&options(), dir.path(), ["newer"]).unwrap();
        let is_damage = || log::LogDb::open(dir.path()).err().unwrap().is_damage();
        assert!(!is_damage(), "in use");
        drop(newer);
        assert!(!is_damage(), "an unknown table");
    }

    fn manifest_in_use(dir: &Path) -> PathBuf {
        dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim())
    }

    #[test]
    fn a_power_cut_while_a_flush_writes_the_manifest_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("live");
        let db = rocksdb::DB::open(&options(), &live).unwrap();
        db.set_options(&[("disable_auto_compactions", "true")]).unwrap();
        for round in 0..3_u8 {
            db.put([round], "acknowledged").unwrap();
            let crashed = dir.path().join(round.to_string());
            files::clone_database(&live, &crashed).unwrap();
            db.flush().unwrap();
            // The disk has the files from before the flush, and the flush's write with wrong bytes at its end.
            let written = manifest_in_use(&live);
            let mut torn = fs::read(&written).unwrap();
            torn.iter_mut().rev().take(20).for_each(|byte| *byte = !*byte);
            fs::write(crashed.join(written.file_name().unwrap()), torn).unwrap();
            let reopened = rocksdb::DB::open(&options(), &crashed).unwrap();
            assert!((0..=round).all(|key| reopened.get([key]).unwrap().is_some()));
        }
    }

    #[test]
    fn damage_to_the_last_record_of_the_manifest_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocksdb::DB::open(&options(), dir.path()).unwrap();
        db.put("key", "acknowledged").and_then(|()| db.flush()).unwrap();
        drop(db);
        let manifest = manifest_in_use(dir.path());
        let mut bytes = fs::read(&manifest).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(manifest, bytes).unwrap();
        assert!(log::LogDb::open(dir.path()).err().unwrap().is_damage());
    }
}
