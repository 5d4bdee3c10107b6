//! Sends clients to another gateway while this one cannot reach the leader and a peer can.
//!
//! If no gateway reaches a leader, clients gain nothing by leaving, and those without failover would fail early. Requests
//! then wait until their usual deadline.

use std::time::Duration;

use dfs_client::{Caller, Dfs, InodeId};
use futures::future::select_ok;
use rand::seq::IndexedRandom;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::auth::secret::Secret;
use crate::config::Endpoint;
use crate::data::probe;
use crate::exception::{Class, Exception, Result};

/// A request that has waited this long starts a check, so a healthy gateway sends no probes.
const SLOW: Duration = Duration::from_secs(1);
/// The pause between two rounds of probes, and the deadline of a round.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Rounds in a row in which a peer must reach the leader. After an election, a peer can find it 3 s before this gateway.
const ROUNDS: u32 = 3;
/// For each round, chosen at random.
const PROBED_PEERS: usize = 4;

#[derive(Default)]
pub struct Contact {
    is_cut_off: watch::Sender<bool>,
    check_wanted: Notify,
}

impl Contact {
    pub fn require(&self) -> Result<()> {
        if *self.is_cut_off.borrow() { Err(cut_off()) } else { Ok(()) }
    }

    /// Refuses or abandons `work` if the gateway is cut off.
    pub async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.require()?;
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.lost() => Err(cut_off()),
        }
    }

    async fn lost(&self) {
        // Most requests end before they would touch the shared state.
        sleep(SLOW).await;
        let mut state = self.is_cut_off.subscribe();
        loop {
            self.check_wanted.notify_one();
            if timeout(SLOW, state.wait_for(|is_cut_off| *is_cut_off)).await.is_ok() {
                return;
            }
        }
    }

    /// Runs the checks, until it is dropped.
    pub async fn monitor(&self, dfs: &Dfs, peers: &[Endpoint], secret: Option<&Secret>) {
        if peers.is_empty() {
            return;
        }
        loop {
            self.check_wanted.notified().await;
            let reached = async {
                while reach_leader(dfs).await.is_err() {
                    sleep(SLOW).await;
                }
            };
            tokio::select! {
                () = reached => self.set(false),
                () = self.compare_with(peers, secret) => {}
            }
            sleep(SLOW).await;
        }
    }

    async fn compare_with(&self, peers: &[Endpoint], secret: Option<&Secret>) {
        let mut rounds = 0;
        loop {
            sleep(PROBE_INTERVAL).await;
            let mut probes = Vec::new();
            for peer in peers.sample(&mut rand::rng(), PROBED_PEERS) {
                probes.push(Box::pin(probe::ask(peer.addr, secret)));
            }
            let has_leader = matches!(timeout(PROBE_INTERVAL, select_ok(probes)).await, Ok(Ok(_)));
            rounds = if has_leader { ROUNDS.min(rounds + 1) } else { 0 };
            self.set(rounds == ROUNDS);
        }
    }

    fn set(&self, is_cut_off: bool) {
        match (self.is_cut_off.send_replace(is_cut_off), is_cut_off) {
            (false, true) => warn!("the gateway cannot reach the leader, but a peer can; HDFS clients must fail over"),
            (true, false) => info!("the gateway accepts HDFS requests again"),
            _ => {}
        }
    }
}

/// Sends a query that no cache answers.
pub async fn reach_leader(dfs: &Dfs) -> Result<()> {
    Ok(Box::pin(dfs.lease(&Caller::ROOT, InodeId::ROOT)).await.map(drop)?)
}

fn cut_off() -> Exception {
    Class::Standby.with("this gateway cannot reach the namenodes; use another gateway")
}
