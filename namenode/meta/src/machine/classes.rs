//! The commands that keep track of storage classes. See CONSISTENCY.md, section 9.6.
//!
//! A chunk with a class is *pending* from any event that may have put a replica on another class, until the leader
//! has heard from all holders that their replicas are on it.

use std::collections::BTreeMap;

use dfs_proto::class::Class;
use dfs_proto::msg::placement::VolumeLabel;
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, ErrorKind, InodeId, NodeId};
use serde::{Deserialize, Serialize};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::shifted;
use crate::machine::{rules, stripes};
use crate::state::rows::{self, ClassCountRow, ClassRow, LabelsRow, PendingRow, ReviewRow, RuleHistoryRow};
use crate::state::view::{Fault, View};

/// The most chunks that one command changes.
pub const BATCH_MAX: usize = 1024;

/// Changes of the placement rule that are remembered for `dfs info`.
const HISTORY_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ClassCommand {
    /// Records the labelled volumes of a datanode. If one was changed or removed, starts a review of its chunks.
    Label { node: NodeId, labels: Vec<VolumeLabel> },
    /// Makes the next `BATCH_MAX` chunks of a datanode under review pending.
    Review { node: NodeId },
    /// These replicas are on the class. Skips chunks that now have another class or other replicas.
    Settle { class: Class, chunks: Vec<(ChunkId, Vec<NodeId>)> },
}

/// `Command::SetClass`.
pub(crate) fn set(tx: &mut Tx<'_>, chunks: &[ChunkId], class: Option<&Class>) -> Result<(), Failure> {
    require_rules(tx)?;
    require_batch(chunks.len())?;
    require_valid(class)?;
    for chunk in chunks {
        if rows::chunk(tx.view(), *chunk)?.is_some() {
            assign(tx, *chunk, class)?;
            for follower in followers(tx.view(), *chunk)? {
                assign(tx, follower, class)?;
            }
        }
    }
    Ok(())
}

/// No policy reaches the parity and the deleted members of a stripe, so they have the class of the first member that a
/// file uses. Returns them if this chunk is that member.
fn followers(view: &dyn View, chunk: ChunkId) -> Result<Vec<ChunkId>, Fault> {
    let members = stripes::of_chunk(view, chunk)?.map_or_else(Vec::new, |(_, stripe)| stripe.members);
    let (mut first_used, mut followers) = (None, Vec::new());
    for member in members.iter().map(|member| member.chunk) {
        if rows::chunk(view, member)?.is_some_and(|row| row.live_bytes == 0) {
            followers.push(member);
        } else if first_used.is_none() && !rows::chunk_files_from(view, member, InodeId(0), 1)?.is_empty() {
            first_used = Some(member);
        }
    }
    Ok(if first_used == Some(chunk) { followers } else { Vec::new() })
}

/// `Command::Classes`.
pub(crate) fn apply(tx: &mut Tx<'_>, command: &ClassCommand) -> Result<(), Failure> {
    require_rules(tx)?;
    match command {
        ClassCommand::Label { node, labels } => label(tx, *node, labels),
        ClassCommand::Review { node } => Ok(review(tx, *node)?),
        ClassCommand::Settle { class, chunks } => settle(tx, class, chunks),
    }
}

fn label(tx: &mut Tx<'_>, node: NodeId, labels: &[VolumeLabel]) -> Result<(), Failure> {
    require_valid(labels.iter().map(|label| &label.class))?;
    let before = tx.get(&LabelsRow::key(node))?.map_or_else(Vec::new, |row| row.0);
    // A new label makes no replica misplaced.
    if before.iter().any(|label| !labels.contains(label)) {
        tx.put(ReviewRow::key(node), &ReviewRow { next: None })?;
    }
    Ok(tx.put_or_delete(LabelsRow::key(node), (!labels.is_empty()).then_some(&LabelsRow(labels.to_vec())))?)
}

/// Starts a review of every datanode that has labels.
pub(crate) fn review_all(tx: &mut Tx<'_>) -> Result<(), Fault> {
    for node in rows::labels(tx.view())?.into_keys() {
        tx.put(ReviewRow::key(node), &ReviewRow { next: None })?;
    }
    Ok(())
}

