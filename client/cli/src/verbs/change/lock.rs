pub mod child;
mod front;
mod witness;

use std::ffi::OsString;
use std::time::Duration;

use dfs_client::{Chance, Dfs, File, MakeOptions, OpenMode};
use dfs_proto::msg::junctions::FENCING_BYTE;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind, InodeId, SessionId};
use tokio::time::Instant;

use self::child::{Child, FORWARDED};
use self::front::Front;
use crate::context::Context;
use crate::error::{Exit, Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::role::Signals;
use crate::{operands, users};

const EXAMPLES: &str = "\
Examples:
  dfs lock /jobs/nightly.lock -- ./nightly.sh
  dfs lock -n /leader.lock -- sh -c 'serve --token $DFS_FENCING_TOKEN'";

/// Run a command while holding a cluster-wide lock on a file
///
/// The lock is the one that flock takes on a mount. The command gets DFS_FENCING_TOKEN, a number that grows with every
/// grant, and its exit code is returned. If the lock is lost, the command is terminated and the exit code is 5.
/// If the command is killed, the processes that it has started keep the lock until they end.
#[derive(clap::Args, Debug)]
#[command(before_help = EXAMPLES)]
pub struct Args {
    /// Take a shared lock instead of an exclusive one
    #[arg(short, long)]
    shared: bool,
    /// Fail instead of waiting if the lock is held
    #[arg(short, long)]
    nonblock: bool,
    /// Wait at most this long: seconds, or a duration such as 2m
    #[arg(short, long, visible_alias = "timeout", value_name = "TIME", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Exit code if -n or -w gives up
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// File to lock; it is created if it does not exist
    path: DfsPath,
    /// Command to run, with its arguments
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

fn parse_wait(text: &str) -> std::result::Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(secs) => Duration::try_from_secs_f64(secs).map_err(|_| "the time must be zero or more seconds".to_owned()),
        Err(_) => crate::units::parse_duration(text),
    }
}

/// How long the processes of a killed command get to end too, before `dfs lock` exits without releasing the lock.
const STRAGGLERS: Duration = Duration::from_secs(1);

/// A lock that lasts until the session ends.
struct Held {
    session: SessionId,
    token: u64,
    /// An open file keeps its locks if it is removed.
    _file: File,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let Some(front) = Front::inherited()? else { return exit_with(front::run().await?) };
    let located = operands::locate(context, [&mut args.path]);
    context.interrupt.run_until_cancelled(located).await.ok_or_else(Failure::interrupted)??;
    let remote = context.connect().await?;
    let ended = lock_and_run(context, &remote, &args, front).await;
    // This releases the lock. If it fails, the lease does, and the command's exit code matters more.
    let _ = remote.close().await;
    ended
}

fn exit_with(code: u8) -> Result {
    if code == 0 { Ok(()) } else { Err(Failure::silent(Exit::Code(code))) }
}

async fn lock_and_run(context: &Context, remote: &Remote, args: &Args, mut front: Front) -> Result {
    let held = tokio::select! {
        biased;
        _ = front.next() => None,
        held = context.interrupt.run_until_cancelled(acquire(remote, args)) => held,
    };
    let held = held.ok_or_else(Failure::interrupted)?.map_err(|failure| failure.at(&args.path))?;
    let signals = Signals::listen(&FORWARDED)?;
    if context.interrupt.is_cancelled() {
        return Err(Failure::interrupted());
    }
    let mut child = Child::spawn(&args.command, held.token, signals)?;
    tokio::select! {
        // If both have happened, this process was paused, and the command may have run without the lock.
        biased;
        grace = remote.dfs.lock_at_risk(held.session) => {
            child.terminate(grace).await;
            let failure = Failure::temporary("the lock was lost, so the command was terminated");
            Err(failure.at(&args.path).cause("the session ended, or its lease could not be renewed in time"))
        }
        code = hold(context, &mut child, front) => exit_with(code),
    }
}

/// Returns the command's exit code when the lock can be released.
async fn hold(context: &Context, child: &mut Child, mut front: Front) -> u8 {
    let code = child.wait(&mut front).await;
    if child.was_stopped && tokio::time::timeout(STRAGGLERS, child.wait_for_all()).await.is_err() {
        context.out.warning("the command has ended, but processes that it started keep the lock until they end");
        front.detach(code).await;
        child.wait_for_all().await;
    }
    code
}

