//! Creates tables so that a power cut leaves a database that opens. `CONSISTENCY.md`, section 11.5.
//!
//! RocksDB appends the creation of a table to the MANIFEST in use, where a torn record looks like damage. Tables are
//! therefore created only in a database that `LIVE` does not name.

use std::fs;
use std::path::Path;

use rocksdb::Options;

use super::{Db, Generation, live_number, path_of, set_live, unused_number};
use crate::store::files::{remove_dir, sync_dir};
use crate::store::{StoreError, db, io};

/// Has `create` build a database under another name, and renames it when it is complete.
pub fn create_database(path: &Path, create: impl Fn(&Path) -> Result<Db, StoreError>) -> Result<(), StoreError> {
    let staging = path.with_extension("new");
    remove_dir(&staging)?;
    drop(create(&staging)?);
    fs::rename(&staging, path).map_err(io(path))?;
    sync_dir(path.parent().unwrap_or(path))
}

/// Creates those of `tables` that are missing. The caller must be the generation's only writer.
pub fn create_tables<'a>(
    generation: &Generation,
    tables: impl IntoIterator<Item = (&'a str, &'a Options)>,
) -> Result<(), StoreError> {
    let missing: Vec<_> = tables.into_iter().filter(|(name, _)| generation.db.cf_handle(name).is_none()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let create = |(name, options)| generation.db.create_cf(name, options).map_err(db("cannot create a metadata table"));
    with_fallback(generation, || missing.into_iter().try_for_each(create))
}

/// Until `change` has succeeded, a restart opens a checkpoint from before the change.
fn with_fallback(generation: &Generation, change: impl FnOnce() -> Result<(), StoreError>) -> Result<(), StoreError> {
    let path = generation.folder.path();
    let dir = path.parent().unwrap_or(path);
    let Some(live) = live_number(dir)?.filter(|live| path_of(dir, *live) == path) else { return change() };
    if !generation.has_space_for_checkpoint()? {
        let text = "too little free space for the checkpoint that protects the creation of metadata tables";
        return Err(io(dir)(std::io::Error::new(std::io::ErrorKind::StorageFull, text)));
    }
    let fallback = unused_number(dir)?;
    generation.checkpoint(&path_of(dir, fallback))?;
    set_live(dir, fallback)?;
    change()?;
    set_live(dir, live)?;
    remove_dir(&path_of(dir, fallback))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::options;
    use crate::store::state::{StateStore, numbers};

    fn tear_manifest(dir: &Path) {
        let path = dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim());
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    }

    /// Writes a mark and runs `last`. Then tears the last record of the MANIFEST, and reads the mark after a restart.
    fn mark_after_tearing(last: impl Fn(&Generation)) -> Result<Option<Vec<u8>>, StoreError> {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        store.latest().write(&[], b"mark", None).unwrap();
        last(&store.current());
        drop(store);
        tear_manifest(&dir.path().join("1"));
        let store = StateStore::open(dir.path())?;
        create_tables(&store.current(), [("new", &options())])?;
        assert_eq!(numbers(dir.path())?.len(), 1);
        store.mark()
    }

    #[test]
    fn a_power_cut_during_the_creation_of_a_table_loses_nothing_even_after_a_flush() {
        for flushes in [0, 1] {
            let interrupted = |generation: &Generation| {
                let change = || {
                    for _ in 0..flushes {
                        generation.db.put("key", "row").and_then(|()| generation.db.flush()).unwrap();
                    }
                    generation.db.create_cf("new", &options()).unwrap();
                    Err(StoreError::Damaged("the power is cut".into()))
                };
                with_fallback(generation, change).unwrap_err();
            };
            assert_eq!(mark_after_tearing(interrupted).unwrap().unwrap(), b"mark");
        }
    }

    #[test]
    fn no_table_is_created_without_space_for_the_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        let create = || create_tables(&store.current(), [("new", &options())]);
        // A checkpoint would have to copy this sparse file, which is larger than the disk.
        let (large, disk) = (dir.path().join("1/MANIFEST-large"), rustix::fs::statvfs(dir.path()).unwrap());
        fs::File::create(&large).unwrap().set_len(disk.f_blocks * disk.f_frsize).unwrap();
        assert!(create().unwrap_err().is_no_space());
        assert!(store.current().db.cf_handle("new").is_none());
        fs::remove_file(large).unwrap();
        create().unwrap();
    }

    #[test]
    fn damage_to_the_record_of_a_finished_creation_is_refused() {
        let finish = |generation: &Generation| create_tables(generation, [("new", &options())]).unwrap();
        assert!(mark_after_tearing(finish).unwrap_err().is_damage());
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
