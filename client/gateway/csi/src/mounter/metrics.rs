//! Serves the metrics of all mounts on one port. Each mount serves its own on a loopback port.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use dfs_metrics::{Listener, Router, Server};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A mount takes three seconds to answer while the cluster is unreachable.
const SCRAPE: Duration = Duration::from_secs(5);

/// A mount's metrics page is less than a tenth of this size.
const PAGE_MAX_BYTES: u64 = 4 << 20;

const UP: &str = "# HELP dfs_csi_mount_up 1 if the volume's mount has reported its metrics.\n\
    # TYPE dfs_csi_mount_up gauge\ndfs_csi_mount_up";

/// The mounts to scrape, by their labels. A new mount of a volume replaces one that is still shutting down.
#[derive(Clone, Default)]
pub struct Targets(Arc<Mutex<BTreeMap<String, Weak<Target>>>>);

/// A mount is scraped until this is dropped.
pub struct Target {
    addr: SocketAddr,
    labels: String,
}

impl Targets {
    pub fn serve(&self, addr: SocketAddr) -> Result<Server> {
        // Scrapes run one at a time, so that concurrent ones need no extra memory.
        let targets = Arc::new(tokio::sync::Mutex::new(self.clone()));
        let metrics = move || async move {
            let page = targets.lock().await.page().await;
            ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page)
        };
        let routes = Router::new().route("/metrics", get(metrics));
        Listener::bind(addr, "--http IP:PORT")?.serve(routes, Router::new(), None)
    }

    /// Chooses a free port. If another socket takes it first, the mount fails, and the kubelet repeats its call.
    pub fn add(&self, volume: &str, claim: &str) -> Result<Arc<Target>> {
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr());
        let labels = format!("volume={},claim={}", quoted(volume), quoted(claim));
        let target = Arc::new(Target { addr: addr.context("cannot find a port for the mount's metrics")?, labels });
        let mut all = self.0.lock();
        all.retain(|_, target| target.strong_count() > 0);
        all.insert(target.labels.clone(), Arc::downgrade(&target));
        Ok(target)
    }

    async fn page(&self) -> String {
        let targets: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        merge(&join_all(targets.into_iter().map(Target::labels_and_page)).await)
    }
}

impl Target {
    pub fn option(&self) -> String {
        format!("http={}", self.addr)
    }

    async fn labels_and_page(self: Arc<Self>) -> (String, String) {
        let page = timeout(SCRAPE, self.fetch()).await.ok().flatten();
        (self.labels.clone(), page.map_or_else(|| format!("{UP} 0"), |page| format!("{UP} 1\n{page}")))
    }

    async fn fetch(&self) -> Option<String> {
        let (mut stream, mut response) = (TcpStream::connect(self.addr).await.ok()?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.ok()?;
        stream.take(PAGE_MAX_BYTES).read_to_string(&mut response).await.ok()?;
        let (head, page) = response.split_once("\r\n\r\n")?;
        let length = format!("content-length: {}", page.len());
        (head.starts_with("HTTP/1.0 200") && head.lines().any(|line| line == length)).then(|| page.to_owned())
    }
}

fn quoted(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}

/// Adds each page's labels to its samples. The format wants a metric's samples together, after one `HELP` and one `TYPE`.
fn merge(pages: &[(String, String)]) -> String {
    let mut metrics = BTreeMap::<&str, (BTreeMap<&str, String>, Vec<String>)>::new();
    for (labels, page) in pages {
        let mut metric = "";
        for line in page.lines() {
            if let ["#", kind, name, ..] = line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                metric = name;
                metrics.entry(metric).or_default().0.insert(kind, format!("{line}\n"));
            } else if let Some((name, rest)) = line.find(['{', ' ']).map(|end| line.split_at(end)) {
                metrics.entry(metric).or_default().1.push(match rest.strip_prefix('{') {
                    Some(rest) => format!("{name}{{{labels},{rest}\n"),
                    None => format!("{name}{{{labels}}}{rest}\n"),
                });
            }
        }
    }
    metrics.into_values().flat_map(|(comments, samples)| comments.into_values().chain(samples)).collect()
}
