//! The part of a check that concerns several metadata groups.

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::groups::promptly;
use dfs_cli::junctions::{Entry, WholeTree, survey, unfinished_copies};
use dfs_cli::text::quote;
use dfs_client::Dfs;
use dfs_proto::msg::admin::{FsckReport, Problem, ProblemKind};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{Caller, ErrorKind, InodeId};

/// A check of `/` runs for each group, and pairs that group's junctions. Any other check continues in the junctions below.
pub async fn complete(context: &Context, dfs: &Dfs, top: InodeId, report: &mut FsckReport) -> Result {
    if let Some(tree) = WholeTree::of(context).await? {
        for path in report.problems.iter_mut().flat_map(|problem| &mut problem.path) {
            *path = String::from_utf8_lossy(&tree.path(path.as_bytes())).into_owned();
        }
        for entry in survey(&tree.dfs, tree.group).await? {
            if let Some(text) = entry.fault() {
                add_problem(report, entry.id.target(), &entry.path, text);
            }
        }
        Box::pin(check_moves(&tree.dfs, tree.group, report)).await?;
        check_snapshots(&tree.dfs, &[tree.group], report).await?;
        return Ok(tree.dfs.shutdown().await?);
    }
    if top == InodeId::ROOT && dfs.group_id().is_first() {
        let removed = dfs.removed_groups().await?;
        if !removed.is_empty() {
            check_snapshots(dfs, &removed, report).await?;
        }
    }
    let below = if top == InodeId::ROOT { Vec::new() } else { dfs.list_junctions_below(&Caller::ROOT, top).await? };
    for junction in below {
        promptly(junction.group, dfs.group_handle(junction.group).await?.admin().leader()).await?;
        add(
            report,
            dfs.admin().fsck(junction.target).await.map_err(|error| Failure::from(error).at(quote(&junction.path)))?,
        );
        // Both groups have counted the junction.
        report.counts.directories = report.counts.directories.saturating_sub(1);
    }
    Ok(())
}

async fn check_moves(dfs: &Dfs, group: GroupId, report: &mut FsckReport) -> Result {
    for (Entry { id, path, .. }, _) in unfinished_copies(dfs, group).await? {
        let text = format!(
            "group {group} was restored to an unfinished copy of this tree; restore a later backup, or complete its \
             files, quotas and schedules and run `dfs junction move {} --group {group}`",
            quote(&path)
        );
        add_problem(report, id.target(), &path, text);
    }
    Ok(())
}

/// Reports the snapshots of group 0 whose parts these groups lack.
async fn check_snapshots(dfs: &Dfs, of: &[GroupId], report: &mut FsckReport) -> Result {
    let exists = async |inode| match dfs.getattr(&Caller::ROOT, inode).await {
        Err(error) if matches!(error.kind, ErrorKind::Stale | ErrorKind::NotFound) => Ok(false),
        found => found.map(|_| true),
    };
    for snapshot in dfs.group_handle(GroupId::FIRST).await?.list_snapshots(&Caller::ROOT, None).await? {
        // A snapshot can expire during the check.
        let below = match dfs.list_junctions_below(&Caller::ROOT, snapshot.root()).await {
            Err(_) if !exists(snapshot.root()).await? => continue,
            below => below?,
        };
        for junction in of.iter().filter_map(|group| below.iter().find(|it| it.group == *group)) {
            if !exists(junction.target).await? && exists(snapshot.root()).await? {
                let (group, name, directory) = (junction.group, quote(snapshot.name.as_bytes()), quote(&snapshot.path));
                let text = format!(
                    "group {group} lacks its part of snapshot {name}; copy what you need from the rest, and run \
                     `dfs snapshot remove {name} --dir {directory}`"
                );
                add_problem(report, junction.target, &snapshot.path, text);
            }
        }
    }
    Ok(())
}

fn add_problem(report: &mut FsckReport, inode: InodeId, path: &[u8], text: String) {
    let (inode, path) = (Some(inode), Some(String::from_utf8_lossy(path).into_owned()));
    report.problems.push(Problem { kind: ProblemKind::Inconsistent, text, inode, chunk: None, path });
    report.problems_total += 1;
}

fn add(report: &mut FsckReport, more: FsckReport) {
    macro_rules! sum {
        ($part:ident: $($field:ident),+) => { $(report.$part.$field += more.$part.$field;)+ };
    }
    sum!(counts: files, directories, symlinks_and_specials, mapped_bytes, chunks, sessions);
    sum!(chunks: total, open, healthy, under_replicated, one_copy, missing, over_replicated, crowded);
    sum!(chunks: lacking_nodes, lost_ends, dead_bytes);
    report.problems.extend(more.problems);
    report.problems_total += more.problems_total;
}
