//! `cargo xtask bench peers`: the same work on dfs, on other file systems and on the disk below them, in turn.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{ValueEnum, value_parser};
use dfs_cluster::{Cluster, DIRSYNC, Layout, fault};
use serde_json::json;

use super::crowd::cost::{MOUNT_METRICS, System};
use super::crowd::{self, Crowd, Work};
use super::everyday::Mounts;
use super::moosefs::{MooseFs, Setup};
use super::rows::{Part, Rows, Sizes, SourceTree, Storing, drop_caches, write_random};
use super::servers::Servers;
use super::table::{self, Results};
use super::training::with_small_caches;
use super::{Place, cephfs, compactions, glusterfs, paired, seaweedfs};
use crate::demo::Input;
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Number of rounds; each workload reports its median
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Do not measure these sides
    #[arg(long, value_name = "SIDES", value_delimiter = ',')]
    skip: Vec<Side>,
    /// Measure these sides in the first round only, to save time
    #[arg(long, value_name = "SIDES", value_delimiter = ',')]
    once: Vec<Side>,
    /// Measure this baseline dfs binary in place of the -o dirsync mount, for a before/after comparison
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Measure only dfs and the baseline, which both keep running and take turns at each part
    #[arg(long, requires = "before", conflicts_with_all = ["skip", "once", "weed", "synced"])]
    paired: bool,
    /// The program of SeaweedFS [default: `weed` on PATH, if there is one]
    #[arg(long, value_name = "FILE")]
    weed: Option<PathBuf>,
    /// Run only these groups of workloads
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    only: Vec<Part>,
    /// Numbers of mounts in the part `crowd`
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', default_value = "2,8,32", value_parser = value_parser!(u8).range(2..=64))]
    crowds: Vec<u8>,
    /// Run only these workloads of the part `crowd`
    #[arg(long, value_name = "WORKLOADS", value_delimiter = ',')]
    crowd_work: Vec<Work>,
    /// Size of the sequential file, in MiB; the image has a quarter of it
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(4..=1 << 20))]
    large_mib: u64,
    /// Number of small files; the existing directory gets half as many
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u64).range(8..))]
    files: u64,
    /// Number of files in the source tree
    #[arg(long, default_value_t = 2900, value_parser = value_parser!(u16).range(1..))]
    tree_files: u16,
    /// Duration of the synced writes; the part `crowd` takes twice as long
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run all processes in one network namespace, instead of each in its own on a bridge; this leaves out GlusterFS
    #[arg(long)]
    local: bool,
    /// MTU in bytes; use 9000 for jumbo frames
    #[arg(long, value_name = "BYTES", default_value_t = MTU, conflicts_with = "local")]
    mtu: u32,
    /// Make MooseFS sync as often as it can: the master after each change, chunk servers when they close a chunk
    #[arg(long)]
    synced: bool,
    /// Also write the results of every round to this file as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// A file system that is measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Side {
    #[value(skip)]
    Dfs,
    #[value(skip)]
    Before,
    Dirsync,
    Moosefs,
    // MooseFS with a synced log and without caches of attributes and names. Only the part `crowd` measures it.
    Strict,
    Cephfs,
    Seaweedfs,
    // Only the parts `large` and `copy` measure it.
    Glusterfs,
    #[value(skip)]
    Disk,
}

impl Side {
    pub fn is_peer(self) -> bool {
        matches!(self, Side::Moosefs | Side::Strict | Side::Cephfs | Side::Seaweedfs | Side::Glusterfs)
    }

    /// Whether the side runs this part on its two mounts.
    fn runs(self, part: Part) -> bool {
        match part {
            Part::Large | Part::Copy => true,
            Part::Crowd => false,
            Part::Defragment => matches!(self, Side::Dfs | Side::Before | Side::Dirsync),
            _ => self != Side::Glusterfs,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Side::Dfs => "dfs",
            Side::Before => "before",
            Side::Dirsync => DIRSYNC,
            Side::Moosefs => "moosefs",
            Side::Strict => "strict",
            Side::Cephfs => "cephfs",
            Side::Seaweedfs => "seaweedfs",
            Side::Glusterfs => "glusterfs",
            Side::Disk => "disk",
        }
    }
}

/// The peers that are installed from Debian's packages, and so need no path of a program.
const PACKAGED: [Side; 2] = [Side::Moosefs, Side::Cephfs];

/// The MTU of an ordinary network.
pub(super) const MTU: u32 = 1500;

