use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result, Tally};
use dfs_cli::table::Table;
use dfs_cli::{units, users};
use dfs_client::{Caller, Dfs, Options};
use dfs_proto::Timestamp;
use dfs_s3::GroupSource;
use dfs_s3::keys::{self, AccessKey, confirm_key, list_disabled_keys};
use serde_json::{Value, json};

/// Manage the access keys of the S3 gateway
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs s3 key add spark       create a key that acts as the user spark
  dfs s3 key add 1500:1500   the same for a user and group given by number
  dfs s3 key list
  dfs s3 key remove DFSEXAMPLEACCESSKEYS")]
pub struct Args {
    #[command(subcommand)]
    subject: Subject,
}

#[derive(clap::Subcommand, Debug)]
enum Subject {
    /// Add, list, confirm or remove access keys
    Key {
        #[command(subcommand)]
        task: Task,
    },
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Create an access key and print its secret
    Add {
        /// User that the key acts as, by name or number; default: you
        #[arg(value_name = "USER[:GROUP]")]
        user: Option<String>,
        /// Fixed supplementary groups; default: gateways look up those of the user
        #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
        groups: Option<Vec<String>>,
    },
    /// List the access keys, without their secrets
    List,
    /// Enable access keys that the restore of a backup has disabled
    Confirm {
        #[arg(required_unless_present = "all", value_name = "ACCESS_KEY")]
        keys: Vec<String>,
        /// Enable all of them; first remove those that were removed after the backup
        #[arg(long, conflicts_with = "keys")]
        all: bool,
    },
    /// Remove access keys; gateways refuse them within a second
    Remove {
        #[arg(required = true, value_name = "ACCESS_KEY")]
        keys: Vec<String>,
    },
}

pub async fn run(context: &Context, args: Args) -> Result {
    let Subject::Key { task } = args.subject;
    let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
    super::gateway::require_unrestricted(&dfs, "`dfs s3 key`").await?;
    let done = match task {
        Task::Add { user, groups } => add(context, &dfs, user, groups).await,
        Task::List => list(context, &dfs).await,
        Task::Confirm { keys, all } => confirm(context, &dfs, keys, all).await,
        Task::Remove { keys } => remove(context, &dfs, &keys).await,
    };
    let closed = dfs.shutdown().await;
    done.and(closed.map_err(Failure::from))
}

async fn add(context: &Context, dfs: &Dfs, user: Option<String>, groups: Option<Vec<String>>) -> Result {
    let caller = user.as_deref().map_or_else(|| Ok(users::caller()), users::identity)?;
    let names_group = match &user {
        Some(user) => users::parse_owner(user)?.1.is_some(),
        // As after `newgrp`.
        None => !users::identity(&caller.uid.to_string()).is_ok_and(|account| account.gid == caller.gid),
    };
    let source = GroupSource::of_user(caller.uid, !names_group, groups.is_none()).await?;
    let caller = users::with_key_groups(caller, groups.as_deref())?;
    let key = keys::add(dfs, caller, source).await?;
    if key.caller.uid == 0 {
        context.out.warning("this key acts as root, so it can read and change every bucket");
    }
    if context.out.json {
        let mut object = object(&key);
        object["secret_key"] = key.secret.into();
        return context.out.object(object);
    }
    context.out.line(format!("export AWS_ACCESS_KEY_ID={}", key.id))?;
    context.out.line(format!("export AWS_SECRET_ACCESS_KEY={}", key.secret))?;
    context.out.note(format!("the key acts as {}; its secret is not shown again", users::user_name(key.caller.uid)));
    Ok(())
}

async fn list(context: &Context, dfs: &Dfs) -> Result {
    let (keys, disabled) = (keys::list(dfs).await?, list_disabled_keys(dfs).await?);
    let all = keys.iter().map(|key| (key, false)).chain(disabled.iter().map(|key| (key, true)));
    if context.out.json {
        for (key, is_disabled) in all {
            let mut object = object(key);
            object["disabled"] = is_disabled.into();
            context.out.object(object)?;
        }
        return Ok(());
    }
    if keys.is_empty() && disabled.is_empty() {
        return context.out.line("there are no access keys; `dfs s3 key add` creates one");
    }
    let mut table = Table::new(["ACCESS KEY", "USER", "GROUPS", "CREATED"]);
    for (key, is_disabled) in all {
        let Caller { uid, gid, groups, .. } = &key.caller;
        let groups = std::iter::once(gid).chain(groups.iter().filter(|other| *other != gid));
        let groups: Vec<_> = groups.map(|gid| users::group_name(*gid)).collect();
        let created = units::local_time(created(key)) + if is_disabled { " (disabled)" } else { "" };
        table.row([key.id.clone(), users::user_name(*uid), groups.join(","), created]);
    }
    context.out.table(&table)
}

async fn confirm(context: &Context, dfs: &Dfs, mut ids: Vec<String>, all: bool) -> Result {
    if all {
        ids = list_disabled_keys(dfs).await?.into_iter().map(|key| key.id).collect();
    }
    let mut tally = Tally::default();
    for id in ids {
        let confirmed = confirm_key(dfs, &id).await.map(|()| context.out.note(format!("access key {id} enabled")));
        context.out.keep_going(&mut tally, confirmed.map_err(Failure::from))?;
    }
    tally.end()
}

async fn remove(context: &Context, dfs: &Dfs, ids: &[String]) -> Result {
    let mut tally = Tally::default();
    for id in ids {
        let removed = keys::remove(dfs, id).await.map(|()| context.out.note(format!("access key {id} removed")));
        context.out.keep_going(&mut tally, removed.map_err(Failure::from))?;
    }
    tally.end()
}

fn created(key: &AccessKey) -> Timestamp {
    Timestamp { secs: key.created_s, nanos: 0 }
}

fn object(key: &AccessKey) -> Value {
    let Caller { uid, gid, groups, .. } = &key.caller;
    json!({
        "access_key": key.id,
        "user": users::user_name(*uid),
        "uid": uid,
        "gid": gid,
        "groups": groups,
        "created": units::utc_time(created(key)),
    })
}
