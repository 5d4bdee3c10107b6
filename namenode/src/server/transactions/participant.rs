//! The steps of a transaction in a group other than group 0.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::history::Flush;
use dfs_meta::machine::junctions::spans;
use dfs_meta::machine::transactions::TransactionCommand;
use dfs_meta::machine::transactions::outcomes::Inquiry;
use dfs_meta::state::rows;
use dfs_meta::state::rows::junctions::TransactionId;
use dfs_proto::{ErrorKind, WireError};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::instant::{self, FLUSH_VALID};
use super::{Step, StepReply, log};
use crate::leader::Paused;
use crate::namenode::Namenode;
use crate::server::{backups, policy, safe_mode, snapshots};

const TERM_POLL: Duration = Duration::from_millis(200);

/// The transaction for which this leader has flushed its clients.
pub struct Flushed {
    id: TransactionId,
    term: u64,
    flush: Flush,
    paused: Option<Paused>,
    /// Ends the task that keeps journals and other snapshots from starting.
    _taking: DropGuard,
}

pub async fn answer(namenode: &Arc<Namenode>, step: Step) -> Result<StepReply, WireError> {
    safe_mode::require_off(namenode)?;
    match step {
        Step::Prepare(id, prepare) => {
            let (directory, target) = (prepare.directory(), prepare.junction.target());
            log(namenode, TransactionCommand::Prepare(id, *prepare), Some(directory)).await?;
            namenode.cache_registry.settled(&[target]).await;
            let owner = namenode.read(|view| rows::inode(view, target))?.map_or(0, |row| row.uid);
            return Ok(StepReply::Prepared { owner });
        }
        Step::Flush(id) => return flush(namenode, id).await.map(|late| StepReply::Flushed { late }),
        Step::Number(first) => return namenode.read(|view| spans::free_number(view, first)).map(StepReply::Number),
        Step::TakePart(span, name) => {
            namenode.process.reserve.admit_growth()?;
            snapshots::forget_tag(namenode, span.number);
            let flush = pause(namenode, span.row.transaction).await?;
            log(namenode, TransactionCommand::TakePart { span, name, flush }, None).await?;
        }
        Step::Pin { id, name, location } => {
            let late = pause(namenode, id).await?.late;
            return Ok(StepReply::Pinned(Box::new(backups::pin(namenode, name, location, late).await?)));
        }
        Step::Resume(id) => {
            let _flushed = take(namenode, id).ok_or_else(forgotten)?;
            log(namenode, TransactionCommand::Resume(id), None).await?;
        }
        Step::Inherit(junction, inherited) => {
            let (is_set, command) = (inherited.is_set(), TransactionCommand::Inherit(junction, inherited));
            policy::change(namenode, junction.target(), is_set, command.into()).await?;
        }
        Step::Cancel(id) => drop(take(namenode, id)),
        Step::Inquire => return namenode.read_long(Inquiry::read).await.map(StepReply::Inquiry),
        Step::Finish(outcomes) => {
            let command = TransactionCommand::Finish(outcomes);
            if snapshots::would_change(namenode, command.clone().into()).await? {
                log(namenode, command, None).await?;
                namenode.sweep_wanted.notify_one();
            }
        }
    }
    Ok(StepReply::Done)
}

fn take(namenode: &Namenode, id: TransactionId) -> Option<Flushed> {
    namenode.transactions.flushed.lock().take_if(|flushed| flushed.id == id)
}

fn forgotten() -> WireError {
    WireError::new(ErrorKind::Unavailable, "the leader has changed, or the transaction took too long")
}

/// Returns the number of late clients.
async fn flush(namenode: &Arc<Namenode>, id: TransactionId) -> Result<u32, WireError> {
    let (term, (reply, result)) = (namenode.leading()?, oneshot::channel());
    namenode.transactions.flushed.lock().take_if(|earlier| earlier.id < id);
    let (me, end) = (namenode.clone(), CancellationToken::new());
    let guard = end.clone().drop_guard();
    tokio::spawn(async move {
        let keep_flushed = async {
            let taking = me.snapshots.begin_next().await;
            let _ = reply.send(instant::flush(&me, &taking).await);
            // A namenode that stops must not wait for this task.
            while me.leading() == Ok(term) {
                tokio::time::sleep(TERM_POLL).await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_VALID, end.run_until_cancelled(keep_flushed)).await;
        take(&me, id);
    });
    let flush = result.await.map_err(|_| forgotten())??;
    *namenode.transactions.flushed.lock() = Some(Flushed { id, term, flush, paused: None, _taking: guard });
    Ok(flush.late)
}

/// A transaction pauses once. A second `Pause` would hide the changes since the first.
async fn pause(namenode: &Arc<Namenode>, id: TransactionId) -> Result<Flush, WireError> {
    let term = namenode.leading()?;
    let flush = match &mut *namenode.transactions.flushed.lock() {
        Some(flushed) if (flushed.id, flushed.term) == (id, term) && flushed.paused.is_none() => {
            flushed.paused = Some(namenode.transactions.pause.begin());
            flushed.flush
        }
        _ => return Err(forgotten()),
    };
    log(namenode, TransactionCommand::Pause(id), None).await.map(|()| flush)
}
