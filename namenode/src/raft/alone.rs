//! Makes one namenode of a group that has lost its majority a group of its own, while it does not run.
//! `CONSISTENCY.md`, section 11.6, says what is lost and why nothing else is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dfs_meta::{Body, Command};
use dfs_proto::{NodeId, Timestamp, codec};
use openraft::{CommittedLeaderId, EntryPayload, Membership};

use super::clock::Clock;
use super::types::{AppliedMark, Batch, Entry, LogId, Member, Vote};
use crate::store::StoreError;
use crate::store::log::{LogChange, LogDb, Mark};
use crate::store::state::StateStore;

/// Bytes of entries that are looked at together.
const READ_BYTES: usize = 4 << 20;

/// Terms that are passed over: the others may have had many since this one heard of them, and datanodes obey no leader of an
/// older one than they have seen.
const TERMS_PASSED_OVER: u64 = 1 << 32;

/// Who was in the group, and where its log ended here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Left {
    pub others: Vec<(u64, Member)>,
    pub last_index: u64,
    /// The time of the last command that was applied.
    pub applied_at: Timestamp,
}

/// What the folder of a namenode that does not run says of its group.
///
/// # Errors
/// When the folder cannot be read, or its namenode never took part in a group.
pub fn look(own: u64, data_dir: &Path) -> Result<Left, StoreError> {
    let (log, state) = open(data_dir)?;
    let seen = Seen::of(&log, &state)?;
    let others = seen.members.into_iter().filter(|(id, _)| *id != own).collect();
    Ok(Left { others, last_index: seen.last.index, applied_at: seen.applied_at })
}

/// Appends two entries: from then on `own` is the only member, and the state knows it.
pub fn go_alone(own: u64, member: &Member, data_dir: &Path) -> Result<(), StoreError> {
    let (log, state) = open(data_dir)?;
    let Seen { last, vote, mut members, is_cut, .. } = Seen::of(&log, &state)?;
    let term = last.leader_id.term.max(vote.leader_id().term) + TERMS_PASSED_OVER;
    let id = |behind: u64| LogId::new(CommittedLeaderId::new(term, own), last.index + behind);
    members.remove(&own);
    let others = members.into_keys().map(NodeId).collect();
    let command = Command { now: Clock::default().now(), body: Body::Recover { survivor: NodeId(own), others } };
    let alone = Membership::new(vec![BTreeSet::from([own])], BTreeMap::from([(own, member.clone())]));
    let entries = [
        Entry { log_id: id(1), payload: EntryPayload::Membership(alone) },
        Entry { log_id: id(2), payload: EntryPayload::Normal(Batch::new(&[encode(&command)?])) },
    ];
    let mut changes = Vec::new();
    if is_cut {
        changes.extend([
            LogChange::Purge { to: u64::MAX },
            LogChange::Mark(Mark::Purged, encode(&last)?),
            // What the others had committed behind that is gone here.
            LogChange::Mark(Mark::Committed, encode(&Some(last))?),
        ]);
    }
    changes.extend([
        LogChange::Mark(Mark::Vote, encode(&Vote::new(term, own))?),
        // What this node remembers of the others would keep nobody from anything any more.
        LogChange::Mark(Mark::Peers, encode(&BTreeMap::<u64, ()>::new())?),
    ]);
    for entry in &entries {
        changes.push(LogChange::Append { index: entry.log_id.index, entry: encode(entry)? });
    }
    log.write(&changes)
}

struct Seen {
    last: LogId,
    vote: Vote,
    /// By the latest membership that this node has heard of, committed or not.
    members: BTreeMap<u64, Member>,
    applied_at: Timestamp,
    /// The log begins behind what is applied, or ends in front of it: a snapshot was to come, and one of them was replaced.
    /// `last` is where the state is.
    is_cut: bool,
}

impl Seen {
    fn of(log: &LogDb, state: &StateStore) -> Result<Seen, StoreError> {
        let applied = state.mark()?.map(|bytes| decode::<AppliedMark>(&bytes)).transpose()?.unwrap_or_default();
        let purged = log.mark(Mark::Purged)?.map(|bytes| decode::<LogId>(&bytes)).transpose()?;
        let vote = log.mark(Mark::Vote)?.map(|bytes| decode::<Vote>(&bytes)).transpose()?;
        let mut is_cut = purged > applied.last_applied;
        let (mut last, mut membership) = (applied.last_applied, applied.membership.membership().clone());
        // Nothing of a cut log counts.
        let mut next = if is_cut { u64::MAX } else { purged.map_or(0, |purged| purged.index + 1) };
        let mut log_end = purged;
        loop {
            let rows = log.entries(next, u64::MAX, READ_BYTES)?;
            let Some((newest, _)) = rows.last() else { break };
            next = newest + 1;
            for (_, bytes) in &rows {
                let entry: Entry = codec::decode_large(bytes).map_err(|e| StoreError::Damaged(e.to_string()))?;
                log_end = Some(entry.log_id);
                last = last.max(log_end);
                if let EntryPayload::Membership(newer) = entry.payload {
                    membership = newer;
                }
            }
        }
        is_cut |= log_end < applied.last_applied;
        let nothing = || {
            StoreError::Damaged("this namenode never joined a Raft group, so it has no state to recover from".into())
        };
        let members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        let (last, vote) = (last.ok_or_else(nothing)?, vote.unwrap_or_default());
        Ok(Seen { last, vote, members, applied_at: applied.now, is_cut })
    }
}

fn open(data_dir: &Path) -> Result<(LogDb, StateStore), StoreError> {
    Ok((LogDb::open(&data_dir.join("log"))?, StateStore::open(&data_dir.join("state"))?))
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> Result<Vec<u8>, StoreError> {
    codec::encode(value).map_err(|error| StoreError::Damaged(error.to_string()))
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    codec::decode(bytes).map_err(|error| StoreError::Damaged(error.to_string()))
}
