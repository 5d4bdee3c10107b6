//! Clients on several mounts read and write registers concurrently. A check afterwards verifies that the history is
//! linearizable.
//!
//! There are two kinds of register, for two guarantees of the mount. A *name* register is a symbolic link that a rename
//! replaces. Once a namespace operation has returned, every other mount sees it at its next lookup, so all mounts write
//! and read these. A *bytes* register is the content of a file: one mount writes, syncs and closes it, and the others
//! open and read it. The writing mount is guaranteed to see a write before it is acknowledged, so the file does not
//! behave as a register there.

pub mod history;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::dice::Dice;
use crate::verdict::{Invariant, Verdict};
use history::{Action, INITIAL, Operation};

/// The number is small, so that operations on one register overlap.
const NAMES: usize = 3;
const FILES_FOR_EACH_MOUNT: usize = 2;
const CLIENTS_FOR_EACH_MOUNT: usize = 4;

/// The pause after a failed call.
const ERROR_PAUSE: Duration = Duration::from_millis(20);

pub struct Registers {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Log>>,
}

/// One client's operations, each with its register.
#[derive(Default)]
struct Log {
    operations: Vec<(Register, Operation)>,
    errors: Vec<String>,
    outrun: u64,
    /// How long each acknowledged write took.
    writes: Vec<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Register {
    Name(usize),
    /// The register's number, and the mount that writes it.
    Bytes(usize, usize),
}

/// The operations of all clients.
#[derive(Default)]
pub struct RegistersReport {
    operations: Vec<(Register, Operation)>,
    /// Calls that failed.
    pub errors: Vec<String>,
    /// The number of reads of a name that failed with ESTALE, because the link was replaced between the kernel's lookup
    /// and its read, and again during the retry. They reveal no value, and are counted separately from errors:
    /// SEMANTICS.md allows this for a call that is delayed for more than a second.
    pub outrun: u64,
    /// The duration of each acknowledged write, in ascending order.
    pub writes: Vec<Duration>,
}

impl Registers {
    /// Starts clients on all `mounts`, which must belong to the same cluster. The registers are in `folder` on those
    /// mounts.
    pub fn start(mounts: &[PathBuf], folder: &str, seed: u64) -> Result<Registers> {
        let first = mounts.first().context("one mount at least")?.join(folder);
        fs::create_dir_all(&first)?;
        for register in all(mounts.len()) {
            match register {
                Register::Name(_) => symlink(INITIAL.to_string(), register.path(&first))?,
                Register::Bytes(..) => store(&register.path(&first), INITIAL)?,
            }
        }
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (epoch, values) = (Instant::now(), Arc::new(AtomicU64::new(INITIAL + 1)));
        let mut clients = Vec::new();
        for (mount, path) in mounts.iter().enumerate() {
            for number in 0..CLIENTS_FOR_EACH_MOUNT {
                let mut client = Client {
                    dir: path.join(folder),
                    mount,
                    mounts: mounts.len(),
                    // Only the first client of a mount writes its files, so that each file has one write at a time.
                    writes_files: number == 0,
                    // Writers soon block on a leader that cannot commit. This client checks that reads are not stale
                    // even then.
                    only_reads: number == CLIENTS_FOR_EACH_MOUNT - 1,
                    epoch,
                    values: values.clone(),
                    dice: Dice::apart(seed, &format!("client {mount} {number}")),
                    log: Log::default(),
                };
                let (stop, done) = (stop.clone(), done.clone());
                clients.push(std::thread::spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        client.operate();
                        done.fetch_add(1, Ordering::Relaxed);
                    }
                    client.log
                }));
            }
        }
        Ok(Registers { stop, done, clients })
    }

    /// Operations tried so far.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits until `operations` more operations have finished.
    pub fn go_on(&self, operations: u64, deadline: Duration) -> Result<()> {
        let goal = self.done() + operations;
        crate::fault::poll_until(deadline, "register operations go on", || Ok(self.done() >= goal))
    }

    pub fn finish(mut self) -> Result<RegistersReport> {
        self.stop.store(true, Ordering::Relaxed);
        let mut report = RegistersReport::default();
        for client in std::mem::take(&mut self.clients) {
            let log = client.join().map_err(|_| anyhow!("a client of the registers panicked"))?;
            report.operations.extend(log.operations);
            report.errors.extend(log.errors);
            report.outrun += log.outrun;
            report.writes.extend(log.writes);
        }
        report.writes.sort_unstable();
        Ok(report)
    }
}

