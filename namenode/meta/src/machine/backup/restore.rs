//! Turns the rows of a backup into the state of a cluster that has lost everything after it.

use dfs_proto::{CapabilityKey, ChunkId, Epoch, NodeId, SessionId, Timestamp};

use super::retention::Pins;
use crate::machine::chunk_keys::ChunkKeys;
use crate::machine::domain::{self, Check};
use crate::machine::ops::{compact, recover};
use crate::machine::tx::{Failure, Tx};
use crate::machine::{chunks, classes, groups, rules, secrets};
use crate::state::rows::session_journals::{SessionJournalRow, session_journals};
use crate::state::rows::{self, BackupsRow, ChunkRow, FencingRow, JournalRow, NamenodeIds, Pin, SafeModeRow};
use crate::state::view::{Change, Fault, View};

/// 2025-01-01 UTC.
const TIME_ORIGIN_S: i64 = 1_735_689_600;

/// `time_floor` grows by 2^22 a second: faster than any counter, and it stays below 2^53, which JSON parsers read
/// exactly, for 68 years.
const FLOOR_SHIFT: u32 = 22;

/// Inode numbers have only 44 bits, so their skip grows with the age of the backup, up to a limit.
const INODES_PER_S: u64 = 1 << 14;
const INODES_SKIPPED_MAX: u64 = 1 << 40;

pub struct Restore<'a> {
    /// The name of the backup, and when it was taken.
    pub name: &'a str,
    pub taken: Timestamp,
    pub now: Timestamp,
    /// The new group. These IDs are bound to new disks; all others are retired.
    pub namenodes: &'a [NodeId],
    /// The secret of the new capability key.
    pub secret: [u8; 32],
}

impl Restore<'_> {
    /// The time at which the cluster continues. The machine's clock can be behind the backup.
    pub(super) fn time(&self) -> Timestamp {
        self.now.max(self.taken)
    }
}

/// Limits what a restore skips by a clock that is behind its backup: about 48 days.
const BEHIND_PERIOD_S: u64 = 1 << 22;

/// The lowest term, epoch, chunk ID, session ID and fencing token after a restore at `now`. It depends on the time and
/// not on the backup, so a second restore of the same backup does not repeat the numbers of the first.
pub fn time_floor(now: Timestamp) -> u64 {
    seconds(now) << FLOOR_SHIFT
}

fn seconds(now: Timestamp) -> u64 {
    now.secs.saturating_sub(TIME_ORIGIN_S).clamp(0, i64::from(i32::MAX)) as u64
}

/// Where a counter of the backup continues. A fixed skip alone would give every restore of that backup the same numbers.
fn unused_from(counter: u64, wanted: &Restore<'_>) -> u64 {
    let floor = time_floor(wanted.time());
    if wanted.now < wanted.taken {
        // All such restores have the backup's time, so only the machine's clock tells them apart.
        let skipped = (wanted.now.secs.unsigned_abs() % BEHIND_PERIOD_S) << FLOOR_SHIFT;
        return counter.saturating_add(recover::PASSED_OVER).max(floor).saturating_add(skipped);
    }
    let since_backup = floor.saturating_sub(time_floor(wanted.taken));
    // A recovery of the quorum or a wrong clock can put a counter ahead of the time.
    let time_is_ahead = since_backup > 0 && counter >> FLOOR_SHIFT <= seconds(wanted.taken);
    if time_is_ahead { floor } else { counter.saturating_add(recover::PASSED_OVER + since_backup).max(floor) }
}

/// The changes to the rows of a backup that put the cluster into safe mode.
pub fn restore(view: &dyn View, wanted: &Restore<'_>) -> Result<Vec<Change>, Fault> {
    Ok(changes(view, wanted.time(), |tx| change(tx, wanted))?.0)
}

