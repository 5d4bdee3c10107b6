//! Asks the namenodes for the cluster's status, with a deadline.
//!
//! Any namenode can answer, but only the leader's status covers the datanodes.

use std::time::{Duration, Instant};

use dfs_client::Dfs;
use dfs_proto::msg::admin::{Liveness, Status};

use crate::error::{Failure, Result};

/// How long a status request may take. After that the command reports what it knows and exits with code 5.
pub const DEADLINE: Duration = Duration::from_secs(5);

/// How long a command that needs the leader's status keeps asking while only other namenodes answer.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// The status, or a failure when the deadline of 5 s passes.
pub async fn ask(dfs: &Dfs) -> Result<Status> {
    match tokio::time::timeout(DEADLINE, dfs.admin().status_any()).await {
        Ok(answer) => answer.map_err(Failure::from),
        Err(_) => Err(Failure::temporary("no namenode responded within 5 s")
            .hint("`dfs doctor` finds stopped nodes and blocked UDP ports")),
    }
}

/// As `ask`, and fails if the answer is not the leader's: no other namenode knows the datanodes.
pub async fn ask_leader(dfs: &Dfs) -> Result<Status> {
    let end = Instant::now() + ELECTION_WAIT;
    loop {
        let status = ask(dfs).await?;
        if status.leader == Some(status.from) {
            return Ok(status);
        }
        if Instant::now() >= end {
            return Err(Failure::temporary(
                "no leader responded, and only the leader knows the state of the datanodes",
            )
            .hint("check the namenodes with `dfs status`, and their UDP ports with `dfs doctor`"));
        }
        tokio::time::sleep(ELECTION_WAIT / 10).await;
    }
}

pub fn liveness_name(liveness: Liveness) -> &'static str {
    match liveness {
        Liveness::Live => "live",
        Liveness::Suspect => "suspect",
        Liveness::Dead => "dead",
        Liveness::Leaving => "leaving",
    }
}
