//! A local cluster with three HDFS gateways and a mount.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dfs_cluster::{Cluster, Layout, ReservedPort};

use crate::programs::run::Running;
use crate::server::{S3Key, Server};

const START_DEADLINE: Duration = Duration::from_secs(60);
const HEALTH_DEADLINE: Duration = Duration::from_secs(180);
/// For one run of a program. The longest takes about five minutes.
const SUITE_DEADLINE: Duration = Duration::from_secs(1200);

pub struct Bed {
    /// Declared before the cluster, so that they are dropped first.
    gateways: Vec<Server>,
    pub cluster: Cluster,
    pub program: PathBuf,
    /// For logs and local files.
    pub dir: PathBuf,
    /// The environment variables by which the suites find the gateways and the mount.
    variables: Vec<(String, String)>,
}

impl Bed {
    /// Gateways `A` and `B` are peers. `C` sends its clients' data to `B`, squashes every user, and admits one address.
    pub fn start(program: &Path, dir: &Path, namenodes: usize) -> Result<Bed> {
        let layout =
            Layout { namenodes, mounts: vec![dir.join("mnt")], mount_options: Vec::new(), ..Layout::default() };
        let cluster = Cluster::up(program, &dir.join("data"), layout).context("start the cluster")?;
        let mut bed = Bed {
            gateways: Vec::new(),
            cluster,
            program: program.to_owned(),
            dir: dir.to_owned(),
            variables: Vec::new(),
        };
        let ports = (0..12).map(|_| ReservedPort::reserve()).collect::<Result<Vec<_>>>()?;
        let [a, b, c] = [0, 4, 8].map(|first| [0, 1, 2, 3].map(|port| ports[first + port].addr));
        let peers = format!("--hdfs-peer={},{}", a[1], b[1]);
        bed.start_gateway("A", a, &[&peers, "--hdfs-superuser=hdfs"])?;
        bed.start_gateway("B", b, &[&peers, "--hdfs-superuser=hdfs"])?;
        bed.start_gateway("C", c, &[&format!("--hdfs-advertise={}", b[1]), "--hdfs-allow=127.0.0.1"])?;
        bed.variables.extend([
            ("DFS_PROGRAM".to_owned(), program.display().to_string()),
            ("DFS_CLUSTER".to_owned(), bed.cluster.config().display().to_string()),
            ("DFS_MOUNT".to_owned(), bed.cluster.mount(0).display().to_string()),
            ("HADOOP_USER_NAME".to_owned(), "hdfs".to_owned()),
        ]);
        Ok(bed)
    }

    fn start_gateway(&mut self, name: &str, addrs: [SocketAddr; 4], flags: &[&str]) -> Result<()> {
        // With small blocks, even small files have several.
        let mut command = self.cluster.dfs(["gateway", "--hdfs-block-mib=1"]);
        let ports = [("hdfs", "RPC"), ("hdfs-data", "DATA"), ("webhdfs", "WEB"), ("http", "HTTP")];
        for ((flag, port), addr) in ports.into_iter().zip(addrs) {
            command.arg(format!("--{flag}={addr}"));
            self.variables.push((format!("GATEWAY_{name}_{port}"), addr.to_string()));
        }
        let gateway = self.spawn_gateway(name, command.args(flags), &addrs)?;
        self.gateways.push(gateway);
        Ok(())
    }

    /// Starts a gateway that serves only S3, creates a bucket, and gives the client the address and a key.
    pub fn start_s3_gateway(&self, bucket: &str, client: &mut Command) -> Result<Server> {
        let port = ReservedPort::reserve()?;
        let addr = port.addr;
        let gateway = self.spawn_gateway("S3", &mut self.cluster.dfs(["gateway", &format!("--s3={addr}")]), &[addr])?;
        self.cluster.run(["mkdir", "-p", &format!("/buckets/{bucket}")])?;
        let key = S3Key::add(&self.cluster)?;
        client.env("S3_ACCESS_KEY", key.access).env("S3_SECRET_KEY", key.secret);
        client.env("S3_ADDRESS", addr.to_string()).env("AWS_EC2_METADATA_DISABLED", "true");
        Ok(gateway)
    }

    fn spawn_gateway(&self, name: &str, command: &mut Command, addrs: &[SocketAddr]) -> Result<Server> {
        Server::start(command, &self.dir.join(format!("gateway-{name}.log")), addrs)
    }

    /// Starts a suite that finds this cluster in its environment.
    pub fn start_suite(&self, name: &str, command: &mut Command) -> Result<Running> {
        start_suite(&self.dir, name, command.envs(self.variables.iter().cloned()))
    }

    /// Runs a suite that asks for faults, and returns its output. The suite creates a file in its directory, and the
    /// file is removed when the request has been carried out: `kill-nodes` kills the leader and a datanode, and
    /// `start-nodes` starts them again and waits for the repair. All nodes run again when this returns.
    pub fn run_with_faults(&self, name: &str, command: &mut Command) -> Result<String> {
        let mut running = self.start_suite(name, command)?;
        let [kill, start] = ["kill-nodes", "start-nodes"].map(|request| self.dir.join(name).join(request));
        let end = Instant::now() + SUITE_DEADLINE;
        let mut serve = || -> Result<()> {
            while !running.has_ended()? && Instant::now() < end {
                if kill.exists() {
                    self.cluster.kill(&self.cluster.leader(START_DEADLINE)?)?;
                    self.cluster.kill("dn1")?;
                    fs::remove_file(&kill)?;
                } else if start.exists() {
                    self.cluster.start_all()?;
                    self.wait_healthy()?;
                    fs::remove_file(&start)?;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(())
        };
        // The suite ends by itself if a request is not served.
        let served = serve();
        let log = running.finish();
        self.cluster.start_all()?;
        served.and(log)
    }

    pub fn wait_healthy(&self) -> Result<()> {
        self.cluster.wait_healthy(HEALTH_DEADLINE).map(drop)
    }
}

/// Starts a suite in a new directory below `dir`, with its output in a log.
pub fn start_suite(dir: &Path, name: &str, command: &mut Command) -> Result<Running> {
    fs::create_dir(dir.join(name))?;
    Running::start(name, dir, command.current_dir(dir.join(name)).env("LC_ALL", "C.UTF-8"), SUITE_DEADLINE)
}
