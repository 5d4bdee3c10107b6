//! Snapshots and backups that show several groups at one instant. `consistency/groups.md`, section 18.9.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::history::Flush;
use dfs_meta::machine::junctions::spans::{self, Span};
use dfs_meta::machine::transactions::{Decision, TransactionCommand};
use dfs_meta::state::rows;
use dfs_meta::state::rows::junctions::{SpanRow, TransactionId};
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::junctions::{FLUSH_VALID_S, JunctionId};
use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId, WireError};
use futures::future::{join_all, try_join_all};
use tokio::time::Instant;

use super::{Participant, Step, StepReply, Transaction, log, try_finish, turn};
use crate::leader::{Paused, Recall, Taking};
use crate::namenode::Namenode;
use crate::server::groups::spread::unexpected;
use crate::server::{backups, delegations, groups, safe_mode, snapshots};

pub const FLUSH_VALID: Duration = Duration::from_secs(FLUSH_VALID_S);

/// The groups agree on a number in the second round, unless reused tags are in the way.
const NUMBER_ROUNDS_MAX: usize = 1024;

/// Takes the snapshot of a directory that has these junctions below it, and returns the number of late clients.
pub async fn take_snapshot(
    namenode: &Arc<Namenode>,
    taking: &Taking<'_>,
    (name, junctions): (&Name, Vec<JunctionId>),
    command: impl Fn(Flush) -> Command,
) -> Result<u32, WireError> {
    let participants = Participant::of_junctions(namenode, &junctions).await?;
    let (mut round, transaction) = Round::begin(namenode, participants).await?;
    let mut late = 0;
    let vote = async {
        let (own, others) = round.flush(taking).await?;
        late = own.late + others;
        let span = Span { number: round.agree_on_number().await?, row: SpanRow { transaction: round.id, junctions } };
        snapshots::forget_tag(namenode, span.number);
        let parts = round.participants.iter().map(|participant| {
            let mut part = span.clone();
            part.row.junctions.retain(|junction| junction.group() == participant.group);
            Step::TakePart(part, name.clone())
        });
        let parts = parts.collect();
        round.capture(parts).await?;
        Ok(Decision::Snapshot { span, command: Box::new(command(Flush { late, ..own })) })
    }
    .await;
    round.end(transaction, vote).await.map(|()| late)
}

pub async fn begin_backup(
    namenode: &Arc<Namenode>,
    name: &str,
    locations: &[String],
) -> Result<Vec<BackupManifest>, WireError> {
    groups::require_first(namenode)?;
    safe_mode::require_off(namenode)?;
    let listed = namenode.following_groups()?;
    let Some((own, others)) = locations.split_first().filter(|(_, others)| others.len() == listed.len()) else {
        return Err(WireError::new(
            ErrorKind::InvalidArgument,
            "the backup needs one location for each metadata group",
        ));
    };
    if listed.is_empty() {
        return Ok(vec![backups::begin(namenode, name.into(), own.clone()).await?]);
    }
    let participants = try_join_all(listed.iter().map(|entry| Participant::find(namenode, entry.group()))).await?;
    let taking = namenode.snapshots.begin().ok_or_else(snapshots::another_is_running)?;
    let (mut round, transaction) = Round::begin(namenode, participants).await?;
    let (id, mut manifests) = (round.id, Vec::new());
    let vote = async {
        let (flush, _) = round.flush(&taking).await?;
        let pins =
            others.iter().map(|location| Step::Pin { id, name: name.into(), location: location.clone() }).collect();
        for reply in round.capture(pins).await? {
            let StepReply::Pinned(manifest) = reply else { return Err(unexpected()) };
            manifests.push(*manifest);
        }
        manifests.insert(0, backups::pin(namenode, name.into(), own.clone(), flush.late).await?);
        Ok(Decision::Backup)
    }
    .await;
    round.end(transaction, vote).await.map(|()| manifests)
}

