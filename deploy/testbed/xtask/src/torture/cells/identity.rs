//! M17: namenodes that start with an empty disk, or with an older copy of their data. They could form a majority that
//! lacks acknowledged changes, so they must take no part until an operator has replaced them. If a majority has lost
//! its data, the cluster must not serve.

use std::fs;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use dfs_cluster::fault::disk::{self, OldImage};
use dfs_cluster::fault::{Fault, process};
use dfs_cluster::{Invariant, Ledger, OnError};

use crate::torture::plan::{Disk, Kind, Planned, Target, Turn, plan};
use crate::torture::run::{Bed, DEADLINE, Run, SHAPE, wait};

/// The command that a refused namenode recommends to its operator.
const REMEDY: &str = "dfs namenode replace";

/// How long the test checks that nothing is served. Clients wait longer than this for a leader.
const REFUSAL: Duration = Duration::from_secs(15);

/// The ledger's folder.
const LEDGER: &str = "ledger";

pub fn forgotten(run: &mut Run) -> Result<()> {
    let (mut refusals, mut replaced) = (0, Vec::new());
    for (number, turn) in (1..).zip(plan(Kind::ForgottenNamenodes, run.seed, run.rounds, SHAPE)) {
        if !run.goes_on() {
            break;
        }
        let Planned::Forgotten { targets, .. } = &turn.fault else { unreachable!("plans of forgotten disks") };
        let bed = run.plain_bed(&format!("round{number}"), &[])?;
        let done = if targets.len() == 1 { one(run, &bed, number, &turn)? } else { two(run, &bed, number, &turn)? };
        refusals += done.refusals;
        replaced.extend(done.replaced);
        run.done.rounds += 1;
        run.say(number, &turn.fault, done.outcome);
    }
    run.done.figures.push(format!("{refusals} starts refused"));
    if let Some(longest) = replaced.iter().max() {
        let count = replaced.len();
        run.done.figures.push(format!("{count} replaced, within {:.1} s at most", longest.as_secs_f64()));
    }
    Ok(())
}

/// The result of a round.
struct Done {
    refusals: u64,
    /// How long it took to replace the lost namenode.
    replaced: Option<Duration>,
    outcome: String,
}

/// One of three namenodes loses its data. It is refused, the others keep serving, and a new namenode replaces it.
fn one(run: &mut Run, bed: &Bed, number: u64, turn: &Turn) -> Result<Done> {
    let Planned::Forgotten { targets, disk, away } = &turn.fault else { unreachable!("plans of forgotten disks") };
    // With another namenode down, there is briefly no majority.
    let on_error = if *away { OnError::GoOn } else { OnError::Stop };
    let ledger = bed.ledger(LEDGER, run.seed.wrapping_add(number), on_error)?;
    bed.work(&ledger, turn)?;
    let node = bed.node(&targets[0])?;
    let mut lost = forget(bed, std::slice::from_ref(&node), *disk, turn, &ledger)?;
    let lost = lost.pop().context("one disk was lost")?;
    let mut refusals = 0;
    {
        let absent = match away {
            true => Some(process::kill(&bed.cluster, &[bed.node(&Target::Leader)?])?),
            false => None,
        };
        refusals += refused(run, bed, &node, REMEDY)?;
        absent.map_or(Ok(()), Fault::undo)?;
    }
    // A second start must fail too, even with all other nodes running.
    bed.cluster.leader(DEADLINE)?;
    refusals += refused(run, bed, &node, REMEDY)?;
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(20, DEADLINE))?;
    let replaced = match disk {
        Disk::Empty => {
            let (took, more) = replace(run, bed, &node, lost)?;
            refusals += more;
            Some(took)
        }
        Disk::Old => {
            // The namenode's own disk returns, so it rejoins without an operator.
            lost.undo()?;
            run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.wait_caught_up(DEADLINE))?;
            run.verdict.hold(Invariant::OneLeader, lead(bed, &node))?;
            None
        }
    };
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(20, DEADLINE))?;
    let report = ledger.abandon()?;
    if !away {
        run.expect_no_errors(&report.errors);
    }
    run.settle(bed, &report)?;
    alike(run, bed);
    let outcome = match replaced {
        Some(took) => format!("{node} refused, replaced in {:.1} s, {} steps", took.as_secs_f64(), report.steps),
        None => format!("{node} refused, with its own disk back, {} steps", report.steps),
    };
    Ok(Done { refusals, replaced, outcome })
}

