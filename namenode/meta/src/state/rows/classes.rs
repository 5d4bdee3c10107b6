//! Storage classes: which chunks belong on which, which volumes have which, and what remains to be moved.

use std::collections::BTreeMap;

use dfs_proto::class::Class;
use dfs_proto::msg::placement::VolumeLabel;
use dfs_proto::placement::Rule;
use dfs_proto::settings::Setting;
use dfs_proto::{ChunkId, NodeId};
use serde::{Deserialize, Serialize};

use super::{
    Key, NodeChunkRow, Row, collect_from, collect_range, collect_rows, count, for_each, get, number_at, prefix_end,
    row, scan_prefix, setting,
};
use crate::state::view::{Fault, Table, View};

/// The first byte of a key in `Table::Classes`.
const CLASS: u8 = 0;
const PENDING: u8 = 1;
const COUNT: u8 = 2;
const LABELS: u8 = 3;
const REVIEW: u8 = 4;
const HISTORY: u8 = 5;

/// The class that a chunk belongs on.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClassRow(pub Class);

/// The chunk is not known to have all its replicas on its class. Keyed by class, a zero byte and chunk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PendingRow;

/// The numbers of `ClassRow`s and `PendingRow`s of one class. A row without chunks does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ClassCountRow {
    pub chunks: u64,
    pub pending: u64,
}

/// The labelled volumes of a datanode. An empty row does not exist.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LabelsRow(pub Vec<VolumeLabel>);

/// The labels of a datanode have changed, so its chunks are being made pending again.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReviewRow {
    /// The next chunk, in the order of `Table::NodeChunks`. `None` at the beginning.
    pub next: Option<ChunkId>,
}

/// The recent placement rules, each with the first chunk that was created under it, oldest first.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RuleHistoryRow(pub Vec<(ChunkId, Rule)>);

row!(ClassRow in Classes, key(chunk: ChunkId) = [CLASS, chunk]);

impl Row for PendingRow {
    const TABLE: Table = Table::Classes;
}

row!(ClassCountRow in Classes, key(class: &Class) = [COUNT, class.as_str().as_bytes()]);

row!(LabelsRow in Classes, key(node: NodeId) = [LABELS, node]);

row!(ReviewRow in Classes, key(node: NodeId) = [REVIEW, node]);

row!(RuleHistoryRow in Classes, key() = [HISTORY]);

impl PendingRow {
    pub fn key(class: &Class, chunk: ChunkId) -> Key<PendingRow> {
        Key::new([pending_prefix(class), chunk.0.to_be_bytes().to_vec()].concat())
    }
}

impl RuleHistoryRow {
    pub fn load(view: &dyn View) -> Result<RuleHistoryRow, Fault> {
        Ok(get(view, &RuleHistoryRow::key())?.unwrap_or_else(|| RuleHistoryRow(vec![(ChunkId(0), Rule::Weighted)])))
    }

    /// The rule in force when the chunk was created, if the history reaches back that far.
    pub fn rule_of(&self, chunk: ChunkId) -> Option<Rule> {
        self.0.iter().rev().find(|(first, _)| *first <= chunk).map(|(_, rule)| *rule)
    }
}

pub fn placement_rule(view: &dyn View) -> Result<Rule, Fault> {
    Ok(Rule::from_value(setting(view, Setting::Placement)?).unwrap_or_default())
}

pub fn chunk_class(view: &dyn View, chunk: ChunkId) -> Result<Option<Class>, Fault> {
    Ok(get(view, &ClassRow::key(chunk))?.map(|ClassRow(class)| class))
}

/// At most `limit` pending chunks of a class, from the ID `first` on.
pub fn pending_chunks(view: &dyn View, class: &Class, first: ChunkId, limit: usize) -> Result<Vec<ChunkId>, Fault> {
    collect_from(view, &pending_prefix(class), first.0, limit, |chunk, PendingRow| ChunkId(chunk))
}

/// Every class that a chunk belongs on.
pub fn class_counts(view: &dyn View) -> Result<BTreeMap<Class, ClassCountRow>, Fault> {
    let mut found = BTreeMap::new();
    scan_prefix::<ClassCountRow>(view, &[COUNT], |key, row| {
        found.insert(String::from_utf8_lossy(&key[1..]).parse().map_err(Fault)?, row);
        Ok(true)
    })?;
    Ok(found)
}

/// The labelled volumes of every datanode that has any.
pub fn labels(view: &dyn View) -> Result<BTreeMap<NodeId, Vec<VolumeLabel>>, Fault> {
    collect_rows(view, &[LABELS], usize::MAX, |node, LabelsRow(labels)| (NodeId(node), labels))
}

/// The first datanode that has a `ReviewRow`.
pub fn node_under_review(view: &dyn View) -> Result<Option<NodeId>, Fault> {
    let mut first: Vec<_> = collect_rows(view, &[REVIEW], 1, |node, _: ReviewRow| NodeId(node))?;
    Ok(first.pop())
}

/// At most `limit` chunks of a datanode from `first` on, in the order of `Table::NodeChunks`.
pub(crate) fn node_chunks_from(
    view: &dyn View,
    node: NodeId,
    first: Option<ChunkId>,
    limit: usize,
) -> Result<Vec<ChunkId>, Fault> {
    let prefix = node.0.to_be_bytes();
    let start = first.map_or(prefix.to_vec(), |chunk| NodeChunkRow::key(node, chunk).into_bytes());
    collect_range(view, &start, &prefix_end(&prefix), limit, |key, NodeChunkRow| {
        number_at(Table::NodeChunks, key, 10).map(ChunkId)
    })
}

/// Visits every chunk that has a class, and stops at the first fault.
pub(crate) fn classed_chunks(
    view: &dyn View,
    visit: &mut dyn FnMut(ChunkId, Class) -> Result<(), Fault>,
) -> Result<(), Fault> {
    for_each(view, &[CLASS], ChunkId, |chunk, ClassRow(class)| visit(chunk, class))
}

/// Counts the `PendingRow`s of all classes.
pub(crate) fn pending_rows(view: &dyn View) -> Result<u64, Fault> {
    count::<PendingRow>(view, &[PENDING])
}

fn pending_prefix(class: &Class) -> Vec<u8> {
    [&[PENDING][..], class.as_str().as_bytes(), &[0][..]].concat()
}
