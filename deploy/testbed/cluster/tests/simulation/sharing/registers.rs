//! Three mounts read and write the cells of one open file, without syncs or locks. Each cell must be linearizable.

use std::time::Duration;

use anyhow::Result;
use dfs_client::api::tokens::Use;
use dfs_client::{Dfs, File, InodeId, OpenMode, SessionId};
use dfs_cluster::Dice;
use dfs_cluster::history::{self, Action, INITIAL, Operation};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::mount;
use crate::bed::Bed;
use crate::commits::open_or_create;

const MOUNTS: u64 = 3;
const CELLS: u64 = 4;
const CELL_BYTES: u64 = 8;

pub struct Registers {
    stop: CancellationToken,
    mounts: JoinSet<Program>,
}

struct Program {
    dfs: Dfs,
    file: File,
    session: SessionId,
    /// Without them the mount requests no token, so the leader recalls none.
    recalls: bool,
    history: Vec<(u64, Operation)>,
    /// The last time at which the session certainly existed.
    alive: history::Nanos,
    /// The same, if it has ended. Later reads may miss the mount's unsynced writes.
    lost_since: Option<history::Nanos>,
}

impl Registers {
    /// The mounts run on the machines of the bed's clients, and pause for up to `pause` between their calls.
    pub async fn start(bed: &Bed, seed: u64, pause: Duration, recalls: bool) -> Result<Registers> {
        let (mut registers, start) =
            (Registers { stop: CancellationToken::new(), mounts: JoinSet::new() }, Instant::now());
        let mut programs = Vec::new();
        for machine in 1..=MOUNTS {
            let dfs = mount(bed, machine).await?;
            let file = open_or_create(&dfs, InodeId::ROOT, "cells", OpenMode::READ_WRITE).await?;
            drop(dfs.pin_token(file.inode(), Use::WRITE_ALL).await?);
            let session = dfs.lock_session().await?;
            programs.push(Program { dfs, file, session, recalls, history: Vec::new(), alive: 0, lost_since: None });
        }
        for (machine, mut program) in (1..).zip(programs) {
            let (stop, mut dice) = (registers.stop.clone(), Dice::apart(seed, &format!("cells {machine}")));
            registers.mounts.spawn(async move {
                for value in (machine..).step_by(MOUNTS as usize).take_while(|_| !stop.is_cancelled()) {
                    let written = *dice.pick(&[None, Some(value)]);
                    program.record(dice.between(0, 1000) % CELLS, written, start).await;
                    sleep(Duration::from_millis(dice.between(1, pause.as_millis() as u64))).await;
                }
                program
            });
        }
        Ok(registers)
    }

    /// Returns the number of successful calls that were checked, and the violations.
    pub async fn finish(self) -> Result<(usize, Vec<String>)> {
        self.stop.cancel();
        let (mut all, mut lost_since) = (Vec::new(), history::Nanos::MAX);
        for program in self.mounts.join_all().await {
            all.extend(program.history);
            lost_since = program.lost_since.into_iter().fold(lost_since, Ord::min);
            // A mount whose session has ended reports its unsynced writes as lost.
            program.dfs.shutdown().await.or_else(|error| program.lost_since.map(drop).ok_or(error))?;
        }
        all.retain(|(_, call)| matches!(call.action, Action::Write(_)) || call.end < Some(lost_since));
        let check = |cell| {
            let calls: Vec<_> = all.iter().filter(|(of, _)| *of == cell).map(|(_, call)| *call).collect();
            history::check(&calls).err().map(|why| format!("cell {cell}: {why}"))
        };
        Ok((all.iter().filter(|(_, call)| call.end.is_some()).count(), (0..CELLS).filter_map(check).collect()))
    }
}

impl Program {
    async fn record(&mut self, cell: u64, written: Option<u64>, start: Instant) {
        let now = || start.elapsed().as_nanos() as history::Nanos;
        let begin = now();
        let (done, end) = (self.call(cell * CELL_BYTES, written).await.ok(), now());
        let action = done.or(written.map(Action::Write));
        self.history.extend(action.map(|action| (cell, Operation { action, begin, end: done.map(|_| end) })));
        if self.dfs.holds_session(self.session).await != Ok(true) {
            self.lost_since.get_or_insert(self.alive);
        }
        self.alive = end;
    }

    async fn call(&self, offset: u64, written: Option<u64>) -> Result<Action> {
        let call = if written.is_some() { Use::Write(offset, CELL_BYTES) } else { Use::Read(offset, CELL_BYTES) };
        let _pinned = if self.recalls { Some(self.dfs.pin_token(self.file.inode(), call).await?) } else { None };
        if let Some(value) = written {
            self.file.write(offset, value.to_le_bytes().to_vec().into()).await?;
            return Ok(Action::Write(value));
        }
        let bytes = self.file.read(offset, CELL_BYTES as usize).await?;
        Ok(Action::Read(bytes.first_chunk().copied().map_or(INITIAL, u64::from_le_bytes)))
    }
}
