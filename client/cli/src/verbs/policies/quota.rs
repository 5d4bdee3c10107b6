mod owners;

use std::time::Duration;

use dfs_client::api::owners::{OwnerChange, UNLIMITED};
use dfs_proto::msg::policy::{ALLOWANCE_MS, Quota, QuotaDomain};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::table::Table;
use crate::{operands, quota_domains, units};

/// The directories of a listing that are checked for limits of owners, with one request each.
const NOTED_MAX: usize = 128;

/// Limit the data and the number of files in a directory tree
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs quota set /teams/vision --bytes 1T --files 1M
  dfs quota get /teams/vision
  dfs quota list
  dfs quota set /scratch --each-user --bytes 1T
  dfs quota set /scratch --user alice --bytes 5T
  dfs quota report /scratch
  dfs quota clear /teams/vision",
    after_help = "\
Bytes are counted before replication and without holes. Files include
directories and symlinks. Quotas can be nested, and a write must fit in all of
them. The data in users' snapshots counts too, and the trash keeps no more of
a tree than its quota."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Set or change the limits of a directory, or of users or groups in it
    #[command(group = clap::ArgGroup::new("limit").required(true).multiple(true))]
    #[command(override_usage = "dfs quota set [OPTIONS] <--bytes|--files|--count-owners> <DIR>")]
    Set {
        /// The directory
        dir: DfsPath,
        /// Maximum size, such as 500G or 1T, or `none`
        #[arg(long, group = "limit", value_name = "SIZE", value_parser = parse_bytes)]
        bytes: Option<Limit>,
        /// Maximum number of files, such as 50k or 1M (a million), or `none`
        #[arg(long, group = "limit", value_name = "COUNT", value_parser = parse_files)]
        files: Option<Limit>,
        #[command(flatten)]
        whose: owners::Whose,
        /// Count the usage of users and groups, without a limit
        #[arg(long, group = "limit", conflicts_with_all = ["bytes", "files", "subject"])]
        count_owners: bool,
        /// Return before an existing tree is counted
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the quotas that apply to a path, nearest first
    Get {
        /// A directory or file
        path: DfsPath,
    },
    /// Show all quotas
    List,
    /// Show the usage and the limits of users and groups
    Report {
        /// A directory that counts by owner, or a path in it
        path: DfsPath,
    },
    /// Remove the quota of a directory, or of users or groups in it
    Clear {
        /// The directory
        dir: DfsPath,
        #[command(flatten)]
        whose: owners::Whose,
        /// Remove the limits of all users and groups, and stop counting by owner
        #[arg(long, conflicts_with = "subject")]
        all_owners: bool,
    },
}

/// `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Limit(Option<u64>);

fn is_unlimited(text: &str) -> bool {
    ["none", "unlimited", "off"].contains(&text.trim().to_ascii_lowercase().as_str())
}

fn parse_bytes(text: &str) -> std::result::Result<Limit, String> {
    if is_unlimited(text) { Ok(Limit(None)) } else { units::parse_size(text).map(|bytes| Limit(Some(bytes))) }
}

/// The units of a count are powers of 1000.
fn parse_files(text: &str) -> std::result::Result<Limit, String> {
    if is_unlimited(text) {
        return Ok(Limit(None));
    }
    let lower = text.trim().to_ascii_lowercase();
    let unit =
        [('k', 3), ('m', 6), ('g', 9)].into_iter().find_map(|(unit, zeros)| Some((lower.strip_suffix(unit)?, zeros)));
    let (number, zeros): (&str, usize) = unit.unwrap_or((&lower, 0));
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let count =
        format!("{whole}{fraction:0<zeros$}").parse().ok().filter(|_| !whole.is_empty() && fraction.len() <= zeros);
    count
        .map(|count| Limit(Some(count)))
        .ok_or_else(|| "write a whole number such as 5000, 50k or 1.5M, or `none`".to_owned())
}

pub async fn run(context: &Context, args: Args) -> Result {
    let mut task = args.task.unwrap_or(Task::List);
    let intent = operands::Intent::reading_if(matches!(task, Task::Get { .. } | Task::Report { .. }));
    if let Task::Set { dir: path, .. } | Task::Get { path } | Task::Report { path } | Task::Clear { dir: path, .. } =
        &mut task
    {
        operands::locate_for(context, std::slice::from_mut(path), intent).await?;
    }
    if let Some((dir, change)) = owner_change(&task)? {
        let no_wait = matches!(task, Task::Set { no_wait: true, .. });
        return context.with_remote(async |remote| owners::change(context, remote, dir, change, no_wait).await).await;
    }
    context
        .with_remote(async |remote| match &task {
            Task::Report { path } => owners::report(context, remote, path).await,
            Task::Set { dir, bytes, files, no_wait, .. } => set(context, remote, dir, (*bytes, *files), *no_wait).await,
            Task::Clear { dir, .. } => set(context, remote, dir, (Some(Limit(None)), Some(Limit(None))), false).await,
            Task::Get { path } => {
                let effective_policy = remote.dfs.effective_policy(remote.stat(path).await?.inode).await?;
                let paths = quota_domains::paths(remote, path, &effective_policy).await?;
                let quotas = paths.into_iter().zip(effective_policy.directories).collect();
                print(context, remote, quotas, &format!("{path} has no quota")).await
            }
            Task::List => {
                print(context, remote, remote.dfs.admin().quota_domains().await?, "no directory has a quota").await
            }
        })
        .await
}

