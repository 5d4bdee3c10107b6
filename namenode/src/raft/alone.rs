//! Turns one stopped namenode of a group that has lost its majority into a group of one. `CONSISTENCY.md`, section
//! 11.6, explains what is lost and why nothing else is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dfs_meta::{Command, StampedCommand};
use dfs_proto::{NodeId, Timestamp, codec};
use openraft::{CommittedLeaderId, EntryPayload, Membership};

use super::clock::Clock;
use super::types::{AppliedMark, Batch, Entry, LogId, Member, Vote};
use crate::store::StoreError;
use crate::store::log::{LogChange, LogDb, Mark};
use crate::store::state::StateStore;

/// The bytes of log entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// How many terms the survivor skips. The others may have reached much higher terms than it knows, and datanodes ignore
/// a leader whose term is lower than one that they have seen.
const TERMS_PASSED_OVER: u64 = 1 << 32;

/// What a stopped namenode knows about its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Left {
    /// The names or IDs of the other members.
    pub others: Vec<String>,
    /// The index of its last log entry.
    pub last_index: u64,
    /// The time of the last applied command. The log may have a few later entries.
    pub applied_at: Timestamp,
}

/// Reads what the data directory of a stopped namenode records about its group.
///
/// # Errors
/// If the directory cannot be read, or the namenode has never been in a group.
pub fn look(own: u64, data_dir: &Path) -> Result<Left, StoreError> {
    let (log, state) = open(data_dir)?;
    let seen = Seen::of(&log, &state)?;
    let name =
        |(id, member): (u64, Member)| if member.name.is_empty() { format!("namenode {id}") } else { member.name };
    let others = seen.members.into_iter().filter(|(id, _)| *id != own).map(name).collect();
    Ok(Left { others, last_index: seen.last.index, applied_at: seen.applied_at })
}

/// Appends two entries: a membership with `own` as the only member, and the command that records the recovery in the
/// state.
pub fn go_alone(own: u64, member: &Member, data_dir: &Path) -> Result<(), StoreError> {
    let (log, state) = open(data_dir)?;
    let Seen { last, vote, mut members, is_cut, .. } = Seen::of(&log, &state)?;
    let term = last.leader_id.term.max(vote.leader_id().term) + TERMS_PASSED_OVER;
    let id = |behind: u64| LogId::new(CommittedLeaderId::new(term, own), last.index + behind);
    members.remove(&own);
    let others = members.into_keys().map(NodeId).collect();
    let stamped =
        StampedCommand { now: Clock::default().now(), command: Command::Recover { survivor: NodeId(own), others } };
    let alone = Membership::new(vec![BTreeSet::from([own])], BTreeMap::from([(own, member.clone())]));
    let entries = [
        Entry { log_id: id(1), payload: EntryPayload::Membership(alone) },
        Entry { log_id: id(2), payload: EntryPayload::Normal(Batch::new(&[encode(&stamped)?])) },
    ];
    let mut changes = Vec::new();
    if is_cut {
        changes.extend([
            LogChange::Purge { to: u64::MAX },
            LogChange::Mark(Mark::Purged, encode(&last)?),
            // Anything that the others committed after `last` is lost here.
            LogChange::Mark(Mark::Committed, encode(&Some(last))?),
        ]);
    }
    changes.extend([
        LogChange::Mark(Mark::Vote, encode(&Vote::new(term, own))?),
        // The records about the former peers no longer protect anything.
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
    /// The latest membership that this namenode knows, committed or not.
    members: BTreeMap<u64, Member>,
    applied_at: Timestamp,
    /// The log begins after the applied index or ends before it, because the installation of a snapshot replaced only
    /// one of log and state. `last` is then the position of the state.
    is_cut: bool,
}

impl Seen {
    fn of(log: &LogDb, state: &StateStore) -> Result<Seen, StoreError> {
        let applied = state.mark()?.map(|bytes| decode::<AppliedMark>(&bytes)).transpose()?.unwrap_or_default();
        let purged = log.mark(Mark::Purged)?.map(|bytes| decode::<LogId>(&bytes)).transpose()?;
        let vote = log.mark(Mark::Vote)?.map(|bytes| decode::<Vote>(&bytes)).transpose()?;
        let mut is_cut = purged > applied.last_applied;
        let (mut last, mut membership) = (applied.last_applied, applied.membership.membership().clone());
        // No entry of such a log counts.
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
