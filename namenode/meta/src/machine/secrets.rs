//! The secrets that only namenodes know. They sign grants, and the capabilities and stripe tickets of restricted keys.
//! See CONSISTENCY.md, "Secrets of the namenodes".

use dfs_proto::msg::admin::Duty;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{CapabilityKey, ErrorKind, NodeId, SessionId};

use crate::machine::chunk_keys::{self, ChunkKeys};
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::secrets::SeparationRow;
use crate::state::rows::{self, CapabilityKeys, ChunkKeysRow};
use crate::state::view::{Fault, View};

/// Under older rules, a datanode may be unable to have the leader verify a capability.
const SEPARATION_RULES: u32 = 8;

/// The key with which the leader should propose `SeparateSecrets`, if that is due.
pub fn due_separation(view: &dyn View, random: impl FnOnce() -> [u8; 32]) -> Result<Option<CapabilityKey>, Fault> {
    if !is_due(view)? {
        return Ok(None);
    }
    let number = rows::capability_keys(view)?.newest()?.number.saturating_add(1);
    Ok(Some(CapabilityKey { number, secret: random() }))
}

fn is_due(view: &dyn View) -> Result<bool, Fault> {
    Ok(rules::hold(view, SEPARATION_RULES)? && rows::get(view, &SeparationRow::key())?.is_none())
}

/// `AddedCommand::SeparateSecrets`. The grants and capabilities that clients hold stay valid.
pub(crate) fn separate(tx: &mut Tx<'_>, grant_key: &CapabilityKey) -> Result<(), Failure> {
    if !is_due(tx.view())? {
        return Err(refuse(
            ErrorKind::Unavailable,
            "the secrets are already separate, or the upgrade is not finalized",
        ));
    }
    let (now, sessions) = (tx.now, rows::sessions(tx.view())?);
    let previous = rows::capability_keys(tx.view())?.newest()?.clone();
    // Without this row, the leader would send the new grant secret to the datanodes.
    if rows::get(tx.view(), &ChunkKeysRow::key())?.is_none() {
        tx.put(ChunkKeysRow::key(), &ChunkKeysRow(vec![(previous.clone(), now)]))?;
    }
    let mut row = SeparationRow { first_number: 0, first_session: tx.totals.next_session, has_revoked_datanode: false };
    if sessions.iter().any(|(_, session)| is_restricted(session.holder)) {
        row.first_number = ChunkKeys::read(tx.view())?.next_number();
        chunk_keys::rotate(tx, now, &for_datanodes(row.first_number, &grant_key.secret))?;
    }
    for id in rows::revoked(tx.view())? {
        row.has_revoked_datanode |= is_datanode(tx.view(), id)?;
    }
    let keys = if sessions.is_empty() { vec![grant_key.clone()] } else { vec![previous, grant_key.clone()] };
    tx.put(CapabilityKeys::key(), &CapabilityKeys(keys))?;
    Ok(tx.put(SeparationRow::key(), &row)?)
}

/// Replaces all secrets in a restore. The first leader then separates them again.
pub(crate) fn replace(tx: &mut Tx<'_>, grant_key: CapabilityKey) -> Result<(), Failure> {
    let shared = ChunkKeysRow(vec![(for_datanodes(grant_key.number, &grant_key.secret), tx.now)]);
    tx.delete(SeparationRow::key());
    tx.put(ChunkKeysRow::key(), &shared)?;
    Ok(tx.put(CapabilityKeys::key(), &CapabilityKeys(vec![grant_key]))?)
}

/// A capability secret that reveals nothing about `secret`.
fn for_datanodes(number: u32, secret: &[u8; 32]) -> CapabilityKey {
    CapabilityKey { number, secret: blake3::derive_key("dfs capability secret 1", secret) }
}

pub(crate) fn note_revocation(tx: &mut Tx<'_>, id: NodeId) -> Result<(), Failure> {
    let Some(row) = rows::get(tx.view(), &SeparationRow::key())? else { return Ok(()) };
    if is_datanode(tx.view(), id)? {
        tx.put(SeparationRow::key(), &SeparationRow { has_revoked_datanode: true, ..row })?;
    }
    Ok(())
}

/// Includes removed datanodes.
fn is_datanode(view: &dyn View, id: NodeId) -> Result<bool, Fault> {
    Ok(rows::datanode(view, id)?.is_some() || matches!(rows::duty(view, id)?, Duty::Removed { .. }))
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
        keys.remove(0);
    }
    Ok(keys)
}

/// An unrestricted key can open any file as root, so it gains nothing from a forged grant.
fn accepts_previous(view: &dyn View, session: SessionId) -> Result<bool, Fault> {
    let Some(row) = rows::get(view, &SeparationRow::key())? else { return Ok(true) };
    if session >= row.first_session {
        return Ok(false);
    }
    Ok(!row.has_revoked_datanode || rows::session(view, session)?.is_none_or(|it| !is_restricted(it.holder)))
}

/// The secret that signs for `holder` while the datanodes have `shared`.
pub fn key_for(view: &dyn View, holder: NodeId, shared: &CapabilityKey) -> Result<CapabilityKey, Fault> {
    if !is_restricted(holder)
        || rows::get(view, &SeparationRow::key())?.is_none_or(|row| shared.number < row.first_number)
    {
        return Ok(shared.clone());
    }
    let material = [rows::capability_keys(view)?.newest()?.secret, shared.secret].concat();
    Ok(CapabilityKey { number: shared.number, secret: blake3::derive_key("dfs restricted secret 1", &material) })
}

#[cfg(test)]
mod tests {
    use dfs_proto::Role;
    use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};

    use super::*;
    use crate::machine::added::AddedCommand;
    use crate::machine::command::Body;
    use crate::testing::{NODES, Rig};

    const TENANT: NodeId = NodeId(RESTRICTED_IDS.start);

    #[test]
    fn an_upgrade_keeps_old_grants_valid_until_a_datanode_is_revoked() {
        let mut rig = Rig::under_rules(7);
        let open = |rig: &mut Rig| {
            let session = rows::totals(&rig.state).unwrap().next_session;
            rig.apply(Body::OpenSession { description: String::new(), holder: TENANT }).unwrap();
            session
        };
        let scope = Scope { read_only: true, ..Scope::default() };
        let (name, subtree_path) = ("tenant".into(), String::new());
        let info =
            KeyInfo { id: TENANT, name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
        rig.apply(Body::RegisterKey(info)).unwrap();
        let (earlier, known) = (open(&mut rig), rig.keys().remove(0));
        assert_eq!(due_separation(&rig.state, || [8; 32]).unwrap(), None);
        rig.apply(Body::SetRules(8)).unwrap();
        let key = due_separation(&rig.state, || [8; 32]).unwrap().unwrap();
        rig.apply(AddedCommand::SeparateSecrets(key).into()).unwrap();

        let shared = ChunkKeys::read(&rig.state).unwrap().accepted(rig.now());
        assert!(shared.iter().all(|key| key.secret != [8; 32]));
        assert_eq!(key_for(&rig.state, TENANT, &shared[0]).unwrap(), known);
        assert_ne!(key_for(&rig.state, TENANT, &shared[1]).unwrap(), shared[1]);

        let sessions = [rig.session, earlier, open(&mut rig)];
        let accepted = |rig: &Rig| sessions.map(|session| grant_keys(&rig.state, session).unwrap().contains(&known));
        assert_eq!(accepted(&rig), [true, true, false]);
        rig.apply(Body::RevokeKey { client: NODES[0] }).unwrap();
        assert_eq!(accepted(&rig), [true, false, false]);
    }
}
