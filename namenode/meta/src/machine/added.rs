//! The commands that are newer than version 0.3.0. Append variants here: `Body` is released, and cannot grow. In the log
//! they are the last variant of `HistoryCommand`, which is a payload of `Body` that callers cannot name.

use dfs_proto::ErrorKind;
use dfs_proto::msg::added::Qualifier;
use serde::{Deserialize, Serialize};

use crate::machine::command::{Body, Reply};
use crate::machine::domain::settings::RestoreSettings;
use crate::machine::domain::snapshots;
use crate::machine::groups::{self, GroupsCommand};
use crate::machine::history::{HistoryCommand, protection};
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::view::Fault;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum AddedCommand {
    /// A client's mutation, whose operation has a qualifier.
    Qualified {
        qualifier: Qualifier,
        body: Box<Body>,
    },
    /// Frees the next counted extents of removed snapshots, or passes them to older ones.
    RecountSnapshots,
    RestoreSettings(RestoreSettings),
    /// Gives a subtree key the history from before its creation.
    OpenHistory {
        key: dfs_proto::NodeId,
    },
    Losses(super::losses::LossCommand),
    /// Does the next step of a truncation that its client has left incomplete.
    ContinueTruncation(dfs_proto::InodeId),
    RestoreKeys(super::history::keys::RestoreKeys),
    ReplaySession(super::ops::session_journal::ReplaySession),
    /// Takes the journal of a leased file from a session that does not answer its recall.
    RevokeJournal {
        inode: dfs_proto::InodeId,
        chunk: dfs_proto::ChunkId,
    },
    Protect(protection::Protect),
    /// Advances the clock of the locks to this value.
    TickLocks {
        to_ms: u64,
    },
    OwnerQuota {
        directory: dfs_proto::InodeId,
        change: dfs_proto::msg::owners::OwnerChange,
    },
    Groups(GroupsCommand),
    Transaction(Box<super::transactions::TransactionCommand>),
    RateLimit(dfs_proto::msg::rates::LimitChange),
    ConfirmKeys(dfs_proto::msg::confirmation::ConfirmedKeys),
    Access(Box<super::scope::copies::AccessCommand>),
    Migration(Box<super::migration::MigrationCommand>),
    /// Sets a grant secret that no datanode gets, and that no revoked namenode knows.
    SeparateSecrets(dfs_proto::CapabilityKey),
    /// Narrows the confirmed keys by a datanode's copy.
    NarrowKeys(dfs_proto::msg::confirmation::ConfirmedKeys),
    /// The session is being evicted, so its mount can reclaim nothing.
    Forfeit(dfs_proto::SessionId),
}

impl From<AddedCommand> for Body {
    fn from(command: AddedCommand) -> Body {
        Body::History(HistoryCommand::Added(command))
    }
}

/// Separates a command from its qualifier.
pub(crate) fn unqualified(body: &Body) -> (&Body, Option<&Qualifier>) {
    match body {
        Body::History(HistoryCommand::Added(AddedCommand::Qualified { qualifier, body })) => (body, Some(qualifier)),
        other => (other, None),
    }
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &AddedCommand) -> Result<Reply, Failure> {
    // A new group has no rules before its genesis.
    if !matches!(command, AddedCommand::Groups(GroupsCommand::Assign(_))) {
        require_rules(tx)?;
    }
    match command {
        AddedCommand::Groups(command) => groups::apply(tx, command),
        AddedCommand::Transaction(command) => super::transactions::apply(tx, command).map(|()| Reply::Done),
        AddedCommand::Qualified { .. } => Err(Fault("a qualified mutation has another qualifier".into()).into()),
        AddedCommand::ConfirmKeys(keys) => super::backup::confirmation::apply(tx, keys).map(|()| Reply::Done),
        AddedCommand::NarrowKeys(copy) => super::backup::confirmation::narrow(tx, copy).map(|()| Reply::Done),
        AddedCommand::Forfeit(session) => Ok(super::ops::expired::forfeit(tx, *session).map(|()| Reply::Done)?),
        AddedCommand::RecountSnapshots => Ok(snapshots::recount(tx).map(|()| Reply::Done)?),
        AddedCommand::RestoreSettings(command) => command.apply(tx).map(|()| Reply::Done),
        AddedCommand::OwnerQuota { directory, change } => {
            super::domain::owner_limits::apply(tx, *directory, *change).map(|()| Reply::Done)
        }
        AddedCommand::Access(command) => command.apply(tx).map(|()| Reply::Done),
        AddedCommand::OpenHistory { key } => Ok(crate::machine::ops::keys::open_history(tx, *key)),
        AddedCommand::ReplaySession(command) => command.apply(tx),
        AddedCommand::RevokeJournal { inode, chunk } => super::ops::journal::revoke(tx, *inode, *chunk),
        AddedCommand::RateLimit(change) => super::rates::apply(tx, change),
        AddedCommand::Protect(command) => command.apply(tx).map(|()| Reply::Done),
        AddedCommand::TickLocks { to_ms } => protection::tick(tx, *to_ms).map(|()| Reply::Done),
        AddedCommand::Migration(command) => super::migration::apply(tx, command).map(|()| Reply::Done),
        AddedCommand::SeparateSecrets(key) => super::secrets::separate(tx, key).map(|()| Reply::Done),
        AddedCommand::Losses(command) => super::losses::apply(tx, command),
        AddedCommand::ContinueTruncation(inode) => {
            super::ops::set_attr::continue_truncation(tx, *inode).map(|()| Reply::Done)
        }
        AddedCommand::RestoreKeys(command) => Ok(command.apply(tx).map(|()| Reply::Done)?),
    }
}

pub(crate) fn require_rules(tx: &Tx<'_>) -> Result<(), Failure> {
    match rules::hold(tx.view(), 7)? {
        true => Ok(()),
        false => Err(refuse(ErrorKind::NotSupported, "this feature is off until the upgrade is finalized")),
    }
}
