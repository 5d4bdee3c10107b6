//! E5 and E6: kills and power cuts at every step of a move between storage classes.
//!
//! dn1 to dn3 each have a volume of the classes `a` and `b`, and dn4 to dn6 of `c` and `d`. The datanodes' syncs are
//! delayed during a move, so that a strike falls between a change on disk and its sync. The disks are audited before the
//! struck nodes start again, because repair would hide the loss of a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::classes::{self, volume};
use dfs_cluster::erasure;
use dfs_cluster::fault::{Fault, calls, power, process};
use dfs_cluster::{Cluster, DiskReplica, Invariant, check_at_rest, replicas_of};
use rustix::process::Signal;

use super::steps::{LogMarks, Round, Scene, Strike, at_every_step, control};
use crate::torture::run::{DEADLINE, Run, wait};

const CLASSES: [&str; 4] = ["a", "b", "c", "d"];
/// Much longer than the time from noticing a step to the strike.
const SYNC_DELAY: Duration = Duration::from_millis(300);
/// XFS flushes its log every 30 s by itself, which can spoil an attempt of the negative control.
const CONTROL_ATTEMPTS: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    Replicated,
    Encoded,
}

/// What a replica moves between.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    Disks,
    Datanodes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The leader has ordered a copy.
    Ordered,
    /// The new file is in `incoming`, and not synced.
    Copying,
    /// The new file has its name, and its directory is not synced.
    Renamed,
    /// The new file is durable, and the leader does not count it yet.
    Synced,
    /// The leader counts both replicas.
    Counted,
    /// The leader no longer counts the old replica.
    Dropped,
    /// The old file is in the trash.
    Trashed,
    /// The datanode has moved the replica between its disks, and the leader has not recorded that.
    Moved,
}

type Case = (Form, Route, Step);

fn cases() -> Vec<Case> {
    use Step::{Copying, Counted, Dropped, Moved, Ordered, Renamed, Synced, Trashed};
    let of_form = |form| {
        let disks = [Copying, Renamed, Trashed, Moved].map(|step| (form, Route::Disks, step));
        let datanodes = [Ordered, Copying, Renamed, Synced, Counted, Dropped, Trashed];
        disks.into_iter().chain(datanodes.map(|step| (form, Route::Datanodes, step)))
    };
    [Form::Replicated, Form::Encoded].into_iter().flat_map(of_form).collect()
}

/// Files whose chunks are all on one class.
struct Placed {
    form: Form,
    directory: String,
    /// A position in `CLASSES`.
    class: usize,
    replicas: Vec<DiskReplica>,
}

impl Placed {
    fn new(scene: &mut Scene, round: u64, form: Form) -> Result<Placed> {
        let directory = scene.write(round)?;
        let cluster = &scene.cluster;
        if form == Form::Encoded {
            cluster.run(["policy", "set", &directory, "--ec", "2+1", "--after", "0s"])?;
            erasure::settle(cluster, DEADLINE)?;
        }
        cluster.run(["policy", "set", &directory, "--class", CLASSES[0]])?;
        Ok(Placed { form, directory, class: 0, replicas: classes::settle(cluster, CLASSES[0], DEADLINE)? })
    }

    /// Changes the policy, which starts the moves.
    fn start_move(&mut self, cluster: &Cluster, route: Route) -> Result<()> {
        self.class ^= if route == Route::Disks { 1 } else { 2 };
        cluster.run(["policy", "set", &self.directory, "--class", CLASSES[self.class]]).map(drop)
    }