async fn acquire(remote: &Remote, args: &Args) -> Result<Held> {
    let dfs = &remote.dfs;
    if !dfs.group_id().is_first() {
        return Err(Failure::usage("fencing tokens come from metadata group 0").hint("pass cluster.toml to --cluster"));
    }
    let wait = if args.nonblock { Some(Duration::ZERO) } else { args.wait };
    let give_up = wait.and_then(|wait| Instant::now().checked_add(wait));
    let mode = if args.shared { LockMode::Shared } else { LockMode::Exclusive };
    let owner = LockOwner { space: LockSpace::Whole, number: 1 };
    let claim = LockClaim { owner, range: LockRange::ALL, mode, process: std::process::id() };
    loop {
        let file = match open(remote, &args.path).await {
            Err(failure) if failure.wire_kind() == Some(ErrorKind::Stale) => continue,
            opened => opened?,
        };
        let inode = file.inode();
        let session = dfs.lock_session_for(inode).await?;
        let mut token = loop {
            match dfs.lock_fenced(session, inode, claim).await {
                Ok(token) => break token,
                Err(error) if error.kind == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
            let available = async {
                while dfs.await_lock(session, inode, claim, false).await? == Chance::NotYet {}
                Ok::<_, Failure>(())
            };
            match give_up {
                None => available.await?,
                Some(at) if Instant::now() >= at => return Err(conflict(args)),
                Some(at) => tokio::time::timeout_at(at, available).await.map_err(|_| {
                    dfs.stop_waiting(session, inode, claim);
                    conflict(args)
                })??,
            }
        };
        if !dfs.group_of_inode(inode).await?.is_first() {
            token = Box::pin(token_of_first_group(dfs)).await?;
            // This fails if the lock has ended meanwhile, in which case its next holder may have a lower token.
            dfs.lock_fenced(session, inode, claim).await?;
        }
        // The previous holder may have removed the file. A lock on it would not exclude clients that open the path now.
        if remote.find(&args.path).await?.is_some_and(|attr| attr.inode == inode) {
            return Ok(Held { session, token, _file: file });
        }
        dfs.unlock(session, inode, owner, LockRange::ALL).await?;
    }
}

/// Each metadata group counts its own tokens, so only those of one group are ordered.
async fn token_of_first_group(dfs: &Dfs) -> Result<u64> {
    let (owner, range) =
        (LockOwner { space: LockSpace::Range, number: 1 }, LockRange { first: FENCING_BYTE, last: FENCING_BYTE });
    let claim = LockClaim { owner, range, mode: LockMode::Shared, process: std::process::id() };
    let root = dfs.root().await?;
    let root = if dfs.group_of_inode(root).await?.is_first() { root } else { InodeId::ROOT };
    let session = dfs.lock_session_for(root).await?;
    let token = dfs.lock_fenced(session, root, claim).await?;
    dfs.unlock(session, root, owner, range).await?;
    Ok(token)
}

fn conflict(args: &Args) -> Failure {
    let mut failure = Failure::of(ErrorKind::WouldBlock, "another process holds the lock");
    failure.exit = Exit::Code(args.conflict_exit_code);
    failure
}

async fn open(remote: &Remote, path: &DfsPath) -> Result<File> {
    let attr = match remote.find(path).await? {
        Some(attr) => attr,
        None => {
            let (parent, name) = remote.place(path).await?;
            let options = MakeOptions { umask: users::umask(), ..MakeOptions::default() };
            remote.dfs.make(&remote.caller, parent, &name, NewNode::File, 0o666, options).await?.attr
        }
    };
    match attr.kind {
        FileKind::File => Ok(remote.dfs.open(&remote.caller, attr.inode, OpenMode::READ).await?),
        FileKind::Directory => Err(Failure::of(ErrorKind::IsADirectory, "is a directory").hint("lock a file in it")),
        _ => Err(Failure::of(ErrorKind::InvalidArgument, "not a regular file")),
    }
}
