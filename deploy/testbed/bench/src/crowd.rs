//! The part `crowd` of `bench peers`: one program on each of many mounts, in the same directory or file.

pub mod cost;
pub mod table;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{FlockOperation, flock};

use self::cost::{Load, Role, System};
use super::everyday::{Mounts, visible};
use super::rows::patterned;
use super::user::as_user;

const RECORD: [u8; 100] = [b'x'; 100];
/// The jobs that each mount moves from one directory to the other and back.
const JOBS: u64 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lets the mounts store what they have buffered, so that the next workload does not pay for it.
const SETTLE: Duration = Duration::from_secs(2);
/// The time without a call before an idle cluster is measured.
const IDLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Work {
    Claim,
    Create,
    List,
    Mkdir,
    Own,
    Poll,
    Reopen,
    Lock,
    Append,
    Log,
    Foreign,
    Pass,
    Idle,
}

impl Work {
    pub fn name(self) -> &'static str {
        match self {
            Work::Claim => "claim jobs by rename",
            Work::Create => "create in one dir",
            Work::List => "create, list, remove",
            Work::Mkdir => "mkdir + rmdir in one dir",
            Work::Own => "create in own dirs",
            Work::Poll => "replace a polled file",
            Work::Reopen => "open + locked update",
            Work::Lock => "locked update",
            Work::Append => "append to an open file",
            Work::Log => "open, append, close",
            Work::Foreign => "claim jobs, not owner",
            Work::Pass => "pass a file on",
            Work::Idle => "idle, per second",
        }
    }
}

/// The costs are per operation. In the idle row, a second counts as one operation.
#[derive(Clone, Debug)]
pub struct Row {
    pub work: Work,
    pub mounts: usize,
    pub rate: f64,
    pub slowest: Duration,
    /// Requests to the leader, or to the master.
    pub requests: Option<f64>,
    pub fuse_calls: Option<f64>,
    pub loads: BTreeMap<Role, Load>,
}

/// One operation of a mount's program. It gets the number of the earlier ones.
type Operation<'a> = Box<dyn FnMut(u64) -> Result<()> + 'a>;

pub struct Crowd<'a> {
    pub mounts: &'a [PathBuf],
    pub duration: Duration,
    pub system: System<'a>,
}

