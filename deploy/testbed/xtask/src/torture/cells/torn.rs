//! M5T: nodes are killed or lose power, and start with torn writes after the end of the Raft log and of open chunks.

use anyhow::{Result, ensure};
use dfs_cluster::fault::torn::{LogTail, tear_log, tear_open_chunks};
use dfs_cluster::fault::{power, process};
use dfs_cluster::{Dice, Invariant, OnError};

use crate::torture::plan::{Kind, Planned, Turn, plan};
use crate::torture::run::{Bed, DEADLINE, Run, SHAPE};

/// How many files were given a torn tail.
#[derive(Default)]
struct Torn {
    logs: usize,
    chunks: usize,
}

pub fn writes(run: &mut Run) -> Result<()> {
    // Datanodes reserve space for the chunks that each round leaves open.
    let bed = run.roomy_bed("torn", &[])?;
    let mut torn = Torn::default();
    for (number, turn) in (1..).zip(plan(Kind::TornWrites, run.seed, run.rounds, SHAPE)) {
        if !run.goes_on() {
            break;
        }
        one_round(run, &bed, number, &turn, &mut torn)?;
        run.done.rounds += 1;
    }
    run.done.figures.push(format!("{} Raft logs and {} open chunk files had a torn tail", torn.logs, torn.chunks));
    // The first round stops every datanode while the writers append.
    ensure!(run.done.rounds == 0 || torn.chunks > 0, "no datanode had an open chunk");
    Ok(())
}

fn one_round(run: &mut Run, bed: &Bed, number: u64, turn: &Turn, torn: &mut Torn) -> Result<()> {
    let Planned::TornWrites { nodes, power_cut } = &turn.fault else { unreachable!("plans of torn writes") };
    let name = format!("round{number}");
    let mut dice = Dice::apart(run.seed, &name);
    let ledger = bed.ledger(&name, run.seed.wrapping_add(number), OnError::GoOn)?;
    bed.work(&ledger, turn)?;
    let stopped = if *power_cut { power::cut(&bed.cluster, nodes)? } else { process::kill(&bed.cluster, nodes)? };
    let namenodes = bed.cluster.namenodes();
    for node in nodes {
        if *power_cut {
            power::mount(&bed.cluster, node)?;
        }
        if namenodes.contains(node) {
            tear_log(&bed.cluster, node, LogTail::ALL[torn.logs % LogTail::ALL.len()], &mut dice)?;
            torn.logs += 1;
        } else {
            torn.chunks += tear_open_chunks(&bed.cluster, node, torn.chunks, &mut dice)?;
        }
    }
    stopped.undo()?;
    run.verdict.hold(Invariant::NamenodesAgree, bed.cluster.wait_caught_up(DEADLINE))?;
    run.verdict.hold(Invariant::CallsEnd, ledger.go_on(turn.after_steps / 4, DEADLINE))?;
    let report = ledger.abandon()?;
    run.settle(bed, &report)?;
    run.say(number, &turn.fault, format!("{} acknowledged, {} errors", report.steps, report.errors.len()));
    bed.clear(&name)
}
