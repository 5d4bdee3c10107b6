//! Finds out whether giving up a volume would lose data.

use std::collections::BTreeSet;
use std::path::Path;

use dfs_cli::error::{Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::text::{escape, plural, quote};
use dfs_client::Dfs;
use dfs_proto::msg::admin::{AdminStateChange, DatanodeStatus, Status};
use dfs_proto::msg::data::{Manage, ManageReply, ReplicaState, ReplicaStatus};
use dfs_proto::msg::diagnose::Protection;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ChunkId, ErrorKind, NodeId};

use crate::verbs::monitor::risk;

/// The number of files that a refusal names.
const NAMED_MAX: usize = 10;

/// Whether the path is a failed volume. It asks the datanode, whose last heartbeat can be older than the failure.
pub async fn has_failed(dfs: &Dfs, node: &DatanodeStatus, path: &str) -> Result<bool> {
    let is_it = |other: &str| Path::new(other) == Path::new(path);
    // This reply lists only the volumes that work or are locked.
    let ManageReply::Encryption(listed) =
        dfs.admin().manage(ReplicaAt { node: node.node, addr: node.addr }, Manage::Encryption).await?
    else {
        return Err(Failure::failed("the datanode sent an unexpected reply"));
    };
    let works = listed.iter().any(|(volume, protection)| is_it(volume) && *protection != Protection::Locked);
    // The leader knows no volumes of a datanode that has not sent a heartbeat yet.
    Ok(!works && (node.volumes.is_empty() || node.volumes.iter().any(|volume| is_it(&volume.path))))
}

/// Fails if the failed volume at `path` may have the only copy of some data.
///
/// The leader does not know which volume has a replica, and learns only gradually which replicas a failed volume had. So
/// the leader names the chunks that depend on the datanodes with failed volumes, and those say which ones they still have.
pub async fn require_no_loss(
    dfs: &Dfs,
    status: &Status,
    node: &DatanodeStatus,
    path: &str,
    names: &NodeNames,
) -> Result {
    let is_suspect =
        |other: &&DatanodeStatus| other.node == node.node || other.volumes.iter().any(|volume| volume.failed.is_some());
    let suspects: Vec<&DatanodeStatus> = status.datanodes.iter().filter(is_suspect).collect();
    // Every dry run counts the chunks that no other datanode has, and this one is allowed in every admin state.
    let only_on_node = dfs.admin().change_admin_state(node.node, AdminStateChange::Recommission, true).await?.lost;
    if only_on_node == 0 && suspects.len() == 1 {
        return Ok(());
    }
    let (ids, mut exposed): (Vec<NodeId>, _) = (suspects.iter().map(|suspect| suspect.node).collect(), Vec::new());
    let listing = dfs.admin().exposed_chunks(&ids, |chunk| {
        if chunk.holders.is_empty() || chunk.holders.contains(&node.node) {
            exposed.push(chunk);
        }
    });
    listing.await?;
    let mut intact = BTreeSet::new();
    for suspect in suspects {
        let held = exposed.iter().filter(|chunk| chunk.holders.contains(&suspect.node));
        let held: Vec<ChunkId> = held.map(|chunk| chunk.chunk).collect();
        let is_intact = |replica: &ReplicaStatus| {
            let is_given_up = suspect.node == node.node && Path::new(&replica.volume) == Path::new(path);
            !replica.lost && replica.state != ReplicaState::Damaged && !is_given_up
        };
        let replicas = risk::replicas_on(dfs, suspect, &held).await?;
        intact.extend(replicas.into_iter().filter(is_intact).map(|replica| replica.chunk));
    }
    let (safe, lost): (Vec<_>, Vec<_>) = exposed.into_iter().partition(|chunk| intact.contains(&chunk.chunk));
    let lost: Vec<ChunkId> = lost.iter().map(|chunk| chunk.chunk).collect();
    // The list leaves out journals and the chunks that only backups need, but the leader's count includes them.
    let on_other_volumes = safe.iter().filter(|chunk| chunk.holders == [node.node]).count();
    let count = only_on_node.saturating_sub(on_other_volumes as u64).max(lost.len() as u64);
    if count == 0 {
        return Ok(());
    }
    let text = format!("{} may have the only copy of {}", escape(path), plural(count, "chunk"));
    let failure = Failure::of(ErrorKind::NotEmpty, text).cause(affected(dfs, &lost).await?);
    Err(failure.hint(format!(
        "if the old disk can be read, mount it and run `dfs volume add {} {}`; --accept-loss gives the data up",
        names.argument(node.node),
        quote(path)
    )))
}

async fn affected(dfs: &Dfs, chunks: &[ChunkId]) -> Result<String> {
    let (files, _) = dfs.admin().files_of_chunks(chunks, NAMED_MAX).await?;
    let files: Vec<_> = files.into_iter().take(NAMED_MAX).collect();
    let paths = dfs.admin().paths_of(&files).await?;
    let paths: Vec<String> =
        paths.iter().flatten().map(|path| escape(&String::from_utf8_lossy(path)).to_string()).collect();
    Ok(match paths.is_empty() {
        true => "the data belongs to snapshots, backups, removed files or journals of synced writes".to_owned(),
        false => format!("the affected files include {}", paths.join(", ")),
    })
}
