//! The part `crowd` of `bench peers`: one program on each of many mounts, in the same directory or file.

pub mod table;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::Cluster;

use super::everyday::{Mounts, visible};
use super::shared::increment;
use super::user::as_user;

const RECORD: [u8; 100] = [b'x'; 100];
/// The jobs that each mount moves from one directory to the other and back.
const JOBS: u64 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lets the mounts store what they have buffered, so that the next workload does not pay for it.
const SETTLE: Duration = Duration::from_secs(2);

const REQUESTS_METRIC: &str = "dfs_namenode_request_duration_seconds_count{";
/// Datanodes send these.
const BACKGROUND_REQUESTS: [&str; 2] = ["\"heartbeat\"", "\"datanode_report\""];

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
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub work: Work,
    pub mounts: usize,
    pub rate: f64,
    pub slowest: Duration,
    /// Requests to the leader per operation. Only dfs has this figure.
    pub requests: Option<f64>,
}

/// One operation of a mount's program. It gets the number of the earlier ones.
type Operation<'a> = Box<dyn FnMut(u64) -> Result<()> + 'a>;

pub struct Crowd<'a> {
    pub mounts: &'a [PathBuf],
    pub duration: Duration,
    pub cluster: Option<&'a Cluster>,
}

impl Crowd<'_> {
    pub fn measure(&self, work: Work) -> Result<Row> {
        let top = Mounts { a: self.mounts[0].clone(), b: self.mounts[self.mounts.len() - 1].clone() };
        let name = format!("{work:?}-{}", self.mounts.len());
        let dirs: Vec<PathBuf> = self.mounts.iter().map(|mount| mount.join(&name)).collect();
        as_user(&top, || prepare(work, &dirs))?;
        std::thread::sleep(SETTLE);
        let (before, mut result) = (self.requests()?, (0, Duration::ZERO, Duration::ZERO));
        as_user(&top, || self.run(work, &dirs).map(|measured| result = measured)).context(work.name())?;
        let (count, elapsed, slowest) = result;
        let requests = self.requests()?.zip(before).map(|(after, before)| (after - before) / count.max(1) as f64);
        if !is_intact(work, &dirs[0], count)? {
            ensure!(self.cluster.is_none(), "{}: updates were lost", work.name());
            eprintln!("  {}: UPDATES WERE LOST", work.name());
        }
        let row = Row { work, mounts: dirs.len(), rate: count as f64 / elapsed.as_secs_f64(), slowest, requests };
        eprintln!("  {} mounts, {}: {:.0} /s, slowest {slowest:.0?}", row.mounts, work.name(), row.rate);
        Ok(row)
    }

    /// Returns the operations of all mounts, the time until the last has ended, and the slowest one.
    fn run(&self, work: Work, dirs: &[PathBuf]) -> Result<(u64, Duration, Duration)> {
        let (ready, duration) = (&Barrier::new(dirs.len()), self.duration);
        let program = move |mount: usize, dir: &Path| {
            let operation = operation(work, mount, dir);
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
            let running: Vec<_> =
                dirs.iter().enumerate().map(|(mount, dir)| scope.spawn(move || program(mount, dir))).collect();
            running.into_iter().try_fold((0, Duration::ZERO, Duration::ZERO), |all, program| {
                let (count, elapsed, slowest) = program.join().expect("the workloads do not panic")?;
                Ok((all.0 + count, all.1.max(elapsed), all.2.max(slowest)))
            })
        })
    }

    /// The requests of clients that the namenodes have answered.
    fn requests(&self) -> Result<Option<f64>> {
        let Some(cluster) = self.cluster else { return Ok(None) };
        let mut sum = 0.0;
        for namenode in cluster.namenodes() {
            let page = xtask::server::metrics_inside(cluster, &namenode)?;
            let series = page.lines().filter_map(|line| line.strip_prefix(REQUESTS_METRIC)?.rsplit_once(' '));
            for (_, count) in series.filter(|(labels, _)| !BACKGROUND_REQUESTS.iter().any(|kind| labels.contains(kind)))
            {
                sum += count.parse::<f64>()?;
            }
        }
        Ok(Some(sum))
    }
}

/// The first mount creates the directory and its contents.
fn prepare(work: Work, dirs: &[PathBuf]) -> Result<()> {
    let dir = &dirs[0];
    fs::create_dir(dir)?;
    match work {
        Work::Claim => {
            ["todo", "done"].into_iter().try_for_each(|name| fs::create_dir(dir.join(name)))?;
            for (mount, job) in (0..dirs.len()).flat_map(|mount| (0..JOBS).map(move |job| (mount, job))) {
                fs::write(dir.join(format!("todo/{mount}-{job}")), [])?;
            }
        }
        Work::Poll => fs::write(dir.join("file"), RECORD)?,
        Work::Reopen | Work::Lock => fs::write(dir.join("file"), [0; 8])?,
        Work::Append | Work::Log => fs::write(dir.join("file"), [])?,
        Work::Create | Work::List | Work::Mkdir | Work::Own => {}
    }
    fs::write(dir.join("ready"), [])?;
    dirs.iter().try_for_each(|dir| visible(&dir.join("ready")))
}

fn operation(work: Work, mount: usize, dir: &Path) -> Result<Operation<'_>> {
    let own = move |n: u64| dir.join(format!("{mount}-{n}"));
    let open = move || File::options().read(true).write(true).open(dir.join("file"));
    let open_log = move || File::options().append(true).open(dir.join("file"));
    Ok(match work {
        Work::Claim => Box::new(move |n| {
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
    })
}

fn is_intact(work: Work, dir: &Path, count: u64) -> Result<bool> {
    Ok(match work {
        Work::Reopen | Work::Lock => fs::read(dir.join("file"))? == count.to_le_bytes(),
        Work::Append | Work::Log => fs::read(dir.join("file"))? == RECORD.repeat(count as usize),
        _ => true,
    })
}
