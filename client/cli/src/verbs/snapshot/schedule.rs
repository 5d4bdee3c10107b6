use dfs_client::history::{Retention, Schedule};
use serde_json::json;

use crate::context::Context;
use crate::error::Result;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::table::Table;
use crate::text::quote;
use crate::units;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Directory whose schedule to show or change; default: show all schedules
    pub directory: Option<DfsPath>,
    /// Keep a snapshot of each of the last N hours
    #[arg(long, value_name = "N", requires = "directory")]
    hourly: Option<u16>,
    /// Keep a snapshot of each of the last N days, in UTC
    #[arg(long, value_name = "N", requires = "directory")]
    daily: Option<u16>,
    /// Keep a snapshot of each of the last N weeks, from Monday
    #[arg(long, value_name = "N", requires = "directory")]
    weekly: Option<u16>,
    /// End the schedule, and keep its snapshots
    #[arg(long, requires = "directory", conflicts_with_all = ["hourly", "daily", "weekly"])]
    off: bool,
}

pub async fn run(context: &Context, remote: &Remote, args: &Args) -> Result {
    let Remote { dfs, caller } = remote;
    let mut schedules = dfs.schedules(caller).await?;
    if let Some(path) = &args.directory {
        let directory = remote.stat(path).await?.inode;
        if args.off || args.hourly.or(args.daily).or(args.weekly).is_some() {
            // A count that is left out stays, so that changing one does not expire the snapshots of the others.
            let old = schedules.iter().find(|schedule| schedule.directory == directory && !args.off);
            let Retention { hourly, daily, weekly } = old.map(|old| old.retention).unwrap_or_default();
            let (hourly, daily) = (args.hourly.unwrap_or(hourly), args.daily.unwrap_or(daily));
            dfs.set_schedule(caller, directory, Retention { hourly, daily, weekly: args.weekly.unwrap_or(weekly) })
                .await?;
            schedules = dfs.schedules(caller).await?;
        }
        schedules.retain(|schedule| schedule.directory == directory);
    }
    print(context, &schedules)
}

fn print(context: &Context, schedules: &[Schedule]) -> Result {
    let mut table = Table::new(["DIRECTORY", "HOURLY", "DAILY", "WEEKLY", "LAST"]).right([1, 2, 3]);
    for Schedule { path, retention: Retention { hourly, daily, weekly }, last, .. } in schedules {
        if context.out.json {
            let mut object =
                json!({"hourly": hourly, "daily": daily, "weekly": weekly, "last": last.map(units::utc_time)});
            put_bytes(&mut object, "directory", path);
            context.out.object(object)?;
        }
        let last = last.map_or("-".into(), units::local_time);
        table.row([quote(path), hourly.to_string(), daily.to_string(), weekly.to_string(), last]);
    }
    match (context.out.json, schedules.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => context.out.line("no schedule"),
        (false, false) => context.out.table(&table),
    }
}
