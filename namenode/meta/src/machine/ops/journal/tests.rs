use dfs_proto::msg::gateway::LeaseChange;
use dfs_proto::msg::meta::{ChunkCommit, Op, Query};
use dfs_proto::settings::Setting;
use dfs_proto::{Epoch, SessionId};

use super::*;
use crate::machine::command::{Command, Event};
use crate::machine::delegated::{self, Touched};
use crate::testing::{NODES, Rig, kind_of, name};

/// A file of 500 bytes with an empty journal.
fn with_journal(rig: &mut Rig) -> (InodeId, ChunkId) {
    let inode = rig.write_new(InodeId::ROOT, "a", 500);
    let chunk = rig.allocate(1)[0];
    begin(rig, inode, chunk).unwrap();
    (inode, chunk)
}

fn begin(rig: &mut Rig, inode: InodeId, chunk: impl Into<Option<ChunkId>>) -> Result<OpReply, dfs_proto::WireError> {
    let grant = rig.grant(inode);
    rig.op(Op::BeginJournal { inode, grant, chunk: chunk.into() })
}

fn extent(file_offset: u64, chunk: ChunkId, chunk_offset: u32, len: u32) -> Extent {
    Extent { file_offset, chunk, chunk_offset, len }
}

fn roll_forward(
    rig: &mut Rig,
    inode: InodeId,
    chunk: impl Into<Option<ChunkId>>,
    version: u64,
    extents: Vec<Extent>,
) -> Option<ErrorKind> {
    kind_of(rig.apply(Command::RollForward { inode, chunk: chunk.into(), version, extents, mtime: None }))
}

fn delegations(value: u64) -> Command {
    Command::SetSetting { setting: Setting::DirectoryDelegations, value }
}

fn expire(rig: &mut Rig) -> SessionId {
    let session = rig.session;
    rig.apply(Command::ExpireSessions { sessions: vec![session] }).unwrap();
    session
}

#[test]
fn a_file_with_a_journal_is_its_sessions_alone_until_it_is_shared() {
    let mut rig = Rig::new();
    let owner = rig.session;
    let (inode, _) = with_journal(&mut rig);
    rig.chmod(inode, 0o600).unwrap();
    rig.open_session();
    let other = rig.session;

    let in_the_way = |rig: &Rig, touched: &Touched<'_>| delegated::in_the_way(&rig.state, other, touched).unwrap();
    let named = name("a");
    for query in [Query::GetAttr { inode }, Query::Lookup { parent: InodeId::ROOT, name: named.clone() }] {
        assert_eq!(in_the_way(&rig, &Touched::by_query(&query)), [(inode, owner)]);
    }
    let files = vec![rig.file_commit(inode, vec![])];
    assert_eq!(kind_of(rig.op(Op::Commit { chunks: vec![], files, hashes: None })), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(rig.chmod(inode, 0o644)), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(rig.unlink(InodeId::ROOT, "a", None)), Some(ErrorKind::Delegated));
    rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    assert_eq!(kind_of(rig.chmod(inode, 0o644)), Some(ErrorKind::Delegated), "it is not this session's to share");

    rig.session = owner;
    rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    rig.session = other;
    rig.chmod(inode, 0o644).unwrap();
}

/// The client gets the refusal and sends a new commit, so a late duplicate of the old one must not succeed too.
#[test]
fn a_commit_that_was_refused_for_a_journal_stays_refused() {
    let mut rig = Rig::new();
    let owner = rig.session;
    let (inode, _) = with_journal(&mut rig);
    rig.open_session();
    let files = vec![rig.file_commit(inode, vec![])];
    let commit = rig.client(Op::Commit { chunks: vec![], files, hashes: None }, vec![]);
    assert_eq!(kind_of(rig.apply(commit.clone())), Some(ErrorKind::Delegated));
    let other = std::mem::replace(&mut rig.session, owner);
    rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    rig.session = other;
    assert_eq!(kind_of(rig.apply(commit)), Some(ErrorKind::Delegated));
}

