//! The commands that keep confined keys valid in all metadata groups. `consistency/groups.md`, section 18.12.

use std::collections::BTreeSet;

use dfs_proto::msg::keys::{KeyInfo, Scope};
use dfs_proto::{ErrorKind, InodeId, NodeId, SnapshotId};
use serde::{Deserialize, Serialize};

use crate::machine::command::Command;
use crate::machine::ops::keys;
use crate::machine::tx::{Failure, Tx, refuse, settle};
use crate::state::rows::access::{AncestorsRow, CopiedSubtreeRow, PartRow, all_ancestors};
use crate::state::rows::junctions::{TransactionId, span};
use crate::state::rows::{self, KeyStartRow};
use crate::state::view::{Fault, View};

/// Group 0 applies `Rebind` and `RegisterUserKey`, and sends the other commands to the other groups. None writes a row
/// that is up to date.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum AccessCommand {
    /// Gives a key another subtree, if it has the expected one.
    Rebind {
        key: NodeId,
        from: InodeId,
        to: InodeId,
    },
    /// Deletes the ancestors of all other directories.
    Keep(BTreeSet<InodeId>),
    Ancestors(Vec<(InodeId, AncestorsRow)>),
    Key {
        key: KeyInfo,
        has_all_history: bool,
    },
    Part(SnapshotId, TransactionId, PartRow),
    /// As `Command::RegisterKey`, with the supplementary groups of the key's user.
    RegisterUserKey {
        key: KeyInfo,
        groups: Vec<u32>,
    },
    /// As `Key`, with those groups.
    UserKey {
        key: KeyInfo,
        groups: Vec<u32>,
        has_all_history: bool,
    },
}

impl From<AccessCommand> for Command {
    fn from(command: AccessCommand) -> Command {
        Command::Access(Box::new(command))
    }
}

impl AccessCommand {
    /// Whether the command would succeed and change a row.
    pub fn is_due(&self, view: &dyn View) -> Result<bool, Fault> {
        let mut tx = Tx::open(view)?;
        Ok(settle(self.apply(&mut tx))?.is_ok() && !tx.finish()?.0.is_empty())
    }

    pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Failure> {
        match self {
            AccessCommand::Rebind { key, from, to } => rebind(tx, *key, *from, *to)?,
            AccessCommand::Key { key, has_all_history } => adopt(tx, key, *has_all_history)?,
            AccessCommand::RegisterUserKey { key, groups } => {
                keys::record_groups(tx, key, groups)?;
                keys::register(tx, key)?;
            }
            AccessCommand::UserKey { key, groups, has_all_history } => {
                keys::record_groups(tx, key, groups)?;
                adopt(tx, key, *has_all_history)?;
            }
            AccessCommand::Keep(kept) => {
                for (directory, _) in all_ancestors(tx.view())?.into_iter().filter(|(at, _)| !kept.contains(at)) {
                    tx.delete(AncestorsRow::key(directory));
                }
            }
            AccessCommand::Ancestors(all) => {
                for (directory, row) in all {
                    if tx.get(&AncestorsRow::key(*directory))?.as_ref() != Some(row) {
                        tx.put(AncestorsRow::key(*directory), row)?;
                    }
                }
            }
            AccessCommand::Part(snapshot, transaction, row) => {
                let exists = span(tx.view(), *snapshot)?.is_some_and(|part| part.transaction == *transaction);
                if exists && tx.get(&PartRow::key(*snapshot))?.is_none() {
                    tx.put(PartRow::key(*snapshot), row)?;
                }
            }
        }
        Ok(())
    }
}

fn rebind(tx: &mut Tx<'_>, id: NodeId, from: InodeId, to: InodeId) -> Result<(), Failure> {
    match rows::key_info(tx.view(), id)? {
        Some(key) if key.scope.subtree == Some(to) => Ok(()),
        Some(key) if key.scope.subtree == Some(from) => {
            keys::require_subtree(tx, to)?;
            keys::record(tx, &KeyInfo { scope: Scope { subtree: Some(to), ..key.scope }, ..key })
        }
        _ => Err(refuse(ErrorKind::Stale, format!("directory {from} is not the subtree of key {id}"))),
    }
}

fn adopt(tx: &mut Tx<'_>, key: &KeyInfo, has_all_history: bool) -> Result<(), Failure> {
    let (is_new, sent) = (rows::key_info(tx.view(), key.id)?.is_none(), key.scope.subtree.map(CopiedSubtreeRow));
    if is_new || tx.get(&CopiedSubtreeRow::key(key.id))? != sent {
        keys::record(tx, key)?;
        sent.map_or(Ok(()), |row| tx.put(CopiedSubtreeRow::key(key.id), &row))?;
    }
    // Each group numbers its own snapshots, so the key's history begins here when the key arrives.
    match (has_all_history, tx.get(&KeyStartRow::key(key.id))?) {
        (true, Some(_)) => tx.delete(KeyStartRow::key(key.id)),
        (false, None) => keys::begin_history(tx, key.id)?,
        _ => {}
    }
    Ok(())
}
