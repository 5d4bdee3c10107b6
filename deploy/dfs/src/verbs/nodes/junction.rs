//! `dfs junction`: assigns directories to metadata groups.

mod migration;

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result, Tally};
use dfs_cli::junctions::{Entry, State, mark_moves, named, survey, unexpected};
use dfs_cli::output::put_bytes;
use dfs_cli::path::DfsPath;
use dfs_cli::remote::Remote;
use dfs_cli::table::Table;
use dfs_cli::text::quote;
use dfs_cli::{operands, quota_domains, users};
use dfs_client::api::groups::group_of;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{Attr, ErrorKind};
use futures::future::join_all;
use serde_json::{Value, json};

use crate::verbs::recovery::mirror::copy_options;

/// Assign directories to metadata groups
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs junction add /teams/vision --group 1
  dfs junction move /teams/audio --group 1
  dfs junction list
  dfs junction remove /teams/vision")]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Create an empty directory whose tree another metadata group stores
    Add {
        /// Path of the new directory; its parent must be in group 0
        path: DfsPath,
        /// Number of the group; see `dfs group list`
        #[arg(long, value_name = "N", value_parser = super::group::parse_number)]
        group: GroupId,
    },
    /// Move a directory that is in use to another group, with its keys, quotas, policies and schedules
    Move(migration::Args),
    /// Remove a junction that is empty, or whose directory is missing
    Remove {
        /// The junction
        path: DfsPath,
    },
    /// List the junctions with their states; exit with code 5 if a group does not respond
    List,
    /// Give a path to a detached or removed junction
    Attach {
        /// Its ID in `dfs junction list`
        id: u64,
        /// A path that does not exist; its parent must be in group 0
        path: DfsPath,
    },
}

impl Args {
    /// A move ends its pause before it exits.
    pub fn handles_interrupts(&self) -> bool {
        matches!(self.task, Some(Task::Move(_)))
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let mut task = args.task.unwrap_or(Task::List);
    if let Task::Add { path, .. }
    | Task::Remove { path }
    | Task::Attach { path, .. }
    | Task::Move(migration::Args { path, .. }) = &mut task
    {
        operands::locate(context, [&mut *path]).await?;
        operands::require_writable_entries([&*path]).await?;
        path.require_entry("change")?;
    }
    let work = async |remote: &Remote| match &task {
        Task::Move(args) => Box::pin(migration::run(context, remote, args)).await,
        Task::Add { path, group } => report(context, path, &add(remote, path, *group).await?),
        Task::Attach { id, path } => report(context, path, &attach(remote, path, JunctionId(*id)).await?),
        Task::Remove { path } => remove(context, remote, path).await,
        Task::List => list(context, remote).await,
    };
    match task {
        Task::Move(_) => context.with_remote_using(copy_options(), work).await,
        _ => context.with_remote(work).await,
    }
}

async fn groups(remote: &Remote) -> Result<Vec<GroupId>> {
    Ok(remote.dfs.other_groups().await?.iter().map(group_of).collect())
}

async fn require_group(remote: &Remote, group: GroupId) -> Result {
    if !groups(remote).await?.contains(&group) {
        return Err(Failure::of(ErrorKind::NotFound, format!("the cluster has no metadata group {group}"))
            .hint("`dfs group list` shows the groups, and `dfs group add` adds one"));
    }
    Ok(())
}

async fn add(remote: &Remote, path: &DfsPath, group: GroupId) -> Result<Attr> {
    require_group(remote, group).await?;
    let (parent, name) = remote.place(path).await?;
    let added = remote.dfs.admin().add_junction(&remote.caller, parent, &name, group, 0o777, users::umask()).await;
    added.map_err(|error| match error.kind {
        ErrorKind::Exists => Failure::of(error.kind, "already exists")
            .at(path)
            .hint("a junction starts empty; `dfs junction move` moves an existing directory"),
        _ => Failure::from(error).at(path),
    })
}

async fn attach(remote: &Remote, path: &DfsPath, id: JunctionId) -> Result<Attr> {
    if !groups(remote).await?.contains(&id.group()) {
        return Err(Failure::of(ErrorKind::NotFound, format!("no junction has the ID {id}")).hint("dfs junction list"));
    }
    let (parent, name) = remote.place(path).await?;
    let attached = remote.dfs.admin().attach_junction(&remote.caller, parent, &name, id.target()).await;
    attached.map_err(|error| Failure::from(error).at(path))
}

async fn remove(context: &Context, remote: &Remote, path: &DfsPath) -> Result {
    let (parent, name) = remote.place(path).await?;
    remote.dfs.admin().remove_junction(&remote.caller, parent, &name).await.map_err(|error| match error.kind {
        ErrorKind::NotEmpty => {
            let hint = format!("`dfs rm -r {}` removes the junction with its contents", quote(path.to_bytes()));
            Failure::from(error).at(path).hint(hint)
        }
        _ => Failure::from(error).at(path),
    })?;
    context.out.note(format!("junction {path} removed"));
    Ok(())
}

fn object(Entry { id, path, state, .. }: &Entry) -> Value {
    let mut object = json!({"id": id, "metadata_group": id.group().index(), "state": state.name()});
    put_bytes(&mut object, "path", path);
    object
}

fn report(context: &Context, path: &DfsPath, attr: &Attr) -> Result {
    let id = JunctionId::of_target(attr.inode).ok_or_else(unexpected)?;
    match context.out.json {
        true => context.out.object(object(&Entry::named(id, path.to_bytes(), State::Ok))),
        false => context.out.say(format!("{path} is in metadata group {}", id.group())),
    }
}

/// Whether the user may search the directories above the junction, as far as they exist.
async fn may_see(remote: &Remote, entry: &Entry) -> Result<bool> {
    let path = DfsPath::from_bytes(&entry.path)?;
    let Some((above, _)) = path.split().filter(|_| remote.caller.uid != 0) else { return Ok(true) };
    let search = async { Result::Ok(remote.dfs.access(&remote.caller, remote.stat(&above).await?.inode, 1).await?) };
    Ok(!search.await.is_err_and(|failure| failure.exit == Exit::Permission))
}

async fn list(context: &Context, remote: &Remote) -> Result {
    let (groups, mut entries, mut tally) = (groups(remote).await?, Vec::new(), Tally::default());
    for (group, found) in groups.iter().zip(join_all(groups.iter().map(|group| survey(&remote.dfs, *group))).await) {
        if let Err(failure) = &found {
            let state = if failure.exit == Exit::Permission { State::Unknown } else { State::Unavailable };
            entries.extend(named(&remote.dfs, *group).await?.into_iter().map(|entry| Entry { state, ..entry }));
        }
        context.out.keep_going(&mut tally, found.map(|found| entries.extend(found)))?;
    }
    Box::pin(mark_moves(&remote.dfs, &mut entries)).await;
    for entry in std::mem::take(&mut entries) {
        entries.extend(may_see(remote, &entry).await?.then_some(entry));
    }
    entries.sort_by(|a, b| (&a.path, a.id).cmp(&(&b.path, b.id)));
    if context.out.json {
        entries.iter().try_for_each(|entry| context.out.object(object(entry)))?;
    } else if entries.is_empty() {
        context.out.line("there are no junctions; `dfs junction add` creates one")?;
    } else {
        let mut table = Table::new(["ID", "GROUP", "STATE", "PATH"]);
        for Entry { id, path, state, .. } in &entries {
            table.row([
                id.to_string(),
                id.group().to_string(),
                state.name().into(),
                quota_domains::cell(context, path),
            ]);
        }
        context.out.table(&table)?;
    }
    tally.end()
}
