//! Which chunks must exist, and with how many replicas. `CONSISTENCY.md`, section 9.7.
//!
//! [`decide`] is the only rule. Deletion, the end of a stripe, the removal and the restore of a backup, the health counts,
//! `fsck` and the removal of a datanode all ask it, through [`Pins::need`].

use dfs_proto::ChunkId;
use dfs_proto::msg::stripes::StripeState;

use crate::machine::tx::Tx;
use crate::machine::{rules, stripes};
use crate::state::rows::{
    self, BackupsRow, ChunkRow, CompactionRow, DecodingRow, OldPinsRow, RetainedRow, StripeCountsRow, StripeRow,
};
use crate::state::view::{Fault, View};

/// The replicas of a chunk whose protection a backup does not know: a parity or deleted chunk that outlives its stripe,
/// or a data chunk that was coded after the backup. A restore then survives the loss of one machine.
pub(crate) const RETAINED_TARGET: u8 = 2;

/// The strongest reason for a chunk to exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// A file, a file in the trash or a snapshot has bytes in it, or it is still being written.
    Used,
    /// A backup may have files with bytes in it.
    Backup,
    /// A backup may have a stripe that decodes other chunks with it.
    BackupStripe,
    /// Its stripe decodes other chunks with it.
    Stripe,
    /// It is to be deleted.
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Need {
    pub reason: Reason,
    /// The fewest replicas that it needs outside a stripe. The replication of its files may call for more.
    pub replicas: u8,
    /// Whether a backup still needs its row in `Retained`.
    pub is_retained: bool,
    /// The newest pin that may name its bytes, if no file or snapshot does.
    bytes_pin: Option<u64>,
    /// The newest pin that may decode with it through its current stripe.
    stripe_pin: Option<u64>,
}

impl Need {
    /// Whether the loss of the chunk is a loss of data.
    pub fn holds_data(&self) -> bool {
        matches!(self.reason, Reason::Used | Reason::Backup)
    }

    /// Whether the loss of the chunk costs only redundancy.
    pub fn only_decodes(&self) -> bool {
        matches!(self.reason, Reason::BackupStripe | Reason::Stripe)
    }
}

/// What the rows say about one chunk. Each pin number stands for that pin and all older ones.
#[derive(Default)]
struct Facts {
    is_used: bool,
    is_member: bool,
    /// The pins that existed when the chunk lost its last use.
    bytes_pin: Option<u64>,
    /// The pins for which it has a row in `Retained`.
    retained_pin: Option<u64>,
    /// The pins that may need data of its stripe, and a chunk that they must know in order to have the stripe.
    stripe_pin: Option<(u64, ChunkId)>,
}

fn decide(backups: &BackupsRow, chunk: ChunkId, facts: &Facts) -> Need {
    let names = |last_pin: u64, chunk: ChunkId| backups.needs(chunk, RetainedRow { last_pin });
    let bytes_pin = facts.bytes_pin.filter(|pin| names(*pin, chunk));
    let stripe_pin = facts.stripe_pin.filter(|(pin, known)| names(*pin, *known)).map(|(pin, _)| pin);
    let is_retained = facts.retained_pin.is_some_and(|pin| names(pin, chunk));
    let reason = if facts.is_used {
        Reason::Used
    } else if bytes_pin.is_some() {
        Reason::Backup
    } else if is_retained || stripe_pin.is_some() {
        Reason::BackupStripe
    } else if facts.is_member {
        Reason::Stripe
    } else {
        Reason::Nothing
    };
    let replicas = match reason {
        Reason::Stripe | Reason::Nothing => 0,
        Reason::Used | Reason::Backup if stripe_pin.is_none() => 1,
        Reason::Used | Reason::Backup | Reason::BackupStripe => RETAINED_TARGET,
    };
    Need { reason, replicas, is_retained, bytes_pin, stripe_pin }
}

/// The backups of one view, read once for many chunks.
pub struct Pins {
    backups: BackupsRow,
    pub has_rules_6: bool,
    /// Rules 5 did not record that a deleted member of a dissolved stripe serves the newer backups too. Every retained
    /// chunk therefore stays for all backups from that time.
    old_pins: u64,
}

