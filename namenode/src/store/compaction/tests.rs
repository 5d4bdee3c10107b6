use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dfs_meta::Change;

use super::*;
use crate::store::files::remove_dir;
use crate::store::log::LogChange;
use crate::store::state::recount_hash;

const MIB: u64 = 1 << 20;
const TOTAL: u64 = 1 << 40;
const ROW_BYTES: usize = 32 << 10;
const ROWS_PER_MIB: u64 = MIB / ROW_BYTES as u64;

/// Both databases and a Raft snapshot, on a disk whose free space follows the size of their table files.
struct Rig {
    state: StateStore,
    log: LogDb,
    dir: tempfile::TempDir,
    capacity: u64,
}

impl Rig {
    fn new() -> Rig {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(&dir.path().join("state")).unwrap();
        let log = LogDb::open(&dir.path().join("log")).unwrap();
        Rig { state, log, dir, capacity: TOTAL }
    }

    /// Has `mib` of rows in the last level, in files of RocksDB's usual size.
    fn with_rows(mib: u64) -> Rig {
        let rig = Rig::new();
        for numbers in (0..mib * ROWS_PER_MIB).collect::<Vec<_>>().chunks(64 * ROWS_PER_MIB as usize) {
            let rows = numbers.iter().map(|number| (number.to_be_bytes().to_vec(), noise(*number)));
            rig.state.load(Table::Inodes, rows).unwrap();
        }
        rig.snapshot();
        rig
    }

