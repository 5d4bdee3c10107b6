//! Every change of a stripe's rows.

use std::collections::BTreeSet;

use dfs_proto::erasure::{BLOCK, Scheme};
use dfs_proto::msg::stripes::{StripeCounts, StripeState};
use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId};

use super::{SET_CODING_MAX, StripeCommand, is_tight};
use crate::machine::backup::retention::{self, Need, Pins, RETAINED_TARGET};
use crate::machine::backup::{self};
use crate::machine::command::Event;
use crate::machine::compactable::Purpose;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, rules};
use crate::state::rows::{
    self, ChunkRow, ChunkState, CodingRow, CompactionRow, DueCodingRow, ListedStripeRow, RetainedRow, StripeCountsRow,
    StripeList, StripeMember, StripeRow,
};
use crate::state::view::{Fault, View};

/// A stripe is dissolved once this part of its data is in deleted chunks. Less is not worth copying the rest.
const DEAD_SHARE: u64 = 4;

/// `Command::SetCoding`.
pub(crate) fn set_coding(tx: &mut Tx<'_>, list: &[ChunkId], scheme: Option<Scheme>) -> Result<(), Failure> {
    require_rules(tx)?;
    if list.len() > SET_CODING_MAX || scheme.is_some_and(|scheme| !scheme.is_valid()) {
        return Err(refuse(ErrorKind::Malformed, "too many chunks, or an invalid erasure coding scheme"));
    }
    let mut changed = BTreeSet::new();
    for chunk in list.iter().copied() {
        let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|row| row.is_sealed() && row.live_bytes > 0) else {
            continue;
        };
        if rows::lost_end(tx.view(), chunk)? > 0 {
            continue;
        }
        let plain = CodingRow { wanted: None, stripe: None, coded: false, replication: row.target, floor: 0 };
        let before = rows::coding(tx.view(), chunk)?.unwrap_or(plain);
        if before.wanted != scheme {
            let floor = if before.floor > 0 && !before.coded { floor_for(scheme) } else { before.floor };
            put_coding(tx, chunk, CodingRow { wanted: scheme, floor, ..before })?;
            changed.extend(before.stripe);
        }
    }
    changed.into_iter().try_for_each(|stripe| review(tx, stripe))?;
    Ok(())
}

/// `Command::Stripe`.
pub(crate) fn apply(tx: &mut Tx<'_>, command: &StripeCommand) -> Result<(), Failure> {
    require_rules(tx)?;
    match command {
        StripeCommand::Begin { scheme, data, homes } => begin(tx, *scheme, data, homes)?,
        StripeCommand::Finish { stripe, hashes } => finish(tx, *stripe, hashes)?,
        StripeCommand::Abort { stripe } => {
            if let Some(row) = rows::stripe(tx.view(), *stripe)?.filter(|row| row.state == StripeState::Encoding) {
                remove(tx, *stripe, &row)?;
            }
        }
        StripeCommand::Dissolve { stripe } => dissolve(tx, *stripe)?,
        StripeCommand::End { stripe } => end(tx, *stripe)?,
        StripeCommand::Resume { stripe } => resume(tx, *stripe)?,
    }
    Ok(())
}

fn require_rules(tx: &Tx<'_>) -> Result<(), Failure> {
    match rules::hold(tx.view(), 5)? {
        true => Ok(()),
        false => Err(refuse(ErrorKind::NotSupported, "erasure coding needs a finalized upgrade")),
    }
}

