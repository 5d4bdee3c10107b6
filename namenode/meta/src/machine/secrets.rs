//! The secrets that only namenodes know. They sign grants, and the capabilities and stripe tickets of restricted keys.
//! See CONSISTENCY.md, "Secrets of the namenodes".

use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{CapabilityKey, ErrorKind, NodeId, SessionId};

use crate::machine::chunk_keys::{self, ChunkKeys, KEYS_MAX};
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::secrets::{ReplacementsRow, SeparationRow};
use crate::state::rows::{self, CapabilityKeys, ChunkKeysRow};
use crate::state::view::{Fault, View};

/// Under older rules, a datanode may be unable to have the leader verify a capability.
const SEPARATION_RULES: u32 = 8;

/// Under older rules, a namenode may refuse a second `SeparateSecrets`.
const REPLACEMENT_RULES: u32 = 9;

/// The key with which the leader should propose `SeparateSecrets`, if that is due.
pub fn due_separation(view: &dyn View, random: impl FnOnce() -> [u8; 32]) -> Result<Option<CapabilityKey>, Fault> {
    if !is_due(view)? && !is_known_to_revoked_namenode(view)? {
        return Ok(None);
    }
    let number = rows::capability_keys(view)?.newest()?.number.saturating_add(1);
    Ok(Some(CapabilityKey { number, secret: random() }))
}

fn is_due(view: &dyn View) -> Result<bool, Fault> {
    Ok(rules::hold(view, SEPARATION_RULES)? && rows::get(view, &SeparationRow::key())?.is_none())
}

fn is_known_to_revoked_namenode(view: &dyn View) -> Result<bool, Fault> {
    if !rules::hold(view, REPLACEMENT_RULES)? {
        return Ok(false);
    }
    let at_last_replacement = rows::get(view, &ReplacementsRow::key())?.map_or(0, |row| row.revoked_namenodes);
    Ok(count_revoked_namenodes(view)? > at_last_replacement)
}

fn count_revoked_namenodes(view: &dyn View) -> Result<u64, Fault> {
    let (namenodes, revoked) = (rows::namenode_ids(view)?.0, rows::revoked(view)?);
    Ok(namenodes.iter().filter(|row| revoked.binary_search(&row.node).is_ok()).count() as u64)
}

/// `Command::SeparateSecrets`.
pub(crate) fn separate(tx: &mut Tx<'_>, grant_key: &CapabilityKey) -> Result<(), Failure> {
    match rows::get(tx.view(), &SeparationRow::key())? {
        None if is_due(tx.view())? => separate_from_datanodes(tx, grant_key),
        Some(row) if is_known_to_revoked_namenode(tx.view())? => replace_after_revocation(tx, row, grant_key.secret),
        _ => Err(refuse(ErrorKind::Unavailable, "the secrets are already separate, or the upgrade is not finalized")),
    }
}

/// Issued capabilities and the grants of unrestricted keys stay valid. Nothing tells a restricted key's genuine grant
/// from a forged one, so its client must open its files again.
fn replace_after_revocation(tx: &mut Tx<'_>, separation: SeparationRow, secret: [u8; 32]) -> Result<(), Failure> {
    let (now, first_session, mut keys) = (tx.now, tx.totals.next_session, rows::capability_keys(tx.view())?);
    let (previous, first_number) = (keys.newest()?.clone(), ChunkKeys::read(tx.view())?.next_number());
    chunk_keys::rotate(tx, now, &for_datanodes(first_number, &secret))?;
    keys.0.push(CapabilityKey { number: previous.number.saturating_add(1), secret });
    keys.0.drain(..keys.0.len().saturating_sub(KEYS_MAX));
    let mut replaced = rows::get(tx.view(), &ReplacementsRow::key())?.unwrap_or_default().replaced;
    replaced.push((previous, first_number));
    replaced.drain(..replaced.len().saturating_sub(KEYS_MAX));
    let revoked_namenodes = count_revoked_namenodes(tx.view())?;
    tx.put(CapabilityKeys::key(), &keys)?;
    tx.put(ReplacementsRow::key(), &ReplacementsRow { revoked_namenodes, replaced })?;
    Ok(tx.put(SeparationRow::key(), &SeparationRow { first_session, has_revoked_node: true, ..separation })?)
}

