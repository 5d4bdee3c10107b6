use std::collections::BTreeMap;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result, Tally};
use dfs_cli::groups::promptly;
use dfs_cli::output::put_bytes;
use dfs_cli::path::DfsPath;
use dfs_cli::remote::Remote;
use dfs_cli::table::Table;
use dfs_cli::text::escape;
use dfs_cli::{junctions, operands, units, users};
use dfs_client::Dfs;
use dfs_proto::msg::clients::{LOCKS_LISTED_MAX, ListedLock};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::locks::{LockMode, LockRange, LockSpace};
use dfs_proto::{ErrorKind, FileKind, InodeId};
use serde_json::{Value, json};

/// Show who holds file locks, and who waits for them
///
/// It lists the locks of flock, fcntl and `dfs lock`, with the machine, user and process of each.
/// `dfs clients evict SESSION` releases all locks of a session.
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs locks\n  dfs locks /jobs/nightly.lock\n  dfs --json locks /jobs")]
pub struct Args {
    /// A file, or a directory with all files below it; default: all files
    path: Option<DfsPath>,
}

type Paths = BTreeMap<InodeId, Vec<u8>>;

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, args.path.as_mut()).await?;
    let mut tally = Tally::default();
    let found = context.with_remote(async |remote| find(context, remote, args.path.as_ref(), &mut tally).await).await;
    let ((locks, paths, is_complete), answered) = (found?, tally.end());
    if context.out.json {
        let locks: Vec<_> = locks.iter().map(|lock| object(lock, &paths)).collect();
        return context.out.object(json!({"locks": locks, "complete": is_complete && answered.is_ok()})).and(answered);
    }
    for (index, of_file) in locks.chunk_by(|one, next| one.inode == next.inode).enumerate() {
        let gap = if index == 0 { "" } else { "\n" };
        context.out.line(format!("{gap}{}:", escape(&name_of(of_file[0].inode, &paths))))?;
        let mut table = Table::new(["STATE", "LOCK", "SESSION", "MACHINE", "USER", "PROCESS"]);
        of_file.iter().for_each(|lock| table.row(cells(lock)));
        context.out.table(&table)?;
    }
    context.out.flush()?;
    if !is_complete {
        context
            .out
            .warning(format!("only {LOCKS_LISTED_MAX} locks were examined; name a file to see all of its locks"));
    } else if locks.is_empty() && answered.is_ok() {
        context.out.note("no locks");
    }
    if locks.iter().any(|lock| lock.claim.owner.space == LockSpace::Delegation) {
        context.out.note("delegated: the mount grants this file's locks itself, and has not answered");
    }
    answered
}

/// The locks, the known paths of their files, and whether the list is complete.
async fn find(
    context: &Context,
    remote: &Remote,
    path: Option<&DfsPath>,
    tally: &mut Tally,
) -> Result<(Vec<ListedLock>, Paths, bool)> {
    let (mut below, mut handles) = (None, remote.dfs.group_handles().await?);
    if let Some(path) = path {
        let attr = remote.stat(path).await.map_err(|failure| failure.at(path))?;
        let real = remote.real(path, true).await?;
        if attr.kind != FileKind::Directory {
            let list = remote.dfs.group_handle_at(attr.inode).await?.admin().locks(Some(attr.inode)).await?;
            return Ok((list.locks, [(attr.inode, real.to_bytes())].into(), list.is_complete));
        }
        below = (!real.is_root()).then(|| real.to_bytes());
        if handles.len() > 1 && !junctions::lie_below(&remote.dfs, attr.inode).await? {
            handles.retain(|(group, _)| *group == GroupId::of_inode(attr.inode));
        }
    }
    let (mut locks, mut is_complete) = (Vec::new(), true);
    for (group, dfs) in &handles {
        let ask = async {
            if handles.len() > 1 {
                promptly(*group, dfs.admin().leader()).await?;
            }
            let list = dfs.admin().locks(None).await?;
            locks.extend(list.locks);
            is_complete &= list.is_complete;
            Result::Ok(())
        };
        match handles.len() {
            1 => ask.await?,
            _ => context.out.keep_going(tally, ask.await)?,
        }
    }
    let paths = match paths_of(&remote.dfs, locks.iter().map(|lock| lock.inode).collect()).await {
        Err(error) if error.kind == ErrorKind::Forbidden && below.is_none() => Paths::new(),
        Err(error) if error.kind == ErrorKind::Forbidden => {
            return Err(Failure::from(error).hint("name a file, or use the administrator's key"));
        }
        paths => paths?,
    };
    if let Some(top) = below {
        let is_below = |path: &Vec<u8>| matches!(path.strip_prefix(&top[..]), Some([] | [b'/', ..]));
        locks.retain(|lock| paths.get(&lock.inode).is_some_and(is_below));
    }
    locks.sort_by_key(|lock| paths.get(&lock.inode));
    Ok((locks, paths, is_complete))
}