fn begin(tx: &mut Tx<'_>, scheme: Scheme, data: &[ChunkId], homes: &[NodeId]) -> Result<(), Failure> {
    let is_valid = scheme.is_valid()
        && (1..=usize::from(scheme.data)).contains(&data.len())
        && homes.len() == data.len() + usize::from(scheme.parity)
        && BTreeSet::from_iter(data).len() == data.len()
        && BTreeSet::from_iter(homes).len() == homes.len();
    if !is_valid {
        return Err(refuse(ErrorKind::Malformed, format!("these chunks and datanodes do not form a {scheme} stripe")));
    }
    let admin_states = rows::admin_states(tx.view())?;
    for node in homes {
        if admin_states.contains_key(node) || rows::datanode(tx.view(), *node)?.is_none() {
            return Err(refuse(ErrorKind::Unavailable, format!("node {node} is not in service")));
        }
    }
    let id = tx.totals.next_chunk;
    let mut members = Vec::with_capacity(homes.len());
    for (chunk, home) in data.iter().copied().zip(homes.iter().copied()) {
        let coding = rows::coding(tx.view(), chunk)?.filter(|coding| coding.due() == Some(scheme));
        let coding =
            coding.ok_or_else(|| refuse(ErrorKind::Stale, format!("chunk {chunk} is not due for {scheme}")))?;
        members.push(StripeMember { chunk, len: existing(tx.view(), chunk)?.len, home, hash: 0 });
        put_coding(tx, chunk, CodingRow { stripe: Some(id), ..coding })?;
    }
    let len = members.iter().map(|member| member.len).max().unwrap_or(0).next_multiple_of(BLOCK);
    for home in homes[data.len()..].iter().copied() {
        let chunk = chunks::create(tx, ChunkState::Compacting, len, 1, &[home])?;
        crate::machine::classes::inherit(tx, members[0].chunk, chunk)?;
        put_coding(tx, chunk, CodingRow { wanted: None, stripe: Some(id), coded: true, replication: 1, floor: 0 })?;
        members.push(StripeMember { chunk, len, home, hash: 0 });
    }
    let (state, list) = (StripeState::Encoding, Some(StripeList::Active));
    Ok(put_stripe(tx, id, Some(&StripeRow { scheme, state, members, dead_bytes: 0, list }))?)
}

fn finish(tx: &mut Tx<'_>, id: ChunkId, hashes: &[u64]) -> Result<(), Failure> {
    let mut stripe = in_state(tx, id, StripeState::Encoding)?;
    if hashes.len() != stripe.members.len() {
        return Err(refuse(ErrorKind::Malformed, format!("stripe {id} does not have {} members", hashes.len())));
    }
    for (member, hash) in stripe.members.iter_mut().zip(hashes) {
        member.hash = *hash;
        let StripeMember { chunk, home, .. } = *member;
        let row = existing(tx.view(), chunk)?;
        if !row.replicas.contains(&home) {
            return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} has no replica on node {home}")));
        }
        if row.state == ChunkState::Compacting {
            chunks::compacted(tx, chunk, row)?;
            continue;
        }
        let coding = member_coding(tx.view(), chunk)?;
        if row.target >= RETAINED_TARGET && backup::retain_spare(tx, chunk, &row)? {
            // The repair planner chooses the spare replica, because it knows the machines and racks.
            put_coding(tx, chunk, CodingRow { coded: true, floor: RETAINED_TARGET, ..coding })?;
            continue;
        }
        put_coding(tx, chunk, CodingRow { coded: true, floor: 0, ..coding })?;
        for node in row.replicas.into_iter().filter(|node| *node != home) {
            let row = existing(tx.view(), chunk)?;
            chunks::drop_replica(tx, chunk, row, node)?;
        }
    }
    Ok(put_reviewed(tx, id, StripeRow { state: StripeState::Coded, ..stripe })?)
}

/// Under rules 6 it can be repeated, and then only raises targets.
fn dissolve(tx: &mut Tx<'_>, id: ChunkId) -> Result<(), Failure> {
    let has_rules_6 = rules::hold(tx.view(), 6)?;
    if has_rules_6 && let Ok(stripe) = in_state(tx, id, StripeState::Dissolving) {
        return Ok(raise_targets(tx, &stripe)?);
    }
    let stripe = in_state(tx, id, StripeState::Coded)?;
    for chunk in stripe.data().iter().map(|member| member.chunk) {
        if is_needed(tx.view(), chunk)? {
            let coding = member_coding(tx.view(), chunk)?;
            put_coding(tx, chunk, CodingRow { coded: false, floor: floor_for(coding.wanted), ..coding })?;
        }
    }
    if has_rules_6 {
        raise_targets(tx, &stripe)?;
    }
    Ok(put_reviewed(tx, id, StripeRow { state: StripeState::Dissolving, ..stripe })?)
}

