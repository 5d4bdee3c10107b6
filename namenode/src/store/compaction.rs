//! Compactions on a disk with little free space. `CONSISTENCY.md`, section 1.1.
//!
//! A compaction writes all its output before it frees its input, and RocksDB does not check whether that output fits.
//! While it might not, both databases are *stepwise*: RocksDB's automatic compactions are off, and the namenode starts
//! one small compaction at a time, after it has checked the free space.

use std::fs;
use std::path::Path;

use dfs_meta::Table;
use rocksdb::LiveFile;

use super::StoreError;
use super::log::LogDb;
use super::reserve::DiskSpace;
use super::state::StateStore;

/// The most space that automatic compactions are expected to need together. In a large table, one of them merges a file
/// of 64 MiB with about ten others. Up to twelve run at once, and on average they have written half of their output.
const AUTOMATIC_BYTES_MAX: u64 = 4 << 30;

/// A step writes files of this size, and ends a file before it overlaps more than this in the next level.
pub(super) const STEP_BYTES: u64 = 16 << 20;

/// RocksDB has seven levels, and keeps the oldest rows in the last one.
const LAST_LEVEL: i32 = 6;

/// The result of one call of [`step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// No file needs a step.
    Idle,
    Compacted,
    /// No step fits. A new Raft snapshot may help, because the current one links the files that earlier steps replaced.
    Blocked,
}

/// Whether the databases need no attention, whatever their size.
pub fn is_ample(space: DiskSpace, state: &StateStore, log: &LogDb) -> bool {
    !needs_steps(space, u64::MAX, false) && !state.is_stepwise() && !log.is_stepwise()
}

/// Switches between automatic and stepwise compactions, and runs one step if any fits. Also returns the free space that
/// the state needs to merge its newest files, through which every deletion passes.
pub fn step(state: &StateStore, log: &LogDb, space: DiskSpace, is_short: bool) -> Result<(Progress, u64), StoreError> {
    let is_stepwise = is_short || needs_steps(space, state.table_bytes() + log.table_bytes(), state.is_stepwise());
    state.set_stepwise(is_stepwise)?;
    log.set_stepwise(is_stepwise)?;
    if !is_stepwise {
        return Ok((Progress::Idle, 0));
    }
    // A step must leave space for the next Raft snapshot, which frees its input. Outside a shortage the metadata still
    // grows, so the step must also leave the headroom, and it must not begin a shortage itself.
    let kept = state.flush_bytes()? + space.margin();
    let plans = state.plan_compactions()?;
    let needed = plans.iter().map(|(_, plan)| plan.newest_bytes).max().unwrap_or(0) + kept + space.margin();
    let budget = space.free.saturating_sub(if is_short { kept } else { needed.max(space.headroom()) });
    let progress = match log.drop_purged(space.free.saturating_sub(space.margin()), budget)? {
        true => Progress::Compacted,
        false => compact_state(state, &plans, budget, is_short)?,
    };
    Ok((progress, needed))
}

fn compact_state(
    state: &StateStore,
    plans: &[(Table, Plan)],
    budget: u64,
    is_short: bool,
) -> Result<Progress, StoreError> {
    // An automatic compaction that began earlier needs an unknown amount of space.
    if state.is_compacting()? {
        return Ok(Progress::Idle);
    }
    let fitting = plans.iter().filter_map(|(table, plan)| Some((*table, plan.first_within(budget)?)));
    if let Some((table, step)) = fitting.min_by_key(|(_, step)| step.bytes) {
        return Ok(if state.compact(table, Some(&step.key))? { Progress::Compacted } else { Progress::Blocked });
    }
    let mut progress = Progress::Idle;
    for (table, plan) in plans.iter().filter(|(_, plan)| !plan.steps.is_empty()) {
        // A table whose rows are mostly deleted fits as a whole, however large its files are. Its output can exist
        // twice while it moves from one level to the next.
        let limit = (budget / 2).saturating_sub(plan.deletion_bytes);
        if is_short && limit > 0 && state.rows_fit(*table, limit)? && state.compact(*table, None)? {
            return Ok(Progress::Compacted);
        }
        progress = Progress::Blocked;
    }
    Ok(progress)
}

