//! Adds up the status of the metadata groups. They share the datanodes, but each leader counts only its own files and chunks.

use std::cmp::Reverse;

use dfs_client::Dfs;
use dfs_client::admin::ClassStatus;
use dfs_proto::msg::admin::{Liveness, Status};
use dfs_proto::msg::stripes::{StripeCounts, StripeStatus};
use futures::future::join_all;

use crate::cluster_status::{DEADLINE, ask_leader};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::groups;

/// The status of group 0, with the counts of all groups that have answered.
pub struct Totals {
    pub status: Status,
    /// The warnings about the other groups.
    gaps: Vec<String>,
}

impl Totals {
    /// Fails only if the leader of the cluster file's group does not answer.
    pub async fn ask(dfs: &Dfs) -> Result<Totals> {
        let status = ask_leader(dfs).await?;
        Ok(Totals::complete(dfs, status).await)
    }

    /// `status` is the answer of the leader of `dfs`.
    pub async fn complete(dfs: &Dfs, mut status: Status) -> Totals {
        let listed = tokio::time::timeout(DEADLINE, Box::pin(groups::further(dfs))).await;
        let others = match listed.unwrap_or_else(|_| Err(Failure::temporary("the leader did not list them"))) {
            Ok(others) => others,
            Err(failure) => {
                return Totals { status, gaps: vec![format!("the counts lack any other metadata groups: {failure}")] };
            }
        };
        let (answers, mut gaps) = (join_all(others.iter().map(|(_, dfs)| ask_leader(dfs))).await, Vec::new());
        for ((group, _), answer) in others.iter().zip(answers) {
            match answer {
                Ok(more) => add(&mut status, &more),
                Err(failure) => gaps.push(format!("the counts lack metadata group {group}: {failure}")),
            }
        }
        Totals { status, gaps }
    }

    /// The status, after a warning for each group that it lacks.
    pub fn checked(self, context: &Context) -> Status {
        self.gaps.iter().for_each(|gap| context.out.warning(gap));
        self.status
    }
}

macro_rules! add_fields {
    ($total:expr, $more:expr; $($field:ident)+) => {{ $($total.$field += $more.$field;)+ }};
}

/// A datanode reports its volumes and its scrub for all groups, so those are not added.
pub fn add(total: &mut Status, more: &Status) {
    add_fields!(total, more; kept_bytes);
    add_fields!(total.counts, more.counts; files directories symlinks_and_specials mapped_bytes chunks sessions);
    add_fields!(total.chunks, more.chunks; total open healthy under_replicated one_copy missing over_replicated);
    add_fields!(total.chunks, more.chunks; crowded lacking_nodes lost_ends dead_bytes);
    total.chunks.age_ms = total.chunks.age_ms.max(more.chunks.age_ms);
    add_fields!(total.compaction, more.compaction; under_way done freed_bytes);

    add_fields!(total.repair, more.repair; queued copied_chunks copied_bytes damaged unattended damaged_found healed);
    total.repair.copying.extend_from_slice(&more.repair.copying);
    total.repair.waits.extend_from_slice(&more.repair.waits);
    total.repair.waits.sort_by_key(|(_, chunks)| Reverse(*chunks));

    add_fields!(total.balance, more.balance; moved_chunks moved_bytes);
    total.balance.moving.extend_from_slice(&more.balance.moving);
    // Every leader derives this from the same disks.
    total.balance.left_bytes = total.balance.left_bytes.max(more.balance.left_bytes);
    total.balance.stuck &= more.balance.stuck || more.balance.left_bytes == 0;

    for node in &mut total.datanodes {
        let Some(same) = more.datanodes.iter().find(|other| other.node == node.node) else { continue };
        node.replicas += same.replicas;
        // Each leader learns of damaged replicas with the scrub's progress, so the report that is furthest behind counts.
        if let (Some(own), Some(other), Liveness::Live) = (&mut node.scrub, same.scrub, same.liveness)
            && (other.asked_s, Reverse(other.left_chunks)) < (own.asked_s, Reverse(own.left_chunks))
        {
            *own = other;
        }
        if let (Some(drain), Some(other)) = (&mut node.drain, same.drain) {
            add_fields!(drain, other; chunks bytes open);
        }
    }
}

/// The groups share the volumes of a class, but each has its own chunks.
pub fn add_classes(classes: &mut Vec<ClassStatus>, of_group: Vec<ClassStatus>) {
    for more in of_group {
        match classes.iter_mut().find(|known| known.class == more.class) {
            Some(known) => add_fields!(known, more; chunks pending_chunks),
            None => classes.push(more),
        }
    }
}

pub fn add_stripes(total: &mut StripeStatus, more: &StripeStatus) {
    total.counts = total.counts.shifted(StripeCounts::default(), more.counts).unwrap_or(total.counts);
    total.degraded_chunks += more.degraded_chunks;
    total.blocked = total.blocked.take().or_else(|| more.blocked.clone());
}
