//! Which jobs are paced while a client is active. These tests run in real time, because a batch on a local disk takes
//! no virtual time.

use dfs_proto::msg::stripes::StripeTicket;
use dfs_rpc::VirtualTime;
use dfs_rpc::virtual_time::Cost;

use super::stripes::{LENS, MEMBERS, check, encoded, ticket};
use super::*;

/// The datanode that does the jobs and serves the client. It has the first parity chunk.
const BUSY: u64 = 3;

/// Runs `test` on threads that count costs together. Their clock is not paused.
fn counting(test: impl Future<Output = ()>) {
    let clock = VirtualTime::start();
    clock.install();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().on_thread_start(move || clock.install()).build().unwrap().block_on(Box::pin(test));
}

/// The number of pauses during `job`, while a client keeps reading.
async fn rests(rig: &Rig, job: impl Future<Output = ()>) -> u64 {
    rig.read(BUSY, MEMBERS[2], FIRST, 0, 1).await.unwrap();
    let client = async {
        while rig.read(BUSY, MEMBERS[2], FIRST, 0, 1).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    Cost::Rests.take();
    tokio::select! {
        () = job => Cost::Rests.take(),
        () = client => panic!("a read has failed"),
    }
}

/// Whether a job is paced. It gets several attempts, because a loaded machine can stall the client until it no longer
/// counts as active.
async fn is_paced(rig: &Rig, job: impl AsyncFn(u64)) -> bool {
    for attempt in 1..=5 {
        if rests(rig, job(attempt)).await > 0 {
            return true;
        }
    }
    false
}

async fn complete(rig: &Rig, order: Order, expected: Outcome) {
    rig.order_all(&[BUSY], order);
    rig.outcome(BUSY, |outcome| *outcome == expected).await;
    rig.order_none();
}

#[test]
fn encoding_and_the_check_of_a_stripe_rest_only_beside_a_client() {
    counting(async {
        let rig = encoded().await;
        assert_eq!(Cost::Rests.take(), 0, "no client has used the datanodes that encode");
        let encode = async |attempt: u64| {
            let (chunk, mut layout) = (ChunkId(100 + attempt), ticket(&rig, &[2, 3]).layout);
            layout.members[2].chunk = chunk;
            let order = Order::Encode { chunk, epoch: FIRST, stripe: StripeTicket::sign(&rig.key(), layout) };
            complete(&rig, order, Outcome::Encoded { chunk, fault: None }).await;
        };
        assert!(is_paced(&rig, encode).await, "encoding");
        let verify = async |_: u64| {
            check(&rig, BUSY, ticket(&rig, &[])).await.unwrap();
        };
        assert!(is_paced(&rig, verify).await, "the check");
        rig.stop().await;
    });
}

#[test]
fn a_requested_scrub_rests_beside_a_client() {
    counting(async {
        let rig = encoded().await;
        let scrub = async |wish: u64| {
            let before_s = rig.heard(BUSY, |_| true).await.scrub.asked_s;
            rig.order_all(&[BUSY], Order::Scrub { wish });
            rig.heard(BUSY, |heartbeat| heartbeat.scrub.asked_s > before_s && heartbeat.scrub.left_chunks == 0).await;
        };
        assert!(is_paced(&rig, scrub).await);
        rig.stop().await;
    });
}

#[test]
fn copies_rebuilds_and_ordered_verifications_do_not_rest_beside_a_client() {
    counting(async {
        let rig = encoded().await;
        let hash = check(&rig, 4, ticket(&rig, &[])).await.unwrap()[0];
        let (chunk, epoch, len) = (MEMBERS[0], SECOND, LENS[0]);
        let rebuild = Order::Rebuild { chunk, epoch, stripe: ticket(&rig, &[0]), hash };
        assert_eq!(rests(&rig, complete(&rig, rebuild, Outcome::Copied { chunk, epoch, len })).await, 0);
        let verify = Order::Verify { chunk, epoch, len };
        assert_eq!(rests(&rig, complete(&rig, verify, Outcome::Verified { chunk, epoch, len })).await, 0);
        let (chunk, len) = (MEMBERS[1], LENS[1]);
        let (sources, capability) = (rig.replicas(&[2]), rig.capability(chunk, Access::Read));
        let copy = Order::Copy { chunk, epoch, len, sources, capability };
        assert_eq!(rests(&rig, complete(&rig, copy, Outcome::Copied { chunk, epoch, len })).await, 0);
        rig.stop().await;
    });
}
