//! A local cluster with three HDFS gateways.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};

use crate::programs::run::{Running, kill_group};

const START_DEADLINE: Duration = Duration::from_secs(60);
/// For one run of a program. The longest takes about two minutes.
const SUITE_DEADLINE: Duration = Duration::from_secs(1200);

pub struct Bed {
    /// Before the cluster, so that they are dropped first.
    gateways: Vec<Gateway>,
    pub cluster: Cluster,
    pub program: PathBuf,
    /// For logs and local files.
    pub dir: PathBuf,
    /// The environment variables by which the suites find the gateways.
    variables: Vec<(String, String)>,
}

/// Killed when it is dropped.
pub struct Gateway(std::process::Child);

impl Drop for Gateway {
    fn drop(&mut self) {
        kill_group(&mut self.0).unwrap_or_else(|error| eprintln!("{error:#}"));
    }
}

impl Bed {
    /// Gateways `A` and `B` are peers. `C` sends its clients' data to `B`, squashes every user, and admits one address.
    pub fn start(program: &Path, dir: &Path) -> Result<Bed> {
        let cluster = Cluster::up(program, &dir.join("data"), Layout::default()).context("start the cluster")?;
        let mut bed = Bed {
            gateways: Vec::new(),
            cluster,
            program: program.to_owned(),
            dir: dir.to_owned(),
            variables: Vec::new(),
        };
        let [a, b, c] = free_addresses()?;
        let peers = format!("--hdfs-peer={},{}", a[1], b[1]);
        bed.start_gateway("A", a, &[&peers, "--hdfs-superuser=hdfs"])?;
        bed.start_gateway("B", b, &[&peers, "--hdfs-superuser=hdfs"])?;
        bed.start_gateway("C", c, &[&format!("--hdfs-advertise={}", b[1]), "--hdfs-allow=127.0.0.1"])?;
        bed.variables.extend([
            ("DFS_PROGRAM".to_owned(), program.display().to_string()),
            ("DFS_CLUSTER".to_owned(), bed.cluster.config().display().to_string()),
            ("HADOOP_USER_NAME".to_owned(), "hdfs".to_owned()),
        ]);
        Ok(bed)
    }

    fn start_gateway(&mut self, name: &str, addrs: [SocketAddr; 4], flags: &[&str]) -> Result<()> {
        // Small blocks give small files several.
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

    /// Starts a gateway that serves only S3, and returns its address.
    pub fn start_s3_gateway(&self) -> Result<(Gateway, SocketAddr)> {
        let addr = free_addresses()?[0][0];
        Ok((self.spawn_gateway("S3", &mut self.cluster.dfs(["gateway", &format!("--s3={addr}")]), &[addr])?, addr))
    }

    fn spawn_gateway(&self, name: &str, command: &mut Command, addrs: &[SocketAddr]) -> Result<Gateway> {
        let log = fs::File::create(self.dir.join(format!("gateway-{name}.log")))?;
        let mut gateway = Gateway(command.stdout(log.try_clone()?).stderr(log).process_group(0).spawn()?);
        let end = Instant::now() + START_DEADLINE;
        while !addrs.iter().all(|addr| TcpStream::connect(addr).is_ok()) {
            ensure!(gateway.0.try_wait()?.is_none() && Instant::now() < end, "gateway {name} did not start");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(gateway)
    }

    /// Starts a suite in a new directory, with its output in a log.
    pub fn start_suite(&self, name: &str, command: &mut Command) -> Result<Running> {
        fs::create_dir(self.dir.join(name))?;
        command.envs(self.variables.iter().cloned()).current_dir(self.dir.join(name)).env("LC_ALL", "C.UTF-8");
        Running::start(name, &self.dir, command, SUITE_DEADLINE)
    }
}

fn free_addresses() -> Result<[[SocketAddr; 4]; 3]> {
    let listeners = (0..12).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    let addrs = listeners.iter().map(TcpListener::local_addr).collect::<Result<Vec<_>, _>>()?;
    Ok(std::array::from_fn(|gateway| std::array::from_fn(|port| addrs[4 * gateway + port])))
}
