//! When a stripe may be dissolved, and what its members need before it ends.

use dfs_meta::machine::backup::retention::Pins;
use dfs_meta::machine::stripes;
use dfs_meta::state::rows::{self, ChunkRow, StripeRow};
use dfs_meta::state::view::Fault;
use dfs_proto::{ChunkId, InodeId};

use super::loss::{Fate, Losses};

/// What a dissolving stripe waits for. The default is nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// A backup has made a member's target too low. Another `Dissolve` raises it.
    pub needs_targets: bool,
    /// Replicas of readable members that do not exist yet, or that their datanodes have not confirmed.
    pub awaited: usize,
    /// The awaited members that have no good replica.
    pub lost: usize,
}

/// Counts those of a chunk's replicas that are good and that their datanodes have reported.
pub type Confirmed<'c> = &'c mut dyn FnMut(ChunkId, &ChunkRow) -> Result<usize, Fault>;

/// Parity and deleted members can be rebuilt only while the stripe exists. If they outlive it, they get their second
/// replica first. That copy verifies them.
pub fn progress(losses: &Losses<'_>, stripe: &StripeRow, confirmed: Confirmed<'_>) -> Result<Progress, Fault> {
    let (view, mut progress) = (losses.view, Progress::default());
    let pins = Pins::read(view)?;
    for chunk in stripe.members.iter().map(|member| member.chunk) {
        let Some(row) = rows::chunk(view, chunk)? else { continue };
        let need = pins.need(view, chunk, &row)?;
        progress.needs_targets |= pins.has_rules_6 && row.target < need.replicas;
        let for_data = stripes::data_replicas(view, stripe, (chunk, &row), &need)?;
        let wanted = for_data.max(need.replicas.min(row.target).into());
        if wanted == 0 {
            continue;
        }
        if losses.known.good(chunk, &row) > 0 {
            progress.awaited += wanted.saturating_sub(confirmed(chunk, &row)?);
        } else if for_data > 0 || !losses.is_permanent(chunk)? {
            progress.lost += 1;
        }
    }
    Ok(progress)
}

/// The state of a coded stripe that has lost more members than it has parity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Broken {
    /// The parity protects nothing any more, so the surviving data is to get replicas.
    ForGood,
    /// Files wait for datanodes that may return. An outage must not fill the disks with replicas.
    ForNow,
}

/// `None` if the stripe can be decoded. The users have given up on a member that only the trash, snapshots or backups
/// have.
pub fn broken(losses: &Losses<'_>, stripe: &StripeRow) -> Result<Option<Broken>, Fault> {
    let (view, mut lost) = (losses.view, Vec::new());
    for chunk in stripe.members.iter().map(|member| member.chunk) {
        lost.extend(Some((chunk, losses.fate(chunk)?)).filter(|(_, fate)| *fate != Fate::Good));
    }
    let parity = stripe.parity().len();
    if lost.len() <= parity {
        return Ok(None);
    }
    if lost.iter().filter(|(_, fate)| *fate != Fate::MayReturn).count() <= parity {
        for (chunk, _) in lost {
            for inode in rows::chunk_files_from(view, chunk, InodeId(0), usize::MAX)? {
                let may_be_open = rows::inode(view, inode)?.is_some_and(|row| row.orphan == Some(rows::UNDECIDED));
                if may_be_open || rows::member(view, inode)?.trashed_bytes.is_none() {
                    return Ok(Some(Broken::ForNow));
                }
            }
        }
    }
    Ok(Some(Broken::ForGood))
}