/// Two of three namenodes lose their data. The third may lack acknowledged changes, so it must not serve, and the two
/// must not form a new cluster. When their own disks return, all data must be there.
fn two(run: &mut Run, bed: &Bed, number: u64, turn: &Turn) -> Result<Done> {
    let Planned::Forgotten { targets, disk, away } = &turn.fault else { unreachable!("plans of forgotten disks") };
    let ledger = bed.ledger(LEDGER, run.seed.wrapping_add(number), OnError::GoOn)?;
    bed.work(&ledger, turn)?;
    let nodes = targets.iter().map(|target| bed.node(target)).collect::<Result<Vec<String>>>()?;
    let third = bed.cluster.namenodes().into_iter().find(|node| !nodes.contains(node));
    let third = third.context("there are three")?;
    let lost = forget(bed, &nodes, *disk, turn, &ledger)?;
    let mut refusals = 0;
    if *away {
        // No namenode that knows them is running. They must wait for one, regardless of their configuration.
        let absent = process::kill(&bed.cluster, std::slice::from_ref(&third))?;
        nodes.iter().try_for_each(|node| bed.cluster.start(node))?;
        nothing_is_served(run, bed, &ledger, &third)?;
        let logs: Vec<usize> = nodes.iter().map(|node| bed.cluster.log_len(node)).collect();
        absent.undo()?;
        for (node, log) in nodes.iter().zip(logs) {
            refusals += ended(run, bed, node, log, REMEDY)?;
        }
    }
    for node in &nodes {
        refusals += refused(run, bed, node, REMEDY)?;
    }
    nothing_is_served(run, bed, &ledger, &third)?;
    if *disk == Disk::Empty {
        begin_anew(run, bed)?;
    }
    lost.into_iter().try_for_each(Fault::undo)?;
    run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.wait_caught_up(DEADLINE))?;
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(20, DEADLINE))?;
    let report = ledger.abandon()?;
    run.settle(bed, &report)?;
    alike(run, bed);
    let outcome = format!("{} refused, nothing served, {} steps", nodes.join(" "), report.steps);
    Ok(Done { refusals, replaced: None, outcome })
}

/// Stops the nodes and takes their data away. Undoing a node's fault restores its data.
fn forget<'a>(bed: &'a Bed, nodes: &[String], disk: Disk, turn: &Turn, ledger: &Ledger) -> Result<Vec<Fault<'a>>> {
    let mut images = Vec::new();
    if disk == Disk::Old {
        let aside = bed.mounts[0].parent().context("mounts are in the folder of the round")?;
        for node in nodes {
            images.push(OldImage::take(&bed.cluster, node, aside)?);
            bed.cluster.wait_caught_up(DEADLINE)?;
        }
        // The cluster guarantees to detect a copy that is more than a second old.
        ledger.go_on(turn.after_steps, DEADLINE)?;
        std::thread::sleep(Duration::from_millis(1500 + turn.hold_ms));
    }
    match disk {
        Disk::Empty => nodes.iter().map(|node| disk::empty(&bed.cluster, node)).collect(),
        Disk::Old => images.iter().map(|image| image.put_back(&bed.cluster)).collect(),
    }
}

/// Starts a namenode that must exit and log the reason. Returns 1, the number of refusals.
fn refused(run: &mut Run, bed: &Bed, node: &str, reason: &str) -> Result<u64> {
    let log = bed.cluster.log_len(node);
    bed.cluster.start(node)?;
    ended(run, bed, node, log, reason)
}

/// Waits until a namenode exits, and requires the reason in its log after offset `log`. Returns 1, the number of
/// refusals.
fn ended(run: &mut Run, bed: &Bed, node: &str, log: usize, reason: &str) -> Result<u64> {
    let outcome = wait(&format!("{node} refuses to start"), DEADLINE, || Ok(!bed.cluster.is_running(node)));
    let outcome = outcome.and_then(|_| {
        let said = bed.cluster.log_since(node, log);
        ensure!(said.contains(reason), "{node} has ended without naming `{reason}`: {said}");
        Ok(1)
    });
    run.verdict.hold(Invariant::OneLeader, outcome)
}

/// Replaces the lost namenode as an operator would, which retires its ID. Returns how long that took, and how often the
/// lost namenode was refused.
fn replace(run: &mut Run, bed: &Bed, node: &str, lost: Fault<'_>) -> Result<(Duration, u64)> {
    let begun = Instant::now();
    let replaced = bed.cluster.run(["namenode", "replace", node]).map(drop);
    run.verdict.hold(Invariant::CallsEnd, replaced)?;
    let took = begun.elapsed();
    run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.wait_caught_up(DEADLINE))?;
    let namenodes = bed.cluster.namenodes();
    ensure!(namenodes.len() == SHAPE.namenodes && !namenodes.iter().any(|name| name == node), "{namenodes:?}");
    // The lost namenode must not return: not with its empty disk, not by a command, and not with its former data.
    let mut refusals = refused(run, bed, node, "removed")?;
    not_again(run, bed, node)?;
    let log = bed.cluster.log_len(node);
    lost.undo()?;
    refusals += ended(run, bed, node, log, "removed")?;
    // The replacement can become the leader only if it has all data.
    let newcomer = namenodes.last().context("there are namenodes")?;
    run.verdict.hold(Invariant::OneLeader, lead(bed, newcomer))?;
    Ok((took, refusals))
}

