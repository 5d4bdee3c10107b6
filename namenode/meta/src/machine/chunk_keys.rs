//! The rotating secret that signs chunk capabilities. Datanodes hold it, so it must not last for ever.
//!
//! A new secret first goes to the datanodes, then signs, and is still accepted for a while after its successor has
//! taken over. These phases follow from the time of its creation, so one command rotates it. Grants have a secret
//! that only a revocation or a restore replaces, because a file can stay open for any time: see `crate::machine::secrets`.

use dfs_proto::{CapabilityKey, ErrorKind, InodeId, Timestamp};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, ChunkKeysRow};
use crate::state::view::{Fault, View};

const ROTATION_S: i64 = 86_400;

/// From its creation until a secret signs. Every live datanode has had several heartbeats by then.
const DISTRIBUTION_S: i64 = 15;

/// How long a secret is accepted after it has stopped signing: the ten minutes of a capability, and some clock skew.
const OVERLAP_S: i64 = 15 * 60;

/// Only many rotations within `OVERLAP_S` reach this. Clients then fetch new capabilities early.
pub(crate) const KEYS_MAX: usize = 16;

/// Oldest first; empty before genesis.
pub struct ChunkKeys(Vec<(CapabilityKey, Timestamp)>);

impl ChunkKeys {
    /// Until the first rotation or the separation of the secrets, the secret of genesis signs capabilities too.
    pub fn read(view: &dyn View) -> Result<ChunkKeys, Fault> {
        if let Some(ChunkKeysRow(keys)) = rows::get(view, &ChunkKeysRow::key())? {
            return Ok(ChunkKeys(keys));
        }
        let since_ever = |key| (key, Timestamp::default());
        Ok(ChunkKeys(rows::capability_keys(view)?.0.into_iter().map(since_ever).collect()))
    }

    /// The secret to sign with; `None` before genesis.
    pub fn signing(&self, now: Timestamp) -> Option<&CapabilityKey> {
        let distributed = self.0.iter().rfind(|(_, created)| now.secs.saturating_sub(created.secs) >= DISTRIBUTION_S);
        distributed.or(self.0.first()).map(|(key, _)| key)
    }

    /// The secrets that datanodes must accept, newest last.
    pub fn accepted(&self, now: Timestamp) -> Vec<CapabilityKey> {
        self.0[self.retired(now)..].iter().map(|(key, _)| key.clone()).collect()
    }

    pub fn next_number(&self) -> u32 {
        self.0.last().map_or(1, |(key, _)| key.number.saturating_add(1))
    }

    /// How many of the oldest secrets are no longer accepted.
    fn retired(&self, now: Timestamp) -> usize {
        let has_taken_over = |created: &Timestamp| {
            *created != Timestamp::default() && now.secs.saturating_sub(created.secs) >= DISTRIBUTION_S + OVERLAP_S
        };
        self.0.iter().rposition(|(_, created)| has_taken_over(created)).unwrap_or(0)
    }
}

/// Whether the newest secret is a day old.
pub fn rotation_is_due(view: &dyn View, now: Timestamp) -> Result<bool, Fault> {
    let created = match rows::get(view, &ChunkKeysRow::key())? {
        Some(ChunkKeysRow(keys)) => keys.last().map(|(_, created)| *created),
        None => rows::inode(view, InodeId::ROOT)?.map(|root| root.crtime),
    };
    Ok(created.is_some_and(|created| now.secs.saturating_sub(created.secs) >= ROTATION_S))
}

/// `Command::RotateChunkKey`.
pub(crate) fn rotate(tx: &mut Tx<'_>, now: Timestamp, key: &CapabilityKey) -> Result<(), Failure> {
    tx.config()?;
    let before = ChunkKeys::read(tx.view())?;
    if key.number < before.next_number() {
        return Err(refuse(ErrorKind::Unavailable, "the capability secret has been rotated in the meantime"));
    }
    let dropped = before.retired(now).max((before.0.len() + 1).saturating_sub(KEYS_MAX));
    let keys = before.0.into_iter().skip(dropped).chain([(key.clone(), now)]).collect();
    Ok(tx.put(ChunkKeysRow::key(), &ChunkKeysRow(keys))?)
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::{Answer, LocateLen, Query};

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::Rig;

    fn rotated(rig: &mut Rig) {
        let number = ChunkKeys::read(&rig.state).unwrap().next_number();
        rig.apply(Command::RotateChunkKey { key: CapabilityKey { number, secret: [number as u8; 32] } }).unwrap();
    }

    #[test]
    fn a_new_secret_is_distributed_before_it_signs_and_the_old_one_outlasts_its_capabilities() {
        let mut rig = Rig::new();
        let after = |rig: &Rig, secs| Timestamp { secs: rig.now().secs + secs, nanos: 0 };
        assert!(!rotation_is_due(&rig.state, after(&rig, 3600)).unwrap());
        assert!(rotation_is_due(&rig.state, after(&rig, ROTATION_S)).unwrap());
        rotated(&mut rig);
        assert!(!rotation_is_due(&rig.state, after(&rig, ROTATION_S - 1)).unwrap());
        let keys = ChunkKeys::read(&rig.state).unwrap();
        let at = |secs| {
            let accepted: Vec<_> = keys.accepted(after(&rig, secs)).iter().map(|key| key.number).collect();
            (keys.signing(after(&rig, secs)).unwrap().number, accepted)
        };
        assert_eq!(at(0), (1, vec![1, 2]));
        assert_eq!(at(DISTRIBUTION_S), (2, vec![1, 2]));
        assert_eq!(at(DISTRIBUTION_S + 600), (2, vec![1, 2]));
        assert_eq!(at(DISTRIBUTION_S + OVERLAP_S), (2, vec![2]));
    }

    #[test]
    fn open_files_survive_any_number_of_rotations() {
        let mut rig = Rig::new();
        let inode = rig.write_new(InodeId::ROOT, "file", 10);
        let grant = rig.grant(inode);
        (0..2 * KEYS_MAX).for_each(|_| rotated(&mut rig));
        let Ok(Answer::Map(map)) = rig.query(Query::Locate { inode, grant, offset: 0, len: LocateLen::Bytes(10) })
        else {
            panic!("the grant was refused")
        };
        let accepted = ChunkKeys::read(&rig.state).unwrap().accepted(rig.now());
        let capability = map.chunks[0].capability.as_ref().unwrap();
        assert_eq!(accepted.len(), KEYS_MAX);
        assert!(capability.key > 1 && accepted.iter().any(|key| key.number == capability.key));
    }
}