/// Gives the members the targets that they will need without the stripe.
fn raise_targets(tx: &mut Tx<'_>, stripe: &StripeRow) -> Result<(), Fault> {
    for (chunk, need) in needs(tx.view(), stripe)? {
        let coding = member_coding(tx.view(), chunk)?;
        if coding.target() < need.replicas {
            put_coding(tx, chunk, CodingRow { floor: need.replicas, ..coding })?;
        }
    }
    Ok(())
}

fn end(tx: &mut Tx<'_>, id: ChunkId) -> Result<(), Failure> {
    let (stripe, has_rules_6) = (in_state(tx, id, StripeState::Dissolving)?, rules::hold(tx.view(), 6)?);
    for (chunk, need) in needs(tx.view(), &stripe)? {
        let row = existing(tx.view(), chunk)?;
        // A low target means that the backup is newer than the leader's decision.
        let is_overtaken = has_rules_6 && row.target < need.replicas;
        if is_overtaken || row.replicas.len() < super::data_replicas(tx.view(), &stripe, (chunk, &row), &need)? {
            return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} is not replicated yet")));
        }
    }
    Ok(remove(tx, id, &stripe)?)
}

/// The parity of a dissolving stripe is still valid, so nothing is encoded. The repair planner drops the surplus replicas.
fn resume(tx: &mut Tx<'_>, id: ChunkId) -> Result<(), Failure> {
    let stripe = in_state(tx, id, StripeState::Dissolving)?;
    if !super::may_resume(tx.view(), &stripe)? {
        return Err(refuse(ErrorKind::Stale, format!("stripe {id} is not to be coded again")));
    }
    for chunk in stripe.members.iter().map(|member| member.chunk) {
        let (row, coding) = (existing(tx.view(), chunk)?, member_coding(tx.view(), chunk)?);
        let is_replicated = coding.replication >= RETAINED_TARGET && is_needed(tx.view(), chunk)?;
        let has_spare = is_replicated && backup::retain_spare(tx, chunk, &row)?;
        let floor = if has_spare { RETAINED_TARGET } else { u8::from(row.replicas.len() > 1) };
        put_coding(tx, chunk, CodingRow { coded: true, floor, ..coding })?;
    }
    Ok(put_reviewed(tx, id, StripeRow { state: StripeState::Coded, ..stripe })?)
}

/// The need of each member, in order.
fn needs(view: &dyn View, stripe: &StripeRow) -> Result<Vec<(ChunkId, Need)>, Fault> {
    let pins = Pins::read(view)?;
    let need =
        |member: &StripeMember| Ok((member.chunk, pins.need(view, member.chunk, &existing(view, member.chunk)?)?));
    stripe.members.iter().map(need).collect()
}

/// Deletes a stripe with the chunks that only it needs. The others get their replication back, and are due again if
/// they want a scheme. Parity and deleted chunks stay if a backup may have the stripe.
pub(crate) fn remove(tx: &mut Tx<'_>, id: ChunkId, stripe: &StripeRow) -> Result<(), Fault> {
    let mut unneeded = Vec::new();
    for (chunk, need) in needs(tx.view(), stripe)? {
        let coding = member_coding(tx.view(), chunk)?;
        let needed = is_needed(tx.view(), chunk)?;
        let wanted = coding.wanted.filter(|_| needed);
        let mut floor = if coding.coded { floor_for(wanted) } else { coding.floor };
        if needed && retention::retain_member(tx, chunk, &need)? {
            floor = floor.max(need.replicas);
        }
        put_coding(tx, chunk, CodingRow { wanted, stripe: None, coded: !needed, floor, ..coding })?;
        unneeded.extend((!needed).then_some((chunk, need)));
    }
    for (chunk, need) in unneeded {
        let row = existing(tx.view(), chunk)?;
        if row.state == ChunkState::Compacting {
            chunks::forget(tx, chunk, &row)?;
        } else if retention::retain_member(tx, chunk, &need)? {
            put_target(tx, chunk, row, need.replicas)?;
        } else {
            chunks::delete(tx, chunk, &row)?;
        }
    }
    put_stripe(tx, id, None)
}

