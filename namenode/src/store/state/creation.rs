//! Creates tables so that a power cut leaves a database that opens. `CONSISTENCY.md`, section 11.5.
//!
//! RocksDB appends the creation of a table to the MANIFEST in use, where a torn record looks like damage. A note of the
//! MANIFEST's earlier length tells the two apart.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::path::Path;

use rocksdb::Options;
use tracing::warn;

use super::Db;
use crate::store::files::{remove_dir, sync_dir, write_durably};
use crate::store::{StoreError, db, io};

/// Holds the name of a MANIFEST, a space, and its length in decimal.
const NOTE: &str = "CREATING";

/// Has `create` build a database under another name, and renames it when it is complete.
pub fn create_database(path: &Path, create: impl Fn(&Path) -> Result<Db, StoreError>) -> Result<(), StoreError> {
    let staging = path.with_extension("new");
    remove_dir(&staging)?;
    drop(create(&staging)?);
    fs::rename(&staging, path).map_err(io(path))?;
    sync_dir(path.parent().unwrap_or(path))
}

/// The caller must not write to the table before this returns.
pub fn create_table(database: &Db, name: &str, options: &Options) -> Result<(), StoreError> {
    write_note(database.path())?;
    database.create_cf(name, options).map_err(db("cannot create a metadata table"))?;
    remove_note(database.path())
}

/// Removes the record of a table whose creation was interrupted. The database must not be open.
pub fn undo_interrupted(dir: &Path) -> Result<(), StoreError> {
    let note = match fs::read(dir.join(NOTE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        note => String::from_utf8_lossy(&note.map_err(io(dir))?).into_owned(),
    };
    // Every other change replaces the MANIFEST, so the noted one can have grown only by that record.
    if let Some((name, len)) = manifest_in_use(dir)?
        && let Some(noted) = note.strip_prefix(&format!("{name} ")).and_then(|len| len.parse::<u64>().ok())
        && noted < len
    {
        let path = dir.join(name);
        let file = OpenOptions::new().write(true).open(&path).map_err(io(&path))?;
        file.set_len(noted).and_then(|()| file.sync_all()).map_err(io(&path))?;
        warn!(file = %path.display(), bytes = len - noted, "undid the interrupted creation of a metadata table");
    }
    remove_note(dir)
}

/// The name and the length. `None` if the file is gone, as when a flush has just replaced it.
fn manifest_in_use(dir: &Path) -> Result<Option<(String, u64)>, StoreError> {
    let found = fs::read_to_string(dir.join("CURRENT"))
        .and_then(|name| Ok((name.trim().to_owned(), fs::metadata(dir.join(name.trim()))?.len())));
    match found {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some).map_err(io(dir)),
    }
}

fn write_note(dir: &Path) -> Result<(), StoreError> {
    let note = manifest_in_use(dir)?.map(|(name, len)| format!("{name} {len}"));
    write_durably(&dir.join(NOTE), note.unwrap_or_default().as_bytes())
}

fn remove_note(dir: &Path) -> Result<(), StoreError> {
    fs::remove_file(dir.join(NOTE)).map_err(io(dir))?;
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::options;
    use crate::store::state::StateStore;

    fn tear_manifest(dir: &Path) {
        let path = dir.join(manifest_in_use(dir).unwrap().unwrap().0);
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    }

    /// Writes a mark and runs `last`. Then tears the last record of the MANIFEST, and reads the mark after a restart.
    fn mark_after_tearing(last: impl Fn(&Db)) -> Result<Option<Vec<u8>>, StoreError> {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        store.latest().write(&[], b"mark", None).unwrap();
        last(&store.current().db);
        drop(store);
        tear_manifest(&dir.path().join("1"));
        let store = StateStore::open(dir.path())?;
        create_table(&store.current().db, "new", &options())?;
        store.mark()
    }

    fn create_without_finishing(database: &Db) {
        write_note(database.path()).unwrap();
        database.create_cf("new", &options()).unwrap();
    }

    #[test]
    fn a_power_cut_during_the_creation_of_a_table_loses_nothing() {
        assert_eq!(mark_after_tearing(create_without_finishing).unwrap().unwrap(), b"mark");
    }

    #[test]
    fn damage_to_the_record_of_a_finished_creation_or_of_a_later_flush_is_refused() {
        let finish = |database: &Db| create_table(database, "new", &options()).unwrap();
        assert!(mark_after_tearing(finish).unwrap_err().is_damage());
        let flush = |database: &Db| {
            create_without_finishing(database);
            database.put("key", "row").and_then(|()| database.flush()).unwrap();
        };
        assert!(mark_after_tearing(flush).unwrap_err().is_damage());
    }

    #[test]
    fn a_power_cut_during_the_creation_of_the_database_leaves_none() {
        let dir = tempfile::tempdir().unwrap();
        let interrupted = create_database(&dir.path().join("1"), |path| {
            drop(Db::open_cf(&options(), path, ["table"]).unwrap());
            tear_manifest(path);
            Err(StoreError::Damaged("the power is cut".into()))
        });
        assert!(interrupted.is_err());
        assert_eq!(StateStore::open(dir.path()).unwrap().mark().unwrap(), None);
        assert!(!dir.path().join("1.new").exists());
    }
}
