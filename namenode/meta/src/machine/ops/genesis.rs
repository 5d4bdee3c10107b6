//! Genesis, which creates the cluster with its first capability key, and the rotation of those keys.

use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::{CapabilityKey, ClusterId, ErrorKind, InodeId, Timestamp};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, CapabilityKeys, Config, InodeRow};

/// The number of keys that are accepted at a time. A signature from just before a rotation stays valid until the next
/// one.
const KEYS_MAX: usize = 2;

const ROOT_MODE: u16 = 0o755;

/// Once in a cluster's life.
pub(crate) fn apply(
    tx: &mut Tx<'_>,
    now: Timestamp,
    cluster: ClusterId,
    default_replication: u8,
    min_copies: u8,
    lease_ms: u64,
    key: &CapabilityKey,
) -> Result<(), Failure> {
    if tx.config.is_some() {
        return Err(refuse(ErrorKind::Exists, "the cluster is already initialised"));
    }
    if min_copies == 0 || min_copies > default_replication || default_replication > REPLICATION_MAX || lease_ms == 0 {
        let message = format!(
            "need 1 <= min_copies ({min_copies}) <= replication ({default_replication}) <= {REPLICATION_MAX}, \
             and a lease above 0 ms ({lease_ms})"
        );
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    let config = Config { cluster, default_replication, min_copies, lease_ms };
    tx.put(Config::key(), &config)?;
    tx.config = Some(config);
    tx.put(CapabilityKeys::key(), &CapabilityKeys(vec![key.clone()]))?;
    let root = InodeRow::empty_directory(InodeId::ROOT, ROOT_MODE, 0, now);
    tx.put(InodeRow::key(InodeId::ROOT), &root)?;
    tx.totals.counts.directories = 1;
    Ok(())
}

pub(crate) fn rotate_key(tx: &mut Tx<'_>, key: &CapabilityKey) -> Result<(), Failure> {
    tx.config()?;
    let CapabilityKeys(mut keys) = rows::capability_keys(tx.view())?;
    if keys.last().is_some_and(|newest| newest.number >= key.number) {
        return Err(refuse(ErrorKind::InvalidArgument, "a new key must have a higher number than the current key"));
    }
    keys.push(key.clone());
    keys.drain(..keys.len().saturating_sub(KEYS_MAX));
    Ok(tx.put(CapabilityKeys::key(), &CapabilityKeys(keys))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{Rig, kind_of};

    fn genesis(default_replication: u8, min_copies: u8) -> Command {
        let key = CapabilityKey { number: 1, secret: [9; 32] };
        Command::Genesis { cluster: ClusterId([1; 16]), default_replication, min_copies, lease_ms: 10_000, key }
    }

    #[test]
    fn a_cluster_begins_once() {
        let mut rig = Rig::new();
        let before = rig.state.clone();
        assert_eq!(kind_of(rig.apply(genesis(2, 1))), Some(ErrorKind::Exists));
        assert_eq!(rig.state, before);
        assert_eq!(rig.attr(InodeId::ROOT).nlink, 2);
    }

    #[test]
    fn impossible_settings_are_refused() {
        for (replication, min_copies) in [(3, 0), (0, 0), (2, 3), (9, 2)] {
            let mut rig = Rig::empty();
            let outcome = rig.apply(genesis(replication, min_copies));
            assert_eq!(kind_of(outcome), Some(ErrorKind::InvalidArgument), "{replication} {min_copies}");
            assert_eq!(rig.state.rows().count(), 0);
        }
    }

    #[test]
    fn nothing_works_before_genesis() {
        let mut rig = Rig::empty();
        let open = Command::OpenSession { description: String::new(), holder: dfs_proto::NodeId(1) };
        assert_eq!(kind_of(rig.apply(open)), Some(ErrorKind::Unavailable));
        let key = CapabilityKey { number: 1, secret: [9; 32] };
        assert_eq!(kind_of(rig.apply(Command::RotateKey { key })), Some(ErrorKind::Unavailable));
    }

    #[test]
    fn the_two_newest_keys_are_kept() {
        let mut rig = Rig::new();
        let first = rig.keys().last().unwrap().number;
        for number in [first + 1, first + 2] {
            rig.apply(Command::RotateKey { key: CapabilityKey { number, secret: [3; 32] } }).unwrap();
        }
        let numbers: Vec<_> = rig.keys().iter().map(|key| key.number).collect();
        assert_eq!(numbers, [first + 1, first + 2]);
        let stale = Command::RotateKey { key: CapabilityKey { number: first, secret: [3; 32] } };
        assert_eq!(kind_of(rig.apply(stale)), Some(ErrorKind::InvalidArgument));
    }
}
