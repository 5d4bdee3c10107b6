//! `/metrics`, `/healthz` and `/readyz` of the roles that are clients: mounts, gateways and mirrors.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use dfs_cli::context::host_name;
use dfs_cli::error::{Failure, Result};
use dfs_client::Dfs;
use dfs_metrics::{Listen, Listener, Probe, Router, Sample, Server};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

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

/// `flag` is the option that chooses the address, for the failure.
pub fn serve(addr: SocketAddr, flag: &str, name: &str, probe: impl Probe) -> Result<Server> {
    let failed = |error: anyhow::Error| Failure::failed(format!("{error:#}"));
    let listener = Listener::bind(addr, flag).map_err(failed)?;
    dfs_metrics::install();
    listener.serve(dfs_metrics::routes(name, probe), Router::new(), None).map_err(failed)
}

/// The endpoints of a mount or gateway. They answer while it still waits for the cluster.
pub struct Endpoints {
    dfs: Arc<OnceLock<Dfs>>,
    _server: Server,
}

impl Endpoints {
    /// `dir` has no symlinks.
    pub fn start(addr: SocketAddr, dir: PathBuf) -> Result<Endpoints> {
        let name = dir.display().to_string();
        Endpoints::serve(addr, "-o http=HOST:PORT", &name, |client| MountMonitor { client, dir })
    }

    pub fn of_gateway(addr: SocketAddr) -> Result<Endpoints> {
        Endpoints::serve(addr, "--http HOST:PORT", &host_name(), GatewayMonitor)
    }

    fn serve<P: Probe>(addr: SocketAddr, flag: &str, name: &str, probe: impl FnOnce(Client) -> P) -> Result<Endpoints> {
        let dfs = Arc::new(OnceLock::new());
        let probe = probe(Client { dfs: dfs.clone(), runtime: Handle::current() });
        Ok(Endpoints { dfs, _server: serve(addr, flag, name, probe)? })
    }

    pub fn connected(&self, dfs: &Dfs) {
        self.dfs.get_or_init(|| dfs.clone());
    }
}

struct Client {
    dfs: Arc<OnceLock<Dfs>>,
    runtime: Handle,
}

impl Client {
    async fn reaches_leader(&self, role: &str) -> std::result::Result<(), String> {
        let dfs = self.dfs.get().cloned().ok_or_else(|| format!("the {role} is waiting for the cluster"))?;
        // On the role's runtime, because the request may open a connection that the role goes on to use.
        let asked = AbortOnDropHandle::new(self.runtime.spawn(async move { dfs.admin().leader().await }));
        asked.await.map_err(|error| error.to_string())?.map(drop).map_err(|error| error.to_string())
    }
}

struct MountMonitor {
    client: Client,
    dir: PathBuf,
}

impl Probe for MountMonitor {
    const ROLE: &'static str = "mount";

    /// Does not touch the mount point: a process that waits for its own mount cannot exit.
    async fn ready(&self) -> std::result::Result<(), String> {
        if self.client.dfs.get().is_some() && !matches!(mounts::mounted_at(&self.dir), Ok(Some(_))) {
            return Err("the directory is not mounted".to_owned());
        }
        self.client.reaches_leader(Self::ROLE).await
    }

    async fn sample(&self, _: &Sample) {}
}

struct GatewayMonitor(Client);

impl Probe for GatewayMonitor {
    const ROLE: &'static str = "gateway";

    async fn ready(&self) -> std::result::Result<(), String> {
        self.0.reaches_leader(Self::ROLE).await
    }

    async fn sample(&self, _: &Sample) {}
}