/// It omits the files that have no name.
pub async fn paths_of(dfs: &Dfs, mut inodes: Vec<InodeId>) -> std::result::Result<Paths, dfs_client::Error> {
    inodes.dedup();
    let paths = dfs.admin().paths_of(&inodes).await?;
    Ok(inodes.into_iter().zip(paths).filter_map(|(inode, path)| Some((inode, path?))).collect())
}

pub fn name_of(inode: InodeId, paths: &Paths) -> String {
    paths.get(&inode).map_or_else(|| format!("inode {inode}"), |path| String::from_utf8_lossy(path).into_owned())
}

fn kind(lock: &ListedLock) -> &'static str {
    match lock.claim.owner.space {
        LockSpace::Range => "fcntl",
        LockSpace::Whole => "flock",
        LockSpace::Delegation => "delegated",
    }
}

fn mode(lock: &ListedLock) -> &'static str {
    if lock.claim.mode == LockMode::Shared { "read" } else { "write" }
}

fn program(lock: &ListedLock) -> Option<&str> {
    lock.user.as_ref().map(|user| user.program.as_str()).filter(|program| !program.is_empty())
}

/// `None` if the lock extends beyond any end of the file.
fn last_byte(range: LockRange) -> Option<u64> {
    Some(range.last).filter(|last| *last < i64::MAX as u64 || range.first > i64::MAX as u64)
}

fn cells(lock: &ListedLock) -> [String; 6] {
    let what = match (lock.claim.range.first, last_byte(lock.claim.range)) {
        _ if lock.claim.owner.space == LockSpace::Delegation => kind(lock).to_owned(),
        (0, None) => format!("{} {}", kind(lock), mode(lock)),
        (first, None) => format!("{} {} {first}-", kind(lock), mode(lock)),
        (first, Some(last)) => format!("{} {} {first}-{last}", kind(lock), mode(lock)),
    };
    let waits = |ms| format!("waits {}", units::duration(Duration::from_millis(ms)));
    [
        lock.waiting_ms.map_or("holds".to_owned(), waits),
        what,
        lock.session.to_string(),
        lock.host.clone().or(lock.address.map(|address| address.to_string())).unwrap_or("-".to_owned()),
        lock.user.as_ref().map_or("-".to_owned(), |user| users::user_name(user.uid)),
        match (lock.claim.process, program(lock)) {
            (0, program) => program.unwrap_or("-").to_owned(),
            (process, None) => process.to_string(),
            (process, Some(program)) => format!("{process} {program}"),
        },
    ]
}

fn object(lock: &ListedLock, paths: &Paths) -> Value {
    let uid = lock.user.as_ref().map(|user| user.uid);
    let mut object = json!({
        "inode": lock.inode, "path": null, "state": if lock.waiting_ms.is_some() { "waits" } else { "holds" },
        "waiting_ms": lock.waiting_ms, "kind": kind(lock), "mode": mode(lock), "first": lock.claim.range.first,
        "last": last_byte(lock.claim.range), "session": lock.session, "host": lock.host, "address": lock.address,
        "uid": uid, "user": uid.map(users::user_name), "process": Some(lock.claim.process).filter(|id| *id != 0),
        "program": program(lock),
    });
    if let Some(path) = paths.get(&lock.inode) {
        put_bytes(&mut object, "path", path);
    }
    object
}
