//! Starts a datanode's tasks, and shuts them down gracefully.
//!
//! The datanode listens before it has scanned its volumes. If a task ends unexpectedly or all disks hang, the whole
//! datanode stops.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use dfs_metrics::{Listener, Router};
use dfs_rpc::{Endpoint, Pool, Tls, duplicates, serve};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::config::Config;
use crate::monitoring::Monitor;
use crate::node::Node;
use crate::reachability::PathChecks;
use crate::serve::{DataService, local};
use crate::store::Store;
use crate::{balance, drain, heartbeat, orders, scrub, upkeep};

/// The time that running streams get to finish at shutdown.
const DRAIN: Duration = Duration::from_secs(3);

/// The deadline for syncing open chunks at shutdown. Any bytes that stay unsynced were never acknowledged as durable.
const LAST_SYNC_DEADLINE: Duration = Duration::from_secs(10);

/// Creates the datanode's directories. Call it once, before the first start. With `Config::must_exist`, the datanode
/// then refuses to start if a directory has disappeared, instead of starting without chunks.
pub fn prepare(config: &Config) -> anyhow::Result<()> {
    let store = Store::open(&Config { must_exist: false, ..config.clone() })?;
    let reasons: Vec<_> = store.volume_status().into_iter().filter_map(|volume| volume.failed).collect();
    ensure!(!store.usable_volumes().is_empty(), "no volume is usable: {}", reasons.join("; "));
    Ok(())
}

/// Runs a datanode until `shutdown`, then stops it in order. It sends on `started` once it listens, before it has
/// scanned its volumes.
///
/// Fails if the configuration, the certificate and the directories do not match, if the port is in use,
/// or if one of the datanode's tasks ends unexpectedly.
pub fn run(
    config: Config,
    started: oneshot::Sender<()>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, anyhow::Result<()>> {
    // A trait object, so that it is compiled here: docs/decisions.md, "Build".
    Box::pin(live(config, started, shutdown))
}

async fn live(config: Config, started: oneshot::Sender<()>, shutdown: CancellationToken) -> anyhow::Result<()> {
    config.check()?;
    config.monitoring.apply();
    let tls = Tls::load(&config.tls)?;
    let me = config.identity();
    ensure!(
        tls.identity() == me,
        "the certificate was issued to {}, but this node is {me}; check `cluster`, `node` and `tls` in the \
         configuration",
        tls.identity()
    );
    duplicates::require_unmarked(&config.data_dir).map_err(anyhow::Error::msg)?;
    let opening = config.clone();
    let store =
        tokio::task::spawn_blocking(move || Store::open(&opening)).await?.context("cannot open the chunk store")?;
    store.configure_classes(&config.classes)?;
    let endpoint = Endpoint::data_server(&config.network, &tls, config.listen)
        .with_context(|| format!("cannot listen on {}", config.listen))?;
    let listener = Listener::of_node(&config.monitoring, config.listen)?;
    let addr = config.advertise.unwrap_or(endpoint.local_addr()?);
    let pool = Pool::new(endpoint.clone());
    // Path checks use the data port's address, which may be the only one that the firewalls of other machines admit.
    let paths = PathChecks::new(Endpoint::server(&config.network, &tls, (config.listen.ip(), 0).into(), &[])?);
    let node = Arc::new(Node::new(config, addr, Arc::new(store), pool, paths));
    info!(node = %me.id, name = node.config.name, %addr, "datanode started");
    if node.config.bulk_tcp {
        warn!("bulk_tcp has no effect: data travels between machines over QUIC");
    }
    let serve_http = |listener: Listener| {
        listener.serve(dfs_metrics::routes(&node.config.name, Monitor(node.clone())), Router::new(), None)
    };
    let _http = listener.map(serve_http).transpose()?;

    let mut refusal = node.refusal.subscribe();
    let mut tasks = JoinSet::new();
    // These tasks have their own tokens, so that they end only when this function cancels them. Otherwise it could
    // mistake a shutdown for a failed task.
    let (accepting, background) = (CancellationToken::new(), CancellationToken::new());
    let data = Arc::new(DataService { node: node.clone() });
    let service = serve(endpoint.clone(), data.clone(), accepting.clone(), DRAIN);
    let mut service = tokio::spawn(service);
    tasks.spawn(heartbeat::group::run(node.clone(), background.clone()));
    orders::start(&node, &mut tasks, &background);
    tasks.spawn(local::run(data, accepting.clone(), DRAIN));
    tasks.spawn(upkeep::sync_lazily(node.clone(), background.clone()));
    tasks.spawn(upkeep::maintain_volumes(node.clone(), background.clone()));
    tasks.spawn(upkeep::unlock_volumes(node.clone(), background.clone()));
    tasks.spawn(crate::compression::run(node.clone(), background.clone()));
    tasks.spawn(upkeep::until(background.clone(), drain::run(node.clone())));
    tasks.spawn(upkeep::until(background.clone(), balance::run(node.clone())));
    tasks.spawn(upkeep::until(background.clone(), scrub::run_all(node.clone())));
    let scan = node.clone();
    let scan = tokio::spawn(async move {
        match scan.store.blocking(|store| store.scan()).await {
            Ok(()) => {
                info!("volume scan finished");
                scan.scanned.send_replace(true);
                upkeep::check_indexed(&scan.store).await;
            }
            Err(error) => error!(%error, "volume scan failed"),
        }
    });

    let _ = started.send(());
    let ended = tokio::select! {
        () = shutdown.cancelled() => Ok(()),
        Ok(()) = refusal.changed() => Err(anyhow::anyhow!(duplicates::mark(&node.config.data_dir, &refusal.borrow()))),
        Some(ended) = tasks.join_next() => Err(anyhow::anyhow!("a background task ended unexpectedly: {ended:?}")),
        ended = &mut service => Err(anyhow::anyhow!("the data service ended unexpectedly: {ended:?}")),
        // A graceful shutdown is impossible, because each step would wait for the disk.
        reason = upkeep::watch_disks(&node.store) => return Err(reason),
    };

    // Graceful shutdown: refuse new streams, end append streams with the reason, and tell every namenode so that
    // writers move to other datanodes. Running reads get time to finish.
    info!("datanode stopping");
    node.leaving.cancel();
    accepting.cancel();
    background.cancel();
    while let Some(task) = tasks.join_next().await {
        if let Err(error) = task {
            error!(%error, "a background task failed");
        }
    }
    if !service.is_finished()
        && let Err(error) = service.await
    {
        error!(%error, "the data service failed");
    }
    scan.abort();
    let synced = node.store.blocking(|store| store.sync_all_open());
    if tokio::time::timeout(LAST_SYNC_DEADLINE, synced).await.is_err() {
        warn!("timed out syncing open chunks during shutdown");
    }
    endpoint.close().await;
    info!("datanode stopped");
    ended
}