    /// A node on which a move has reached the step.
    fn witness(&self, cluster: &Cluster, marks: &LogMarks, step: Step) -> Option<String> {
        let arrived = |path_in_volume: fn(&Path) -> PathBuf| {
            holders(cluster, self.class).into_iter().find(|node| {
                let volume = volume(cluster, node, CLASSES[self.class]);
                self.replicas.iter().any(|old| volume.join(path_in_volume(&old.path)).exists())
            })
        };
        match step {
            Step::Ordered => marks.find(cluster, "moving to its storage class"),
            Step::Copying => arrived(|old| Path::new("incoming").join(tail(old, 1).with_extension("copy"))),
            Step::Renamed => arrived(|old| tail(old, 3)),
            Step::Synced => marks.find(cluster, "chunk copied"),
            Step::Counted => marks.find(cluster, "replica added"),
            Step::Dropped => marks.find(cluster, "replica removed"),
            Step::Trashed => self.replicas.iter().find(|old| !old.path.exists()).map(|old| old.node.clone()),
            Step::Moved => marks.find(cluster, "replica moved to its storage class"),
        }
    }

    /// The chunks that have intact files on fewer datanodes than before the move.
    fn chunks_with_losses(&self, cluster: &Cluster) -> Result<Vec<u64>> {
        let mut intact = BTreeMap::<u64, BTreeSet<String>>::new();
        for node in cluster.datanodes() {
            for replica in replicas_of(cluster, &node)? {
                if replica.sealed && replica.problems.is_empty() {
                    intact.entry(replica.chunk).or_default().insert(replica.node);
                }
            }
        }
        let before = |chunk: u64| self.replicas.iter().filter(|old| old.chunk == chunk).count();
        let chunks: BTreeSet<u64> = self.replicas.iter().map(|old| old.chunk).collect();
        Ok(chunks.into_iter().filter(|chunk| intact.get(chunk).map_or(0, BTreeSet::len) < before(*chunk)).collect())
    }
}

/// The last components of a path. A chunk file is `chunks/SHARD/ID.chunk` in its volume.
fn tail(path: &Path, components: usize) -> PathBuf {
    path.iter().skip(path.iter().count() - components).collect()
}

/// The datanodes that have a class.
fn holders(cluster: &Cluster, class: usize) -> Vec<String> {
    cluster.datanodes()[class / 2 * 3..][..3].to_vec()
}

pub fn kills(run: &mut Run) -> Result<()> {
    during_moves(run, Strike::Kill)
}

pub fn power_cuts(run: &mut Run) -> Result<()> {
    during_moves(run, Strike::PowerCut)
}

fn during_moves(run: &mut Run, strike: Strike) -> Result<()> {
    let mut scene = Scene::new(run, strike)?;
    for (class, name) in CLASSES.into_iter().enumerate() {
        holders(&scene.cluster, class).iter().try_for_each(|node| classes::add_volume(&scene.cluster, node, name))?;
    }
    let mut placed = Placed::new(&mut scene, 0, Form::Replicated)?;
    let goes_on = at_every_step(run, &cases(), |run, round| {
        let (form, ..) = round.step;
        if placed.form != form {
            placed = Placed::new(&mut scene, round.number, form)?;
        }
        let struck = interrupt(run, &mut scene, &mut placed, round, strike)?;
        let cluster = &scene.cluster;
        check_at_rest(cluster, DEADLINE, &mut run.verdict)?;
        let moved = classes::settle(cluster, CLASSES[placed.class], DEADLINE);
        placed.replicas = run.verdict.hold(Invariant::ReplicasAgree, moved)?;
        if form == Form::Encoded {
            run.verdict.hold(Invariant::ReplicasAgree, erasure::settle(cluster, DEADLINE))?;
        }
        scene.check_files(run)?;
        Ok(struck)
    })?;
    match strike {
        _ if !goes_on => Ok(()),
        Strike::Kill => control_with_a_short_file(run, &scene.cluster, &placed),
        Strike::PowerCut => control_without_syncs(run, &mut scene),
    }
}

