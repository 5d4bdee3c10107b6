//! LMDB without its own locks, from two mounts. Each transaction runs under `flock`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Place;
use super::run::run;
use crate::prerequisites::PYTHON;

const DEADLINE: Duration = Duration::from_secs(300);

pub fn transfers_under_flock(place: &Place) -> Result<String> {
    transfers(place, "lmdb", "data.mdb")
}

pub fn transfers_under_a_lock_file(place: &Place) -> Result<String> {
    transfers(place, "lmdb-lock-file", "lock")
}

fn transfers(place: &Place, log: &str, locked: &str) -> Result<String> {
    fs::set_permissions(&place.dir, Permissions::from_mode(0o777))?;
    let second = place.cluster.mount(0).join(place.dir.file_name().context("the directory has no name")?);
    let mut python = Command::new(PYTHON);
    python.args(["-c", include_str!("lmdb_transfers.py"), locked]).args([&place.dir, &second]);
    Ok(run(log, &place.logs, &mut python, DEADLINE)?.trim().to_owned())
}
