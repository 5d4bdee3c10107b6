//! M4, M4C and M5: power cuts, which lose everything that was not synced.

use std::time::{Duration, Instant};

use anyhow::Result;
use dfs_cluster::fault::{power, process};
use dfs_cluster::{Invariant, LedgerReport, OnError, Unsynced, UnsyncedFound};

use crate::torture::plan::{Kind, Planned, Turn, plan};
use crate::torture::run::{Bed, DEADLINE, Run, SHAPE};

pub fn of_all(run: &mut Run) -> Result<()> {
    cuts(run, Kind::PowerCutsOfAll)
}

/// Also cuts the power of the clients' machines, so that their unsynced writes exist nowhere.
pub fn of_everybody(run: &mut Run) -> Result<()> {
    cuts(run, Kind::PowerCutsOfEverybody)
}

pub fn of_some(run: &mut Run) -> Result<()> {
    cuts(run, Kind::PowerCuts)
}

fn cuts(run: &mut Run, kind: Kind) -> Result<()> {
    let has_groups = matches!(kind, Kind::PowerCutsOfAll);
    let bed = run.bed("power", if has_groups { &["--groups", "2"] } else { &[] })?;
    let mut longest = Duration::ZERO;
    let mut unsynced = UnsyncedFound::default();
    for (number, mut turn) in (1..).zip(plan(kind, run.seed, run.rounds, SHAPE)) {
        if !run.goes_on() {
            break;
        }
        if has_groups {
            include_second_group(&bed, number, &mut turn)?;
        }
        longest = longest.max(one_cut(run, &bed, number, &turn, &mut unsynced)?);
        run.done.rounds += 1;
    }
    run.done.figures.push(format!("serving at most {:.1} s after the restart", longest.as_secs_f64()));
    if unsynced.bytes > 0 {
        let UnsyncedFound { bytes, absent, longest } = unsynced;
        let longest = longest.as_secs_f64();
        let absent = if absent > 0 { format!(", {absent} files absent") } else { String::new() };
        let figure = format!("{bytes} bytes written without fsync read back{absent}; longest read {longest:.1} s");
        run.done.figures.push(figure);
    }
    Ok(())
}

/// Two of the four writers get junctions, and that group's namenodes lose power too.
fn include_second_group(bed: &Bed, number: u64, turn: &mut Turn) -> Result<()> {
    bed.cluster.run(["mkdir", &format!("/round{number}")])?;
    for writer in 0..2 {
        bed.cluster.run(["junction", "add", &format!("/round{number}/writer{writer}"), "--group=1"])?;
    }
    if let Planned::PowerCut { nodes, .. } = &mut turn.fault {
        nodes.extend((1..=SHAPE.namenodes).map(|number| format!("nn{number}-g1")));
    }
    Ok(())
}

fn one_cut(run: &mut Run, bed: &Bed, number: u64, turn: &Turn, unsynced: &mut UnsyncedFound) -> Result<Duration> {
    let Planned::PowerCut { nodes, mounts } = &turn.fault else { unreachable!("plans of power cuts") };
    let name = format!("round{number}");
    let ledger = bed.ledger(&name, run.seed.wrapping_add(number), OnError::GoOn)?;
    // While its machine runs, a client ensures that no closed file is lost. This writer uses its own mount, because the
    // ledger's syncs would also store any data that shares their chunk.
    let loose = match mounts {
        true => {
            let folder = bed.mounts[1].join(format!("{name}-unsynced"));
            Some(Unsynced::start(&folder, run.seed.wrapping_add(number), bed.cluster.names())?)
        }
        false => None,
    };
    bed.work(&ledger, turn)?;
    // Kill the mounts first. No node notices that at once, because a killed process sends nothing and its connections
    // only time out. In the other order, a client would see the datanodes fail one after the other.
    let names = ["m1".to_owned(), "m2".to_owned()];
    let killed = if *mounts { Some(process::kill(&bed.cluster, &names)?) } else { None };
    let cut = power::cut(&bed.cluster, nodes)?;
    if let Some(killed) = killed {
        // The writers' machine is dead, so only the steps that have been acknowledged so far count.
        let report = ledger.abandon()?;
        let loose = loose.map(Unsynced::abandon).transpose()?;
        let restarted = Instant::now();
        cut.undo()?;
        killed.undo()?;
        bed.start_all()?;
        let serving = finish(run, bed, number, turn, &name, &report, restarted.elapsed())?;
        if let Some(loose) = loose {
            let folder = format!("{name}-unsynced");
            let found = loose.check(&bed.mounts[0].join(&folder), &mut run.verdict);
            let absent = if found.absent > 0 { format!(", {} files absent", found.absent) } else { String::new() };
            run.say(number, "", format!("{} bytes written without fsync read back{absent}", found.bytes));
            unsynced.bytes += found.bytes;
            unsynced.absent += found.absent;
            unsynced.longest = unsynced.longest.max(found.longest);
            bed.clear(&folder)?;
        }
        return Ok(serving);
    }
    let restarted = Instant::now();
    cut.undo()?;
    // The writers continue where they were, some of them with an interrupted operation.
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(1, DEADLINE))?;
    let serving = restarted.elapsed();
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(turn.after_steps / 4, DEADLINE))?;
    let report = ledger.abandon()?;
    finish(run, bed, number, turn, &name, &report, serving)
}

fn finish(
    run: &mut Run,
    bed: &Bed,
    number: u64,
    turn: &Turn,
    name: &str,
    report: &LedgerReport,
    serving: Duration,
) -> Result<Duration> {
    run.settle(bed, report)?;
    let outcome = format!(
        "{} acknowledged, {} errors, serving {:.1} s",
        report.steps,
        report.errors.len(),
        serving.as_secs_f64()
    );
    run.say(number, &turn.fault, outcome);
    bed.clear(name)?;
    Ok(serving)
}
