//! Parity, verification, rebuilding and degraded reads of a 2+2 stripe.

use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::stripes::{MemberAt, StripeLayout, StripeTicket};

use super::compaction::{content, seal};
use super::*;

/// Member `n` is on datanode `n + 1`. The first is longer than a window and ends inside a block.
pub(super) const MEMBERS: [ChunkId; 4] = [ChunkId(1), ChunkId(2), ChunkId(3), ChunkId(4)];
pub(super) const LENS: [u32; 4] = [17 * FRAME_MAX + 33, 1000, 17 * FRAME_MAX + 64, 17 * FRAME_MAX + 64];

/// The stripe, without the replicas of the members `lost`.
pub(super) fn ticket(rig: &Rig, lost: &[usize]) -> StripeTicket {
    let member = |at: usize| {
        let replicas = if lost.contains(&at) { Vec::new() } else { rig.replicas(&[at as u64 + 1]) };
        MemberAt { chunk: MEMBERS[at], epoch: if at < 2 { SECOND } else { FIRST }, len: LENS[at], replicas }
    };
    StripeTicket::sign(&rig.key(), StripeLayout { data: 2, members: (0..4).map(member).collect() })
}

async fn carry_out(rig: &Rig, node: u64, order: Order, is_answer: fn(&Outcome) -> bool) -> Outcome {
    rig.forget_outcomes();
    rig.order_all(&[node], order);
    let outcome = rig.outcome(node, is_answer).await;
    rig.order_none();
    outcome
}

pub(super) async fn encoded() -> Rig {
    let rig = Rig::start(4).await;
    seal(&rig, MEMBERS[0], &[1], &[&[33][..], &[FRAME_MAX; 17][..]].concat()).await;
    seal(&rig, MEMBERS[1], &[2], &[1000]).await;
    for (node, chunk) in [(3, MEMBERS[2]), (4, MEMBERS[3])] {
        let order = Order::Encode { chunk, epoch: FIRST, stripe: ticket(&rig, &[2, 3]) };
        let outcome = carry_out(&rig, node, order, |outcome| matches!(outcome, Outcome::Encoded { .. })).await;
        assert_eq!(outcome, Outcome::Encoded { chunk, fault: None });
    }
    rig
}

pub(super) async fn check(rig: &Rig, node: u64, stripe: StripeTicket) -> Result<Vec<u64>, String> {
    let order = Order::CheckStripe { id: MEMBERS[2], stripe };
    match carry_out(rig, node, order, |outcome| matches!(outcome, Outcome::StripeChecked { .. })).await {
        Outcome::StripeChecked { hashes, fault, .. } => fault.map_or(Ok(hashes), Err),
        other => panic!("{other:?}"),
    }
}

