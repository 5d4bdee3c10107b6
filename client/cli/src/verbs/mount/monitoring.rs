//! A mount's `/metrics`, `/healthz` and `/readyz`, served with `-o http=ADDRESS`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use dfs_client::Dfs;
use dfs_metrics::{Listen, Listener, Probe, Router, Sample, Server};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::error::{Failure, Result};
use crate::local::mounts;

/// The value of `-o http=`: `HOST:PORT`, a port on the loopback address, or `off`.
pub fn parse(text: &str) -> Result<Option<SocketAddr>> {
    let port = text.parse::<u16>().ok().filter(|port| *port > 0);
    match port.map_or_else(|| text.parse::<Listen>(), |port| Ok(Listen::At((Ipv4Addr::LOCALHOST, port).into()))) {
        Ok(Listen::At(addr)) => Ok(Some(addr)),
        Ok(_) => Ok(None),
        Err(error) => Err(Failure::usage(format!("-o http: {error}")).hint("for example http=127.0.0.1:9900")),
    }
}

/// The endpoints of a mount. They answer while the mount still waits for the cluster.
pub struct Endpoints {
    dfs: Arc<OnceLock<Dfs>>,
    _server: Server,
}

impl Endpoints {
    pub fn start(addr: SocketAddr, dir: &Path) -> Result<Endpoints> {
        let failed = |error: anyhow::Error| Failure::failed(format!("{error:#}"));
        let listener = Listener::bind(addr, "-o http=HOST:PORT").map_err(failed)?;
        dfs_metrics::install();
        let (dfs, dir, runtime) = (Arc::new(OnceLock::new()), mounts::resolve(dir)?, Handle::current());
        let routes = dfs_metrics::routes(&dir.display().to_string(), Monitor { dfs: dfs.clone(), dir, runtime });
        Ok(Endpoints { dfs, _server: listener.serve(routes, Router::new(), None).map_err(failed)? })
    }

    pub fn connected(&self, dfs: &Dfs) {
        self.dfs.get_or_init(|| dfs.clone());
    }
}

struct Monitor {
    dfs: Arc<OnceLock<Dfs>>,
    dir: PathBuf,
    runtime: Handle,
}

impl Probe for Monitor {
    const ROLE: &'static str = "mount";

    /// Does not touch the mount point: a process that waits for its own mount cannot exit.
    async fn ready(&self) -> std::result::Result<(), String> {
        let dfs = self.dfs.get().cloned().ok_or("the mount is waiting for the cluster")?;
        if !matches!(mounts::mounted_at(&self.dir), Ok(Some(_))) {
            return Err("the directory is not mounted".to_owned());
        }
        // On the mount's runtime, because the request may open a connection that the mount goes on to use.
        let asked = AbortOnDropHandle::new(self.runtime.spawn(async move { dfs.leader().await }));
        asked.await.map_err(|error| error.to_string())?.map(drop).map_err(|error| error.to_string())
    }

    async fn sample(&self, _: &Sample) {}
}