struct Comparison<'a> {
    options: &'a Options,
    dir: PathBuf,
    sizes: Sizes,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root: for network namespaces and cold caches");
    let is_excluded = |part| options.paired && paired::EXCLUDED.contains(part);
    ensure!(
        !options.only.iter().any(is_excluded),
        "--paired cannot measure the parts `defragment`, `uncached` and `crowd`"
    );
    prerequisites::install()?;
    prerequisites::install_peers()?;
    if options.measures(Side::Cephfs) {
        prerequisites::install_cephfs()?;
    }
    if options.measures(Side::Glusterfs) && !options.parts(Side::Glusterfs).is_empty() {
        prerequisites::install_glusterfs()?;
    }
    let resolve = |path: &Option<PathBuf>| path.as_deref().map(|path| crate::run::program(Some(path))).transpose();
    let (before, weed) = (resolve(&options.before)?, resolve(&options.weed)?.or_else(seaweedfs::find));
    if weed.is_none() && options.measures(Side::Seaweedfs) {
        eprintln!("leaving out SeaweedFS: put `weed` on PATH, or name it with --weed");
    }
    let (program, dir) = options.place.take()?;
    let comparison = Comparison { options, sizes: sizes(options, &dir)?, dir };
    let mut results = Results::new();
    if options.only != [Part::Crowd] {
        results = match &before {
            Some(before) if options.paired => comparison.paired(&program, before)?,
            _ => comparison.one_at_a_time(program.clone(), before.clone(), weed)?,
        };
        print(options, &results);
    }
    if options.wants(Part::Crowd) && !options.paired {
        let crowds = comparison.crowds(&program, before.as_deref())?;
        println!(
            "\none program on each mount, on one machine of {} cores; median of {} rounds",
            cores(),
            options.rounds
        );
        println!("rate: operations a second; requests: to the leader of dfs, per operation");
        print!("{}", crowd::table::render(&crowds));
        println!("\ncost per operation; in MooseFS, the leader is the master");
        print!("{}", crowd::table::render_costs(&crowds));
        options.save.iter().try_for_each(|file| save(file, options, &results, &crowds))?;
    }
    Ok(fs::remove_dir_all(&comparison.dir)?)
}

impl Options {
    fn measures(&self, side: Side) -> bool {
        let is_impossible = self.local && side == Side::Glusterfs;
        !(self.paired || is_impossible || self.skip.contains(&side))
    }

    fn parts(&self, side: Side) -> Vec<Part> {
        Part::value_variants().iter().copied().filter(|part| self.wants(*part) && side.runs(*part)).collect()
    }

    fn is_due(&self, side: Side, round: u64) -> bool {
        round == 1 || !self.once.contains(&side)
    }

    fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

/// Also prepares the inputs that the selected workloads need, below `dir`.
fn sizes(options: &Options, dir: &Path) -> Result<Sizes> {
    let tree = || {
        let input = Input::collect(&dir.join("input"), options.tree_files.into(), 1)?;
        SourceTree::of(&input.tree_root, input.tree.files.len() as u64)
    };
    let (large_bytes, path) = (options.large_mib << 20, dir.join("large"));
    Ok(Sizes {
        large_bytes,
        large_file: options
            .wants(Part::Copy)
            .then(|| write_random(&path, large_bytes, 0).map(|()| path))
            .transpose()?,
        files: options.files,
        duration: Duration::from_secs(options.seconds),
        tree: options.wants(Part::Trees).then(tree).transpose()?,
        storing: if options.paired { Storing::SyncMount } else { Storing::Wait },
    })
}

impl Comparison<'_> {
    fn one_at_a_time(&self, program: PathBuf, before: Option<PathBuf>, weed: Option<PathBuf>) -> Result<Results> {
        let options = self.options;
        let second = before.map_or((Side::Dirsync, program.clone()), |before| (Side::Before, before));
        let mut sides = vec![(Side::Dfs, program), second];
        sides.extend(PACKAGED.map(|peer| (peer, PathBuf::new())));
        sides.extend(weed.map(|weed| (Side::Seaweedfs, weed)));
        sides.extend([Side::Glusterfs, Side::Disk].map(|side| (side, PathBuf::new())));
        sides.retain(|(side, _)| options.measures(*side) && !options.parts(*side).is_empty());
        let mut results = Results::new();
        for round in 1..=options.rounds {
            // Run each side alone, because an idle cluster beside it would take processor time.
            for (side, program) in sides.iter().filter(|(side, _)| options.is_due(*side, round)) {
                eprintln!("round {round} of {}: {}", options.rounds, side.name());
                results.entry(*side).or_default().push(self.start_and_measure(*side, program, round)?);
            }
            // Vary the order, so that no side always follows the same other side.
            if let [first, second, ..] = &mut sides[..] {
                std::mem::swap(first, second);
            }
            // Save after each round, because a comparison takes long and may be interrupted.
            if let Some(file) = &options.save {
                save(file, options, &results, &Default::default())?;
            }
        }
        Ok(results)
    }