impl Pins {
    pub fn read(view: &dyn View) -> Result<Pins, Fault> {
        let (backups, has_rules_6) = (rows::backups(view)?, rules::hold(view, 6)?);
        let old_pins = match rows::get(view, &OldPinsRow::key())? {
            Some(OldPinsRow(pin)) => pin,
            None if has_rules_6 && rows::get(view, &StripeCountsRow::key())?.is_some() => backups.last,
            None => 0,
        };
        Ok(Pins { backups, has_rules_6, old_pins })
    }

    pub fn need(&self, view: &dyn View, chunk: ChunkId, row: &ChunkRow) -> Result<Need, Fault> {
        let retained_pin = rows::get(view, &RetainedRow::key(chunk))?.map(|row| row.last_pin);
        if row.live_bytes > 0 || !row.is_sealed() {
            return Ok(decide(&self.backups, chunk, &Facts { is_used: true, retained_pin, ..Facts::default() }));
        }
        let stripe = stripes::of_chunk(view, chunk)?;
        let stripe_pin = match stripe.as_ref().filter(|(_, stripe)| stripe.state != StripeState::Encoding) {
            Some((id, stripe)) if self.has_rules_6 => self.newest_user(view, stripe)?.map(|pin| (pin, *id)),
            Some((_, stripe)) if retained_pin.is_none() => {
                self.newest_user(view, stripe)?.map(|_| (self.backups.last, chunk))
            }
            _ => None,
        };
        let facts = Facts {
            is_used: false,
            is_member: stripe.is_some(),
            bytes_pin: bytes_pin(view, chunk)?,
            retained_pin: retained_pin.map(|pin| pin.max(self.old_pins)),
            stripe_pin,
        };
        Ok(decide(&self.backups, chunk, &facts))
    }

    /// The newest pin that may have files with bytes in the stripe.
    fn newest_user(&self, view: &dyn View, stripe: &StripeRow) -> Result<Option<u64>, Fault> {
        let mut newest = None;
        for member in stripe.data() {
            if rows::chunk(view, member.chunk)?.is_some_and(|row| row.live_bytes > 0) {
                return Ok(Some(self.backups.last));
            }
            newest = newest.max(bytes_pin(view, member.chunk)?);
        }
        Ok(newest)
    }
}

/// The need of a single chunk.
pub fn need(view: &dyn View, chunk: ChunkId, row: &ChunkRow) -> Result<Need, Fault> {
    Pins::read(view)?.need(view, chunk, row)
}

/// For a chunk without live bytes.
fn bytes_pin(view: &dyn View, chunk: ChunkId) -> Result<Option<u64>, Fault> {
    let Some(retained) = rows::get(view, &RetainedRow::key(chunk))? else { return Ok(None) };
    Ok(rows::get(view, &DecodingRow::key(chunk))?.map_or(Some(retained.last_pin), |row| row.bytes_pin))
}

/// Whether a chunk in use would have to stay if it lost its last use now.
pub fn outlives_its_files(backups: &BackupsRow, chunk: ChunkId) -> bool {
    decide(backups, chunk, &Facts { bytes_pin: Some(backups.last), ..Facts::default() }).holds_data()
}

/// Called for each member of a stripe that ends, with its need from before. Returns whether the chunk is now retained for
/// the backups that have the stripe.
pub(crate) fn retain_member(tx: &mut Tx<'_>, chunk: ChunkId, need: &Need) -> Result<bool, Fault> {
    let Some(stripe_pin) = need.stripe_pin else { return Ok(false) };
    let last_pin = tx.get(&RetainedRow::key(chunk))?.map_or(stripe_pin, |row| row.last_pin.max(stripe_pin));
    // Without this row, no compaction can point an extent to the chunk again.
    tx.delete(CompactionRow::key(chunk));
    tx.put(RetainedRow::key(chunk), &RetainedRow { last_pin })?;
    if rules::hold(tx.view(), 6)? {
        tx.put(DecodingRow::key(chunk), &DecodingRow { bytes_pin: need.bytes_pin })?;
    }
    Ok(true)
}

/// Deletes the rows that retain a chunk.
pub(crate) fn forget(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    tx.delete(RetainedRow::key(chunk));
    tx.delete_if_present(DecodingRow::key(chunk))?;
    Ok(())
}

/// Called before a pin is added.
pub(crate) fn record_old_pins(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let pins = Pins::read(tx.view())?;
    if pins.has_rules_6 { tx.put(OldPinsRow::key(), &OldPinsRow(pins.old_pins)) } else { Ok(()) }
}