/// Runs `work` outside the log, and returns its changes and its result.
pub(super) fn changes<T>(
    view: &dyn View,
    now: Timestamp,
    work: impl FnOnce(&mut Tx<'_>) -> Result<T, Failure>,
) -> Result<(Vec<Change>, T), Fault> {
    let mut tx = Tx::open(view)?;
    tx.now = now;
    let done = tx.attempt(|tx| work(tx).and_then(|result| domain::settle(tx, Check::Never).map(|()| result)))?;
    let result = done.map_err(|refusal| Fault(refusal.message))?;
    Ok((tx.finish()?.0, result))
}

pub(super) fn change(tx: &mut Tx<'_>, wanted: &Restore<'_>) -> Result<(), Failure> {
    let floor = time_floor(wanted.time());
    let backups = rows::backups(tx.view())?;
    let own = backups.pin(wanted.name).ok_or_else(|| Fault("the backup does not contain its own pin".into()))?;
    let own = Pin { next_chunk: Some(tx.totals.next_chunk), ..own.clone() };

    // The lost cluster may have removed older backups. The leader finds that out from the datanodes' reports, except
    // under rules before 7.
    let keeps_older = rules::hold(tx.view(), 7)?;
    let mut kept = backups.clone();
    kept.pins.retain(|pin| keeps_older && pin.number < own.number && pin.is_complete());
    tx.put(BackupsRow::key(), &kept)?;
    let pins = Pins::read(tx.view())?;
    for (chunk, _) in rows::retained_from(tx.view(), ChunkId(0), usize::MAX)? {
        if super::is_releasable(tx.view(), &pins, chunk)? {
            super::release(tx, chunk)?;
        }
    }
    for chunk in rows::compactions(tx.view())?.into_keys() {
        compact::end(tx, chunk)?;
    }
    // The lost cluster may have moved replicas between the volumes of a datanode.
    classes::review_all(tx)?;
    let fencing = tx.get(&FencingRow::key())?.unwrap_or_default().0;
    let base = groups::group_of(&tx.totals).counter_base();
    let [chunk, session] =
        [tx.totals.next_chunk.0, tx.totals.next_session.0].map(|counter| base + unused_from(counter - base, wanted));
    let fencing = unused_from(fencing, wanted);
    end_sessions(tx, Epoch(floor))?;
    super::credentials::disable(tx)?;
    super::credentials::replace_block_token_key(tx, &wanted.secret)?;
    kept.pins.push(own);
    tx.put(BackupsRow::key(), &kept)?;

    tx.put(FencingRow::key(), &FencingRow(fencing))?;
    let age_s = u64::try_from(wanted.time().secs.saturating_sub(wanted.taken.secs)).unwrap_or(0);
    groups::skip_inodes(tx, age_s.saturating_mul(INODES_PER_S).min(INODES_SKIPPED_MAX))?;
    let totals = &mut tx.totals;
    totals.next_chunk = ChunkId(chunk);
    totals.next_session = SessionId(session);

    // The old secrets are in the backup file, and clients of the lost cluster hold capabilities signed with them.
    let number = ChunkKeys::read(tx.view())?.next_number().max(seconds(wanted.time()) as u32);
    secrets::replace(tx, CapabilityKey { number, secret: wanted.secret })?;

    let NamenodeIds(mut ids) = rows::namenode_ids(tx.view())?;
    ids.retain(|row| !wanted.namenodes.contains(&row.node));
    ids.iter_mut().for_each(|row| row.retired = true);
    tx.put(NamenodeIds::key(), &NamenodeIds(ids))?;
    Ok(tx.put(SafeModeRow::key(), &SafeModeRow { backup: wanted.name.to_owned(), taken: wanted.taken })?)
}

/// Seals every open chunk at its committed length, under an epoch above `floor`, and ends every session.
fn end_sessions(tx: &mut Tx<'_>, floor: Epoch) -> Result<(), Failure> {
    // A journal's replicas may hold records from after the backup, so it is not replayed.
    for (inode, JournalRow { session, chunk }) in rows::journals(tx.view())? {
        if let Some(chunk) = chunk
            && let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|row| !row.is_sealed())
            && rows::session(tx.view(), session)?.is_none()
        {
            chunks::seal_everywhere(tx, chunk, ChunkRow { epoch: recover::later_epoch(row.epoch, floor), ..row })?;
        }
        tx.delete(JournalRow::key(inode));
    }
    for (session, _) in session_journals(tx.view())? {
        tx.delete(SessionJournalRow::key(session));
    }
    recover::end_sessions_and_skip_ids(tx, floor)
}
