//! Pauses a tree, and replaces it by its copy in another metadata group. `consistency/migration.md`.

pub mod admission;
pub mod copies;
pub mod survey;
pub mod writers;

use dfs_proto::msg::meta::RenameMode;
use dfs_proto::msg::migration::Switch;
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId, SnapshotId};
use serde::{Deserialize, Serialize};

use crate::machine::apply::Client;
use crate::machine::command::Command;
use crate::machine::domain::{self, Check};
use crate::machine::history::places::joined;
use crate::machine::ops::remove_tree;
use crate::machine::ops::rename::Rename;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{delegated, feed, links, removal, rules, tree};
use crate::state::rows::migration::{Migration, MigrationsRow, MountRootRow, MovedRow, Phase, migrations};
use crate::state::rows::{self, InodeRow, KeyRow};
use crate::state::view::{Fault, View};

/// Each change in the group is compared with all of them.
const MIGRATIONS_MAX: usize = 16;

/// Of a path in a message.
const SHOWN_CHARS_MAX: usize = 512;

/// The variants are those of `MigrationRequest`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum MigrationCommand {
    DeclareRoot { session: SessionId, root: InodeId },
    Configure { directory: InodeId, settings: Vec<u8>, only_policy: bool },
    Pause(InodeId),
    Seal(InodeId),
    Resume(InodeId),
    Switch(Switch),
    RecordCopies { top: InodeId, pairs: Vec<(InodeId, InodeId)> },
}

impl From<MigrationCommand> for Command {
    fn from(command: MigrationCommand) -> Command {
        Command::Migration(Box::new(command))
    }
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &MigrationCommand) -> Result<(), Failure> {
    rules::require(tx, 8)?;
    let mut all = migrations(tx.view())?;
    match *command {
        MigrationCommand::DeclareRoot { session, root } => {
            if rows::session(tx.view(), session)?.is_some() {
                tx.put(MountRootRow::key(session), &MountRootRow(root))?;
            }
        }
        MigrationCommand::Configure { directory, ref settings, only_policy } => {
            domain::settings::replace(tx, directory, settings, only_policy)?;
        }
        MigrationCommand::RecordCopies { top, ref pairs } => copies::record(tx, top, pairs)?,
        MigrationCommand::Pause(top) if all.iter().any(|it| it.top == top) => {}
        MigrationCommand::Pause(top) => {
            tree::directory(tx.view(), top)?;
            if !tx.has_transactions {
                return Err(refuse(ErrorKind::InvalidArgument, "the cluster has no junction for the tree"));
            }
            if all.len() >= MIGRATIONS_MAX {
                return Err(busy(format!("the leader is still pausing or deleting {MIGRATIONS_MAX} other trees")));
            }
            all.push(Migration { top, phase: Phase::Draining, since: tx.now });
        }
        MigrationCommand::Seal(top) => {
            let own = all.iter_mut().find(|it| it.top == top).ok_or_else(interrupted)?;
            if own.phase == Phase::Draining {
                writers::require_none(tx, top)?;
                own.phase = Phase::Sealed(tx.snapshots.map_or(SnapshotId(0), |row| row.last));
            }
        }
        MigrationCommand::Resume(top) => all.retain(|it| it.top != top || it.phase == Phase::Moved),
        MigrationCommand::Switch(ref request) => {
            let own = all.iter_mut().find(|it| it.top == request.top).ok_or_else(interrupted)?;
            match own.phase {
                Phase::Moved => {}
                Phase::Sealed(last) if last < request.copied => switch(tx, request)?,
                _ => return Err(interrupted()),
            }
            (own.phase, own.since) = (Phase::Moved, tx.now);
        }
    }
    Ok(store(tx, all)?)
}

/// Leaves out the entries that have no effect any more. A seal counts until a change ends it.
fn store(tx: &mut Tx<'_>, all: Vec<Migration>) -> Result<(), Fault> {
    let mut kept = Vec::new();
    for it in all {
        if it.is_recent(tx.now) || it.phase != Phase::Draining && rows::inode(tx.view(), it.top)?.is_some() {
            kept.push(it);
        }
    }
    match kept {
        kept if kept == migrations(tx.view())? => {}
        kept if kept.is_empty() => tx.delete(MigrationsRow::key()),
        kept => tx.put(MigrationsRow::key(), &MigrationsRow(kept))?,
    }
    Ok(())
}