/// Whether automatic compactions of `table_bytes` could reach the headroom. They resume only with another headroom to
/// spare, so that the mode does not flap.
fn needs_steps(space: DiskSpace, table_bytes: u64, is_stepwise: bool) -> bool {
    space.free < table_bytes.min(AUTOMATIC_BYTES_MAX) + space.headroom() * if is_stepwise { 2 } else { 1 }
}

/// Whether the database in `dir` must be opened without automatic compactions, which would start at once.
pub(super) fn opens_stepwise(dir: &Path) -> bool {
    DiskSpace::of(dir).is_ok_and(|space| needs_steps(space, table_bytes(dir), false))
}

/// The size of the table files in `dir`.
pub(super) fn table_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let tables = entries.filter(|entry| entry.file_name().as_encoded_bytes().ends_with(b".sst"));
    tables.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

/// The space that a flush needs: for the memtables, and for what RocksDB preallocates for the next write-ahead log.
pub(super) fn flush_bytes(memtable_bytes: u64, write_buffer_bytes: usize) -> u64 {
    memtable_bytes + write_buffer_bytes as u64 * 11 / 10
}

/// A compaction of the files that contain one key, from the first level to the last.
#[derive(Debug)]
struct Step {
    key: Vec<u8>,
    /// The space that its output needs if no row is dropped and a Raft snapshot keeps its input.
    bytes: u64,
}

/// The next steps for one table.
#[derive(Debug)]
pub(super) struct Plan {
    /// In the order of preference.
    steps: Vec<Step>,
    /// The space for a step that starts with the flushed files; 0 if there are none.
    newest_bytes: u64,
    /// The estimated size of all tombstones.
    deletion_bytes: u64,
}

impl Plan {
    /// Moves all files to the last level, and then rewrites those that still have tombstones, unless `has_readers` says
    /// that a reader may keep those.
    pub(super) fn of(files: &[LiveFile], memtable_bytes: u64, has_readers: bool) -> Plan {
        let level = |level: i32| files.iter().filter(move |file| file.level == level);
        let total = bytes_of(files);
        // What a step writes from level `first` on. A file that it has written overlaps one large file of the next
        // level, or `STEP_BYTES` of small ones. The file on its way down is counted once.
        let below = |first: i32| {
            let largest = |number| level(number).map(|file| file.size as u64).fold(STEP_BYTES, u64::max);
            (first..=LAST_LEVEL).map(|number| largest(number).min(bytes_of(level(number)))).sum::<u64>()
                + STEP_BYTES.min(total)
        };
        // Any step starts here if the memtable or a flushed file has its key.
        let from_top = memtable_bytes + bytes_of(level(0)) + bytes_of(level(1)) + below(2);
        let first = files.iter().map(|file| file.level).filter(|level| *level > 0).min().unwrap_or(LAST_LEVEL);
        let deeper = below(first + 2);
        let has_work = |file: &&LiveFile| first < LAST_LEVEL || (file.num_deletions > 0 && !has_readers);
        let older = level(first).filter(has_work).map(|file| {
            let overlaps = |other: &&LiveFile| other.start_key <= file.end_key && file.start_key <= other.end_key;
            (file, from_top.max(file.size as u64 + bytes_of(level(first + 1).filter(overlaps)) + deeper))
        });
        // The older files go first, because they make a step from the top larger. Such a step in turn splits an older
        // file that overlaps too much of the next level.
        let steps = older.chain(level(0).take(1).map(|file| (file, from_top)));
        // Keys are rarely longer than a file name.
        let deletions = |file: &LiveFile| (file.size as u64).min(file.num_deletions * 256);
        Plan {
            steps: steps.map(|(file, bytes)| Step { key: file.start_key.clone().unwrap_or_default(), bytes }).collect(),
            newest_bytes: if level(0).next().is_some() { from_top } else { 0 },
            deletion_bytes: files.iter().map(deletions).sum(),
        }
    }

    fn first_within(&self, budget: u64) -> Option<&Step> {
        self.steps.iter().find(|step| step.bytes <= budget)
    }
}

fn bytes_of<'a>(files: impl IntoIterator<Item = &'a LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

#[cfg(test)]
mod tests;