/// What the task changes for users or groups.
fn owner_change(task: &Task) -> Result<Option<(&DfsPath, OwnerChange)>> {
    Ok(match task {
        Task::Set { dir, count_owners: true, .. } => Some((dir, OwnerChange::Count)),
        Task::Set { dir, whose, bytes, files, .. } => {
            let [bytes, files] = [bytes, files].map(|limit| limit.map(|limit| limit.0.unwrap_or(UNLIMITED)));
            whose.subject()?.map(|subject| (dir, OwnerChange::Set(subject, Quota { bytes, files })))
        }
        Task::Clear { dir, all_owners: true, .. } => Some((dir, OwnerChange::StopCounting)),
        Task::Clear { dir, whose, .. } => whose.subject()?.map(|subject| (dir, OwnerChange::Clear(subject))),
        Task::Get { .. } | Task::List | Task::Report { .. } => None,
    })
}

/// A limit that is not given stays as it is.
async fn set(
    context: &Context,
    remote: &Remote,
    path: &DfsPath,
    (bytes, files): (Option<Limit>, Option<Limit>),
    no_wait: bool,
) -> Result {
    let (inode, own) = quota_domains::directory(remote, path).await?;
    let old = own.map(|own| own.quota).unwrap_or_default();
    let quota =
        Quota { bytes: bytes.map_or(old.bytes, |limit| limit.0), files: files.map_or(old.files, |limit| limit.0) };
    remote.dfs.admin().set_quota(inode, quota).await.map_err(|error| Failure::from(error).at(path))?;
    if quota.is_set() && !no_wait {
        // Until then, clients may use allowances from before the change.
        tokio::time::sleep(Duration::from_millis(ALLOWANCE_MS)).await;
    }
    let effective_policy = quota_domains::await_tree(context, remote, inode, no_wait).await?;
    let own = effective_policy.own(inode);
    if own.is_some_and(|own| own.free_bytes() == Some(0) || own.free_files() == Some(0)) {
        context.out.warning(format!("{path} has reached its quota, so it cannot grow until files are removed"));
    }
    print(
        context,
        remote,
        own.map(|own| (path.to_bytes(), own.clone())).into_iter().collect(),
        &format!("{path} has no quota of its own"),
    )
    .await
}

async fn print(context: &Context, remote: &Remote, mut quotas: Vec<(Vec<u8>, QuotaDomain)>, if_none: &str) -> Result {
    for (path, quota_domain) in quotas.iter().take(if context.out.json { 0 } else { NOTED_MAX }) {
        if remote.dfs.counts_owners(quota_domain.directory).await.unwrap_or(false) {
            context.out.note(format!("{} counts by owner; see `dfs quota report`", quota_domains::cell(context, path)));
        }
    }
    quotas.retain(|(_, quota_domain)| quota_domain.quota.is_set());
    let directories: Vec<_> = quotas.iter().map(|(_, quota_domain)| quota_domain.directory).collect();
    let quotas: Vec<_> = quotas.into_iter().zip(remote.dfs.snapshot_bytes(&directories).await?).collect();
    if context.out.json {
        let quotas: Vec<Value> =
            quotas.iter().map(|((path, quota_domain), held)| object(path, quota_domain, *held)).collect();
        return context.out.object(json!({"quotas": quotas}));
    }
    if quotas.is_empty() {
        return context.out.say(if_none);
    }
    let mut table = Table::new(["USED", "LIMIT", "FILES", "LIMIT", "DIRECTORY"]).right(0..4);
    let limit = |limit: Option<u64>, format: fn(u64) -> String| limit.map_or("none".to_owned(), format);
    for ((path, QuotaDomain { quota, usage, counting, .. }), held) in &quotas {
        let held = if *held > 0 { format!(" ({} in snapshots)", units::human(*held)) } else { String::new() };
        table.row([
            units::human(usage.bytes),
            limit(quota.bytes, units::human),
            units::count(usage.files),
            limit(quota.files, units::count),
            quota_domains::cell(context, path) + &held + if *counting { " (still counting)" } else { "" },
        ]);
    }
    context.out.table(&table)
}

fn object(path: &[u8], quota_domain: &QuotaDomain, snapshot_bytes: u64) -> Value {
    let mut object = json!({
        "inode": quota_domain.directory.0,
        "used_bytes": quota_domain.usage.bytes,
        "snapshot_bytes": snapshot_bytes,
        "limit_bytes": quota_domain.quota.bytes,
        "used_files": quota_domain.usage.files,
        "limit_files": quota_domain.quota.files,
        "counting": quota_domain.counting,
    });
    put_bytes(&mut object, "path", path);
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_decimal_and_sizes_binary() {
        for (text, count) in [("7", 7), ("50k", 50_000), ("1M", 1_000_000), ("1.5 m", 1_500_000)] {
            assert_eq!(parse_files(text), Ok(Limit(Some(count))));
        }
        for text in ["", "k", "1.5", "-1", "1x", "1.2345k", "99999999999999999999"] {
            assert!(parse_files(text).is_err(), "{text}");
        }
        assert_eq!([parse_bytes("1M"), parse_bytes("None")], [Ok(Limit(Some(1 << 20))), Ok(Limit(None))]);
    }
}