#[test]
fn a_journal_is_an_empty_chunk_and_a_file_has_one() {
    let mut rig = Rig::new();
    let (inode, _) = with_journal(&mut rig);
    let chunk = rig.allocate(1)[0];
    assert_eq!(kind_of(begin(&mut rig, inode, chunk)), Some(ErrorKind::Exists));
    let file = rig.create(InodeId::ROOT, "b").inode;
    rig.commit_at(file, chunk, 0, 10, false).unwrap();
    assert_eq!(kind_of(begin(&mut rig, file, chunk)), Some(ErrorKind::InvalidArgument));
    assert_eq!(kind_of(begin(&mut rig, InodeId::ROOT, chunk)), Some(ErrorKind::InvalidArgument));
}

#[test]
fn who_caches_a_file_hears_that_it_has_a_journal() {
    let mut rig = Rig::new();
    let inode = rig.write_new(InodeId::ROOT, "a", 500);
    let chunk = rig.allocate(1)[0];
    let grant = rig.grant(inode);
    let command = rig.client(Op::BeginJournal { inode, grant, chunk: Some(chunk) }, vec![]);
    let stamped = rig.command(command);
    assert_eq!(crate::machine::apply(&rig.state, &[stamped]).unwrap().changed, [vec![inode]]);
}

#[test]
fn what_a_session_has_left_in_a_journal_comes_into_the_file_and_then_others_see_it() {
    let mut rig = Rig::new();
    let (inode, chunk) = with_journal(&mut rig);
    let version = rig.attr(inode).version;
    let extents = vec![extent(100, chunk, 40, 10), extent(700, chunk, 90, 10)];
    assert_eq!(roll_forward(&mut rig, inode, chunk, version, extents.clone()), Some(ErrorKind::Delegated));
    let ended = expire(&mut rig);
    assert!(rig.events.contains(&Event::JournalLeft));
    let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
    assert_eq!((row.state, row.len), (ChunkState::Open { session: ended }, 0), "nobody knows yet where it ends");
    rig.open_session();
    assert_eq!(kind_of(rig.chmod(inode, 0o600)), Some(ErrorKind::Delegated));

    assert_eq!(roll_forward(&mut rig, inode, chunk, version + 1, extents.clone()), Some(ErrorKind::Stale));
    assert_eq!(roll_forward(&mut rig, inode, chunk, version, extents.clone()), None);
    assert_eq!((rig.attr(inode).size_bytes, rig.attr(inode).version), (710, version + 1));
    assert!(extents.iter().all(|extent| rig.extents(inode).contains(extent)));
    let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
    assert_eq!((row.is_sealed(), row.len, row.replicas), (true, 100, NODES[..3].to_vec()));
    rig.chmod(inode, 0o600).unwrap();
    assert_eq!(roll_forward(&mut rig, inode, chunk, version, extents), Some(ErrorKind::Stale), "once is enough");
}

#[test]
fn a_journal_without_notes_leaves_the_file_as_it_is() {
    let mut rig = Rig::new();
    let (inode, chunk) = with_journal(&mut rig);
    // The writer of another journal seals its chunk before its session ends.
    let file = rig.write_new(InodeId::ROOT, "b", 500);
    let sealed = rig.allocate(1)[0];
    begin(&mut rig, file, sealed).unwrap();
    let seal = ChunkCommit { chunk: sealed, epoch: Epoch::FIRST, len: 0, replicas: NODES[..3].to_vec(), seal: true };
    rig.op(Op::Commit { chunks: vec![seal], files: vec![], hashes: None }).unwrap();
    expire(&mut rig);
    let before = rig.attr(inode);
    assert_eq!(roll_forward(&mut rig, inode, chunk, before.version, vec![]), None);
    assert_eq!(roll_forward(&mut rig, file, sealed, 0, vec![]), None);
    assert_eq!(rig.attr(inode), before);
    assert_eq!((rows::journals(&rig.state).unwrap(), rows::chunk(&rig.state, chunk).unwrap()), (vec![], None));
}

#[test]
fn a_journal_goes_with_its_file() {
    for ends_first in [false, true] {
        let mut rig = Rig::new();
        let (inode, chunk) = with_journal(&mut rig);
        rig.unlink(InodeId::ROOT, "a", Some(inode)).unwrap();
        if !ends_first {
            rig.release(inode);
        }
        expire(&mut rig);
        rig.apply(Command::Reclaim { inodes: vec![inode], extents_max: 99 }).unwrap();
        assert_eq!((rows::journals(&rig.state).unwrap(), rows::chunk(&rig.state, chunk).unwrap()), (vec![], None));
    }
}

