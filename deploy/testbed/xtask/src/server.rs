//! Starts gateways and other servers of a test cluster, and sends HTTP requests to them.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::Cluster;
use rustix::process::Pid;
use serde_json::Value;

use crate::programs::run::kill_group;
use crate::run::output;

const START_DEADLINE: Duration = Duration::from_secs(60);

/// A process that is killed when this is dropped.
pub struct Server(Child);

impl Server {
    /// Returns when the process listens on all of `addrs`.
    pub fn start(command: &mut Command, log: &Path, addrs: &[SocketAddr]) -> Result<Server> {
        let file = File::create(log)?;
        let mut server = Server(command.stdout(file.try_clone()?).stderr(file).process_group(0).spawn()?);
        let end = Instant::now() + START_DEADLINE;
        while !addrs.iter().all(|addr| TcpStream::connect(addr).is_ok()) {
            let is_starting = server.0.try_wait()?.is_none() && Instant::now() < end;
            ensure!(is_starting, "the server did not start; see {}", log.display());
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        kill_group(&mut self.0).unwrap_or_else(|error| eprintln!("{error:#}"));
    }
}

/// An S3 access key for root.
pub struct S3Key {
    pub access: String,
    pub secret: String,
}

impl S3Key {
    pub fn add(cluster: &Cluster) -> Result<S3Key> {
        let key: Value = serde_json::from_str(&cluster.run(["s3", "key", "add", "root", "--json"])?)?;
        let field = |name: &str| key[name].as_str().with_context(|| format!("the new key has no {name}"));
        Ok(S3Key { access: field("access_key")?.to_owned(), secret: field("secret_key")?.to_owned() })
    }

    /// A signed request.
    pub fn curl(&self, url: &str) -> Command {
        let mut command = curl(url);
        command.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        command.arg("--user").arg(format!("{}:{}", self.access, self.secret));
        command
    }
}

/// A request that ignores the user's proxy and curl configuration, and fails on an HTTP error.
pub fn curl(url: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["--disable", "--silent", "--show-error", "--fail-with-body", "--location", "--noproxy", "*"]);
    command.args(["--max-time", "120", url]);
    command
}

pub fn metrics(addr: SocketAddr) -> Result<String> {
    output(&mut curl(&format!("http://{addr}/metrics")))
}

/// The metrics of a namenode or datanode, also if it has its own network namespace.
pub fn metrics_inside(cluster: &Cluster, node: &str) -> Result<String> {
    let request = curl(&format!("http://{}/metrics", http_addr(cluster, node)?));
    let namespace = format!("--net=/proc/{}/ns/net", cluster.pid(node)?.as_raw_nonzero());
    output(Command::new("nsenter").arg(namespace).arg(request.get_program()).args(request.get_args()))
}

/// The HTTP address of a namenode or datanode.
pub fn http_addr(cluster: &Cluster, node: &str) -> Result<SocketAddr> {
    let file = if node.starts_with("nn") { "namenode.toml" } else { "datanode.toml" };
    let text = fs::read_to_string(cluster.dir().join(node).join(file))?;
    let addr = text.lines().find_map(|line| line.strip_prefix("http_listen = "));
    Ok(addr.with_context(|| format!("{node} has no http_listen"))?.trim_matches('"').parse()?)
}