/// Called for a sealed chunk that nothing needs any more. Returns whether this module has taken care of it: a member
/// stays as long as its stripe.
pub(crate) fn keep_unused(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<bool, Fault> {
    let Some(coding) = rows::coding(tx.view(), chunk)? else { return Ok(false) };
    let Some(stripe) = coding.stripe else {
        put_coding_row(tx, chunk, row.len, CodingRow { wanted: None, ..coding })?;
        return Ok(false);
    };
    // Without this row, no compaction can point an extent to the chunk again.
    tx.delete(CompactionRow::key(chunk));
    tx.put(ChunkRow::key(chunk), row)?;
    review(tx, stripe)?;
    Ok(true)
}

/// Lowers the target of a chunk whose spare replica no backup needs any more. The repair planner drops the replica,
/// because it knows whether the other one is good.
pub(crate) fn release_spare(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    let Some(coding) = rows::coding(tx.view(), chunk)?.filter(CodingRow::has_spare) else { return Ok(()) };
    let floor = u8::from(existing(tx.view(), chunk)?.replicas.len() > 1);
    put_coding(tx, chunk, CodingRow { floor, ..coding })
}

/// Makes a chunk an ordinary member once its released spare replica is gone.
pub(crate) fn replica_dropped(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    match rows::coding(tx.view(), chunk)? {
        Some(coding) if coding.coded && coding.floor == 1 => release_spare(tx, chunk),
        _ => Ok(()),
    }
}

/// Takes a chunk out of erasure coding before its length changes. Its stripe ends at once.
pub(crate) fn forget(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    if let Some((id, stripe)) = super::of_chunk(tx.view(), chunk)? {
        remove(tx, id, &stripe)?;
    }
    match rows::coding(tx.view(), chunk)? {
        Some(coding) => put_coding(tx, chunk, CodingRow { wanted: None, floor: 0, ..coding }),
        None => Ok(()),
    }
}

/// Makes the new chunk of a compaction due for the scheme of its sources. Data that a stripe has protected keeps the floor
/// until it is encoded again, whatever replication its files have.
pub(crate) fn inherit(tx: &mut Tx<'_>, sources: &[(ChunkId, Epoch)], chunk: ChunkId) -> Result<(), Fault> {
    let mut new = CodingRow { wanted: None, stripe: None, coded: false, replication: 1, floor: 0 };
    for (source, _) in sources {
        if let Some(old) = rows::coding(tx.view(), *source)?.filter(|old| old.wanted.is_some()) {
            let floor = if old.coded { floor_for(old.wanted) } else { old.floor };
            new.wanted = new.wanted.or(old.wanted);
            (new.replication, new.floor) = (new.replication.max(old.replication), new.floor.max(floor));
        }
    }
    if new.wanted.is_some() { put_coding(tx, chunk, new) } else { Ok(()) }
}

/// Records the replication that a chunk's files want. Returns the target for the caller to write to the chunk's row.
pub(crate) fn set_replication(tx: &mut Tx<'_>, chunk: ChunkId, replication: u8) -> Result<u8, Fault> {
    let Some(before) = rows::coding(tx.view(), chunk)? else { return Ok(replication) };
    let after = CodingRow { replication, ..before };
    tx.put(CodingRow::key(chunk), &after)?;
    Ok(after.target())
}

/// As [`set_replication`], for a file that begins to use the chunk.
pub(crate) fn raise_replication(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow, replication: u8) -> Result<u8, Fault> {
    let coding = if row.is_sealed() { rows::coding(tx.view(), chunk)? } else { None };
    match coding {
        None => Ok(row.target.max(replication)),
        Some(coding) if coding.replication >= replication => Ok(row.target),
        Some(_) => set_replication(tx, chunk, replication),
    }
}

/// Whether a chunk is in use or is recorded as retained for backups. The other members of a stripe are its dead bytes.
pub fn is_needed(view: &dyn View, chunk: ChunkId) -> Result<bool, Fault> {
    let is_live = rows::chunk(view, chunk)?.is_some_and(|row| row.live_bytes > 0);
    Ok(is_live || rows::get(view, &RetainedRow::key(chunk))?.is_some())
}

fn review(tx: &mut Tx<'_>, id: ChunkId) -> Result<(), Fault> {
    let stripe = rows::stripe(tx.view(), id)?.ok_or_else(|| Fault(format!("stripe {id} does not exist")))?;
    put_reviewed(tx, id, stripe)
}

/// Writes a stripe with what follows from its members, or removes it if it has no purpose left.
fn put_reviewed(tx: &mut Tx<'_>, id: ChunkId, stripe: StripeRow) -> Result<(), Fault> {
    let (dead_bytes, list) = list_of(tx.view(), &stripe)?;
    match list {
        Ok(list) => put_stripe(tx, id, Some(&StripeRow { dead_bytes, list, ..stripe })),
        Err(Obsolete) => remove(tx, id, &stripe),
    }
}

/// A stripe that is to be removed at once.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Obsolete;

type Listing = Result<Option<StripeList>, Obsolete>;

/// The dead bytes of a stripe, and the list in which it belongs.
pub(crate) fn list_of(view: &dyn View, stripe: &StripeRow) -> Result<(u64, Listing), Fault> {
    let (mut dead_bytes, mut is_unwanted) = (0, false);
    for member in stripe.data() {
        match is_needed(view, member.chunk)? {
            true => is_unwanted |= super::wanted(view, member.chunk)? != Some(stripe.scheme),
            false => dead_bytes += u64::from(member.len),
        }
    }
    let lens: Vec<u32> = stripe.data().iter().map(|member| member.len).collect();
    let list = match stripe.state {
        _ if dead_bytes == stripe.data_bytes() => Err(Obsolete),
        StripeState::Encoding if is_unwanted || dead_bytes > 0 => Err(Obsolete),
        StripeState::Encoding | StripeState::Dissolving => Ok(Some(StripeList::Active)),
        StripeState::Coded if is_unwanted || dead_bytes * DEAD_SHARE >= stripe.data_bytes() => {
            Ok(Some(StripeList::Outdated))
        }
        StripeState::Coded => Ok((!is_tight(stripe.scheme, &lens)).then_some(StripeList::Loose)),
    };
    Ok((dead_bytes, list))
}

/// Writes or deletes a stripe's row, and keeps its list and the counters in step.
fn put_stripe(tx: &mut Tx<'_>, id: ChunkId, after: Option<&StripeRow>) -> Result<(), Fault> {
    let before = rows::stripe(tx.view(), id)?;
    if let Some(list) = before.as_ref().and_then(|row| row.list) {
        tx.delete(ListedStripeRow::key(list, id));
    }
    if let Some(list) = after.and_then(|row| row.list) {
        tx.put(ListedStripeRow::key(list, id), &ListedStripeRow)?;
    }
    tx.put_or_delete(StripeRow::key(id), after)?;
    shift_counts(tx, before.as_ref().map(counts_of).unwrap_or_default(), after.map(counts_of).unwrap_or_default())
}

/// What one stripe adds to the counters.
pub(crate) fn counts_of(stripe: &StripeRow) -> StripeCounts {
    if stripe.state == StripeState::Encoding {
        return StripeCounts { encoding: 1, ..StripeCounts::default() };
    }
    StripeCounts {
        coded: (stripe.state == StripeState::Coded).into(),
        dissolving: (stripe.state == StripeState::Dissolving).into(),
        data_bytes: stripe.data_bytes(),
        parity_bytes: stripe.parity_bytes(),
        dead_bytes: stripe.dead_bytes,
        outdated: (stripe.list == Some(StripeList::Outdated)).into(),
        ..StripeCounts::default()
    }
}

fn shift_counts(tx: &mut Tx<'_>, before: StripeCounts, after: StripeCounts) -> Result<(), Fault> {
    if before == after {
        return Ok(());
    }
    let counts = rows::stripe_counts(tx.view())?.shifted(before, after);
    let counts = counts.ok_or_else(|| Fault("a stripe counter would become negative".into()))?;
    tx.put(StripeCountsRow::key(), &StripeCountsRow(counts))
}

/// Writes a chunk's coding row, and the target that follows from it.
fn put_coding(tx: &mut Tx<'_>, chunk: ChunkId, coding: CodingRow) -> Result<(), Fault> {
    let row = existing(tx.view(), chunk)?;
    // With its replication back, the chunk needs no spare replica.
    if !coding.coded && row.live_bytes > 0 && tx.get(&RetainedRow::key(chunk))?.is_some() {
        tx.delete(RetainedRow::key(chunk));
    }
    put_coding_row(tx, chunk, row.len, coding)?;
    // The coding decides whether and with which others a small chunk is merged, but its own row may not change.
    if coding.stripe.is_none() && Purpose::Merge.selects(&row) {
        tx.event(Event::Compactable(chunk));
    }
    put_target(tx, chunk, row, coding.target())
}

/// Writes the row, or deletes it if the chunk has no part in erasure coding, and keeps the due chunks in step.
fn put_coding_row(tx: &mut Tx<'_>, chunk: ChunkId, len: u32, after: CodingRow) -> Result<(), Fault> {
    let before = rows::coding(tx.view(), chunk)?.and_then(|coding| coding.due());
    if let Some(scheme) = before {
        tx.delete(DueCodingRow { scheme, len }.key(chunk));
    }
    if let Some(due) = after.due().map(|scheme| DueCodingRow { scheme, len }) {
        tx.put(due.key(chunk), &due)?;
    }
    tx.put_or_delete(CodingRow::key(chunk), (after.wanted.is_some() || after.stripe.is_some()).then_some(&after))?;
    let counts = |due: Option<Scheme>| {
        let due_chunks = u64::from(due.is_some());
        StripeCounts { due_chunks, due_bytes: due_chunks * u64::from(len), ..StripeCounts::default() }
    };
    shift_counts(tx, counts(before), counts(after.due()))
}

fn put_target(tx: &mut Tx<'_>, chunk: ChunkId, row: ChunkRow, target: u8) -> Result<(), Fault> {
    if row.target == target {
        return Ok(());
    }
    let row = ChunkRow { target, ..row };
    tx.put(ChunkRow::key(chunk), &row)?;
    chunks::record_attention(tx, chunk, &row)
}

fn floor_for(wanted: Option<Scheme>) -> u8 {
    wanted.map_or(0, |scheme| scheme.parity + 1)
}

fn in_state(tx: &Tx<'_>, id: ChunkId, state: StripeState) -> Result<StripeRow, Failure> {
    let stripe = rows::stripe(tx.view(), id)?.filter(|stripe| stripe.state == state);
    stripe.ok_or_else(|| refuse(ErrorKind::Stale, format!("stripe {id} is not {}", state.name())))
}

fn existing(view: &dyn View, chunk: ChunkId) -> Result<ChunkRow, Fault> {
    rows::chunk(view, chunk)?.ok_or_else(|| Fault(format!("erasure-coded chunk {chunk} does not exist")))
}

fn member_coding(view: &dyn View, chunk: ChunkId) -> Result<CodingRow, Fault> {
    rows::coding(view, chunk)?.ok_or_else(|| Fault(format!("chunk {chunk} is in a stripe but has no coding row")))
}
