//! No record of the revocations since a full backup survives, so its restore disables the keys until they are confirmed.

use dfs_proto::msg::confirmation::{CONFIRMED_KEYS_MAX, ConfirmedKeys};
use dfs_proto::{ErrorKind, NodeId};

use super::{Restore, restore};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{groups, rules};
use crate::state::rows::confirmation::{confirmed_keys, key};
use crate::state::view::{Change, Fault, View};

/// The first rules under which every namenode refuses unconfirmed keys.
pub const CONFIRMATION_RULES: u32 = 8;

// A restore sets these rules, and must not prevent a rollback to the previous release.
const _: () = assert!(CONFIRMATION_RULES <= rules::PREVIOUS);

/// The changes that disable all keys but `enabled`. They also raise older rules, because a namenode of an older release
/// would ignore the list.
pub fn disable_keys(view: &dyn View, wanted: &Restore<'_>, enabled: &ConfirmedKeys) -> Result<Vec<Change>, Fault> {
    let (changes, ()) = restore::changes(view, wanted.time(), |tx| {
        rules::set(tx, CONFIRMATION_RULES)?;
        Ok(tx.put(key(), enabled)?)
    })?;
    Ok(changes)
}

/// `Command::ConfirmKeys`. Group 0 adds the keys to its list, and the other groups copy that list.
pub(crate) fn apply(tx: &mut Tx<'_>, keys: &ConfirmedKeys) -> Result<(), Failure> {
    let is_copy = !groups::group_of(&tx.totals).is_first();
    let all = if is_copy { keys.clone() } else { confirmed_keys(tx.view())?.with(keys) };
    store(tx, &all)
}

/// `Command::NarrowKeys`.
pub(crate) fn narrow(tx: &mut Tx<'_>, copy: &ConfirmedKeys) -> Result<(), Failure> {
    let all = confirmed_keys(tx.view())?.narrowed_by(copy);
    store(tx, &all)
}

fn store(tx: &mut Tx<'_>, all: &ConfirmedKeys) -> Result<(), Failure> {
    if all.count() > CONFIRMED_KEYS_MAX {
        let text = format!(
            "the limit of {CONFIRMED_KEYS_MAX} confirmed keys has been reached; see `dfs cluster confirm --help`"
        );
        return Err(refuse(ErrorKind::TooBig, text));
    }
    Ok(tx.put(key(), all)?)
}

/// A key that an administrator creates after the restore works at once.
pub(crate) fn confirm_new(tx: &mut Tx<'_>, id: NodeId) -> Result<(), Failure> {
    if groups::group_of(&tx.totals).is_first() && !confirmed_keys(tx.view())?.contains(id) {
        apply(tx, &ConfirmedKeys::only([id]))?;
    }
    Ok(())
}