/// The grants and capabilities that clients hold stay valid.
fn separate_from_datanodes(tx: &mut Tx<'_>, grant_key: &CapabilityKey) -> Result<(), Failure> {
    let (now, sessions) = (tx.now, rows::sessions(tx.view())?);
    let previous = rows::capability_keys(tx.view())?.newest()?.clone();
    // Without this row, the leader would send the new grant secret to the datanodes.
    if rows::get(tx.view(), &ChunkKeysRow::key())?.is_none() {
        tx.put(ChunkKeysRow::key(), &ChunkKeysRow(vec![(previous.clone(), now)]))?;
    }
    let mut row = SeparationRow { first_number: 0, first_session: tx.totals.next_session, has_revoked_node: false };
    if sessions.iter().any(|(_, session)| is_restricted(session.holder)) {
        row.first_number = ChunkKeys::read(tx.view())?.next_number();
        chunk_keys::rotate(tx, now, &for_datanodes(row.first_number, &grant_key.secret))?;
    }
    for id in rows::revoked(tx.view())? {
        row.has_revoked_node |= is_datanode(tx.view(), id)?;
    }
    let keys = if sessions.is_empty() { vec![grant_key.clone()] } else { vec![previous, grant_key.clone()] };
    tx.put(CapabilityKeys::key(), &CapabilityKeys(keys))?;
    Ok(tx.put(SeparationRow::key(), &row)?)
}

/// Replaces all secrets in a restore. The first leader then separates them again.
pub(crate) fn replace(tx: &mut Tx<'_>, grant_key: CapabilityKey) -> Result<(), Failure> {
    let shared = ChunkKeysRow(vec![(for_datanodes(grant_key.number, &grant_key.secret), tx.now)]);
    tx.delete(SeparationRow::key());
    if let Some(row) = rows::get(tx.view(), &ReplacementsRow::key())? {
        tx.put(ReplacementsRow::key(), &ReplacementsRow { replaced: Vec::new(), ..row })?;
    }
    tx.put(ChunkKeysRow::key(), &shared)?;
    Ok(tx.put(CapabilityKeys::key(), &CapabilityKeys(vec![grant_key]))?)
}

/// A capability secret that reveals nothing about `secret`.
fn for_datanodes(number: u32, secret: &[u8; 32]) -> CapabilityKey {
    CapabilityKey { number, secret: blake3::derive_key("dfs capability secret 1", secret) }
}

pub(crate) fn record_revocation(tx: &mut Tx<'_>, id: NodeId) -> Result<(), Failure> {
    let Some(row) = rows::get(tx.view(), &SeparationRow::key())? else { return Ok(()) };
    if is_datanode(tx.view(), id)? {
        tx.put(SeparationRow::key(), &SeparationRow { has_revoked_node: true, ..row })?;
    }
    Ok(())
}

/// Includes removed datanodes.
fn is_datanode(view: &dyn View, id: NodeId) -> Result<bool, Fault> {
    Ok(rows::datanode(view, id)?.is_some() || matches!(rows::admin_state(view, id)?, AdminState::Removed { .. }))
}

/// The IDs that belong to present or former datanodes, or to present or former namenodes of this group.
pub fn nodes_among(view: &dyn View, ids: &[NodeId]) -> Result<Vec<NodeId>, Fault> {
    let (namenodes, mut nodes) = (rows::namenode_ids(view)?.0, Vec::new());
    for id in ids {
        if namenodes.iter().any(|row| row.node == *id) || is_datanode(view, *id)? {
            nodes.push(*id);
        }
    }
    Ok(nodes)
}

/// The secrets under which the grants of a session are valid.
pub(crate) fn grant_keys(view: &dyn View, session: SessionId) -> Result<Vec<CapabilityKey>, Fault> {
    let CapabilityKeys(mut keys) = rows::capability_keys(view)?;
    if keys.len() > 1 && !accepts_previous(view, session)? {
        keys.drain(..keys.len() - 1);
    }
    Ok(keys)
}

/// An unrestricted key can open any file as root, so it gains nothing from a forged grant.
fn accepts_previous(view: &dyn View, session: SessionId) -> Result<bool, Fault> {
    let Some(row) = rows::get(view, &SeparationRow::key())? else { return Ok(true) };
    if session >= row.first_session {
        return Ok(false);
    }
    Ok(!row.has_revoked_node || rows::session(view, session)?.is_none_or(|it| !is_restricted(it.holder)))
}

/// The secret that signs for `holder` while the datanodes have `shared`.
pub fn key_for(view: &dyn View, holder: NodeId, shared: &CapabilityKey) -> Result<CapabilityKey, Fault> {
    if !is_restricted(holder)
        || rows::get(view, &SeparationRow::key())?.is_none_or(|row| shared.number < row.first_number)
    {
        return Ok(shared.clone());
    }
    let keys = rows::capability_keys(view)?;
    // A replacement leaves at least two grant secrets.
    let replacements = if keys.0.len() > 1 { rows::get(view, &ReplacementsRow::key())? } else { None };
    let earlier = replacements.iter().flat_map(|row| &row.replaced).find(|(_, end)| shared.number < *end);
    let grant_key = earlier.map_or(keys.newest()?, |(key, _)| key);
    let material = [grant_key.secret, shared.secret].concat();
    Ok(CapabilityKey { number: shared.number, secret: blake3::derive_key("dfs restricted secret 1", &material) })
}

