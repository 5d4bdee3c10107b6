use dfs_client::{Dfs, Options};
use dfs_proto::{Name, SnapshotId, Timestamp};
use serde_json::json;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::units;

/// List, create or remove read-only snapshots of the whole file system
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs snapshot list                       list snapshots and the space they hold
  dfs snapshot create before-upgrade      take a snapshot; no data is copied
  ls /mnt/dfs/.snapshots/before-upgrade   browse it (listings hide .snapshots)
  dfs cp -r /.snapshots/before-upgrade/doc /doc-restored
  dfs snapshot remove before-upgrade
  dfs snapshot create hourly --keep 24    create hourly-TIME; keep the newest 24")]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// List the snapshots and the space that they hold; the default
    List,
    /// Create a snapshot that includes the changes made so far by all clients
    Create {
        /// Snapshot name; default: the current time in UTC
        #[arg(value_parser = parse_name)]
        name: Option<Name>,
        /// Append the current time to the name, and keep only the newest N snapshots named this way
        #[arg(long, value_name = "N", requires = "name", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
    },
    /// Remove snapshots, and permanently delete the data that only they refer to
    Remove {
        /// Names of the snapshots
        #[arg(required = true, value_parser = parse_name)]
        names: Vec<Name>,
    },
}

fn parse_name(text: &str) -> std::result::Result<Name, String> {
    Name::new(text).map_err(|error| error.to_string())
}

pub async fn run(context: &Context, args: Args) -> Result {
    let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
    match args.task {
        None | Some(Task::List) => list(context, &dfs).await,
        Some(Task::Create { name, keep }) => create(context, &dfs, name, keep).await,
        Some(Task::Remove { names }) => {
            for name in &names {
                dfs.remove_snapshot(name).await?;
                context.out.note(format!("snapshot {name} removed"));
            }
            Ok(())
        }
    }
}

async fn list(context: &Context, dfs: &Dfs) -> Result {
    let snapshots = dfs.snapshots().await?;
    for snapshot in &snapshots.list {
        if context.out.json {
            let mut object = json!({"taken": units::utc_time(snapshot.taken)});
            put_bytes(&mut object, "name", snapshot.name.as_bytes());
            context.out.object(object)?;
        } else {
            let mut line = format!("{}  ", units::local_time(snapshot.taken)).into_bytes();
            line.extend_from_slice(&context.out.name(snapshot.name.as_bytes()));
            context.out.line(line)?;
        }
    }
    if context.out.json {
        return context.out.object(json!({"snapshots": snapshots.list.len(), "kept_bytes": snapshots.kept_bytes}));
    }
    match snapshots.list.len() {
        0 => context.out.line("there are no snapshots; `dfs snapshot create` takes one"),
        _ => {
            let kept = units::human(snapshots.kept_bytes);
            context
                .out
                .line(format!("snapshots are in /{} and hold up to {kept} of deleted data", SnapshotId::DIRECTORY))
        }
    }
}

async fn create(context: &Context, dfs: &Dfs, name: Option<Name>, keep: Option<u32>) -> Result {
    let name = match (name, keep) {
        (Some(name), None) => name,
        (prefix, _) => {
            let now = jiff::Timestamp::now().as_second();
            stamped(prefix.as_ref(), Timestamp { secs: now, nanos: 0 })?
        }
    };
    let late = dfs.take_snapshot(&name).await?;
    if late > 0 {
        context.out.warning(format!(
            "the snapshot may lack the latest changes of clients or files that did not flush in time ({late})"
        ));
    }
    match context.out.json {
        true => {
            let mut object = json!({"late": late});
            put_bytes(&mut object, "name", name.as_bytes());
            context.out.object(object)?;
        }
        false => context.out.line(format!("/{}/{name}", SnapshotId::DIRECTORY))?,
    }
    let Some(keep) = keep else { return Ok(()) };
    let there = dfs.snapshots().await?.list;
    let alike: Vec<&Name> =
        there.iter().map(|snapshot| &snapshot.name).filter(|other| is_alike(other, &name)).collect();
    for old in &alike[..alike.len().saturating_sub(keep as usize)] {
        dfs.remove_snapshot(old).await?;
        context.out.note(format!("snapshot {old} removed"));
    }
    Ok(())
}

/// How long the times in names are.
const STAMP_LEN: usize = "2026-12-24T22.05.13Z".len();

/// `hourly-2026-12-24T22.05.13Z`: in UTC, whose hours do not come twice, and without colons, which some programs take for
/// the end of a machine's name.
fn stamped(prefix: Option<&Name>, now: Timestamp) -> Result<Name> {
    let time = units::utc_time(now).replace(':', ".").into_bytes();
    let bytes = match prefix {
        Some(prefix) => [prefix.as_bytes(), b"-", &time].concat(),
        None => time,
    };
    Name::new(bytes).map_err(|error| Failure::usage(error.to_string()))
}

/// Whether two names are the same but for the time behind them.
fn is_alike(one: &Name, other: &Name) -> bool {
    let is_time = |bytes: &[u8]| {
        let pattern = b"0000-00-00T00.00.00Z";
        bytes.iter().zip(pattern).all(|(byte, like)| if *like == b'0' { byte.is_ascii_digit() } else { byte == like })
    };
    let split = |name: &Name| {
        let bytes = name.as_bytes();
        let (prefix, time) = bytes.split_at(bytes.len().checked_sub(STAMP_LEN)?);
        is_time(time).then(|| prefix.to_vec())
    };
    split(one).is_some_and(|prefix| split(other) == Some(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_snapshots_that_are_named_alike_make_room_for_each_other() {
        let name = |text: &str| Name::new(text).unwrap();
        let now = Timestamp { secs: 1_766_613_913, nanos: 0 };
        let hourly = stamped(Some(&name("hourly")), now).unwrap();
        assert_eq!(hourly, name("hourly-2025-12-24T22.05.13Z"));
        assert_eq!(stamped(None, now).unwrap(), name("2025-12-24T22.05.13Z"));
        assert!(is_alike(&name("hourly-2025-12-23T00.00.00Z"), &hourly));
        for other in
            ["daily-2025-12-23T00.00.00Z", "hourly", "hourly-", "2025-12-23T00.00.00Z", "hourly-2025-12-23Txx.00.00Z"]
        {
            assert!(!is_alike(&name(other), &hourly), "{other}");
        }
    }
}
