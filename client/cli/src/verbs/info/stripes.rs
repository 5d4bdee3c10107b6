//! The erasure-coded stripes of a file, for `dfs info` and `dfs fsck --locations`.

use std::collections::BTreeSet;

use dfs_client::Dfs;
use dfs_proto::msg::admin::{ChunkInfo, FileInfo};
use dfs_proto::msg::stripes::{StripeInfo, StripeState};
use dfs_proto::{ChunkId, InodeId};
use serde_json::{Value, json};

use super::replica;
use crate::context::Context;
use crate::error::Result;
use crate::output::Tone;
use crate::text::{self, plural};
use crate::verbs::status::{NodeNames, liveness_name};

pub struct Stripes(Vec<StripeInfo>);

impl Stripes {
    pub async fn ask(dfs: &Dfs, inode: InodeId, info: &FileInfo) -> Result<Stripes> {
        let sealed: Vec<ChunkId> = info.chunks.iter().filter(|chunk| chunk.sealed).map(|chunk| chunk.chunk).collect();
        Ok(Stripes(dfs.stripes_of(inode, &sealed).await?))
    }

    /// The chunks that their stripes have placed.
    pub fn coded_members(&self) -> BTreeSet<ChunkId> {
        let coded = self.0.iter().filter(|stripe| stripe.state == StripeState::Coded);
        coded.flat_map(|stripe| &stripe.members).map(|member| member.chunk).collect()
    }

    /// Adds `stripes` to the object of a file, and `stripe` to each of its chunks.
    pub fn add_to(&self, file: &mut Value, names: &NodeNames) {
        for chunk in file["chunks"].as_array_mut().into_iter().flatten() {
            let has_it = |stripe: &&StripeInfo| stripe.members.iter().any(|member| chunk["chunk"] == member.chunk.0);
            let stripe = self.0.iter().find(has_it).map(|stripe| stripe.stripe);
            chunk["stripe"] = json!(stripe);
        }
        file["stripes"] = self.0.iter().map(|stripe| object(stripe, names)).collect();
    }

    pub fn print(&self, context: &Context, names: &NodeNames) -> Result {
        let out = &context.out;
        for stripe in &self.0 {
            let (tone, health) = match (stripe.state, stripe.margin) {
                (StripeState::Encoding, _) => (Tone::Good, "still replicated".to_owned()),
                (_, None) => (Tone::Bad, "cannot be decoded".to_owned()),
                (_, Some(margin)) if margin == stripe.scheme.parity => {
                    (Tone::Good, format!("can lose {}", plural(margin, "chunk")))
                }
                (_, Some(margin)) => (Tone::Warn, format!("degraded, can lose {}", plural(margin, "more chunk"))),
            };
            let (data, parity) = split(stripe);
            let shape = format!("{}+{}", data.len(), parity.len());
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
        let replicas = member.replicas.iter().map(|(node, liveness)| {
            json!({
                "node": node, "name": names.of(*node), "state": liveness_name(*liveness),
                "damaged": member.damaged.contains(node),
            })
        });
        json!({"chunk": member.chunk, "len_bytes": member.len, "replicas": replicas.collect::<Vec<_>>()})
    };
    let (data, parity) = split(stripe);
    json!({
        "stripe": stripe.stripe, "scheme": stripe.scheme.to_string(), "state": stripe.state.name(),
        "margin": stripe.margin, "data": data.iter().map(member).collect::<Vec<_>>(),
        "parity": parity.iter().map(member).collect::<Vec<_>>(),
    })
}