    fn change(&self, rows: impl Iterator<Item = u64>, value: impl Fn(u64) -> Option<Vec<u8>>) {
        for number in rows {
            let change = Change { table: Table::Inodes, key: number.to_be_bytes().to_vec(), value: value(number) };
            self.state.latest().write(&[change], b"mark", None).unwrap();
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn snapshot(&self) {
        remove_dir(&self.path("snapshot")).unwrap();
        self.state.checkpoint(&self.path("snapshot")).unwrap();
    }

    /// A file that the state shares with the snapshot counts once.
    fn used(&self) -> u64 {
        let entries = ["state/1", "snapshot"].into_iter().flat_map(|name| fs::read_dir(self.path(name))).flatten();
        let tables = entries.flatten().filter(|entry| entry.file_name().as_encoded_bytes().ends_with(b".sst"));
        let sizes: BTreeMap<_, _> =
            tables.filter_map(|entry| Some((entry.file_name(), entry.metadata().ok()?.len()))).collect();
        sizes.values().sum::<u64>() + self.log.table_bytes()
    }

    /// Fills the disk until `mib` are free, and turns the automatic compactions off as the next step would.
    fn leave_free(&mut self, mib: u64) {
        self.capacity = self.used() + mib * MIB;
        self.state.set_stepwise(true).unwrap();
    }

    fn space(&self) -> DiskSpace {
        DiskSpace { free: self.capacity.checked_sub(self.used()).expect("the disk has overflowed"), total: TOTAL }
    }

    /// Does what the worker does during a shortage, until no step is left or fits.
    fn reclaim(&self) -> Progress {
        self.snapshot();
        let mut has_stale_files = false;
        for _ in 0..1000 {
            let (progress, _) = step(&self.state, &self.log, self.space(), true).unwrap();
            assert!(self.space().free >= self.state.flush_bytes().unwrap(), "no space is left for a snapshot");
            match progress {
                Progress::Compacted => has_stale_files = true,
                _ if std::mem::take(&mut has_stale_files) => self.snapshot(),
                _ => return progress,
            }
        }
        panic!("the steps do not end");
    }
}

fn noise(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; ROW_BYTES];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

#[test]
fn deleting_some_rows_frees_their_space_although_the_rest_is_larger_than_the_free_space() {
    let mut rig = Rig::with_rows(400);
    rig.leave_free(190);
    rig.change((1..400 * ROWS_PER_MIB).step_by(40), |number| Some(noise(number + 1)));
    rig.change((0..400 * ROWS_PER_MIB).step_by(4), |_| None);
    assert_eq!(rig.reclaim(), Progress::Idle);
    assert!((299..310).contains(&(rig.used() / MIB)), "{} MiB", rig.used() / MIB);
    assert_eq!(rig.state.read(recount_hash), Ok(None));
}

#[test]
fn deleting_all_rows_frees_their_space_even_if_no_step_fits() {
    let mut rig = Rig::with_rows(160);
    rig.leave_free(80);
    rig.change((0..160 * ROWS_PER_MIB).step_by(2), |_| None);
    let before = rig.used();
    assert_eq!(rig.reclaim(), Progress::Blocked);
    assert!(rig.used() < before + MIB);
    rig.change(0..160 * ROWS_PER_MIB, |_| None);
    assert_eq!(rig.reclaim(), Progress::Idle);
    assert!(rig.used() < MIB, "{} bytes", rig.used());
}

#[test]
fn rows_that_a_reader_has_kept_are_freed_after_it() {
    let mut rig = Rig::with_rows(8);
    rig.leave_free(150);
    rig.state.read(|view| {
        rig.change(0..8 * ROWS_PER_MIB, |_| None);
        assert_eq!(rig.reclaim(), Progress::Idle);
        assert_eq!(view.get(Table::Inodes, &7_u64.to_be_bytes()), Ok(Some(noise(7))));
    });
    assert!(rig.used() > 8 * MIB);
    assert_eq!(rig.reclaim(), Progress::Idle);
    assert!(rig.used() < MIB, "{} bytes", rig.used());
}

#[test]
fn purging_the_log_frees_its_space() {
    let mut rig = Rig::new();
    let last = 100 * ROWS_PER_MIB;
    for first in (1..=last).step_by(100) {
        let append = |index| LogChange::Append { index, entry: noise(index) };
        rig.log.write(&(first..first + 100).map(append).collect::<Vec<_>>()).unwrap();
    }
    rig.log.write(&[LogChange::Purge { to: last - 2 }]).unwrap();
    // RocksDB writes the first 64 MiB in the background.
    let end = Instant::now() + Duration::from_secs(60);
    while !rig.log.drop_purged(u64::MAX, 10 * MIB).unwrap() {
        assert!(Instant::now() < end, "the log keeps {} bytes", rig.used());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(rig.used() < MIB, "{} bytes", rig.used());
    rig.leave_free(150);
    assert_eq!(rig.reclaim(), Progress::Idle);
    assert!(rig.log.entries(0, u64::MAX, usize::MAX).unwrap() == [last - 1, last].map(|index| (index, noise(index))));
}

#[test]
fn automatic_compactions_pause_while_they_could_reach_the_headroom() {
    let rig = Rig::with_rows(8);
    let is_stepwise_with = |mib: u64| {
        step(&rig.state, &rig.log, DiskSpace { free: mib * MIB, total: TOTAL }, false).unwrap();
        assert_eq!(rig.state.is_stepwise(), rig.log.is_stepwise());
        rig.state.is_stepwise()
    };
    assert_eq!([256, 196, 256, 400].map(is_stepwise_with), [false, true, true, false]);
    assert!(is_ample(DiskSpace { free: 5 << 30, total: TOTAL }, &rig.state, &rig.log));
}

#[test]
fn a_step_from_the_top_is_chosen_if_an_older_file_overlaps_too_much() {
    let file = |level, keys: [u8; 2], mib: usize| LiveFile {
        column_family_name: String::new(),
        name: String::new(),
        size: mib << 20,
        level,
        start_key: Some(vec![keys[0]]),
        end_key: Some(vec![keys[1]]),
        num_entries: 1,
        num_deletions: 0,
    };
    let mut files: Vec<_> = (0..10).map(|key| file(LAST_LEVEL, [key, key], 64)).collect();
    assert!(Plan::of(&files, 0, false).steps.is_empty());
    files.extend([file(5, [0, 9], 20), file(0, [3, 9], 1)]);
    let plan = Plan::of(&files, 0, false);
    let key_within = |mib: u64| plan.first_within(mib * MIB).map(|step| step.key[0]);
    assert_eq!([700, 101, 100].map(key_within), [Some(0), Some(3), None]);
    assert_eq!(plan.newest_bytes, 101 * MIB);
}
