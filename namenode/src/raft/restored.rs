//! Raft's side of a backup: the log position of its rows, and the log with which a restored group starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dfs_meta::machine::backup::counter;
use dfs_proto::Timestamp;
use dfs_proto::msg::backup::BackupManifest;
use openraft::{CommittedLeaderId, Membership};

use super::alone::encode;
use super::snapshot::decode_mark;
use super::types::{AppliedMark, LogId, Member, StoredMembership, Vote};
use crate::store::StoreError;
use crate::store::log::{LogChange, LogDb, Mark};

/// The term and index of the last entry that a state with this mark has applied, and the voters at that entry.
pub fn position(mark: Option<Vec<u8>>) -> Result<(u64, u64, BTreeMap<u64, Member>), StoreError> {
    let AppliedMark { last_applied, membership, .. } = decode_mark(mark)?;
    let ids: BTreeSet<u64> = membership.voter_ids().collect();
    let voters = membership.nodes().filter(|(id, _)| ids.contains(id)).map(|(id, member)| (*id, member.clone()));
    let (term, index) = last_applied.map_or((0, 0), |id| (id.leader_id.term, id.index));
    Ok((term, index, voters.collect()))
}

/// Creates the log of a restored namenode in `data_dir`, and returns the mark for its state. The log is empty and
/// purged, so the other members receive the state as a Raft snapshot.
pub fn found_group(
    own: u64,
    members: &BTreeMap<u64, Member>,
    manifest: &BackupManifest,
    now: Timestamp,
    data_dir: &Path,
) -> Result<Vec<u8>, StoreError> {
    let term = counter::advance(manifest.term, now);
    let last = LogId::new(CommittedLeaderId::new(term, own), manifest.log_index + 1);
    std::fs::create_dir_all(data_dir).map_err(|source| StoreError::Io { path: data_dir.to_owned(), source })?;
    LogDb::open(&data_dir.join("log"))?.write(&[
        LogChange::Mark(Mark::Purged, encode(&last)?),
        LogChange::Mark(Mark::Committed, encode(&Some(last))?),
        LogChange::Mark(Mark::Vote, encode(&Vote::new(term, own))?),
    ])?;
    let membership = Membership::new(vec![members.keys().copied().collect()], members.clone());
    encode(&AppliedMark { last_applied: Some(last), membership: StoredMembership::new(Some(last), membership), now })
}
