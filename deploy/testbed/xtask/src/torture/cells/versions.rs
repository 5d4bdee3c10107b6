//! M19: data that earlier versions wrote, and nodes that change their version one by one under load.
//!
//! With `--other-program`, a cluster starts with that program, switches node by node to the program under test, runs
//! for a while with mounts of both versions, and switches back. Without it there is only one version. The cell then
//! shows that the old data opens, and that each node can stop cleanly and restart on it.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use dfs_cluster::fixture::{self, Fixture, Manifest};
use dfs_cluster::{Invariant, OnError};

use crate::torture::cells::kills::{wait_until_live, with_everybody_at_work};
use crate::torture::plan::{Kind, Planned, Shape, plan};
use crate::torture::run::{Bed, DEADLINE, Run};

const SHAPE: Shape = Shape { namenodes: fixture::NAMENODES, datanodes: fixture::DATANODES };

pub fn mixed(run: &mut Run) -> Result<()> {
    let fixtures = Fixture::all()?;
    ensure!(!fixtures.is_empty(), "there is no fixture");
    let new = run.program.clone();
    let old = run.other_program.clone().unwrap_or_else(|| new.clone());
    let (mut changes, mut names) = (0, 0);
    // The rounds take the fixtures in turn, and each starts from the fixture's packed state.
    let turns = plan(Kind::Versions, run.seed, run.rounds, SHAPE);
    for ((number, turn), fixture) in (0..).zip(turns).zip(fixtures.iter().cycle()) {
        if !run.goes_on() {
            break;
        }
        let Planned::Versions { there, back } = &turn.fault else { unreachable!("plans of versions") };
        let begun = Instant::now();
        let bed = run.bed_of(&format!("versions{number}"), fixture, &old)?;
        bed.cluster.wait_healthy(DEADLINE)?;
        let expected = fixture.manifest()?;
        holds(run, &bed, &expected)?;
        names += expected.names();
        let parts = [(there, &new), (back, &old)];
        for (part, (order, program)) in parts.into_iter().enumerate() {
            with_everybody_at_work(run, &bed, part, OnError::Stop, |run, work| {
                for node in order {
                    change(&bed, node, program)?;
                    changes += 1;
                    run.verdict.hold(Invariant::CallsEnd, work.go_on(turn.after_steps.min(60)))?;
                }
                Ok(())
            })?;
            // No workload runs now, because stopping a mount ends everything that is open on it. The other mount keeps
            // its version.
            change(&bed, "m2", program)?;
            alike(run, &bed)?;
            holds(run, &bed, &expected)?;
        }
        with_everybody_at_work(run, &bed, 2, OnError::Stop, |run, work| {
            run.verdict.hold(Invariant::CallsEnd, work.go_on(turn.after_steps.min(60)))
        })?;
        run.done.rounds += 1;
        let took = begun.elapsed().as_secs_f64();
        run.say(run.done.rounds, &turn.fault, format!("{} opened, {took:.0} s", fixture.name()));
    }
    let versions = if run.other_program.is_some() { "two versions" } else { "one version only" };
    run.done.figures.push(format!(
        "{} fixtures, {names} names compared; {changes} nodes stopped and started under load, {versions}",
        fixtures.len()
    ));
    Ok(())
}

/// Stops a node or mount cleanly, as an administrator would, and restarts it with this program.
fn change(bed: &Bed, name: &str, program: &Path) -> Result<()> {
    bed.cluster.stop(name)?;
    bed.cluster.start_all_with(program)?;
    let runs = bed.cluster.program_of(name)?;
    ensure!(runs == program, "{name} runs {}", runs.display());
    // Wait for this node before stopping the next.
    bed.cluster.wait_caught_up(DEADLINE)?;
    wait_until_live(bed, name)
}

/// Checks on both mounts that everything in the fixture's manifest exists.
fn holds(run: &mut Run, bed: &Bed, expected: &Manifest) -> Result<()> {
    for mount in &bed.mounts {
        let found = Manifest::of(mount).context("read everything")?;
        run.verdict.fine(Invariant::AcknowledgedSurvives, expected.names() as u64);
        run.verdict.hold(Invariant::OnlyRightBytes, expected.expect_in(&found))?;
    }
    Ok(())
}

/// Checks that the states of all namenodes have the same hash.
fn alike(run: &mut Run, bed: &Bed) -> Result<()> {
    run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.run(["namenode", "hash"])).map(drop)
}
