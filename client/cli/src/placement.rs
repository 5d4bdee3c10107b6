//! Storage classes and placement, as `status`, `df`, `volume list` and `info` show them. These commands show nothing
//! about them if the leader does not answer.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::Dfs;
use dfs_client::admin::{ChunkInfo, ChunkPlacement, ClassState, ClassStatus, FileInfo, VolumeLabel};
use dfs_proto::class::Class;
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, NodeId};
use serde_json::{Value, json};

use crate::cluster_status::DEADLINE;
use crate::node_names::NodeNames;
use crate::text::plural;
use crate::units::{count, human};

async fn or_nothing<T: Default>(request: impl Future<Output = dfs_client::Result<T>>) -> T {
    tokio::time::timeout(DEADLINE, request).await.ok().and_then(Result::ok).unwrap_or_default()
}

pub async fn classes(dfs: &Dfs) -> Vec<ClassStatus> {
    or_nothing(dfs.admin().storage_classes()).await
}

/// One class in a line of `dfs status`.
pub fn class_summary(status: &ClassStatus) -> String {
    let space = match status.volumes {
        0 => "no volume available".to_owned(),
        _ => format!("{} free of {}", human(status.free_bytes), human(status.total_bytes)),
    };
    format!("{}: {space}; {}, {} to move", status.class, plural(status.chunks, "chunk"), count(status.pending_chunks))
}

pub struct Labels(BTreeMap<NodeId, Vec<VolumeLabel>>);

impl Labels {
    pub async fn ask(dfs: &Dfs) -> Labels {
        Labels(or_nothing(dfs.admin().volume_labels()).await)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn datanodes_with(&self, class: &Class) -> usize {
        self.0.values().filter(|labels| labels.iter().any(|label| label.class == *class)).count()
    }

    pub fn of(&self, node: NodeId, path: &str) -> Option<&Class> {
        self.0.get(&node)?.iter().find(|label| label.path == path).map(|label| &label.class)
    }
}

/// Why the chunks of a file are where they are.
pub struct Reasons {
    placements: BTreeMap<ChunkId, ChunkPlacement>,
    /// The members of coded stripes.
    coded: BTreeSet<ChunkId>,
}

impl Reasons {
    pub async fn ask(dfs: &Dfs, info: &FileInfo, coded: BTreeSet<ChunkId>) -> Reasons {
        let chunks: Vec<ChunkId> = info.chunks.iter().map(|chunk| chunk.chunk).collect();
        let found = or_nothing(dfs.admin().chunk_placement(&chunks)).await;
        Reasons { placements: found.into_iter().map(|found| (found.chunk, found)).collect(), coded }
    }

    pub fn sentence(&self, chunk: &ChunkInfo, names: &NodeNames) -> Option<String> {
        let ChunkPlacement { rule, racks, cluster_racks, class, hashed, .. } = self.placements.get(&chunk.chunk)?;
        let is_coded = self.coded.contains(&chunk.chunk);
        let rule = match rule {
            Some(Rule::Weighted) => "weighted by free space",
            Some(Rule::Random) => "random",
            Some(Rule::RoundRobin) => "round-robin",
            Some(Rule::Rendezvous) => "rendezvous hashing",
            None => "an earlier rule",
        };
        let apart = if is_coded { "apart from the other chunks of its stripe, " } else { "" };
        let mut parts = vec![format!("{apart}{rule}")];
        if *cluster_racks > 1 && !is_coded {
            parts.push(format!("in {racks} of {cluster_racks} racks"));
        }
        if !hashed.is_empty() {
            let selected: Vec<String> = hashed.iter().map(|node| names.of(*node)).collect();
            parts.push(match chunk.replicas.iter().all(|(node, _)| hashed.contains(node)) {
                true => "on the datanodes that the hash selects".to_owned(),
                false => format!("the hash now selects {}", selected.join(" ")),
            });
        }
        parts.extend(class.as_ref().map(|(class, state)| match state {
            ClassState::Placed => format!("on class {class}"),
            ClassState::Moving => format!("moving to class {class}"),
            ClassState::Waiting => {
                format!("moves to class {class} once it is sealed and all its replicas are available")
            }
            ClassState::Absent => format!("belongs on class {class}, which no available volume has"),
            ClassState::Full if is_coded => {
                format!("belongs on class {class}, but no machine outside its stripe has free space in it")
            }
            ClassState::Full => format!("belongs on class {class}, but too few datanodes have free space in it"),
            ClassState::Spread => format!("belongs on class {class}, but a move would put more replicas in one rack"),
        }));
        Some(parts.join("; "))
    }

    /// The field `placement` of a chunk in JSON.
    pub fn object(&self, chunk: &ChunkInfo, names: &NodeNames) -> Value {
        let Some(found) = self.placements.get(&chunk.chunk) else { return Value::Null };
        let state = found.class.as_ref().map(|(_, state)| match state {
            ClassState::Placed => "placed",
            ClassState::Moving => "moving",
            ClassState::Waiting => "waiting",
            ClassState::Absent => "absent",
            ClassState::Full => "full",
            ClassState::Spread => "spread",
        });
        json!({
            "rule": found.rule.map(Rule::name), "racks": found.racks, "cluster_racks": found.cluster_racks,
            "class": found.class.as_ref().map(|(class, _)| class), "class_state": state,
            "hashed_nodes": found.hashed, "reason": self.sentence(chunk, names),
        })
    }
}