#[test]
fn a_delegation_without_a_journal_needs_the_setting_and_can_get_a_journal_later() {
    let mut rig = Rig::new();
    let inode = rig.write_new(InodeId::ROOT, "a", 500);
    rig.apply(delegations(0)).unwrap();
    assert_eq!(kind_of(begin(&mut rig, inode, None)), Some(ErrorKind::NotSupported));
    rig.apply(delegations(1)).unwrap();
    begin(&mut rig, inode, None).unwrap();
    let chunk = rig.allocate(1)[0];
    begin(&mut rig, inode, chunk).unwrap();
    begin(&mut rig, inode, None).unwrap();
    assert_eq!(
        rows::journal(&rig.state, inode).unwrap(),
        Some(JournalRow { session: rig.session, chunk: Some(chunk) })
    );
}

#[test]
fn delegations_without_a_journal_exclude_other_sessions_and_end_after_their_own() {
    let mut rig = Rig::new();
    rig.apply(delegations(1)).unwrap();
    let files = ["a", "b"].map(|name| rig.write_new(InodeId::ROOT, name, 500));
    for inode in files {
        begin(&mut rig, inode, None).unwrap();
    }
    let owner = rig.session;
    rig.open_session();
    assert_eq!(kind_of(begin(&mut rig, files[0], None)), Some(ErrorKind::Delegated));
    rig.apply(Command::ExpireSessions { sessions: vec![owner] }).unwrap();
    assert_eq!(roll_forward(&mut rig, files[0], None, 0, Vec::new()), None);
    begin(&mut rig, files[0], None).unwrap();
}

#[test]
fn a_leased_journal_blocks_its_own_session_which_cannot_discard_it_after_a_revocation() {
    let mut rig = Rig::new();
    let (inode, chunk) = (rig.write_new(InodeId::ROOT, "a", 500), rig.allocate(1)[0]);
    let begin = |rig: &mut Rig| {
        let op = Op::BeginJournal { inode, grant: rig.grant(inode), chunk: Some(chunk) };
        let command = Box::new(rig.client(op, vec![]));
        kind_of(rig.apply(Command::Qualified { qualifier: Qualifier::Leased, command }))
    };
    let commit = |rig: &mut Rig| {
        let files = vec![rig.file_commit(inode, vec![])];
        kind_of(rig.op(Op::Commit { chunks: vec![], files, hashes: None }))
    };
    let lease = |rig: &mut Rig, change| rig.op(Op::Lease { inode, change });
    let acquired = lease(&mut rig, LeaseChange::Acquire { holder: "writer".into() });
    let Ok(OpReply::Leased { epoch, attr }) = acquired else { panic!("{acquired:?}") };
    assert_eq!(begin(&mut rig), Some(ErrorKind::NotPermitted));
    lease(&mut rig, LeaseChange::Open { epoch }).unwrap();
    assert_eq!((begin(&mut rig), commit(&mut rig)), (None, None));
    assert_eq!(kind_of(lease(&mut rig, LeaseChange::Recover)), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(rig.unlink(InodeId::ROOT, "a", None)), Some(ErrorKind::Delegated));

    rig.apply(Command::RevokeJournal { inode, chunk }).unwrap();
    rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    assert_eq!(commit(&mut rig), Some(ErrorKind::Delegated));
    let seal = ChunkCommit { chunk, epoch: Epoch::FIRST, len: 0, replicas: NODES[..3].to_vec(), seal: true };
    assert_eq!(
        kind_of(rig.op(Op::Commit { chunks: vec![seal], files: vec![], hashes: None })),
        Some(ErrorKind::StaleEpoch)
    );
    assert_eq!(roll_forward(&mut rig, inode, chunk, attr.version, vec![extent(500, chunk, 40, 10)]), None);
    assert_eq!(rig.attr(inode).size_bytes, 510);
    assert_eq!((begin(&mut rig), commit(&mut rig)), (Some(ErrorKind::NotPermitted), Some(ErrorKind::NotPermitted)));
    lease(&mut rig, LeaseChange::Advance { epoch }).unwrap();
}
