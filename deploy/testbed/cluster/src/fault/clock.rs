//! Clock faults: a node's wall clock jumps or runs at another rate, or its monotonic clocks are offset from those of
//! the other nodes.
//!
//! The kernel has one wall clock for all processes. libfaketime, preloaded into one process, adds an offset to the time
//! that the process sees, and reads that offset from a file at every call. It does not affect code that bypasses the C
//! library, as leases do through rustix. So libfaketime leaves the monotonic clocks alone here. A time namespace shifts
//! them instead, which the kernel itself applies to every call.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Fault, poll_until, tool};
use crate::local::Cluster;

/// The paths of Debian's multithreaded libfaketime, by architecture.
pub const LIBRARIES: [&str; 2] =
    ["/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1", "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"];

/// How long a new process may take to load its libraries.
const LOADED_DEADLINE: Duration = Duration::from_secs(20);

/// Killed processes leave libfaketime's shared memory behind. Drop this after they have ended, to remove the shared
/// memory that has appeared since it was created.
pub struct Leftovers(BTreeSet<PathBuf>);

impl Leftovers {
    pub fn watch() -> Leftovers {
        Leftovers(shared_memory())
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        for path in shared_memory().difference(&self.0) {
            // Its process may have removed it a moment ago.
            let _ = fs::remove_file(path);
        }
    }
}

/// Segments and semaphores with which libfaketime shares a start time among processes.
fn shared_memory() -> BTreeSet<PathBuf> {
    let entries = fs::read_dir("/dev/shm").into_iter().flatten().flatten();
    let ours = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains("faketime_"));
    entries.map(|entry| entry.path()).filter(ours).collect()
}

/// Compiles the library that lets a program with jemalloc run under libfaketime. Its source says why it is needed.
fn build_shim(dir: &Path) -> Result<PathBuf> {
    let (source, library) = (dir.join("jemalloc_shim.c"), dir.join("jemalloc_shim.so"));
    fs::write(&source, include_str!("jemalloc_shim.c")).with_context(|| source.display().to_string())?;
    tool(
        Command::new("cc").args(["-std=c23", "-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(&source).arg("-ldl"),
    )?;
    Ok(library)
}

/// The value of `LD_PRELOAD` for a process with a false clock.
pub fn preload(dir: &Path) -> Result<String> {
    let library = LIBRARIES
        .into_iter()
        .find(|path| Path::new(path).exists())
        .context("libfaketime is missing: apt-get install faketime")?;
    Ok(format!("{}:{library}", build_shim(dir)?.display()))
}

/// Nodes and mounts whose wall clocks can be set.
pub struct Clocks {
    /// The value of `LD_PRELOAD`.
    preload: String,
    /// The offset file of each process.
    offsets: BTreeMap<String, PathBuf>,
}

impl Clocks {
    /// Restarts these processes, each with a settable clock that starts at the true time. The offset files are kept in
    /// `dir`.
    pub fn install(cluster: &Cluster, names: &[String], dir: &Path) -> Result<Clocks> {
        let offsets = names.iter().map(|name| (name.clone(), dir.join(format!("{name}.clock")))).collect();
        let clocks = Clocks { preload: preload(dir)?, offsets };
        names.iter().try_for_each(|name| cluster.kill(name))?;
        for name in names {
            clocks.set(name, 0)?;
            clocks.start(cluster, name, &[])?;
        }
        Ok(clocks)
    }

    /// Makes the wall clock of a process jump by `seconds`. Undoing the fault makes it jump back.
    pub fn jump(&self, name: &str, seconds: i64) -> Result<Fault<'_>> {
        self.set(name, seconds)?;
        let back = name.to_owned();
        Ok(Fault::new(format!("clock of {name} {seconds:+} s"), move || self.set(&back, 0)))
    }

    /// Kills a process and restarts it with its monotonic clocks ahead by `seconds`. Undoing the fault kills it again
    /// and restarts it with the normal clocks.
    pub fn start_ahead<'a>(&'a self, cluster: &'a Cluster, name: &str, seconds: u64) -> Result<Fault<'a>> {
        cluster.kill(name)?;
        let seconds = seconds.to_string();
        let back = name.to_owned();
        let fault = Fault::new(format!("monotonic clocks of {name} {seconds} s ahead"), move || {
            cluster.kill(&back)?;
            self.start(cluster, &back, &[])
        });
        self.start(cluster, name, &["unshare", "--time", "--monotonic", &seconds, "--boottime", &seconds])?;
        Ok(fault)
    }

    /// Kills a process and restarts it with a wall clock that starts at the true time and runs at `percent` of the true
    /// rate. Undoing the fault kills it again and restarts it with the true time.
    pub fn start_at_rate<'a>(&'a self, cluster: &'a Cluster, name: &str, percent: u64) -> Result<Fault<'a>> {
        cluster.kill(name)?;
        let back = name.to_owned();
        // Once libfaketime has read a rate it keeps it for as long as the process lives.
        let fault = Fault::new(format!("clock of {name} at {percent} %"), move || {
            cluster.kill(&back)?;
            self.set(&back, 0)?;
            self.start(cluster, &back, &[])
        });
        self.write(name, &format!("+0 x{}.{:02}\n", percent / 100, percent % 100))?;
        self.start(cluster, name, &[])?;
        Ok(fault)
    }

    fn file(&self, name: &str) -> Result<&Path> {
        Ok(self.offsets.get(name).with_context(|| format!("the clock of {name} cannot be set"))?)
    }

    fn set(&self, name: &str, seconds: i64) -> Result<()> {
        self.write(name, &format!("{seconds:+}\n"))
    }

    /// Writes a temporary file and renames it, because a partly written offset would read as a different one.
    fn write(&self, name: &str, text: &str) -> Result<()> {
        let file = self.file(name)?;
        let new = file.with_extension("new");
        fs::write(&new, text).and_then(|()| fs::rename(&new, file))?;
        Ok(())
    }

    /// Runs the start script under the command `prefix` with the library preloaded, and waits until the process has
    /// loaded it.
    fn start(&self, cluster: &Cluster, name: &str, prefix: &[&str]) -> Result<()> {
        let script = cluster.dir().join(format!("{name}.start"));
        let mut command = match prefix {
            [] => Command::new(&script),
            [program, args @ ..] => {
                let mut command = Command::new(program);
                command.args(args).arg(&script);
                command
            }
        };
        command.env("LD_PRELOAD", &self.preload).env("FAKETIME_TIMESTAMP_FILE", self.file(name)?);
        command.env("FAKETIME_NO_CACHE", "1").env("DONT_FAKE_MONOTONIC", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        tool(&mut command)?;
        let loaded = || {
            let maps = fs::read_to_string(format!("/proc/{}/maps", cluster.pid(name)?.as_raw_nonzero()));
            ensure!(maps.is_ok() || cluster.is_running(name), "{name} has ended: {}", cluster.log_tail(name, 5));
            Ok(maps.is_ok_and(|maps| maps.contains("libfaketime")))
        };
        poll_until(LOADED_DEADLINE, &format!("{name} loads libfaketime"), loaded)
    }
}