    fn paired(&self, program: &Path, before: &Path) -> Result<Results> {
        let (options, sides) = (self.options, [Side::Dfs, Side::Before]);
        let start =
            |side: Side, program| self.start_dfs(program, &self.dir.join(side.name()), &self.mounts(side), None);
        let clusters = [start(Side::Dfs, program)?, start(Side::Before, before)?];
        let mounts = sides.map(|side| self.mounts(side)).map(|[a, b]| Mounts { a, b });
        let mut parts = Part::value_variants().to_vec();
        parts.retain(|part| options.wants(*part) && !paired::EXCLUDED.contains(part));
        let mut results = Results::new();
        for round in 1..=options.rounds {
            eprintln!("round {round} of {}", options.rounds);
            for (side, rows) in sides.into_iter().zip(paired::round(round, &clusters, &mounts, &parts, &self.sizes)?) {
                results.entry(side).or_default().push(rows);
            }
            if let Some(file) = &options.save {
                save(file, options, &results, &Default::default())?;
            }
        }
        for cluster in clusters {
            cluster.down()?;
        }
        Ok(results)
    }

    /// Each number of mounts gets a new cluster, and the sides follow each other directly.
    fn crowds(&self, program: &Path, before: Option<&Path>) -> Result<crowd::table::Results> {
        let (options, mut results) = (self.options, crowd::table::Results::new());
        let mut sides = vec![(Side::Dfs, program)];
        sides.extend(before.map(|before| (Side::Before, before)));
        sides.extend([Side::Strict].into_iter().chain(PACKAGED).map(|peer| (peer, Path::new(""))));
        // In one network namespace, the mounts would compete for the port.
        let metrics = (!options.local).then(|| format!("http={MOUNT_METRICS}"));
        sides.retain(|(side, _)| !options.skip.contains(side));
        let works = if options.crowd_work.is_empty() { Work::value_variants() } else { &options.crowd_work };
        for (round, count) in
            (1..=options.rounds).flat_map(|round| options.crowds.iter().map(move |count| (round, *count)))
        {
            for (side, program) in sides.iter().filter(|(side, _)| options.is_due(*side, round)) {
                eprintln!("round {round} of {}: {}", options.rounds, side.name());
                let home = self.dir.join(format!("{}-crowd", side.name()));
                let mounts: Vec<_> =
                    (1..=count).map(|mount| self.dir.join(format!("{}-m{mount}", side.name()))).collect();
                let peer = side.is_peer().then(|| self.start_peer(*side, program, &home, &mounts)).transpose()?;
                let cluster =
                    peer.is_none().then(|| self.start_dfs(program, &home, &mounts, metrics.as_deref())).transpose()?;
                let system = match (&cluster, &peer) {
                    (Some(cluster), _) => System::Dfs { cluster, has_mount_metrics: metrics.is_some() },
                    (_, Some(servers)) if matches!(side, Side::Moosefs | Side::Strict) => System::MooseFs(servers),
                    _ => System::Other,
                };
                let crowd = Crowd { mounts: &mounts, duration: 2 * self.sizes.duration, system };
                for work in works {
                    match crowd.measure(*work) {
                        Err(error) if *side != Side::Dfs => eprintln!("  failed: {error:#}"),
                        row => results.entry(*side).or_default().push(row?),
                    }
                }
                drop(peer);
                cluster.map(|cluster| cluster.down()).transpose()?;
                fs::remove_dir_all(&home)?;
            }
        }
        Ok(results)
    }

    fn mounts(&self, side: Side) -> [PathBuf; 2] {
        ["a", "b"].map(|mount| self.dir.join(format!("{}-{mount}", side.name())))
    }

    fn start_and_measure(&self, side: Side, program: &Path, round: u64) -> Result<Rows> {
        let home = self.dir.join(format!("{}-{round}", side.name()));
        let mounts = self.mounts(side);
        drop_caches();
        let rows = match side {
            Side::Dfs | Side::Before | Side::Dirsync => {
                let cluster = self.start_dfs(program, &home, &mounts, (side == Side::Dirsync).then_some(DIRSYNC))?;
                let rows = self.measure(side, Some(&cluster), mounts)?;
                cluster.down()?;
                rows
            }
            Side::Moosefs | Side::Strict | Side::Cephfs | Side::Seaweedfs | Side::Glusterfs => {
                let _servers = self.start_peer(side, program, &home, &mounts)?;
                self.measure(side, None, mounts)?
            }
            Side::Disk => {
                fs::create_dir(&home)?;
                self.measure(side, None, [home.clone(), home.clone()])?
            }
        };
        fs::remove_dir_all(&home)?;
        Ok(rows)
    }

