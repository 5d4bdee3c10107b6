//! Records keys and their renewed certificates.

use dfs_proto::limits::{GROUPS_MAX, PATH_MAX};
use dfs_proto::msg::keys::{CERTIFICATE_MAX, KEY_NAME_MAX, KeyInfo, Renewal, Scope, Users, is_restricted};
use dfs_proto::settings::Setting;
use dfs_proto::{ErrorKind, InodeId, NodeId, Role, SnapshotId, Timestamp};

use crate::machine::scope::ancestors::is_foreign;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{rules, tree};
use crate::state::rows::{self, KeyGroupsRow, KeyRow, KeyStartRow, RenewalRow, ScopedRow};

/// The first rules under which a key can have supplementary groups.
const KEY_GROUPS_RULES: u32 = 9;

pub(crate) fn register(tx: &mut Tx<'_>, key: &KeyInfo) -> Result<(), Failure> {
    tx.config()?;
    let invalid = |text: &str| Err(refuse(ErrorKind::InvalidArgument, text));
    if key.name.is_empty() || key.name.len() > KEY_NAME_MAX || key.subtree_path.len() > PATH_MAX {
        return invalid("the key's name is empty, or its name or path is too long");
    }
    if is_restricted(key.id) != (key.scope != Scope::default()) {
        return invalid("a key has restrictions exactly if its ID is in the range for restricted keys");
    }
    if key.role != Role::Client && (key.role != Role::Admin || is_restricted(key.id)) {
        return invalid("only client keys and unrestricted administrator keys can be recorded");
    }
    match rows::key_info(tx.view(), key.id)? {
        Some(known) if known == *key => return Ok(()),
        Some(_) => return Err(refuse(ErrorKind::Exists, format!("another key has the ID {}", key.id))),
        None => {}
    }
    if let Some(subtree) = key.scope.subtree {
        require_subtree(tx, subtree)?;
        // The setting cannot be stored before rules 7.
        if rows::setting(tx.view(), Setting::PrivateHistory)? != 0 {
            begin_history(tx, key.id)?;
        }
    }
    crate::machine::backup::confirmation::confirm_new(tx, key.id)?;
    record(tx, key)
}

/// Precedes the record of a key for one user, in the same command. Clients cache the groups, so an existing key cannot
/// get others.
pub(crate) fn record_groups(tx: &mut Tx<'_>, key: &KeyInfo, groups: &[u32]) -> Result<(), Failure> {
    rules::require(tx, KEY_GROUPS_RULES)?;
    if !matches!(key.scope.users, Users::Only { .. }) || groups.len() > GROUPS_MAX {
        let text = format!("only a key for one user can have supplementary groups, and at most {GROUPS_MAX}");
        return Err(refuse(ErrorKind::InvalidArgument, text));
    }
    if rows::key_info(tx.view(), key.id)?.is_none() {
        tx.put(KeyGroupsRow::key(key.id), &KeyGroupsRow(groups.to_vec()))?;
    } else if rows::key_groups(tx.view(), key.id)?.as_deref() != Some(groups) {
        return Err(refuse(ErrorKind::Exists, format!("another key has the ID {}", key.id)));
    }
    Ok(())
}

/// Only the client can check a directory of another group.
pub(crate) fn require_subtree(tx: &Tx<'_>, subtree: InodeId) -> Result<(), Failure> {
    if tx.snapshots.is_some_and(|row| row.directory == subtree) || subtree.snapshot().is_some() {
        return Err(refuse(ErrorKind::InvalidArgument, "a key cannot be limited to a directory of snapshots"));
    }
    if !is_foreign(tx.view(), subtree)? || !rules::hold(tx.view(), 8)? {
        tree::directory(tx.view(), subtree)?;
    }
    Ok(())
}

/// Hides the existing snapshots, trash and changes from a key.
pub(crate) fn begin_history(tx: &mut Tx<'_>, key: NodeId) -> Result<(), Failure> {
    let first_snapshot = SnapshotId(tx.snapshots.map_or(0, |row| row.last.0) + 1);
    Ok(tx.put(KeyStartRow::key(key), &KeyStartRow { first_snapshot, at: tx.now })?)
}

pub(crate) fn record(tx: &mut Tx<'_>, key: &KeyInfo) -> Result<(), Failure> {
    tx.put(KeyRow::key(key.id), &KeyRow(key.clone()))?;
    if is_restricted(key.id) {
        tx.put(ScopedRow::key(), &ScopedRow)?;
        tx.scoped = true;
    }
    Ok(())
}

/// Keeps the certificate that lasts longest. Its holder verifies it before using it.
pub(crate) fn publish(tx: &mut Tx<'_>, renewal: &Renewal) -> Result<(), Failure> {
    check_certificate(tx, renewal.id, &renewal.pem)?;
    if rows::renewal(tx.view(), renewal.id)?.is_none_or(|known| known.expires < renewal.expires) {
        tx.put(RenewalRow::key(renewal.id), &RenewalRow(renewal.clone()))?;
        extend(tx, renewal.id, renewal.expires)?;
    }
    Ok(())
}

pub(super) fn check_certificate(tx: &mut Tx<'_>, id: NodeId, pem: &str) -> Result<(), Failure> {
    tx.config()?;
    if pem.len() > CERTIFICATE_MAX {
        return Err(refuse(ErrorKind::InvalidArgument, format!("the certificate exceeds {CERTIFICATE_MAX} bytes")));
    }
    if rows::revoked(tx.view())?.binary_search(&id).is_ok() {
        return Err(refuse(ErrorKind::NotPermitted, format!("key {id} cannot be renewed after its revocation")));
    }
    Ok(())
}

/// Notes a new certificate's end in the key's record.
pub(super) fn extend(tx: &mut Tx<'_>, id: NodeId, end: Timestamp) -> Result<(), Failure> {
    if let Some(key) = rows::key_info(tx.view(), id)? {
        let expires = key.expires.map(|expires| expires.max(end));
        tx.put(KeyRow::key(id), &KeyRow(KeyInfo { expires, ..key }))?;
    }
    Ok(())
}