impl Drop for Registers {
    /// The threads exit after their current call.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Checks that the history of each register is linearizable.
pub fn judge<R: Copy + Ord + std::fmt::Debug>(operations: &[(R, Operation)], verdict: &mut Verdict) {
    let mut registers: Vec<R> = operations.iter().map(|(register, _)| *register).collect();
    registers.sort_unstable();
    registers.dedup();
    for register in registers {
        let of_register = operations.iter().filter(|(of, _)| *of == register);
        let history: Vec<Operation> = of_register.map(|(_, operation)| *operation).collect();
        verdict.fine(Invariant::Linearizable, history.len() as u64);
        if let Err(why) = history::check(&history) {
            verdict.broken(Invariant::Linearizable, format!("register {register:?}: {why}"));
        }
    }
}

impl RegistersReport {
    pub fn check(&self, verdict: &mut Verdict) {
        judge(&self.operations, verdict);
    }

    /// Operations that are known to have happened.
    pub fn operations(&self) -> usize {
        self.operations.iter().filter(|(_, operation)| operation.end.is_some()).count()
    }
}

impl Register {
    fn path(self, dir: &Path) -> PathBuf {
        match self {
            Register::Name(number) => dir.join(format!("name{number}")),
            Register::Bytes(number, mount) => dir.join(format!("bytes{number}-of-mount{mount}")),
        }
    }
}

fn all(mounts: usize) -> Vec<Register> {
    let files = (0..mounts).flat_map(|mount| (0..FILES_FOR_EACH_MOUNT).map(move |n| Register::Bytes(n, mount)));
    (0..NAMES).map(Register::Name).chain(files).collect()
}

struct Client {
    dir: PathBuf,
    mount: usize,
    mounts: usize,
    writes_files: bool,
    only_reads: bool,
    epoch: Instant,
    /// The next unused value.
    values: Arc<AtomicU64>,
    dice: Dice,
    log: Log,
}

impl Client {
    fn operate(&mut self) {
        let register = *self.dice.pick(&all(self.mounts));
        match register {
            Register::Bytes(_, mount) if mount == self.mount => {
                if self.writes_files {
                    self.write(register);
                }
            }
            Register::Bytes(..) => self.read(register),
            Register::Name(_) if !self.only_reads && self.dice.one_in(3) => self.write(register),
            Register::Name(_) => self.read(register),
        }
    }

    fn write(&mut self, register: Register) {
        let value = self.values.fetch_add(1, Ordering::Relaxed);
        let (path, begin) = (register.path(&self.dir), self.now());
        let outcome = match register {
            Register::Bytes(..) => store(&path, value).map_err(|error| ("write", error)),
            Register::Name(_) => self.replace_link(&path, value),
        };
        let end = match outcome {
            Ok(()) => Some(self.now()),
            Err((what, error)) => {
                self.failed(what, &path, &error);
                None
            }
        };
        self.log.writes.extend(end.map(|end| Duration::from_nanos(end - begin)));
        self.log.operations.push((register, Operation { action: Action::Write(value), begin, end }));
    }

    fn replace_link(&self, path: &Path, value: u64) -> Result<(), (&'static str, io::Error)> {
        let new = self.dir.join(format!(".{value}.new"));
        symlink(value.to_string(), &new).map_err(|error| ("make a new link for", error))?;
        fs::rename(&new, path).map_err(|error| ("rename a new link to", error))
    }

    fn read(&mut self, register: Register) {
        let (path, begin) = (register.path(&self.dir), self.now());
        let seen = match register {
            Register::Bytes(..) => load(&path),
            Register::Name(_) => fs::read_link(&path).and_then(|target| number(&target.to_string_lossy())),
        };
        match seen {
            Ok(value) => {
                let end = Some(self.now());
                self.log.operations.push((register, Operation { action: Action::Read(value), begin, end }));
            }
            Err(error) if matches!(register, Register::Name(_)) && is_stale(&error) => self.log.outrun += 1,
            Err(error) => self.failed("read", &path, &error),
        }
    }

    fn failed(&mut self, what: &str, path: &Path, error: &io::Error) {
        let at = Duration::from_nanos(self.now());
        self.log.errors.push(format!("{what} {} after {at:.1?}: {error}", path.display()));
        std::thread::park_timeout(ERROR_PAUSE);
    }

    fn now(&self) -> history::Nanos {
        // The type holds 500 years of nanoseconds.
        self.epoch.elapsed().as_nanos() as history::Nanos
    }
}

/// Every value has this many digits, so that a write replaces the whole previous value.
const DIGITS: usize = 20;

fn store(path: &Path, value: u64) -> io::Result<()> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
    file.write_all_at(format!("{value:0DIGITS$}").as_bytes(), 0)?;
    file.sync_all()
    // The file is closed here, before the write counts as complete. Dropping it reports no error, but the data is
    // already synced.
}

fn load(path: &Path) -> io::Result<u64> {
    let mut bytes = [0; DIGITS];
    File::open(path)?.read_exact_at(&mut bytes, 0)?;
    number(&String::from_utf8_lossy(&bytes))
}

fn is_stale(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::STALE.raw_os_error())
}

fn number(text: &str) -> io::Result<u64> {
    text.parse().map_err(|_| io::Error::other(format!("holds `{text}`, which no client wrote")))
}
