mod stripes;

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::Dfs;
use dfs_proto::limits::SHARD_PAGE_MAX;
use dfs_proto::msg::admin::{ChunkInfo, FileInfo, Liveness, Status};
use dfs_proto::msg::data::{Manage, ManageReply, ReplicaState};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{Attr, ChunkId, ErrorKind, FileKind, NodeId, Timestamp};
use serde_json::{Value, json};

use crate::cluster_status::liveness_name;
use crate::units::ago_s;
use crate::walk::Kind;

pub use self::stripes::Stripes;
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::node_names::NodeNames;
use crate::operands::{self, Effect};
use crate::output::{Tone, put_bytes};
use crate::path::DfsPath;
use crate::placement::Reasons;
use crate::remote::Remote;
use crate::text::{self, plural};
use crate::units;

/// Show the extents, chunks and replica locations of files
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs info /data/a.bin\n  dfs --json info /data/a.bin | jq '.chunks[].replicas'")]
pub struct Args {
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    let names = NodeNames::new(&context.config()?);
    let ask = |remote: Remote, path: DfsPath| async move { load(&remote, &path).await.map_err(|it| it.at(&path)) };
    operands::for_each(context, &args.paths, (Effect::Reads, Kind::Heavy), ask, async |path, facts| {
        print_file(context, &names, path, facts).map_err(|failure| failure.at(path))
    })
    .await
}

struct Facts {
    attr: Attr,
    info: FileInfo,
    verified: Verified,
    stripes: Stripes,
    reasons: Reasons,
}

async fn load(remote: &Remote, path: &DfsPath) -> Result<Facts> {
    let attr = remote.find(path).await?;
    let attr = attr.ok_or_else(|| Failure::of(ErrorKind::NotFound, "no such file or directory"))?;
    if attr.kind != FileKind::File {
        return Err(Failure::of(ErrorKind::InvalidArgument, "not a regular file"));
    }
    let info = remote.dfs.admin().file_info(attr.inode).await?;
    let status = crate::cluster_status::ask(&remote.dfs).await?;
    let verified = Verified::ask(&remote.dfs, &status, &info).await;
    let stripes = Stripes::ask(&remote.dfs, attr.inode, &info).await?;
    let reasons = Reasons::ask(&remote.dfs, &info, stripes.coded_members()).await;
    Ok(Facts { attr, info, verified, stripes, reasons })
}

fn print_file(context: &Context, names: &NodeNames, path: &DfsPath, facts: Facts) -> Result {
    let Facts { attr, info, verified, stripes, reasons } = facts;
    if context.out.json {
        let mut object = object(&info, &verified, names);
        stripes.add_to(&mut object, names);
        for (at, chunk) in info.chunks.iter().enumerate() {
            object["chunks"][at]["placement"] = reasons.object(chunk, names);
        }
        put_bytes(&mut object, "path", &path.to_bytes());
        object["inode"] = attr.inode.0.into();
        object["size_bytes"] = attr.size_bytes.into();
        object["replication"] = attr.replication.into();
        return context.out.object(object);
    }
    let out = &context.out;
    out.say(format!(
        "{path}: inode {}, {}, {}, {} in {}",
        attr.inode,
        plural(attr.size_bytes, "byte"),
        stripes.protection(&info, attr.replication),
        plural(info.extents.len(), "extent"),
        plural(info.chunks.len(), "chunk")
    ))?;
    for extent in &info.extents {
        out.line(format!(
            "  bytes {:>14}..{:<14} chunk {} at {}..{}",
            extent.file_offset,
            extent.file_end(),
            extent.chunk,
            extent.chunk_offset,
            extent.chunk_end()
        ))?;
    }
    for chunk in &info.chunks {
        out.line(chunk_line(context, chunk, &stripes, names))?;
        if let Some(sentence) = reasons.sentence(chunk, names) {
            out.line(text::wrap("    placement: ", &text::escape(&sentence), out.columns()))?;
        }
    }
    stripes.print(context, names)?;
    verified.line(names).map_or(Ok(()), |line| out.line(line))
}

/// How long a datanode may take to report when it verified its replicas. The times are only informative, so the wait is
/// short.
const VERIFIED_DEADLINE: Duration = Duration::from_secs(3);

/// When each sealed replica of a file was last verified, as a Unix time from its datanode. Replicas on datanodes that
/// do not answer are left out.
pub struct Verified(BTreeMap<(ChunkId, NodeId), u64>);

