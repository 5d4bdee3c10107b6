//! The quotas of users and groups.

use std::cmp::Reverse;
use std::time::Duration;

use dfs_client::api::owners::{Owner, OwnerChange, OwnerReport, OwnerUsage, Subject};
use dfs_proto::ErrorKind;
use dfs_proto::msg::policy::{ALLOWANCE_MS, Quota};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::table::Table;
use crate::{quota_domains, units, users};

#[derive(clap::Args, Debug)]
#[group(id = "subject", multiple = false)]
pub struct Whose {
    /// The limits of this user, by name or ID
    #[arg(long)]
    user: Option<String>,
    /// The limits of this group, by name or ID
    #[arg(long)]
    group: Option<String>,
    /// The default limits of users
    #[arg(long)]
    each_user: bool,
    /// The default limits of groups
    #[arg(long)]
    each_group: bool,
}

impl Whose {
    pub fn subject(&self) -> Result<Option<Subject>> {
        Ok(match self {
            Whose { user: Some(user), .. } => Some(Subject::One(Owner::User(users::user_id(user)?))),
            Whose { group: Some(group), .. } => Some(Subject::One(Owner::Group(users::group_id(group)?))),
            Whose { each_user: true, .. } => Some(Subject::EachUser),
            Whose { each_group, .. } => each_group.then_some(Subject::EachGroup),
        })
    }
}

pub async fn change(context: &Context, remote: &Remote, path: &DfsPath, change: OwnerChange, no_wait: bool) -> Result {
    let (inode, _) = quota_domains::directory(remote, path).await?;
    remote.dfs.admin().change_owner_limits(inode, change).await.map_err(|error| Failure::from(error).at(path))?;
    if matches!(change, OwnerChange::Set(..) | OwnerChange::Clear(_)) && !no_wait {
        // Until then, clients may use allowances from before the change.
        tokio::time::sleep(Duration::from_millis(ALLOWANCE_MS)).await;
    }
    quota_domains::await_tree(context, remote, inode, no_wait).await?;
    let report = remote.dfs.owner_report(&remote.caller, inode).await?;
    let Some(mut report) = report.filter(|report| report.directory == inode) else {
        return match context.out.json {
            true => context.out.object(json!({"owners": []})),
            false => context.out.say(format!("{path} has no limits of its own for users or groups")),
        };
    };
    if let OwnerChange::Set(Subject::One(owner), _) | OwnerChange::Clear(Subject::One(owner)) = change {
        report.owners.retain(|usage| usage.owner == owner);
    }
    print(context, report)
}

pub async fn report(context: &Context, remote: &Remote, path: &DfsPath) -> Result {
    match remote.dfs.owner_report(&remote.caller, remote.stat(path).await?.inode).await? {
        Some(report) => print(context, report),
        None => Err(Failure::of(ErrorKind::InvalidArgument, "no directory at or above this path counts by owner")
            .at(path)
            .hint("`dfs quota set DIR --count-owners` starts counting")),
    }
}

fn name(owner: Owner) -> String {
    match owner {
        Owner::User(uid) => users::user_name(uid),
        Owner::Group(gid) => users::group_name(gid),
    }
}

fn print(context: &Context, mut report: OwnerReport) -> Result {
    report.owners.sort_by_key(|usage| (matches!(usage.owner, Owner::Group(_)), Reverse(usage.bytes)));
    if context.out.json {
        return context.out.object(object(&report));
    }
    let mut table = Table::new(["USED", "LIMIT", "FILES", "LIMIT", "OWNER"]).right(0..4);
    let limit = |limit: Option<u64>, format: fn(u64) -> String| limit.map_or("none".to_owned(), format);
    let mut row = |[bytes, files]: [String; 2], quota: Quota, owner: String| {
        table.row([bytes, limit(quota.bytes, units::human), files, limit(quota.files, units::count), owner]);
    };
    for usage in &report.owners {
        let full = if [usage.free_bytes(), usage.free_files()].contains(&Some(0)) { " (full)" } else { "" };
        let owner =
            format!("{} {}{full}", usage.owner.kind(), quota_domains::cell(context, name(usage.owner).as_bytes()));
        row([units::human(usage.bytes), units::count(usage.files)], usage.quota, owner);
    }
    for (quota, kind) in [(report.each_user, "users"), (report.each_group, "groups")] {
        if quota.is_set() {
            row(["-", "-"].map(String::from), quota, format!("default for {kind}"));
        }
    }
    if report.counting {
        context.out.note("the leader is still counting, so the usage is incomplete");
    }
    context.out.table(&table)
}

fn object(report: &OwnerReport) -> Value {
    let limits = |quota: Quota| json!({"limit_bytes": quota.bytes, "limit_files": quota.files});
    let row = |OwnerUsage { owner, bytes, files, quota }: &OwnerUsage| {
        json!({
            "kind": owner.kind(), "id": owner.id(), "name": name(*owner),
            "used_bytes": bytes, "limit_bytes": quota.bytes, "used_files": files, "limit_files": quota.files,
        })
    };
    json!({
        "inode": report.directory.0,
        "counting": report.counting,
        "each_user": limits(report.each_user),
        "each_group": limits(report.each_group),
        "owners": report.owners.iter().map(row).collect::<Value>(),
    })
}
