//! Makes background work yield to clients (`namenode/consistency/storage.md`, "Pacing").
//!
//! A job sleeps between its batches, but only while the datanode is serving clients and only for a limited period.

use std::time::Duration;

use dfs_rpc::virtual_time::Cost;
use parking_lot::Mutex;
use tokio::time::Instant;

/// While the datanode serves clients, a job pauses this many times as long as it has worked.
pub const REST_FACTOR: u32 = 3;

/// The longest pause. A batch that has waited for a silent datanode has not kept the disk busy.
const REST_MAX: Duration = Duration::from_secs(1);

/// The datanode counts as serving clients for this long after a request. This covers the time that a reader spends on
/// the chunks of other datanodes.
const SERVING_FOR: Duration = Duration::from_secs(2);

/// When a client last read or wrote here. The reads of other datanodes do not count.
#[derive(Default)]
pub struct Clients(Mutex<Option<Instant>>);

impl Clients {
    pub fn note_request(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub fn are_active(&self) -> bool {
        self.0.lock().is_some_and(|last| last.elapsed() < SERVING_FOR)
    }
}

/// The pause after a batch that took `worked`, for a job whose pacing period ends after `left`.
fn rest_after(worked: Duration, serves_clients: bool, left: Duration) -> Duration {
    if serves_clients { (worked * REST_FACTOR).min(REST_MAX).min(left) } else { Duration::ZERO }
}

/// Paces one job.
pub struct Pacer<'a> {
    clients: &'a Clients,
    began: Instant,
    period: Duration,
    batch_began: Instant,
}

impl<'a> Pacer<'a> {
    /// Starts a job that is paced only during the next `period`.
    pub fn new(clients: &'a Clients, period: Duration) -> Pacer<'a> {
        let now = Instant::now();
        Pacer { clients, began: now, period, batch_began: now }
    }

    /// Ends a batch, and returns when the next one may begin.
    pub async fn rest(&mut self) {
        let left = self.period.saturating_sub(self.began.elapsed());
        let rest = rest_after(self.batch_began.elapsed(), self.clients.are_active(), left);
        // Even an empty sleep waits for the timer's next millisecond.
        if !rest.is_zero() {
            Cost::Rests.add(1);
            tokio::time::sleep(rest).await;
        }
        self.batch_began = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Duration = Duration::from_millis(10);

    #[test]
    fn a_rest_follows_the_work_within_its_limits_and_only_beside_clients() {
        assert_eq!(rest_after(BATCH, true, Duration::MAX), BATCH * REST_FACTOR);
        assert_eq!(rest_after(10 * REST_MAX, true, Duration::MAX), REST_MAX);
        assert_eq!(rest_after(BATCH, true, BATCH), BATCH);
        assert_eq!(rest_after(BATCH, true, Duration::ZERO), Duration::ZERO);
        assert_eq!(rest_after(BATCH, false, Duration::MAX), Duration::ZERO);
    }

    /// The number of pauses in a job of 1,000 batches. A client sends a request during each of the first `requests`.
    async fn rests(period: Duration, requests: u32) -> u32 {
        let clients = Clients::default();
        let (mut pacer, mut rests) = (Pacer::new(&clients, period), 0);
        for batch in 0..1000 {
            tokio::time::sleep(BATCH).await;
            if batch < requests {
                clients.note_request();
            }
            let worked_until = Instant::now();
            pacer.rest().await;
            rests += u32::from(Instant::now() > worked_until);
        }
        rests
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_stops_resting_when_the_clients_leave_or_its_period_ends() {
        let cycle = BATCH * (1 + REST_FACTOR);
        assert_eq!(rests(Duration::MAX, 0).await, 0);
        assert_eq!(rests(Duration::MAX, 1000).await, 1000);
        assert_eq!(rests(Duration::ZERO, 1000).await, 0);
        // The timer may round each sleep up, which makes the cycles longer.
        assert!((80..=100).contains(&rests(100 * cycle, 1000).await));
        let cycles = SERVING_FOR.div_duration_f64(cycle).ceil() as u32;
        assert!((cycles / 2..=cycles).contains(&rests(Duration::MAX, 1).await));
    }
}