    fn measure(&self, side: Side, cluster: Option<&Cluster>, [a, b]: [PathBuf; 2]) -> Result<Rows> {
        let (mut rows, mounts) = (Rows::default(), Mounts { a, b });
        for part in self.options.parts(side) {
            cluster.filter(|_| !rows.0.is_empty()).map(compactions::wait).transpose()?;
            let mut measure = || rows.measure(part, cluster, &mounts, &self.sizes);
            let measured = match (part, cluster) {
                (Part::Uncached, Some(cluster)) => with_small_caches(cluster, self.sizes.samples() / 8, measure),
                (Part::Defragment, Some(cluster)) => rows.defragment(cluster, &mounts, self.sizes.large_bytes),
                _ => measure(),
            };
            match measured {
                Err(error) if side.is_peer() => eprintln!("  failed: {error:#}"),
                measured => measured?,
            }
        }
        Ok(rows)
    }

    fn start_peer(&self, peer: Side, program: &Path, home: &Path, mounts: &[PathBuf]) -> Result<Servers> {
        let apart = (!self.options.local).then_some(self.options.mtu);
        let servers = match peer {
            Side::Moosefs | Side::Strict => {
                let setup =
                    Setup { chunk_servers: 3, apart, synced: self.options.synced, strict: peer == Side::Strict };
                MooseFs::start(home, mounts, setup).map(|moosefs| moosefs.servers)
            }
            Side::Cephfs => cephfs::start(home, mounts, apart),
            Side::Seaweedfs => seaweedfs::start(program, home, mounts, apart),
            Side::Glusterfs => glusterfs::start(home, mounts, self.options.mtu),
            Side::Dfs | Side::Before | Side::Dirsync | Side::Disk => unreachable!("{peer:?} is not a peer"),
        };
        servers.with_context(|| format!("start {}", peer.name()))
    }

    fn start_dfs(&self, program: &Path, home: &Path, mounts: &[PathBuf], option: Option<&str>) -> Result<Cluster> {
        let layout = Layout {
            datanodes: 3,
            mounts: mounts.to_vec(),
            mount_options: option.into_iter().map(str::to_owned).collect(),
            extra: (!self.options.local).then(|| "--netns".to_owned()).into_iter().collect(),
            ..Layout::default()
        };
        let cluster = Cluster::up(program, home, layout).context("start the cluster")?;
        if self.options.mtu != MTU {
            fault::network::set_mtu(&cluster, self.options.mtu)?;
        }
        Ok(cluster)
    }
}

fn print(options: &Options, results: &Results) {
    println!("\n3 data servers, 3 copies and 2 mounts on one machine of {} cores", cores());
    if !options.local {
        println!("each process in its own network namespace; MTU {}", options.mtu);
    }
    if options.synced {
        println!("MooseFS syncs each change of its master, and each chunk that it closes");
    }
    println!("median of {} rounds; MB/s in sequential rows, else operations a second", options.rounds);
    if options.paired {
        println!("ratio: median of dfs over the baseline in each round; slower: rounds below 1");
        print!("{}", paired::render(results));
    } else {
        println!("ratio: dfs over the other side; range: that ratio in the worst and best round");
        print!("{}", table::render(results));
        print!("{}", table::render_fastest(results));
    }
    println!("\nload of the whole machine; CPU: seconds per GiB or per 1,000 operations");
    print!("{}", table::render_usage(results));
}

fn save(file: &Path, options: &Options, results: &Results, crowds: &crowd::table::Results) -> Result<()> {
    let rounds: serde_json::Map<_, _> = results
        .iter()
        .map(|(side, rounds)| (side.name().to_owned(), rounds.iter().map(Rows::json).collect()))
        .collect();
    let report = json!({
        "schema": 4, "machine": { "cores": cores() }, "remote": !options.local, "mtu": options.mtu,
        "moosefs_synced": options.synced, "paired": options.paired, "rounds": rounds,
        "crowd": crowd::table::json(crowds),
    });
    Ok(fs::write(file, serde_json::to_string_pretty(&report)? + "\n")?)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
