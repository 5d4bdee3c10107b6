//! Delays the writers of a paused tree, and sends those of a moved tree to its copy.

use std::time::Duration;

use dfs_meta::machine::effects::Effects;
use dfs_meta::machine::migration::MigrationCommand;
use dfs_meta::machine::migration::admission::{Intent, affected, is_delegated_to, subjects};
use dfs_meta::state::rows;
use dfs_meta::state::rows::migration::{Phase, copy_of, migrations, was_moved};
use dfs_proto::msg::meta::{Answer, Op, Query};
use dfs_proto::{ErrorKind, FileKind, InodeId, RequestId, SessionId, WireError, refusals};
use tokio::time::{Instant, sleep};

use crate::namenode::Namenode;

/// Shorter than a client's attempt, which then sends the request again.
const WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(25);

const PAUSED: &str = "the tree is paused while it moves to another metadata group";

fn phase(namenode: &Namenode, inodes: &[InodeId]) -> Result<Option<Phase>, WireError> {
    let found = namenode.read(|view| affected(view, inodes))?;
    Ok(found.iter().find(|it| it.phase == Phase::Moved || it.is_recent(namenode.consensus.now())).map(|it| it.phase))
}

/// Precedes an answer that can lead a confined key into a new junction.
pub async fn await_switch(namenode: &Namenode) {
    drop(namenode.transactions.switching.read().await);
}

/// The client resolves its path again, and must not find the old tree in its cache.
async fn moved(namenode: &Namenode) -> WireError {
    await_switch(namenode).await;
    Box::pin(namenode.cache_registry.all_settled()).await;
    refusals::moved()
}

pub async fn admit_change(
    namenode: &Namenode,
    id: RequestId,
    op: &Op,
    effects: &Effects<'_>,
    has_migrations: bool,
) -> Result<(), WireError> {
    if let Op::Lock { inode, .. } | Op::SetAttr { inode, .. } = op
        && namenode.read(|view| Ok(copy_of(view, *inode)?.is_some() && !rows::has_reply(view, id)?))?
    {
        return Err(moved(namenode).await);
    }
    let intent = match op {
        // The program may need the lock before it closes the file.
        Op::Lock { inode, .. } if namenode.opens.may_write(id.session, *inode) => Intent::Changes,
        _ => Intent::of(op),
    };
    if !has_migrations
        || matches!(intent, Intent::Harmless | Intent::Stores)
        || namenode.read(|view| Ok(migrations(view)?.is_empty() || rows::has_reply(view, id)?))?
    {
        return Ok(());
    }
    let (inodes, end) = (subjects(op, &effects.touched), Instant::now() + WAIT);
    loop {
        match (phase(namenode, &inodes)?, intent) {
            (None, _) | (Some(Phase::Draining), Intent::Changes) => return Ok(()),
            (Some(Phase::Moved), _) => return Err(moved(namenode).await),
            (_, Intent::Optional) => return Err(WireError::new(ErrorKind::WouldBlock, PAUSED)),
            _ if Instant::now() >= end => return Err(WireError::new(ErrorKind::Unavailable, PAUSED)),
            _ => Box::pin(sleep(POLL)).await,
        }
    }
}

/// An open for writing waits in the client, which cannot report an earlier close of the file while it is opening it.
pub fn admit_open(namenode: &Namenode, session: SessionId, query: &Query) -> Result<(), WireError> {
    let Query::Open { inode, write: true, .. } = *query else { return Ok(()) };
    if phase(namenode, &[inode])?.is_some_and(|phase| phase != Phase::Moved)
        && !namenode.read(|view| is_delegated_to(view, session, inode))?
    {
        return Err(WireError::new(ErrorKind::WouldBlock, PAUSED));
    }
    Ok(())
}

/// Tells an inode that has moved from one that was removed, or that is out of a key's reach.
pub async fn explain(namenode: &Namenode, query: &Query, error: WireError) -> WireError {
    let is_old = |inode| {
        phase(namenode, &[inode]) == Ok(Some(Phase::Moved)) || namenode.read(|view| was_moved(view, inode)) == Ok(true)
    };
    let has_moved =
        matches!(error.kind, ErrorKind::Stale | ErrorKind::AccessDenied) && query.inode().is_some_and(is_old);
    if has_moved { moved(namenode).await } else { error }
}

/// Refuses to open a file of a moved tree, and refuses its attributes, also after it has outlasted that tree. A program that
/// follows the file would otherwise miss the changes that go to its copy.
pub async fn admit_answer(namenode: &Namenode, query: &Query, answer: Answer) -> Result<Answer, WireError> {
    let attr = match (query, &answer) {
        (Query::GetAttr { .. }, Answer::Attr(attr)) => attr,
        (_, Answer::Opened(opened) | Answer::OpenedAhead { opened, .. }) => &opened.attr,
        _ => return Ok(answer),
    };
    let has_moved = match attr.nlink {
        0 => namenode.read(|view| copy_of(view, attr.inode))?.is_some(),
        _ => attr.kind == FileKind::File && phase(namenode, &[attr.inode])? == Some(Phase::Moved),
    };
    if has_moved { Err(Box::pin(moved(namenode)).await) } else { Ok(answer) }
}

/// Precedes each reply with which a client can buffer writes. Either the switch finds this writer, or this finds the seal.
pub async fn admit_writer(namenode: &Namenode, session: SessionId, file: InodeId) -> Result<(), WireError> {
    namenode.opens.record_writer(session, file);
    let find = || namenode.read(|view| affected(view, &[file]));
    let found = find()?;
    for sealed in found.iter().filter(|it| matches!(it.phase, Phase::Sealed(_))) {
        Box::pin(namenode.propose(MigrationCommand::Resume(sealed.top).into())).await?;
    }
    let is_in_old_tree = !found.is_empty() && find()?.iter().any(|it| it.phase == Phase::Moved);
    if is_in_old_tree || namenode.read(|view| copy_of(view, file))?.is_some() {
        return Err(moved(namenode).await);
    }
    Ok(())
}

/// The moved trees that the leader does not delete yet, because clients may have just looked up their files.
pub fn lingering(namenode: &Namenode) -> Result<Vec<InodeId>, WireError> {
    let all = namenode.read(migrations)?.into_iter();
    Ok(all.filter(|it| it.phase == Phase::Moved && it.is_recent(namenode.consensus.now())).map(|it| it.top).collect())
}