fn switch(tx: &mut Tx<'_>, Switch { top, junction, bindings, .. }: &Switch) -> Result<(), Failure> {
    let (top, stub, found) = (*top, junction.stub(), survey::survey(tx.view(), *top)?);
    if let Some(reason) = found.obstacles.into_iter().chain(found.uses).next() {
        return Err(busy(reason));
    }
    if !found.bindings.iter().eq(bindings.iter().map(|(binding, _)| binding)) {
        return Err(busy("a key, a mount, a quota, a policy or a schedule of the tree has changed"));
    }
    writers::require_none(tx, top)?;
    let Some((to, from)) = links::first_name(tx.view(), top)?.zip(links::first_name(tx.view(), stub)?) else {
        return Err(refuse(ErrorKind::NotFound, "the tree or its copy was removed"));
    };
    for directory in [top, to.0, from.0] {
        delegated::require_undelegated(tx.view(), directory)?;
    }
    // A sticky directory checks the stub's owner.
    let row = InodeRow { uid: tree::existing(tx.view(), top)?.uid, ..tree::existing(tx.view(), stub)? };
    tx.put(InodeRow::key(stub), &row)?;
    let (session, caller) = (rows::RECLAIM_QUEUE, &Caller::ROOT);
    let client = Client { session, caller, now: tx.now, knowledge: None, chosen: None, qualifier: None };
    remove_tree::detach(tx, &client, (to.0, &to.1), top, true)?;
    feed::settle(tx)?;
    domain::settle(tx, Check::Never)?;
    let mode = RenameMode::NoReplace;
    Rename { from_parent: from.0, from_name: &from.1, to_parent: to.0, to_name: &to.1, mode, hold: None }
        .apply(tx, &client)?;
    tx.put(MovedRow::key(top), &MovedRow(junction.target()))?;
    for (binding, copy) in bindings {
        tx.put(MovedRow::key(binding.directory), &MovedRow(*copy))?;
        // Writing the row invalidates the caches of the mounts that begin here.
        if let Some(row) = rows::inode(tx.view(), binding.directory)? {
            tx.put_without_pre_image(InodeRow::key(binding.directory), &row)?;
        }
        for id in &binding.keys {
            let Some(mut key) = rows::key_info(tx.view(), *id)? else { continue };
            key.scope.subtree = Some(*copy);
            tx.put(KeyRow::key(*id), &KeyRow(key))?;
        }
    }
    Ok(())
}

/// Marks an open file that outlasts the removed tree `top` if that has moved, so that the leader keeps refusing its writers.
pub(crate) fn mark_orphan(tx: &mut Tx<'_>, top: InodeId, file: InodeId) -> Result<(), Fault> {
    let Some(moved) = tx.get(&MovedRow::key(top))? else { return Ok(()) };
    if rows::inode(tx.view(), file)?.is_some_and(|row| row.orphan.is_some()) {
        tx.put(MovedRow::key(file), &moved)?;
    }
    Ok(())
}

pub(crate) fn forget_orphan(tx: &mut Tx<'_>, file: InodeId) -> Result<(), Fault> {
    if tx.has_transactions && tx.get(&MovedRow::key(file))?.is_some() {
        tx.delete(MovedRow::key(file));
    }
    Ok(())
}

/// The directories that a switch changes, and whose delegations it needs back.
pub fn switched_directories(view: &dyn View, switch: &Switch) -> Result<Vec<InodeId>, Fault> {
    let mut found = vec![switch.top];
    for inode in [switch.top, switch.junction.stub()] {
        found.extend(links::parents(view, inode, 1)?);
    }
    Ok(found)
}

/// Whether the inode is `top`, or has a name below it.
pub fn contains(view: &dyn View, top: InodeId, inode: InodeId) -> Result<bool, Fault> {
    for parent in links::parents(view, inode, usize::MAX)? {
        if removal::lies_in(view, parent, &[top])? {
            return Ok(true);
        }
    }
    Ok(inode == top)
}

fn shown(view: &dyn View, inode: InodeId) -> Result<String, Fault> {
    let path = joined(links::path(view, inode)?.unwrap_or_default().iter().map(|(_, name)| name));
    Ok(format!("`/{}`", String::from_utf8_lossy(&path).escape_debug().take(SHOWN_CHARS_MAX).collect::<String>()))
}

fn busy(reason: impl Into<String>) -> Failure {
    refuse(ErrorKind::WouldBlock, reason)
}

fn interrupted() -> Failure {
    busy("the pause ended before the copy was up to date")
}