/// Starts a move, strikes at the step, audits the disks, and starts everything again. Returns the struck nodes.
fn interrupt(
    run: &mut Run,
    scene: &mut Scene,
    placed: &mut Placed,
    round: Round<Case>,
    strike: Strike,
) -> Result<Vec<String>> {
    let (Scene { cluster, dice, .. }, (_, route, step)) = (scene, round.step);
    let cluster = &*cluster;
    let datanodes = cluster.datanodes();
    if strike == Strike::PowerCut {
        sync_disks(cluster)?;
    }
    let tracers = datanodes.iter().map(|node| calls::sync_is_slow(cluster, node, SYNC_DELAY));
    let tracers = tracers.collect::<Result<Vec<_>>>()?;
    let marks = LogMarks::now(cluster);
    placed.start_move(cluster, route)?;
    let struck = round.await_step(dice, cluster.nodes(), || placed.witness(cluster, &marks, step))?;
    let fault = strike_traced(cluster, &struck, tracers, strike)?;

    // A move between two running datanodes must not overtake the audit.
    let paused = datanodes.iter().filter(|node| !struck.contains(node)).map(|node| process::pause(cluster, node));
    let paused = paused.collect::<Result<Vec<_>>>()?;
    let losses = placed.chunks_with_losses(cluster)?;
    paused.into_iter().try_for_each(Fault::undo)?;
    let outcome = losses.is_empty().then_some(()).with_context(|| format!("chunks {losses:?} have lost a replica"));
    run.verdict.hold(Invariant::ReplicasAgree, outcome)?;
    fault.undo()?;
    Ok(struck)
}

/// Makes earlier deletions durable. A deleted replica that a power cut brings back would hide a loss from the audit.
fn sync_disks(cluster: &Cluster) -> Result<()> {
    cluster.datanodes().iter().try_for_each(|node| Ok(rustix::fs::syncfs(fs::File::open(cluster.dir().join(node))?)?))
}

/// Strikes nodes of which some are traced, and ends the tracers. The disks of the nodes are mounted afterwards.
fn strike_traced<'a>(
    cluster: &'a Cluster,
    nodes: &[String],
    tracers: Vec<Fault<'a>>,
    strike: Strike,
) -> Result<Fault<'a>> {
    // A delayed sync would run when its tracer ends, and a tracer can keep a killed process from releasing its disk.
    nodes.iter().try_for_each(|node| cluster.signal(node, Signal::KILL))?;
    tracers.into_iter().try_for_each(Fault::undo)?;
    let fault = strike.at(cluster, nodes)?;
    if strike == Strike::PowerCut {
        nodes.iter().try_for_each(|node| power::mount(cluster, node))?;
    }
    Ok(fault)
}

/// Imitates a datanode that deletes the old file before the new one is complete.
fn control_with_a_short_file(run: &mut Run, cluster: &Cluster, placed: &Placed) -> Result<()> {
    let moved = &placed.replicas[0];
    let _killed = process::kill(cluster, &cluster.datanodes())?;
    fs::OpenOptions::new().write(true).open(&moved.path)?.set_len(1 << 20)?;
    control(run, "a truncated new file fails the audit", placed.chunks_with_losses(cluster)? == [moved.chunk])
}

/// Makes the syncs of the receiving datanodes do nothing, and cuts their power when an old replica has been deleted.
fn control_without_syncs(run: &mut Run, scene: &mut Scene) -> Result<()> {
    let mut is_noticed = false;
    for attempt in 1..=CONTROL_ATTEMPTS {
        let mut placed = Placed::new(scene, run.rounds + attempt, Form::Replicated)?;
        let cluster = &scene.cluster;
        ensure!(placed.chunks_with_losses(cluster)?.is_empty(), "the audit fails without a fault");
        sync_disks(cluster)?;
        let receivers = holders(cluster, placed.class ^ 2);
        let tracers = receivers.iter().map(|node| calls::sync_is_skipped(cluster, node)).collect::<Result<_>>()?;
        let marks = LogMarks::now(cluster);
        placed.start_move(cluster, Route::Datanodes)?;
        wait("an old replica is deleted", DEADLINE, || Ok(placed.witness(cluster, &marks, Step::Trashed).is_some()))?;
        let cut = strike_traced(cluster, &receivers, tracers, Strike::PowerCut)?;
        is_noticed = !placed.chunks_with_losses(cluster)?.is_empty();
        cut.undo()?;
        if is_noticed {
            break;
        }
    }
    control(run, "a move whose syncs do nothing fails the audit", is_noticed)
}