impl Verified {
    pub async fn ask(dfs: &Dfs, status: &Status, info: &FileInfo) -> Verified {
        let live = status.datanodes.iter().filter(|node| node.liveness == Liveness::Live);
        let asked = live.map(|node| async move {
            let held = |chunk: &&ChunkInfo| chunk.sealed && chunk.replicas.iter().any(|(at, _)| *at == node.node);
            let chunks: Vec<ChunkId> = info.chunks.iter().filter(held).map(|chunk| chunk.chunk).collect();
            let mut found = Vec::new();
            for page in chunks.chunks(SHARD_PAGE_MAX) {
                let request = Manage::Replicas { chunks: page.to_vec() };
                let answer = dfs.admin().manage(ReplicaAt { node: node.node, addr: node.addr }, request);
                match tokio::time::timeout(VERIFIED_DEADLINE, answer).await {
                    Ok(Ok(ManageReply::Replicas(replicas))) => {
                        let sealed = replicas.iter().filter(|replica| replica.state == ReplicaState::Sealed);
                        found.extend(sealed.map(|replica| ((replica.chunk, node.node), replica.verified_s)));
                    }
                    _ => return found,
                }
            }
            found
        });
        Verified(futures::future::join_all(asked).await.into_iter().flatten().collect())
    }

    fn at(&self, chunk: ChunkId, node: NodeId) -> Option<String> {
        let secs = *self.0.get(&(chunk, node))?;
        Some(units::utc_time(Timestamp { secs: secs as i64, nanos: 0 }))
    }

    fn oldest(&self) -> Option<(ChunkId, NodeId, u64)> {
        self.0.iter().min_by_key(|(_, secs)| **secs).map(|((chunk, node), secs)| (*chunk, *node, *secs))
    }

    /// A line about the replica whose last verification is the oldest.
    pub fn line(&self, names: &NodeNames) -> Option<String> {
        let (chunk, node, secs) = self.oldest()?;
        let age = units::duration(Duration::from_secs(ago_s(secs)));
        Some(format!("  oldest verification: chunk {chunk} on {}, {age} ago", names.of(node)))
    }
}

/// One line with a chunk's state, length and replicas. It marks replicas that are damaged or on a datanode that is not
/// live.
pub fn chunk_line(context: &Context, chunk: &ChunkInfo, stripes: &Stripes, names: &NodeNames) -> String {
    let state = if chunk.sealed { "sealed" } else { "open" };
    let damaged = |node: &NodeId| chunk.damaged.contains(node);
    let mut replicas: Vec<_> =
        chunk.replicas.iter().map(|(node, liveness)| replica(*node, *liveness, damaged(node), names)).collect();
    let live = chunk.replicas.iter().filter(|(node, liveness)| *liveness == Liveness::Live && !damaged(node)).count();
    let count = format!("{live}/{} good", chunk.target);
    let stripe = stripes.of(chunk.chunk);
    let is_decoded = live == 0 && stripe.is_some_and(|stripe| stripe.margin.is_some());
    let relation = if is_decoded { "decoded from" } else { "in" };
    replicas.extend(stripe.map(|stripe| format!("{relation} stripe {}", stripe.stripe)));
    let tone = match live {
        0 if !is_decoded => Tone::Bad,
        live if live < usize::from(chunk.target) => Tone::Warn,
        _ => Tone::Good,
    };
    let label = format!(
        "  chunk {:>8}  {state:6}  {:>9}  epoch {}  {}  ",
        chunk.chunk,
        units::human(chunk.len.into()),
        chunk.epoch,
        context.out.paint(tone, &count),
    );
    text::wrap(&label, &replicas.join(" "), context.out.columns())
}

fn replica(node: NodeId, liveness: Liveness, damaged: bool, names: &NodeNames) -> String {
    match liveness {
        _ if damaged => format!("{}(damaged)", names.of(node)),
        Liveness::Live => names.of(node),
        other => format!("{}({})", names.of(node), liveness_name(other)),
    }
}

fn replica_object(chunk: &ChunkInfo, &(node, liveness): &(NodeId, Liveness), names: &NodeNames) -> Value {
    let damaged = chunk.damaged.contains(&node);
    json!({"node": node, "name": names.of(node), "state": liveness_name(liveness), "damaged": damaged})
}

pub fn object(info: &FileInfo, verified: &Verified, names: &NodeNames) -> Value {
    let extents = info.extents.iter().map(|extent| {
        json!({
            "file_offset": extent.file_offset,
            "len_bytes": extent.len,
            "chunk": extent.chunk,
            "chunk_offset": extent.chunk_offset,
        })
    });
    let chunks = info.chunks.iter().map(|chunk| {
        let replicas = chunk.replicas.iter().map(|replica @ (node, _)| {
            let mut object = replica_object(chunk, replica, names);
            object["last_verified"] = json!(verified.at(chunk.chunk, *node));
            object
        });
        json!({
            "chunk": chunk.chunk,
            "epoch": chunk.epoch,
            "len_bytes": chunk.len,
            "lost_bytes": chunk.lost,
            "live_bytes": chunk.live_bytes,
            "sealed": chunk.sealed,
            "target": chunk.target,
            "replicas": replicas.collect::<Value>(),
        })
    });
    let oldest = verified.oldest().and_then(|(chunk, node, _)| verified.at(chunk, node));
    json!({"extents": extents.collect::<Value>(), "chunks": chunks.collect::<Value>(), "oldest_verified": oldest})
}
