use std::time::Duration;

use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::policy::Coding;
use dfs_proto::{Attr, FileKind, InodeId, SetAttr};

use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::{Result, Tally};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::walk::{Kind, Step, Tree, Walk};

/// Set the replication factor of files
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs setrep 2 /data/a.bin\n  dfs setrep -R 3 /docs --wait")]
pub struct Args {
    /// Ignored; directories are always processed recursively, as in Hadoop
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Wait until the replicas exist
    #[arg(short = 'w', long)]
    wait: bool,
    /// Number of replicas of each chunk
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICATION_MAX)))]
    copies: u8,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

const POLL: Duration = Duration::from_millis(500);

const SCOPE: Scope = Scope { recursive: true, skips_links: true, follow: true, purpose: Purpose::Change };

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(&args.paths).await?;
    let replication = Some(args.copies);
    let change = move |remote: Remote, attr: Attr| async move {
        let set = SetAttr { replication, ..SetAttr::default() };
        if attr.kind == FileKind::File { attributes::set(&remote, attr.inode, set).await } else { Ok(()) }
    };
    context
        .with_remote(async |remote| {
            SCOPE.walk(context, remote, &args.paths, change, |_, ()| Ok(())).await?;
            warn_of_erasure_coding(context, &args, remote).await;
            if args.wait { wait(context, &args, remote).await } else { Ok(()) }
        })
        .await
}

/// The replication does not apply to encoded chunks. Warns once, for the first operand whose policy encodes them. The
/// change has been made by now, so a request that fails here is no failure of the command.
async fn warn_of_erasure_coding(context: &Context, args: &Args, remote: &Remote) {
    if !remote.dfs.admin().stripe_status().await.is_ok_and(|status| status.counts.coded > 0) {
        return;
    }
    let paths = operands::expand_all(context, remote, &args.paths, Effect::Reads, &mut Tally::default()).await;
    for path in paths.unwrap_or_default() {
        let Ok(attr) = remote.stat(&path).await else { continue };
        let Ok(effective_policy) = remote.dfs.effective_policy(attr.inode).await else { continue };
        if let Some(Coding::Erasure { scheme, .. }) = effective_policy.policy.coding {
            context.out.warning(format!(
                "the policy of {path} is erasure coding {scheme}, so its encoded data gets no replicas; \
                 `dfs policy set DIR --replication {}` converts a directory back",
                args.copies
            ));
            break;
        }
    }
}

async fn wait(context: &Context, args: &Args, remote: &Remote) -> Result {
    let mut tally = Tally::default();
    let paths = operands::expand_all(context, remote, &args.paths, SCOPE.effect(), &mut tally).await?;
    let shared = remote.clone();
    let tree = Tree::new(remote, remote.counting().await?, move |visit, below| {
        if visit.attr.kind != FileKind::File {
            return below;
        }
        let remote = shared.clone();
        vec![Step::asking(Kind::reading(visit.attr.size_bytes), move || async move {
            let done = wait_for_file(&remote, visit.attr.inode).await;
            Ok((visit.path, done))
        })]
    });
    let mut walk = Walk::new(paths.into_iter().map(|path| tree.start(path, true)));
    while let Some((path, done)) = walk.next().await? {
        context.out.keep_going(&mut tally, done.map_err(|failure| failure.at(&path)))?;
        context.out.detail(format!("{path}: {}", crate::text::plural(args.copies, "replica")));
    }
    tally.end()
}

/// Waits until every sealed chunk has its target number of live replicas. The target is higher if a file with a higher
/// replication factor shares the chunk. Ctrl-C or an unreachable cluster ends the wait.
async fn wait_for_file(remote: &Remote, inode: InodeId) -> Result {
    loop {
        let info = remote.dfs.admin().file_info(inode).await?;
        let short = info.chunks.iter().filter(|chunk| chunk.sealed).any(|chunk| {
            let live = chunk.replicas.iter().filter(|(_, liveness)| *liveness == Liveness::Live).count();
            live != usize::from(chunk.target)
        });
        if !short {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}