async fn decode(rig: &Rig, stripe: StripeTicket, access: Access, offset: u32, len: u32) -> Result<Vec<u8>, ErrorKind> {
    let (chunk, capability) = (MEMBERS[0], rig.capability(MEMBERS[0], access));
    let frames = rig.frames_of(4, chunk, DataRequest::ReadDecoded { chunk, offset, len, capability, stripe }).await;
    Ok(frames.map_err(|error| error.kind())?.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_rebuilt_only_with_the_hash_that_verification_recorded() {
    let rig = encoded().await;
    let hashes = check(&rig, 4, ticket(&rig, &[])).await.unwrap();
    let rebuild = |hash| Order::Rebuild { chunk: MEMBERS[0], epoch: SECOND, stripe: ticket(&rig, &[0, 1]), hash };
    let ended = |outcome: &Outcome| matches!(outcome, Outcome::Copied { .. } | Outcome::CopyFailed { .. });
    assert!(matches!(carry_out(&rig, 3, rebuild(hashes[1]), ended).await, Outcome::CopyFailed { .. }));
    assert_eq!(rig.read(3, MEMBERS[0], SECOND, 0, 1).await.unwrap_err().kind(), ErrorKind::BadReplica);
    assert!(matches!(carry_out(&rig, 2, rebuild(hashes[0]), ended).await, Outcome::Copied { .. }));
    let frames = rig.read(2, MEMBERS[0], SECOND, 0, LENS[0]).await.unwrap();
    assert!(frames.iter().flat_map(|(_, bytes)| bytes.to_vec()).eq(content(MEMBERS[0], LENS[0])));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_are_damaged_in_different_windows_heal_each_other() {
    let rig = encoded().await;
    let hash = check(&rig, 4, ticket(&rig, &[])).await.unwrap()[0];
    // In the first window only the member itself and one other are left.
    for (node, at) in [(1, 17 * FRAME_MAX), (2, 5), (3, 5)] {
        rig.damage(node, MEMBERS[node as usize - 1], at);
    }
    let order = Order::Rebuild { chunk: MEMBERS[0], epoch: SECOND, stripe: ticket(&rig, &[]), hash };
    let ended = |outcome: &Outcome| matches!(outcome, Outcome::Copied { .. } | Outcome::CopyFailed { .. });
    assert_eq!(
        carry_out(&rig, 1, order, ended).await,
        Outcome::Copied { chunk: MEMBERS[0], epoch: SECOND, len: LENS[0] }
    );
    let frames = rig.read(1, MEMBERS[0], SECOND, 0, LENS[0]).await.unwrap();
    assert!(frames.iter().flat_map(|(_, bytes)| bytes.to_vec()).eq(content(MEMBERS[0], LENS[0])));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_refuses_wrong_or_damaged_parity() {
    let rig = encoded().await;
    let mut swapped = ticket(&rig, &[]).layout;
    swapped.members.swap(2, 3);
    assert!(check(&rig, 1, StripeTicket::sign(&rig.key(), swapped)).await.unwrap_err().contains("differs"));
    rig.damage(3, MEMBERS[2], 16 * FRAME_MAX + 5);
    assert!(check(&rig, 2, ticket(&rig, &[])).await.unwrap_err().contains("damaged"));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_degraded_read_avoids_damage_and_returns_only_what_its_capability_covers() {
    let rig = encoded().await;
    let (bytes, range) = (content(MEMBERS[0], LENS[0]), Access::Range { offset: 70, len: 100 });
    assert!(decode(&rig, ticket(&rig, &[0, 1]), Access::Read, 0, LENS[0]).await.unwrap() == bytes);
    assert_eq!(decode(&rig, ticket(&rig, &[0]), range, 70, 100).await.unwrap(), bytes[70..170]);
    assert_eq!(decode(&rig, ticket(&rig, &[0]), range, 70, 101).await, Err(ErrorKind::Forbidden));
    assert_eq!(decode(&rig, ticket(&rig, &[0]), Access::Read, LENS[0], 1).await, Err(ErrorKind::InvalidArgument));
    // If the second chunk counted as zeros, the result would be mixed with its bytes.
    let mut forged = ticket(&rig, &[0]);
    forged.layout.members[1].len = 1;
    assert_eq!(decode(&rig, forged, range, 70, 100).await, Err(ErrorKind::Forbidden));

    rig.damage(2, MEMBERS[1], 100);
    assert_eq!(decode(&rig, ticket(&rig, &[0]), range, 70, 100).await.unwrap(), bytes[70..170]);
    let suspected = Outcome::Suspected { chunk: MEMBERS[1], epoch: SECOND, node: NodeId(2) };
    rig.outcome(4, |outcome| *outcome == suspected).await;
    rig.damage(3, MEMBERS[2], 100);
    assert_eq!(decode(&rig, ticket(&rig, &[0]), range, 70, 100).await, Err(ErrorKind::Corrupt));
    assert_eq!(decode(&rig, ticket(&rig, &[0]), Access::Read, 70_000, 9).await.unwrap(), bytes[70_000..70_009]);
    rig.stop().await;
}