/// Does all that needs clients' changes, which the pause will delay.
pub(super) async fn flush(namenode: &Arc<Namenode>, taking: &Taking<'_>) -> Result<Flush, WireError> {
    taking.span_groups();
    let late = snapshots::flush(namenode, taking).await?;
    let mut recall = Recall::new(namenode);
    let flush = snapshots::recall_journals(namenode, &mut recall, late).await?;
    // The first snapshot changes the root. If the recall fails, `apply` refuses it, but a backup goes on.
    if namenode.read(rows::snapshots_row)?.is_none() {
        let _ = delegations::recall_directory(&mut recall, InodeId::ROOT).await;
    }
    Ok(flush)
}

/// One attempt to capture the groups.
struct Round<'a> {
    namenode: &'a Arc<Namenode>,
    id: TransactionId,
    participants: Vec<Participant>,
    began: Instant,
    paused: Option<Paused>,
}

impl<'a> Round<'a> {
    async fn begin(
        namenode: &'a Arc<Namenode>,
        participants: Vec<Participant>,
    ) -> Result<(Round<'a>, Transaction<'a>), WireError> {
        let transaction = Transaction::begin(namenode, turn(namenode).await, TransactionId::default(), None).await?;
        Ok((Round { namenode, id: transaction.id, participants, began: Instant::now(), paused: None }, transaction))
    }

    /// Waits for all replies, so that a `Cancel` does not overtake a step.
    async fn ask_each(&self, steps: Vec<Step>) -> Result<Vec<StepReply>, WireError> {
        let asked: Vec<_> =
            self.participants.iter().zip(steps).map(|(participant, step)| participant.ask(step)).collect();
        join_all(asked).await.into_iter().collect()
    }

    async fn ask_all(&self, step: Step) -> Result<Vec<StepReply>, WireError> {
        self.ask_each(vec![step; self.participants.len()]).await
    }

    /// Returns group 0's result, and the number of the other groups' late clients.
    async fn flush(&self, taking: &Taking<'_>) -> Result<(Flush, u32), WireError> {
        let (own, others) = tokio::join!(flush(self.namenode, taking), self.ask_all(Step::Flush(self.id)));
        let late = |reply| if let StepReply::Flushed { late } = reply { Ok(late) } else { Err(unexpected()) };
        Ok((own?, others?.into_iter().map(late).sum::<Result<_, _>>()?))
    }

    async fn agree_on_number(&self) -> Result<SnapshotId, WireError> {
        let mut highest = SnapshotId(0);
        for _ in 0..NUMBER_ROUNDS_MAX {
            let offered = self.namenode.read(|view| spans::free_number(view, highest))?;
            for reply in self.ask_all(Step::Number(offered)).await? {
                let StepReply::Number(free) = reply else { return Err(unexpected()) };
                highest = highest.max(free);
            }
            if highest == offered {
                return Ok(offered);
            }
        }
        Err(WireError::new(
            ErrorKind::TooBig,
            "no snapshot number is free in all metadata groups; remove old snapshots",
        ))
    }

    /// All groups are paused between the last reply to `steps` and the first `Resume`. Group 0 stays paused.
    async fn capture(&mut self, steps: Vec<Step>) -> Result<Vec<StepReply>, WireError> {
        self.paused = Some(self.namenode.transactions.pause.begin());
        log(self.namenode, TransactionCommand::Pause(self.id), None).await?;
        let replies = self.ask_each(steps).await?;
        if self.began.elapsed() >= FLUSH_VALID {
            return Err(WireError::new(
                ErrorKind::Unavailable,
                "the metadata groups took too long to flush their clients",
            ));
        }
        self.ask_all(Step::Resume(self.id)).await.map(|_| replies)
    }

    async fn end(mut self, transaction: Transaction<'_>, vote: Result<Decision, WireError>) -> Result<(), WireError> {
        let decided = transaction.decide(vote, None).await;
        self.paused = None;
        if decided.is_ok() || self.ask_all(Step::Cancel(self.id)).await.is_ok() {
            try_finish(&self.participants).await;
        }
        decided
    }
}
