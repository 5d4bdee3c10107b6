//! A namenode that returns catches up from one snapshot and without an election, however long the transfer takes.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use dfs_proto::Role;
use dfs_proto::msg::admin::{AdminRequest, NamenodeStatus};
use dfs_proto::msg::requests::MetaRequest;
use rustix::fs::{CWD, FileType, Mode, OFlags};

use crate::request;
use crate::support::{Group, mkdir, until};

/// The term of a namenode and its own row in its status.
fn own(group: &Group, index: usize) -> (u64, NamenodeStatus) {
    let admin = group.admin();
    let status = until("a status", || admin.status(index));
    (status.term, status.namenodes.iter().find(|node| node.node == status.from).unwrap().clone())
}

/// Starts `away`, and stalls the leader's snapshot transfer to it until the returned file is dropped: the leader reads a
/// FIFO among the snapshot's files.
fn start_with_stalled_transfer(group: &mut Group, leader: usize, away: usize) -> File {
    let snapshot = until("only the newest snapshot is left", || {
        let mut all: Vec<_> = fs::read_dir(group.data_dir(leader).join("snapshots")).unwrap().collect();
        all.pop().filter(|_| all.is_empty())
    });
    let fifo = snapshot.unwrap().path().join("db/stall");
    rustix::fs::mknodat(CWD, &fifo, FileType::Fifo, Mode::RWXU, 0).unwrap();
    group.restart(away);
    let open = || rustix::fs::open(&fifo, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok();
    let writer = until("the leader reads the snapshot", open);
    fs::remove_file(&fifo).unwrap();
    File::create(&fifo).unwrap();
    writer.into()
}

#[test]
fn a_slow_snapshot_transfer_causes_no_election_and_keeps_the_log_after_it() {
    let mut group = Group::formed(3, |config| {
        config.snapshot_log_entries = 30;
        config.log_keep_entries = 5;
    });
    let session = group.client(Role::Client, 100).open_session().session;
    let make = |group: &Group, numbers: std::ops::Range<u64>| {
        let client = group.client(Role::Client, 100);
        numbers.for_each(|number| _ = client.mutate(request(session, number), mkdir(&format!("d{number}"))).unwrap());
    };
    let leader = group.admin().leader();
    let away = (leader + 1) % 3;
    group.kill(away);
    make(&group, 1..11);
    group.admin().ask(leader, &MetaRequest::Admin(AdminRequest::PurgeLog)).unwrap();
    let (term, before) = own(&group, leader);
    let stalled = start_with_stalled_transfer(&mut group, leader, away);

    // Idle for several election timeouts.
    let idle_until = Instant::now() + 4 * Duration::from_millis(group.config(away).timers.election_timeout_max_ms);
    until("the idle period is over", || {
        assert!(own(&group, away).0 <= term, "the follower has started an election");
        (Instant::now() >= idle_until).then_some(())
    });
    // Busy for several snapshot intervals.
    make(&group, 11..80);
    let (_, busy) = own(&group, leader);
    assert_eq!(busy.snapshot_index, before.snapshot_index);

    drop(stalled);
    until("the follower has caught up", || (own(&group, away).1.applied_index >= busy.applied_index).then_some(()));
    until("snapshots resume", || (own(&group, leader).1.snapshot_index > before.snapshot_index).then_some(()));
    assert_eq!(own(&group, leader).0, term);
}
