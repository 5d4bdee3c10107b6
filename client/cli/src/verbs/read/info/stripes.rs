//! The erasure-coded stripes of a file, for `dfs info` and `dfs fsck --locations`.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::Dfs;
use dfs_proto::msg::admin::{ChunkInfo, FileInfo};
use dfs_proto::msg::stripes::{StripeInfo, StripeState};
use dfs_proto::{ChunkId, InodeId};
use serde_json::{Value, json};

use super::{replica, replica_object};
use crate::context::Context;
use crate::error::Result;
use crate::node_names::NodeNames;
use crate::output::Tone;
use crate::text::{self, plural};

#[derive(Default)]
pub struct Stripes {
    all: Vec<StripeInfo>,
    /// The index in `all` for each member.
    by_member: BTreeMap<ChunkId, usize>,
}

impl Stripes {
    pub async fn ask(dfs: &Dfs, inode: InodeId, info: &FileInfo) -> Result<Stripes> {
        let sealed: Vec<ChunkId> = info.chunks.iter().filter(|chunk| chunk.sealed).map(|chunk| chunk.chunk).collect();
        let all = dfs.admin().stripes_of(inode, &sealed).await?;
        let mut by_member = BTreeMap::new();
        for (at, stripe) in all.iter().enumerate() {
            by_member.extend(stripe.members.iter().map(|member| (member.chunk, at)));
        }
        Ok(Stripes { all, by_member })
    }

    pub fn of(&self, chunk: ChunkId) -> Option<&StripeInfo> {
        self.by_member.get(&chunk).map(|at| &self.all[*at])
    }

    /// How a file is stored. Its replication applies only to the chunks that are not encoded.
    pub fn protection(&self, info: &FileInfo, replication: u8) -> String {
        let is_coded =
            |chunk: &&ChunkInfo| self.of(chunk.chunk).is_some_and(|stripe| stripe.state == StripeState::Coded);
        match info.chunks.iter().filter(is_coded).count() {
            0 => format!("replication {replication}"),
            coded if coded == info.chunks.len() => "erasure-coded".to_owned(),
            _ => format!("partly erasure-coded, otherwise replication {replication}"),
        }
    }

    /// The chunks that their stripes have placed.
    pub fn coded_members(&self) -> BTreeSet<ChunkId> {
        let coded = self.all.iter().filter(|stripe| stripe.state == StripeState::Coded);
        coded.flat_map(|stripe| &stripe.members).map(|member| member.chunk).collect()
    }

    /// Adds `stripes` to the object of a file, and `stripe` to each of its chunks.
    pub fn add_to(&self, file: &mut Value, names: &NodeNames) {
        for chunk in file["chunks"].as_array_mut().into_iter().flatten() {
            let stripe = chunk["chunk"].as_u64().and_then(|id| self.of(ChunkId(id))).map(|stripe| stripe.stripe);
            chunk["stripe"] = json!(stripe);
        }
        file["stripes"] = self.all.iter().map(|stripe| object(stripe, names)).collect();
    }

    pub fn print(&self, context: &Context, names: &NodeNames) -> Result {
        let out = &context.out;
        for stripe in &self.all {
            let (tone, health) = match (stripe.state, stripe.margin) {
                (StripeState::Encoding, _) => (Tone::Good, "still replicated".to_owned()),
                (_, None) => (Tone::Bad, "cannot be decoded".to_owned()),
                (_, Some(margin)) if margin == stripe.scheme.parity => {
                    (Tone::Good, format!("can lose {}", plural(margin, "chunk")))
                }
                (_, Some(0)) => (Tone::Warn, "degraded, cannot lose another chunk".to_owned()),
                (_, Some(margin)) => (Tone::Warn, format!("degraded, can lose {}", plural(margin, "more chunk"))),
            };
            let (data, parity) = split(stripe);
            let shape = match data.len() < usize::from(stripe.scheme.data) {
                true => format!("{}+{} of {}", data.len(), parity.len(), stripe.scheme),
                false => stripe.scheme.to_string(),
            };
            let (state, health) = (stripe.state.name(), out.paint(tone, &health));
            out.line(format!("  stripe {:>7}  {shape}  {state}  {health}", stripe.stripe))?;
            for (label, members) in [("    data   ", data), ("    parity ", parity)] {
                let members: Vec<String> = members.iter().map(|member| member_text(member, names)).collect();
                out.line(text::wrap(label, &members.join(" "), out.columns()))?;
            }
        }
        Ok(())
    }
}

/// The data members and the parity members.
fn split(stripe: &StripeInfo) -> (&[ChunkInfo], &[ChunkInfo]) {
    stripe.members.split_at(stripe.members.len().saturating_sub(stripe.scheme.parity.into()))
}

/// `17:dn3`
fn member_text(member: &ChunkInfo, names: &NodeNames) -> String {
    let replicas =
        member.replicas.iter().map(|(node, state)| replica(*node, *state, member.damaged.contains(node), names));
    format!("{}:{}", member.chunk, replicas.collect::<Vec<_>>().join(","))
}

fn object(stripe: &StripeInfo, names: &NodeNames) -> Value {
    let member = |member: &ChunkInfo| {
        let replicas = member.replicas.iter().map(|replica| replica_object(member, replica, names));
        json!({"chunk": member.chunk, "len_bytes": member.len, "replicas": replicas.collect::<Vec<_>>()})
    };
    let (data, parity) = split(stripe);
    json!({
        "stripe": stripe.stripe, "scheme": stripe.scheme.to_string(), "state": stripe.state.name(),
        "margin": stripe.margin, "data": data.iter().map(member).collect::<Vec<_>>(),
        "parity": parity.iter().map(member).collect::<Vec<_>>(),
    })
}
