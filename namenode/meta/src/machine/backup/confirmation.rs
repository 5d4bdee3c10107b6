//! No record of the revocations since a full backup survives, so its restore disables the keys until they are confirmed.

use dfs_proto::internal::{CONFIRMED_KEYS_MAX, ConfirmedKeys};
use dfs_proto::{ErrorKind, NodeId};

use super::{Restore, restore};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{groups, rules};
use crate::state::rows::confirmation::{confirmed_keys, key};
use crate::state::view::{Change, Fault, View};

/// The changes that disable all keys but `admin`. `None` under rules that have no command to confirm one.
pub fn disable_keys(view: &dyn View, wanted: &Restore<'_>, admin: NodeId) -> Result<Option<Vec<Change>>, Fault> {
    if !rules::hold(view, 8)? {
        return Ok(None);
    }
    Ok(Some(restore::changes(view, wanted.time(), |tx| Ok(tx.put(key(), &ConfirmedKeys::only([admin]))?))?.0))
}

/// `AddedCommand::ConfirmKeys`. Group 0 adds the keys to its list, and the other groups copy that list.
pub(crate) fn apply(tx: &mut Tx<'_>, keys: &ConfirmedKeys) -> Result<(), Failure> {
    let is_copy = !groups::group_of(&tx.totals).is_first();
    let all = if is_copy { keys.clone() } else { confirmed_keys(tx.view())?.union(keys) };
    if all.0.as_ref().is_some_and(|keys| keys.len() > CONFIRMED_KEYS_MAX) {
        let text = format!(
            "the limit of {CONFIRMED_KEYS_MAX} confirmed keys has been reached; see `dfs cluster confirm --help`"
        );
        return Err(refuse(ErrorKind::TooBig, text));
    }
    Ok(tx.put(key(), &all)?)
}

/// A key that an administrator creates after the restore works at once.
pub(crate) fn confirm_new(tx: &mut Tx<'_>, id: NodeId) -> Result<(), Failure> {
    if groups::group_of(&tx.totals).is_first() && !confirmed_keys(tx.view())?.contains(id) {
        apply(tx, &ConfirmedKeys::only([id]))?;
    }
    Ok(())
}
