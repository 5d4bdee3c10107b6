//! The two directories of a mirror, and the connections to their clusters.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::global::Global;
use dfs_cli::operands;
use dfs_cli::path::DfsPath;
use dfs_cli::remote::Remote;
use dfs_client::ErrorKind;
use dfs_client::discovery::cluster_file;
use dfs_trees::mirror::{KEEP_MAX, Mirror, Mode, Record, Role, Site};

#[derive(clap::Args, Debug)]
pub struct Pair {
    /// Cluster file of the source, or its directory
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Directory in the cluster of --from
    source: DfsPath,
    /// Existing directory in this cluster
    pub target: DfsPath,
    /// Number of copies to keep as snapshots, from now on [default: the last value, at first 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(KEEP_MAX)))]
    pub keep: Option<u8>,
    /// Accept a snapshot for which clients of the source did not flush in time; it may be inconsistent
    #[arg(long)]
    allow_late: bool,
    /// Mirror although the target's parent directories admit users that those of the source keep out
    #[arg(long)]
    allow_wider_access: bool,
}

impl Pair {
    /// Translates the operands, and returns the context of the source's cluster.
    pub async fn locate(&mut self, context: &Context) -> Result<Context> {
        let cluster = cluster_file(self.from.clone());
        let source = Context::new(Global { cluster, cluster_is_default: false, ..context.global.clone() });
        operands::locate(&source, [&mut self.source]).await?;
        operands::locate(context, [&mut self.target]).await?;
        if source.config()?.cluster == context.config()?.cluster {
            return Err(Failure::usage("the source and the target are in the same cluster")
                .hint("name the target's cluster with `--cluster`; `dfs clone` copies within a cluster"));
        }
        Ok(source)
    }

    /// Returns the number of changes.
    pub async fn mirror(
        &self,
        source: &Context,
        target: &Site,
        mode: Mode,
        sent_bytes: &AtomicU64,
        on_removed: &(dyn Fn(Role, &Record) + Sync),
    ) -> Result<u64> {
        let (keep, allow_late, mut is_open) = (self.keep, self.allow_late, false);
        let context = source;
        let pass = with_site(source, &self.source, async |source| {
            is_open = true;
            let mirror = Mirror { source, target, keep, on_removed, allow_late, sent_bytes };
            Box::pin(self.check_access(&mirror)).await?;
            let (is_new, changes) = (mirror.is_new().await?, mirror.run(mode).await?);
            for base in if is_new { mirror.other_bases().await? } else { Vec::new() } {
                let name = base.snapshot.name.to_string();
                let how = super::report::how_to_release(&self.source, &name);
                context.out.note(format!("the source keeps a snapshot for another target; if that is gone, {how}"));
            }
            Ok(changes)
        });
        pass.await.map_err(|failure| if is_open { failure } else { failure.at("source") })
    }

    /// Every pass checks this, because it copies new data and either site can change its parents at any time.
    async fn check_access(&self, mirror: &Mirror<'_>) -> Result {
        if self.allow_wider_access || !mirror.widens_access().await? {
            return Ok(());
        }
        let problem = "a parent directory protects the source, and the target may be open to more users";
        Err(Failure::of(ErrorKind::NotPermitted, problem)
            .hint("give a parent of the target the same owner, group and permissions, or pass `--allow-wider-access`"))
    }
}

/// Each pass has new sessions, so it inherits neither the caches nor the buffered writes of a failed one.
pub async fn with_site<T>(context: &Context, path: &DfsPath, work: impl AsyncFnOnce(&Site) -> Result<T>) -> Result<T> {
    let work = async |remote: &Remote| {
        // Ends the session of a killed command, and with it the lock.
        remote.dfs.ready().await?;
        work(&Site::open(&remote.dfs, &path.to_bytes()).await?).await
    };
    Box::pin(context.with_remote_using(super::copy_options(), work)).await
}