impl Crowd<'_> {
    pub fn measure(&self, work: Work) -> Result<Row> {
        let top = Mounts { a: self.mounts[0].clone(), b: self.mounts[self.mounts.len() - 1].clone() };
        let name = format!("{work:?}-{}", self.mounts.len());
        let dirs: Vec<PathBuf> = self.mounts.iter().map(|mount| mount.join(&name)).collect();
        as_user(&top, || prepare(work, &dirs))?;
        if work == Work::Foreign {
            give_to_root(&dirs[0])?;
        }
        let processes = self.system.processes()?;
        std::thread::sleep(if work == Work::Idle { IDLE_AFTER } else { SETTLE });
        let before = self.counts(work)?;
        let ((count, elapsed, slowest), loads) = cost::during(&processes, || {
            let mut result = (self.duration.as_secs(), self.duration, Duration::ZERO);
            if work == Work::Idle {
                std::thread::sleep(self.duration);
            } else {
                as_user(&top, || self.run(work, &dirs).map(|measured| result = measured)).context(work.name())?;
            }
            Ok(result)
        })?;
        let (after, operations) = (self.counts(work)?, count.max(1) as f64);
        let [fuse_calls, requests] = [0, 1]
            .map(|kind: usize| after[kind].zip(before[kind]).map(|(after, before)| (after - before) / operations));
        let loads = loads.into_iter().map(|(role, load)| (role, load.per(operations))).collect();
        if !is_intact(work, &dirs[0], count)? {
            ensure!(!matches!(self.system, System::Dfs { .. }), "{}: updates were lost", work.name());
            eprintln!("  {}: UPDATES WERE LOST", work.name());
        }
        let rate = count as f64 / elapsed.as_secs_f64();
        let row = Row { work, mounts: dirs.len(), rate, slowest, requests, fuse_calls, loads };
        if work != Work::Idle {
            eprintln!("  {} mounts, {}: {rate:.0} /s, slowest {slowest:.0?}", row.mounts, work.name());
        }
        Ok(row)
    }

    /// Returns the operations of all mounts, the time until the last has ended, and the slowest one.
    fn run(&self, work: Work, dirs: &[PathBuf]) -> Result<(u64, Duration, Duration)> {
        let programs = if work == Work::Pass { 1 } else { dirs.len() };
        let (ready, duration) = (&Barrier::new(programs), self.duration);
        let program = move |mount: usize| {
            let operation = operation(work, mount, dirs);
            ready.wait();
            let (mut operation, start, mut count, mut slowest) = (operation?, Instant::now(), 0, Duration::ZERO);
            let is_polling = work == Work::Poll && mount > 0;
            while start.elapsed() < duration {
                let began = Instant::now();
                operation(count)?;
                (count, slowest) = (count + 1, slowest.max(began.elapsed()));
                if is_polling {
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
            anyhow::Ok((if is_polling { 0 } else { count }, start.elapsed(), slowest))
        };
        std::thread::scope(|scope| {
            let running: Vec<_> = (0..programs).map(|mount| scope.spawn(move || program(mount))).collect();
            running.into_iter().try_fold((0, Duration::ZERO, Duration::ZERO), |all, program| {
                let (count, elapsed, slowest) = program.join().expect("the workloads do not panic")?;
                Ok((all.0 + count, all.1.max(elapsed), all.2.max(slowest)))
            })
        })
    }

    /// The FUSE calls and the requests so far.
    fn counts(&self, work: Work) -> Result<[Option<f64>; 2]> {
        // Reading the counters of an idle mount would wake it. MooseFS counts its requests there too.
        Ok(match (work, self.system) {
            (Work::Idle, System::Dfs { .. }) => [None, self.system.requests()?],
            (Work::Idle, _) => [None, None],
            _ => [self.system.fuse_calls()?, self.system.requests()?],
        })
    }
}

/// The kernel also asks for a directory's ACL when it checks a caller who is not the owner.
fn give_to_root(top: &Path) -> Result<()> {
    for dir in [top.join("todo"), top.join("done"), top.to_owned()] {
        fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
        chown(&dir, Some(0), Some(0))?;
    }
    Ok(())
}

/// The first mount creates the directory and its contents.
fn prepare(work: Work, dirs: &[PathBuf]) -> Result<()> {
    let dir = &dirs[0];
    fs::create_dir(dir)?;
    match work {
        Work::Claim | Work::Foreign => {
            ["todo", "done"].into_iter().try_for_each(|name| fs::create_dir(dir.join(name)))?;
            for (mount, job) in (0..dirs.len()).flat_map(|mount| (0..JOBS).map(move |job| (mount, job))) {
                fs::write(dir.join(format!("todo/{mount}-{job}")), [])?;
            }
        }
        Work::Poll => fs::write(dir.join("file"), RECORD)?,
        Work::Reopen | Work::Lock => fs::write(dir.join("file"), [0; 8])?,
        Work::Append | Work::Log => fs::write(dir.join("file"), [])?,
        Work::Create | Work::List | Work::Mkdir | Work::Own | Work::Pass | Work::Idle => {}
    }
    fs::write(dir.join("ready"), [])?;
    dirs.iter().try_for_each(|dir| visible(&dir.join("ready")))
}

fn operation(work: Work, mount: usize, dirs: &[PathBuf]) -> Result<Operation<'_>> {
    let dir = dirs[mount].as_path();
    let own = move |n: u64| dir.join(format!("{mount}-{n}"));
    let open = move || File::options().read(true).write(true).open(dir.join("file"));
    let open_log = move || File::options().append(true).open(dir.join("file"));
    Ok(match work {
        Work::Claim | Work::Foreign => Box::new(move |n| {
            let (from, to) = if (n / JOBS).is_multiple_of(2) { ("todo", "done") } else { ("done", "todo") };
            let [from, to] = [from, to].map(|state| dir.join(format!("{state}/{mount}-{}", n % JOBS)));
            Ok(fs::rename(from, to)?)
        }),
        Work::Create => Box::new(move |n| Ok(fs::write(own(n), RECORD)?)),
        Work::List => Box::new(move |n| {
            fs::write(own(n), [])?;
            ensure!(
                fs::read_dir(dir)?.any(|entry| entry.is_ok_and(|entry| entry.path() == own(n))),
                "a name is missing"
            );
            Ok(fs::remove_file(own(n))?)
        }),
        Work::Mkdir => Box::new(move |n| Ok(fs::create_dir(own(n)).and_then(|()| fs::remove_dir(own(n)))?)),
        Work::Own => {
            fs::create_dir(own(0))?;
            Box::new(move |n| Ok(fs::write(own(0).join(n.to_string()), RECORD)?))
        }
        Work::Poll if mount == 0 => {
            Box::new(move |_| Ok(fs::write(own(0), RECORD).and_then(|()| fs::rename(own(0), dir.join("file")))?))
        }
        Work::Poll => Box::new(move |_| match fs::read(dir.join("file")) {
            // A file system that caches names can still lead to the replaced file.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => Ok(()),
            read => Ok(read.map(drop)?),
        }),
        Work::Reopen => Box::new(move |_| increment(&open()?)),
        Work::Lock => {
            let file = open()?;
            Box::new(move |_| increment(&file))
        }
        Work::Append => {
            let mut file = open_log()?;
            Box::new(move |_| Ok(file.write_all(&RECORD)?))
        }
        Work::Log => Box::new(move |_| Ok(open_log()?.write_all(&RECORD)?)),
        Work::Pass => {
            let (piece, pair) = (patterned(4096), Mounts { a: dirs[0].clone(), b: dirs[1].clone() });
            Box::new(move |n| pass_on(&pair, &piece, n))
        }
        Work::Idle => unreachable!("idle mounts run no program"),
    })
}

/// A writes a file and renames it, and B reads and removes it.
fn pass_on(dir: &Mounts, piece: &[u8], number: u64) -> Result<()> {
    let name = number.to_string();
    fs::write(dir.a.join("new"), piece)?;
    fs::rename(dir.a.join("new"), dir.a.join(&name))?;
    let read = match fs::read(dir.b.join(&name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            visible(&dir.b.join(&name))?;
            fs::read(dir.b.join(&name))?
        }
        read => read?,
    };
    ensure!(read == piece, "the published file differs");
    Ok(fs::remove_file(dir.b.join(&name))?)
}

fn increment(file: &File) -> Result<()> {
    let mut counter = [0; 8];
    flock(file, FlockOperation::LockExclusive)?;
    file.read_exact_at(&mut counter, 0)?;
    file.write_all_at(&(u64::from_le_bytes(counter) + 1).to_le_bytes(), 0)?;
    Ok(flock(file, FlockOperation::Unlock)?)
}

fn is_intact(work: Work, dir: &Path, count: u64) -> Result<bool> {
    Ok(match work {
        Work::Reopen | Work::Lock => fs::read(dir.join("file"))? == count.to_le_bytes(),
        Work::Append | Work::Log => fs::read(dir.join("file"))? == RECORD.repeat(count as usize),
        _ => true,
    })
}