#[cfg(test)]
mod tests {
    use dfs_proto::Role;
    use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{NODES, Rig};

    const TENANT: NodeId = NodeId(RESTRICTED_IDS.start);

    fn open(rig: &mut Rig) -> SessionId {
        let session = rows::totals(&rig.state).unwrap().next_session;
        rig.apply(Command::OpenSession { description: String::new(), holder: TENANT }).unwrap();
        session
    }

    fn with_tenant(rules: u32) -> Rig {
        let mut rig = Rig::under_rules(rules);
        let scope = Scope { read_only: true, ..Scope::default() };
        let (name, subtree_path) = ("tenant".into(), String::new());
        let info =
            KeyInfo { id: TENANT, name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
        rig.apply(Command::RegisterKey(info)).unwrap();
        rig
    }

    /// Returns whether a new secret was due.
    fn separate_if_due(rig: &mut Rig, byte: u8) -> bool {
        let Some(key) = due_separation(&rig.state, || [byte; 32]).unwrap() else { return false };
        rig.apply(Command::SeparateSecrets(key)).unwrap();
        true
    }

    #[test]
    fn each_revocation_of_a_namenode_replaces_the_grant_secret_from_rules_9() {
        let mut rig = with_tenant(8);
        separate_if_due(&mut rig, 8);
        let tenant = open(&mut rig);
        let restricted_secrets = |rig: &Rig| -> Vec<_> {
            let shared = ChunkKeys::read(&rig.state).unwrap().accepted(rig.now());
            shared.iter().map(|key| key_for(&rig.state, TENANT, key).unwrap()).collect()
        };
        let first = rig.keys().pop().unwrap();
        for number in [4, 5] {
            let (known, issued) = (rig.keys().pop().unwrap(), restricted_secrets(&rig));
            let node = NodeId(number.into());
            rig.apply(Command::RetireNamenode { node }).unwrap();
            assert!(!separate_if_due(&mut rig, 0));
            rig.apply(Command::RevokeKey { client: node }).unwrap();
            assert_eq!(due_separation(&rig.state, || [0; 32]).unwrap().is_some(), number == 5);
            rig.apply(Command::SetRules(REPLACEMENT_RULES)).unwrap();
            assert!(separate_if_due(&mut rig, number) && !separate_if_due(&mut rig, 0));

            let newest = CapabilityKey { number: known.number + 1, secret: [number; 32] };
            assert_eq!(grant_keys(&rig.state, tenant).unwrap(), [newest]);
            let of_unrestricted = grant_keys(&rig.state, rig.session).unwrap();
            assert!(of_unrestricted.contains(&known) && of_unrestricted.contains(&first));
            let mut secrets = restricted_secrets(&rig);
            let shared = ChunkKeys::read(&rig.state).unwrap().accepted(rig.now()).pop().unwrap();
            let material = [[number; 32], shared.secret].concat();
            assert_eq!(secrets.pop().unwrap().secret, blake3::derive_key("dfs restricted secret 1", &material));
            assert_eq!(secrets, issued);
        }
    }

    #[test]
    fn an_upgrade_keeps_old_grants_valid_until_a_datanode_is_revoked() {
        let mut rig = with_tenant(7);
        let (earlier, known) = (open(&mut rig), rig.keys().remove(0));
        assert_eq!(due_separation(&rig.state, || [8; 32]).unwrap(), None);
        rig.apply(Command::SetRules(8)).unwrap();
        let key = due_separation(&rig.state, || [8; 32]).unwrap().unwrap();
        rig.apply(Command::SeparateSecrets(key)).unwrap();

        let shared = ChunkKeys::read(&rig.state).unwrap().accepted(rig.now());
        assert!(shared.iter().all(|key| key.secret != [8; 32]));
        assert_eq!(key_for(&rig.state, TENANT, &shared[0]).unwrap(), known);
        assert_ne!(key_for(&rig.state, TENANT, &shared[1]).unwrap(), shared[1]);

        let sessions = [rig.session, earlier, open(&mut rig)];
        let accepted = |rig: &Rig| sessions.map(|session| grant_keys(&rig.state, session).unwrap().contains(&known));
        assert_eq!(accepted(&rig), [true, true, false]);
        rig.apply(Command::RevokeKey { client: NODES[0] }).unwrap();
        assert_eq!(accepted(&rig), [true, false, false]);
    }
}