fn review(tx: &mut Tx<'_>, node: NodeId) -> Result<(), Fault> {
    let Some(ReviewRow { next }) = tx.get(&ReviewRow::key(node))? else { return Ok(()) };
    let chunks = rows::node_chunks_from(tx.view(), node, next, BATCH_MAX + 1)?;
    for chunk in chunks.iter().take(BATCH_MAX) {
        make_pending(tx, *chunk)?;
    }
    let rest = chunks.get(BATCH_MAX).map(|next| ReviewRow { next: Some(*next) });
    tx.put_or_delete(ReviewRow::key(node), rest.as_ref())
}

fn settle(tx: &mut Tx<'_>, class: &Class, chunks: &[(ChunkId, Vec<NodeId>)]) -> Result<(), Failure> {
    require_batch(chunks.len())?;
    require_valid([class])?;
    for (chunk, replicas) in chunks {
        if rows::chunk(tx.view(), *chunk)?.is_some_and(|row| row.is_sealed() && row.replicas == *replicas) {
            set_pending(tx, class, *chunk, false)?;
        }
    }
    Ok(())
}

/// Gives a new chunk the class of another one.
pub(crate) fn inherit(tx: &mut Tx<'_>, from: ChunkId, to: ChunkId) -> Result<(), Fault> {
    let class = rows::chunk_class(tx.view(), from)?;
    assign(tx, to, class.as_ref())
}

/// Removes the rows of a chunk that is deleted.
pub(crate) fn forget(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    assign(tx, chunk, None)
}

/// A replica of the chunk may be on another class.
pub(crate) fn make_pending(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    rows::chunk_class(tx.view(), chunk)?.map_or(Ok(()), |class| set_pending(tx, &class, chunk, true))
}

/// Records that the chunks from now on are created under this rule.
pub(crate) fn record_rule(tx: &mut Tx<'_>, rule: Rule) -> Result<(), Failure> {
    let RuleHistoryRow(mut history) = RuleHistoryRow::load(tx.view())?;
    if history.last().is_some_and(|(_, last)| *last == rule) {
        return Ok(());
    }
    require_rules(tx)?;
    history.push((tx.totals.next_chunk, rule));
    history.drain(..history.len().saturating_sub(HISTORY_MAX));
    Ok(tx.put(RuleHistoryRow::key(), &RuleHistoryRow(history))?)
}

fn assign(tx: &mut Tx<'_>, chunk: ChunkId, class: Option<&Class>) -> Result<(), Fault> {
    let before = rows::chunk_class(tx.view(), chunk)?;
    if before.as_ref() == class {
        return Ok(());
    }
    if let Some(before) = &before {
        set_pending(tx, before, chunk, false)?;
        count(tx, before, -1, 0)?;
        tx.delete(ClassRow::key(chunk));
    }
    if let Some(class) = class {
        tx.put(ClassRow::key(chunk), &ClassRow(class.clone()))?;
        count(tx, class, 1, 0)?;
        set_pending(tx, class, chunk, true)?;
    }
    Ok(())
}

fn set_pending(tx: &mut Tx<'_>, class: &Class, chunk: ChunkId, pending: bool) -> Result<(), Fault> {
    let key = PendingRow::key(class, chunk);
    if tx.get(&key)?.is_some() == pending {
        return Ok(());
    }
    tx.put_or_delete(key, pending.then_some(&PendingRow))?;
    count(tx, class, 0, if pending { 1 } else { -1 })
}

fn count(tx: &mut Tx<'_>, class: &Class, chunks: i64, pending: i64) -> Result<(), Fault> {
    let key = ClassCountRow::key(class);
    let row = tx.get(&key)?.unwrap_or_default();
    let chunks = shifted(row.chunks, chunks, "chunks of a class")?;
    let pending = shifted(row.pending, pending, "pending chunks of a class")?;
    tx.put_or_delete(key, (chunks > 0).then_some(&ClassCountRow { chunks, pending }))
}

fn require_rules(tx: &Tx<'_>) -> Result<(), Failure> {
    match rules::hold(tx.view(), 5)? {
        true => Ok(()),
        false => Err(refuse(ErrorKind::NotSupported, "the upgrade is not finalized; run `dfs upgrade finalize`")),
    }
}