/// Checks that a retired ID is refused, even if the rest of the request is valid.
fn not_again(run: &mut Run, bed: &Bed, node: &str) -> Result<()> {
    let path = bed.cluster.dir().join(node).join("namenode.toml");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let value = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix('='));
        line.map(|value| value.trim().trim_matches('"')).with_context(|| format!("{key} in {}", path.display()))
    };
    let args = ["namenode", "add", node, value("listen")?, value("raft_listen")?, "--id", value("node")?];
    let output = bed.cluster.output(args)?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let outcome = match output.status.success() {
        true => Err(anyhow!("dfs {} was accepted, and that number was used before", args.join(" "))),
        false if !said.contains("used") => Err(anyhow!("dfs {}: refused for another reason: {said}", args.join(" "))),
        false => Ok(()),
    };
    run.verdict.hold(Invariant::NothingAllowedInError, outcome)
}

/// Makes the namenode the leader, which is possible only if it has every committed entry.
fn lead(bed: &Bed, node: &str) -> Result<()> {
    if bed.cluster.leader(DEADLINE)? != node {
        bed.cluster.run(["namenode", "transfer-leader", node])?;
    }
    let leads = bed.cluster.leader(DEADLINE)?;
    ensure!(leads == node, "{leads} leads, and {node} was asked to");
    Ok(())
}

/// Checks for a while that no write is acknowledged and that no client sees a namespace, in particular an incomplete
/// one.
fn nothing_is_served(run: &mut Run, bed: &Bed, ledger: &Ledger, third: &str) -> Result<()> {
    let before = ledger.acknowledged();
    let (begun, listed) = (Instant::now(), list(bed));
    let (ls, mkdir) = std::thread::scope(|scope| {
        let [ls, mkdir] = [["ls", "/"], ["mkdir", "/made-without-a-majority"]]
            .map(|args| scope.spawn(move || bed.cluster.output_within(args, REFUSAL)));
        (ls.join(), mkdir.join())
    });
    for (what, output) in [("ls", ls), ("mkdir", mkdir)] {
        let output = output.map_err(|_| anyhow!("a thread panicked"))??;
        let said = String::from_utf8_lossy(&output.stdout);
        let refused = match output.status.success() {
            true => Err(anyhow!("no majority has its disks, and `dfs {what}` succeeds: {said:?}")),
            false => Ok(()),
        };
        run.verdict.hold(Invariant::OneLeader, refused)?;
    }
    // No answer is acceptable too. The third namenode may be a former leader that has not noticed its loss of
    // leadership, but it serves no client.
    if let Ok(status) = bed.cluster.status() {
        let outcome = match status["leader"].is_null() || status["leader_name"] == third {
            true => Ok(()),
            false => Err(anyhow!("{} leads, and has forgotten everything", status["leader_name"])),
        };
        run.verdict.hold(Invariant::OneLeader, outcome)?;
    }
    // A mount may answer from its cache, or may block.
    let invented = match listed.recv_timeout(REFUSAL.saturating_sub(begun.elapsed())) {
        Ok(Ok(names)) if !names.iter().any(|name| name == LEDGER) => {
            Err(anyhow!("a mount shows {names:?} as its root"))
        }
        _ => Ok(()),
    };
    run.verdict.hold(Invariant::OneLeader, invented)?;
    let steps = ledger.acknowledged() - before;
    let silence = match steps {
        0 => Ok(()),
        _ => Err(anyhow!("{steps} steps were acknowledged without a majority")),
    };
    run.verdict.hold(Invariant::OneLeader, silence)
}

/// Lists the root of the second mount. It uses a thread, because the call may block for as long as there is no leader.
fn list(bed: &Bed) -> mpsc::Receiver<std::io::Result<Vec<String>>> {
    let (root, (told, names)) = (bed.mounts[1].clone(), mpsc::channel());
    std::thread::spawn(move || {
        let list = || fs::read_dir(&root)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect();
        // The receiver is gone if the call took too long.
        let _ = told.send(list());
    });
    names
}

/// Imitates an operator who takes this for a new cluster, removes the marker that it was formed, and runs `dfs up`.
/// That must not form a new group, because one namenode still knows the old one.
fn begin_anew(run: &mut Run, bed: &Bed) -> Result<()> {
    let marker = bed.cluster.dir().join("initialized");
    fs::remove_file(&marker).with_context(|| marker.display().to_string())?;
    let outcome = match bed.cluster.start_all_within(REFUSAL)?.status.success() {
        true => Err(anyhow!("`dfs up` has formed a new group although one namenode has the old one's data")),
        false => Ok(()),
    };
    run.verdict.hold(Invariant::OneLeader, outcome)
}

/// Checks that the states of all namenodes have the same hash.
fn alike(run: &mut Run, bed: &Bed) {
    // The verdict records a difference, and the cell continues regardless.
    let _ = run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.run(["namenode", "hash"]));
}
