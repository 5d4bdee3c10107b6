//! The cluster of a soak test, with its mounts and two gateways.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_cluster::fault::process;
use dfs_cluster::{Cluster, Dice, Layout, ReservedPort, output_within};
use rustix::process::Pid;

use super::group::Group;
use crate::server::{S3Key, Server, curl};

/// For a command or a repair. It is several times as long as a fault and a session lease together.
pub const DEADLINE: Duration = Duration::from_secs(180);

pub const GATEWAYS: [&str; 2] = ["s3", "hdfs"];

/// The smallest block cache that a namenode accepts. The default depends on the machine, and would not fill in a run.
const BLOCK_CACHE_BYTES: u64 = 16 << 20;

/// The directory that every kind of client can reach. The last group stores it.
pub const BUCKET: &str = "buckets/soak";

/// The flag that selects a key which is restricted to the bucket.
pub const RESTRICTED: &str = "--cluster=data/tenant";

#[derive(Clone, Copy, clap::Args)]
pub struct Size {
    /// Number of metadata groups, each with three namenodes: 1 to 3
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub groups: u8,
    /// Number of mounts: 3 to 16
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(3..=16))]
    pub mounts: u8,
    /// Size of the data set in MiB, rounded up to a multiple of 16; 0 leaves only the small files
    #[arg(long, value_name = "MIB", default_value_t = 2048)]
    pub data_mib: u32,
}

impl Size {
    pub fn groups(self) -> Vec<Group> {
        (0..self.groups).map(Group).collect()
    }

    pub fn namenodes(self) -> Vec<String> {
        self.groups().into_iter().flat_map(Group::namenodes).collect()
    }

    pub fn mount_names(self) -> Vec<String> {
        (1..=self.mounts).map(|number| format!("m{number}")).collect()
    }

    /// `dfs up --netns` supports only one group, so several groups run together in one private network namespace.
    pub fn needs_loopback(self) -> bool {
        self.groups > 1
    }
}

/// A restart would hide a leak, so the faults never end these processes, and only their growth can fail the run.
pub fn is_measured(name: &str) -> bool {
    ["nn1", "dn1", "m1", "m2", "s3", "hdfs"].contains(&name) || name.starts_with("nn1-g")
}

pub struct Bed {
    /// Declared before the cluster, so that they are dropped first.
    gateways: [(Server, ReservedPort); 2],
    pub cluster: Cluster,
    /// The working directory of commands.
    pub dir: PathBuf,
    pub size: Size,
    s3_key: S3Key,
    mounts_in_use: RwLock<()>,
}

impl Bed {
    pub fn start(program: &Path, dir: &Path, size: Size) -> Result<Bed> {
        // A build during the run must not change the program with which nodes restart.
        fs::copy(program, dir.join("dfs"))?;
        let topology = if size.needs_loopback() { format!("--groups={}", size.groups) } else { "--netns".to_owned() };
        let layout = Layout {
            // One more than a stripe needs, so that a lost member can be rebuilt.
            datanodes: 5,
            mounts: size.mount_names().iter().map(|name| dir.join(name)).collect(),
            mount_options: Vec::new(),
            extra: vec!["--quiet".to_owned(), topology],
            ..Layout::default()
        };
        let cluster = Cluster::up(&dir.join("dfs"), &dir.join("data"), layout).context("start the cluster")?;
        // With the default, deleted replicas would accumulate for an hour.
        cluster.configure_datanodes("trash_delay_s = 30\n")?;
        limit_block_caches(&cluster, &size.namenodes())?;
        for group in size.groups() {
            create_dir(&cluster, &group.dir(), group)?;
        }
        create_dir(&cluster, "buckets", Group(0))?;
        create_dir(&cluster, BUCKET, Group(size.groups - 1))?;
        cluster.run(["cluster", "key", "tenant", &format!("--subtree=/{BUCKET}")])?;
        let gateway = |name: &str, flags: &[&str]| -> Result<_> {
            let (port, mut command) = (ReservedPort::reserve()?, cluster.dfs(["gateway"]));
            command.args(flags).arg(port.addr.to_string());
            Ok((Server::start(&mut command, &cluster.dir().join(format!("{name}.log")), &[port.addr])?, port))
        };
        let gateways = [gateway("s3", &["--s3"])?, gateway("hdfs", &["--hdfs-superuser=hdfs", "--webhdfs"])?];
        let s3_key = S3Key::add(&cluster)?;
        Ok(Bed { gateways, cluster, dir: dir.to_owned(), size, s3_key, mounts_in_use: RwLock::new(()) })
    }

    pub fn nodes(&self) -> Vec<String> {
        [self.size.namenodes(), self.cluster.datanodes()].concat()
    }

    pub fn clients(&self) -> Vec<String> {
        self.size.mount_names().into_iter().chain(GATEWAYS.map(str::to_owned)).collect()
    }

    pub fn processes(&self) -> Vec<String> {
        [self.nodes(), self.clients()].concat()
    }