fn require_batch(chunks: usize) -> Result<(), Failure> {
    match chunks <= BATCH_MAX {
        true => Ok(()),
        false => Err(refuse(ErrorKind::InvalidArgument, format!("a command can name at most {BATCH_MAX} chunks"))),
    }
}

fn require_valid<'a>(classes: impl IntoIterator<Item = &'a Class>) -> Result<(), Failure> {
    match classes.into_iter().all(Class::is_valid) {
        true => Ok(()),
        false => Err(refuse(ErrorKind::InvalidArgument, "the storage class is invalid")),
    }
}

/// For `fsck`: reports the rows of `Table::Classes` that contradict others.
pub(crate) fn check(view: &dyn View, broken: &mut dyn FnMut(String)) -> Result<(), Fault> {
    let mut counts: BTreeMap<Class, ClassCountRow> = BTreeMap::new();
    rows::classed_chunks(view, &mut |chunk, class| {
        if rows::chunk(view, chunk)?.is_none() {
            broken(format!("chunk {chunk} has the storage class {class}, but does not exist"));
        }
        let is_pending = rows::get(view, &PendingRow::key(&class, chunk))?.is_some();
        let count = counts.entry(class).or_default();
        count.chunks += 1;
        count.pending += u64::from(is_pending);
        Ok(())
    })?;
    let stored = rows::class_counts(view)?;
    if stored != counts {
        broken(format!("the stored counts of the storage classes are {stored:?}, but a recount gives {counts:?}"));
    }
    if rows::pending_rows(view)? != counts.values().map(|count| count.pending).sum::<u64>() {
        broken("a chunk waits to move to a storage class that it does not have".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::settings::Setting;

    use super::*;
    use crate::machine::backup::{self, BackupCommand, Restore};
    use crate::machine::command::Command;
    use crate::testing::{NODES, Rig, kind_of};

    fn class(name: &str) -> Class {
        name.parse().unwrap()
    }

    fn write(rig: &mut Rig, name: &str) -> ChunkId {
        let file = rig.write_new(InodeId::ROOT, name, 10);
        rig.extents(file)[0].chunk
    }

    fn set(rig: &mut Rig, chunks: &[ChunkId], name: Option<&str>) {
        rig.apply(Command::SetClass { chunks: chunks.to_vec(), class: name.map(class) }).unwrap();
    }

    fn settle(rig: &mut Rig, name: &str, chunk: ChunkId, replicas: &[NodeId]) {
        let chunks = vec![(chunk, replicas.to_vec())];
        rig.apply(Command::Classes(ClassCommand::Settle { class: class(name), chunks })).unwrap();
    }

    fn pending(rig: &Rig, name: &str) -> Vec<ChunkId> {
        rig.recount();
        rows::pending_chunks(&rig.state, &class(name), ChunkId(0), usize::MAX).unwrap()
    }

    #[test]
    fn a_chunk_is_pending_until_its_current_replicas_are_confirmed_and_again_after_a_copy() {
        let mut rig = Rig::new();
        let chunk = write(&mut rig, "a");
        set(&mut rig, &[chunk, ChunkId(999)], Some("ssd"));
        settle(&mut rig, "ssd", chunk, &NODES[1..]);
        settle(&mut rig, "hdd", chunk, &NODES[..3]);
        assert_eq!(pending(&rig, "ssd"), [chunk]);
        settle(&mut rig, "ssd", chunk, &NODES[..3]);
        set(&mut rig, &[chunk], Some("ssd"));
        assert!(pending(&rig, "ssd").is_empty());
        let epoch = rows::chunk(&rig.state, chunk).unwrap().unwrap().epoch;
        rig.apply(Command::AddReplica { chunk, epoch, len: 10, node: NODES[3] }).unwrap();
        assert_eq!(pending(&rig, "ssd"), [chunk]);
        set(&mut rig, &[chunk], Some("ssd2"));
        assert_eq!((pending(&rig, "ssd"), pending(&rig, "ssd2")), (vec![], vec![chunk]));
    }

    fn write_settled(rig: &mut Rig) -> ChunkId {
        let chunk = write(rig, "a");
        set(rig, &[chunk], Some("ssd"));
        settle(rig, "ssd", chunk, &NODES[..3]);
        assert!(pending(rig, "ssd").is_empty());
        chunk
    }

    #[test]
    fn a_copy_that_replaces_a_replica_on_its_datanode_makes_the_chunk_pending_under_rules_6() {
        for (mut rig, is_pending) in [(Rig::under_rules(5), false), (Rig::new(), true)] {
            let chunk = write_settled(&mut rig);
            let epoch = rows::chunk(&rig.state, chunk).unwrap().unwrap().epoch;
            rig.apply(Command::AddReplica { chunk, epoch, len: 10, node: NODES[0] }).unwrap();
            assert_eq!(pending(&rig, "ssd").contains(&chunk), is_pending);
        }
    }

    #[test]
    fn a_restore_makes_the_chunks_of_labelled_datanodes_pending() {
        let mut rig = Rig::new();
        let chunk = write_settled(&mut rig);
        let labels = vec![VolumeLabel { path: "/a".into(), class: class("ssd"), writable: true }];
        rig.apply(Command::Classes(ClassCommand::Label { node: NODES[0], labels })).unwrap();
        rig.apply(Command::Backup(BackupCommand::Pin { name: "b".into(), location: "here".into() })).unwrap();
        let now = dfs_proto::Timestamp { secs: 1_800_000_000, nanos: 0 };
        let wanted = Restore { name: "b", taken: now, now, namenodes: &[NodeId(1)], secret: [1; 32] };
        let mut restored = Rig::empty();
        restored.state = rig.state.clone();
        restored.state.write(backup::restore(&rig.state, &wanted).unwrap());
        restored.apply(Command::Classes(ClassCommand::Review { node: NODES[0] })).unwrap();
        assert_eq!(pending(&restored, "ssd"), [chunk]);
    }

    #[test]
    fn a_deleted_chunk_and_one_without_a_class_leave_no_rows() {
        let mut rig = Rig::new();
        let chunks = [write(&mut rig, "a"), write(&mut rig, "b")];
        set(&mut rig, &chunks, Some("ssd"));
        set(&mut rig, &chunks[..1], None);
        let file = rig.lookup(InodeId::ROOT, "b").unwrap().inode;
        rig.set_attr(file, dfs_proto::SetAttr { size_bytes: Some(0), ..Default::default() }).unwrap();
        assert!(rig.state.rows().all(|(table, ..)| table != crate::state::view::Table::Classes));
    }

    #[test]
    fn a_changed_label_makes_the_chunks_of_its_datanode_pending() {
        let mut rig = Rig::new();
        let chunk = write_settled(&mut rig);
        let node = NODES[0];
        for (name, review) in [("ssd", None), ("ssd", None), ("hdd", Some(node))] {
            let labels = vec![VolumeLabel { path: "/a".into(), class: class(name), writable: true }];
            rig.apply(Command::Classes(ClassCommand::Label { node, labels })).unwrap();
            assert_eq!(rows::node_under_review(&rig.state).unwrap(), review);
        }
        rig.apply(Command::Classes(ClassCommand::Review { node })).unwrap();
        assert_eq!((pending(&rig, "ssd"), rows::node_under_review(&rig.state).unwrap()), (vec![chunk], None));
    }

    #[test]
    fn each_chunk_remembers_the_rule_under_which_it_was_created() {
        let mut rig = Rig::new();
        let first = write(&mut rig, "a");
        rig.apply(Command::SetSetting { setting: Setting::Placement, value: Rule::Rendezvous as u64 }).unwrap();
        let second = write(&mut rig, "b");
        let history = RuleHistoryRow::load(&rig.state).unwrap();
        assert_eq!([first, second].map(|chunk| history.rule_of(chunk)), [Some(Rule::Weighted), Some(Rule::Rendezvous)]);
    }

    #[test]
    fn classes_are_refused_before_rules_5_and_in_oversized_batches() {
        let set = |count| Command::SetClass { chunks: vec![ChunkId(1); count], class: Some(class("ssd")) };
        assert_eq!(kind_of(Rig::under_rules(4).apply(set(1))), Some(ErrorKind::NotSupported));
        assert_eq!(kind_of(Rig::new().apply(set(BATCH_MAX + 1))), Some(ErrorKind::InvalidArgument));
    }
}