    /// For a mount, this is its worker.
    pub fn pid(&self, name: &str) -> Result<Pid> {
        match GATEWAYS.iter().position(|gateway| *gateway == name) {
            Some(index) => Ok(self.gateways[index].0.pid()),
            None => self.cluster.worker_pid(name),
        }
    }

    /// Keeps the faults from killing a mount, which would fail the caller's system calls.
    pub fn use_mounts(&self) -> RwLockReadGuard<'_, ()> {
        self.mounts_in_use.read().expect("the faults do not panic")
    }

    /// Waits for the running steps, and delays new ones.
    pub fn reserve_mounts(&self) -> RwLockWriteGuard<'_, ()> {
        self.mounts_in_use.write().expect("the faults do not panic")
    }

    /// A path on a random mount.
    pub fn path(&self, dice: &mut Dice, path: &str) -> PathBuf {
        dice.pick(self.cluster.mounts()).join(path)
    }

    /// Runs `dfs` with these space-separated arguments.
    pub fn dfs(&self, arguments: &str) -> Result<String> {
        self.run(self.cluster.dfs([]).args(arguments.split(' '))).with_context(|| format!("dfs {arguments}"))
    }

    /// Runs a command with a deadline. Its output must fit in a pipe.
    pub fn run(&self, command: &mut Command) -> Result<String> {
        self.run_within(command, DEADLINE)
    }

    pub fn run_within(&self, command: &mut Command, deadline: Duration) -> Result<String> {
        let output = output_within(command.current_dir(&self.dir).env("LC_ALL", "C"), deadline)?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "{}: {} {}", output.status, stderr.trim(), stdout.trim());
        Ok(stdout.into_owned())
    }

    pub fn s3(&self, key: &str) -> Command {
        self.s3_key.curl(&format!("http://{}/soak/{key}", self.gateways[0].1.addr))
    }

    pub fn webhdfs(&self, key: &str, operation: &str) -> Command {
        curl(&format!("http://{}/webhdfs/v1/{BUCKET}/{key}?user.name=hdfs&op={operation}", self.gateways[1].1.addr))
    }
}

fn limit_block_caches(cluster: &Cluster, namenodes: &[String]) -> Result<()> {
    for name in namenodes {
        let mut file = File::options().append(true).open(cluster.dir().join(name).join("namenode.toml"))?;
        writeln!(file, "\n[store]\ncache_bytes = {BLOCK_CACHE_BYTES}")?;
    }
    process::kill(cluster, namenodes)?.undo()?;
    cluster.wait_healthy(DEADLINE).map(drop)
}

/// Creates a directory that this group stores, and that every user can enter.
fn create_dir(cluster: &Cluster, path: &str, group: Group) -> Result<()> {
    let path = format!("/{path}");
    match group.0 {
        0 => cluster.run(["mkdir", "-p", &path])?,
        number => cluster.run(["junction", "add", &path, &format!("--group={number}")])?,
    };
    cluster.run(["chmod", "755", &path]).map(drop)
}

/// Incompressible bytes that depend only on the seed.
pub fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Between 1 and `max_bytes` random bytes. Three of four results are compressible.
pub fn content(dice: &mut Dice, max_bytes: u64) -> Vec<u8> {
    let len = dice.between(1, max_bytes) as usize;
    let mut bytes = random_bytes(dice.throw(), len);
    if !dice.one_in(4) {
        bytes.as_chunks_mut::<512>().0.iter_mut().for_each(|block| block.copy_within(..256, 256));
    }
    bytes
}

pub fn expect_bytes(found: &[u8], expected: &[u8]) -> Result<()> {
    if found != expected {
        let offset = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
        bail!("wrong data from offset {offset}: read {} bytes, expected {}", found.len(), expected.len());
    }
    Ok(())
}

pub fn expect_file(path: &Path, expected: &[u8]) -> Result<()> {
    let compare = || expect_bytes(&fs::read(path)?, expected);
    compare().with_context(|| format!("read {}", path.display()))
}

/// Requires an error whose text contains `reason`.
pub fn expect_refusal<T>(result: Result<T>, reason: &str) -> Result<()> {
    let Err(error) = result else { bail!("an operation succeeded, but should fail with `{reason}`") };
    ensure!(error.root_cause().to_string().contains(reason), "expected `{reason}`, but got: {error:#}");
    Ok(())
}

/// Replaces a file durably, by a rename.
pub fn save(path: &Path, bytes: &[u8]) -> Result<()> {
    let write = || {
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        sync_parent(path)
    };
    write().with_context(|| format!("save {}", path.display()))
}

/// Removes a file durably.
pub fn remove(path: &Path) -> Result<()> {
    fs::remove_file(path).with_context(|| format!("remove {}", path.display()))?;
    sync_parent(path)
}

pub fn sync_parent(path: &Path) -> Result<()> {
    Ok(File::open(path.parent().context("the path has no parent")?)?.sync_all()?)
}
