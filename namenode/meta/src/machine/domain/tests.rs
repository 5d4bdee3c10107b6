//! `Rig` recounts every domain with `fsck` after each command.

mod moves;
mod owners;
mod restricted;
mod retained;
mod settings;

use dfs_proto::msg::admin::{ProblemKind, Trash};
use dfs_proto::msg::meta::{NewNode, Op, OpReply, RenameMode, Step};
use dfs_proto::msg::owners::OwnerChange;
use dfs_proto::msg::policy::Usage;
use dfs_proto::{Caller, SetAttr, WireError};

use super::*;
use crate::inspect::query::domains::{effective_policy, list};
use crate::machine::command::{Command, HolderChange, Openers};
use crate::state::view::Change;
use crate::testing::{Rig, kind_of, mkdir, name};

const ROOT: InodeId = InodeId::ROOT;
const EXCEEDED: Option<ErrorKind> = Some(ErrorKind::QuotaExceeded);

fn limit(rig: &mut Rig, directory: InodeId, bytes: Option<u64>, files: Option<u64>) {
    rig.apply(Command::Domain(DomainCommand::SetQuota { directory, quota: Quota { bytes, files } })).unwrap();
}

fn limited(rig: &mut Rig, parent: InodeId, text: &str, bytes: u64) -> InodeId {
    let directory = rig.mkdir(parent, text).inode;
    limit(rig, directory, Some(bytes), None);
    directory
}

/// Only a mount can commit data far beyond a quota.
fn become_mount(rig: &mut Rig) {
    rig.apply(Command::DeclareMount { session: rig.session, is_writable: true }).unwrap();
}

fn pending_walks(rig: &Rig) -> Vec<InodeId> {
    let mut inodes = Vec::new();
    rows::walks_from(&rig.state, InodeId(0), &mut |inode| {
        inodes.push(inode);
        Ok(true)
    })
    .unwrap();
    inodes
}

fn finish_walks(rig: &mut Rig) {
    for round in 0..1000 {
        let mut inodes = pending_walks(rig);
        if inodes.is_empty() {
            return;
        }
        let turn = round % inodes.len();
        inodes.rotate_left(turn);
        rig.apply(Command::Domain(DomainCommand::Walk { inodes })).unwrap();
    }
    panic!("the walks do not end");
}

/// Bytes and inodes.
fn used(rig: &Rig, directory: InodeId) -> (u64, u64) {
    let usage = rows::domain(&rig.state, directory).unwrap().unwrap().total.usage;
    (usage.bytes, usage.files)
}

fn rename(rig: &mut Rig, from: (InodeId, &str), to: (InodeId, &str)) -> Result<OpReply, WireError> {
    let (from_name, to_name, mode) = (name(from.1), name(to.1), RenameMode::Replace);
    rig.op(Op::Rename { from_parent: from.0, from_name, to_parent: to.0, to_name, mode, hold: None })
}

fn domain_rows(rig: &Rig) -> usize {
    rig.state.rows().filter(|(table, ..)| matches!(table, Table::Domains | Table::Members | Table::Lifecycle)).count()
}

#[test]
fn an_existing_tree_is_counted_in_bounded_steps_and_clearing_leaves_no_rows() {
    let mut rig = Rig::new();
    let team = rig.mkdir(ROOT, "team").inode;
    for directory in ["a", "b", "c"] {
        let directory = rig.mkdir(team, directory).inode;
        for file in ["x", "y", "z"] {
            rig.write_new(directory, file, 10);
        }
    }
    assert_eq!((domain_rows(&rig), rows::quota_domains(&rig.state)), (0, Ok(None)));
    limit(&mut rig, team, Some(1000), None);
    assert!(effective_policy(&rig.state, team).unwrap().directories[0].counting);
    finish_walks(&mut rig);
    let (path, quota_domain) = list(&rig.state, InodeId(0)).unwrap().directories.remove(0);
    assert_eq!((&path[..], quota_domain.counting), (&b"/team"[..], false));
    assert_eq!(quota_domain.usage, Usage { bytes: 90, files: 13, directories: 4, size_bytes: 90, stored_bytes: 270 });
    limit(&mut rig, team, None, None);
    finish_walks(&mut rig);
    assert_eq!(domain_rows(&rig), 0);
}

#[test]
fn every_enclosing_quota_limits_creations_moves_and_clones() {
    let mut rig = Rig::new();
    let outer = rig.mkdir(ROOT, "outer").inode;
    limit(&mut rig, outer, Some(25), Some(5));
    let inner = limited(&mut rig, outer, "inner", 100);
    let source = rig.write_new(inner, "f", 20);
    assert_eq!(allowance(&rig.state, source).unwrap().bytes, Some((outer, 5)));
    rig.write_new(ROOT, "big", 6);
    assert_eq!(kind_of(rename(&mut rig, (ROOT, "big"), (inner, "big"))), EXCEEDED);

    let copy = rig.create(inner, "copy").inode;
    let (source_grant, grant) = (rig.grant(source), rig.grant(copy));
    let clone = Op::CloneRange { source, source_grant, source_offset: 0, inode: copy, grant, offset: 0, len: 20 };
    assert_eq!(kind_of(rig.op(clone)), EXCEEDED);
    rig.mkdir(inner, "last");
    assert_eq!(kind_of(rig.op(mkdir(inner, "more"))), EXCEEDED);
    // A full quota allows what does not add to it.
    rename(&mut rig, (inner, "f"), (outer, "f")).unwrap();
    rename(&mut rig, (ROOT, "big"), (outer, "f")).unwrap();
    assert_eq!([used(&rig, outer), used(&rig, inner)], [(6, 5), (0, 3)]);
}

#[test]
fn a_small_directory_is_checked_when_it_is_moved_in() {
    let mut rig = Rig::new();
    let (team, small) = (limited(&mut rig, ROOT, "team", 5), rig.mkdir(ROOT, "small").inode);
    rig.write_new(small, "f", 6);
    assert_eq!(kind_of(rename(&mut rig, (ROOT, "small"), (team, "small"))), EXCEEDED);
    assert_eq!(used(&rig, team), (0, 1));
}

fn made_by_step(rig: &mut Rig, parent: InodeId, text: &str) -> Result<InodeId, WireError> {
    let Ok(OpReply::Reserved { first }) = rig.op(Op::Reserve { count: 1 }) else { panic!("no inode number") };
    let op = Op::MakeMasked {
        parent,
        name: name(text),
        node: NewNode::File,
        mode: 0o644,
        umask: 0,
        exclusive: true,
        open: None,
        replication: None,
        delegated: false,
    };
    let steps = vec![Step { at: rig.now(), caller: Caller::ROOT, inode: Some(first), op }];
    rig.op(Op::Batch { steps }).map(|_| first)
}

#[test]
fn a_client_other_than_a_mount_commits_at_most_a_tenth_beyond_a_quota() {
    for (rules, beyond) in [(9, None), (10, EXCEEDED)] {
        let mut rig = Rig::under_rules(rules);
        let team = limited(&mut rig, ROOT, "team", 100);
        let (file, chunk) = (rig.create(team, "f").inode, rig.allocate(1)[0]);
        rig.commit_at(file, chunk, 0, 110, false).unwrap();
        assert_eq!(kind_of(rig.commit_at(file, chunk, 110, 1, true)), beyond);
    }
}

#[test]
fn only_a_mount_may_create_all_free_inodes_without_asking() {
    assert_eq!([100, 12_800, u64::MAX].map(|free| files_of_client(free, false)), [0, 100, 8192]);
    assert_eq!([100, 12_800].map(|free| files_of_client(free, true)), [100, 8192]);
}

#[test]
fn changes_that_a_mount_has_acknowledged_are_accepted_beyond_the_quota() {
    let mut rig = Rig::new();
    become_mount(&mut rig);
    let team = rig.mkdir(ROOT, "team").inode;
    limit(&mut rig, team, Some(5), Some(2));
    let delegated = rig.mkdir_delegated(team, "d");
    let (file, chunk) = (made_by_step(&mut rig, delegated, "f").unwrap(), rig.allocate(1)[0]);
    rig.commit_at(file, chunk, 0, 1000, true).unwrap();
    assert_eq!(used(&rig, team), (1000, 3));
    assert_eq!(allowance(&rig.state, file).unwrap().bytes, Some((team, 0)));
    let set = DomainCommand::SetQuota { directory: delegated, quota: Quota { bytes: Some(1), files: None } };
    assert_eq!(kind_of(rig.apply(Command::Domain(set))), Some(ErrorKind::Delegated));
}

#[test]
fn a_restricted_key_that_ignores_its_allowance_is_stopped_even_in_new_sessions() {
    use dfs_proto::SessionId;

    let mut rig = Rig::new();
    let team = limited(&mut rig, ROOT, "team", 10);
    let file = rig.write_new(team, "f", 10);
    let mut tx = Tx::open(&rig.state).unwrap();
    let mut grow = |session, bytes| {
        let grown = tx.attempt(|tx| {
            let mut row = tree::existing(tx.view(), file)?;
            if let rows::Content::File { mapped_bytes, .. } = &mut row.content {
                *mapped_bytes += bytes;
            }
            tx.put(rows::InodeRow::key(file), &row)?;
            settle(
                tx,
                Check::of(&Op::Commit { chunks: Vec::new(), files: Vec::new(), hashes: None }, false, session, true),
            )
        });
        kind_of(grown.unwrap())
    };
    assert_eq!([grow(rig.session, 100), grow(rig.session, 1)], [None, EXCEEDED]);
    assert_eq!([grow(SessionId(50), 100), grow(SessionId(51), 1)], [None, EXCEEDED]);
}

#[test]
fn a_hard_link_counts_once_and_cannot_cross_quotas() {
    let mut rig = Rig::new();
    let team = limited(&mut rig, ROOT, "team", 100);
    let inode = rig.write_new(team, "f", 10);
    rig.op(Op::Link { inode, parent: team, name: name("g") }).unwrap();
    assert_eq!(used(&rig, team), (10, 2));
    assert_eq!(kind_of(rig.op(Op::Link { inode, parent: ROOT, name: name("h") })), Some(ErrorKind::CrossQuota));
    assert_eq!(kind_of(rename(&mut rig, (team, "g"), (ROOT, "g"))), Some(ErrorKind::CrossQuota));
}

#[test]
fn the_trash_and_snapshots_are_free_but_an_open_file_is_not() {
    let mut rig = Rig::new();
    let team = limited(&mut rig, ROOT, "team", 100);
    let held = rig.write_new(team, "held", 7);
    let file = rig.write_new(team, "f", 10);
    rig.snapshot_root("before");
    rig.unlink(team, "held", Some(held)).unwrap();
    assert_eq!(used(&rig, team), (17, 3));
    rig.release(held);
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    rig.unlink(team, "f", None).unwrap();
    assert_eq!(used(&rig, team), (0, 1));
    let chunk = rig.allocate(1)[0];
    rig.commit_at(file, chunk, 10, 5, true).unwrap();
    assert_eq!(used(&rig, team), (15, 2));
    let grown = |rig: &Rig| rows::grown(&rig.state, 9, &|_| true).unwrap();
    assert_eq!(grown(&rig), [file]);
    rig.apply(Command::Domain(DomainCommand::Uncharge { inodes: vec![file, team] })).unwrap();
    assert_eq!((used(&rig, team), grown(&rig)), ((0, 1), Vec::new()));
}

#[test]
fn replication_reaches_existing_new_and_moved_files_but_not_an_explicit_choice() {
    let mut rig = Rig::new();
    let directory = rig.mkdir(ROOT, "d").inode;
    let (old, moved) = (rig.write_scattered(directory, "old", 9), rig.write_new(ROOT, "moved", 1));
    let policy = Policy { replication: Some(5), ..Policy::default() };
    rig.apply(Command::Domain(DomainCommand::SetPolicy { directory, policy })).unwrap();
    finish_walks(&mut rig);
    let delegated = rig.mkdir_delegated(directory, "sub");
    let new = made_by_step(&mut rig, delegated, "new").unwrap();
    rename(&mut rig, (ROOT, "moved"), (directory, "moved")).unwrap();
    assert_eq!([old, new, moved].map(|file| rig.attr(file).replication), [5; 3]);
    rig.set_attr(old, SetAttr { replication: Some(4), ..SetAttr::default() }).unwrap();
    rename(&mut rig, (directory, "old"), (delegated, "old")).unwrap();
    assert_eq!(rig.attr(old).replication, 4);
}

#[test]
fn fsck_finds_a_wrong_total() {
    let mut rig = Rig::new();
    let team = limited(&mut rig, ROOT, "team", 100);
    let mut row = rows::domain(&rig.state, team).unwrap().unwrap();
    row.total.usage.bytes += 1;
    let (key, value) = (DomainRow::key(team).into_bytes(), Some(rows::encode(&row).unwrap()));
    rig.state.write(vec![Change { table: Table::Domains, key, value }]);
    let report = crate::inspect::fsck::check(&rig.state, ROOT, crate::inspect::health::Known::ALL_WELL).unwrap();
    assert!(report.problems.iter().any(|found| found.kind == ProblemKind::Inconsistent && found.inode == Some(team)));
}

/// Moves, links, removals and changes of quotas, while earlier walks are still pending.
#[test]
fn random_changes_keep_every_total_right() {
    for seed in 1..=12u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = move |bound: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % bound
        };
        let mut rig = Rig::new();
        if seed % 2 == 0 {
            rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
        }
        let mut directories = vec![ROOT];
        for _ in 0..150 {
            let (from, to) = (directories[below(directories.len())], directories[below(directories.len())]);
            let (text, other) = (["a", "b", "c"][below(3)], ["a", "b", "c"][below(3)]);
            // Many of these are refused, which must change nothing.
            match below(15) {
                12 | 13 => {
                    let change = [OwnerChange::Count, OwnerChange::StopCounting][below(3) / 2];
                    owners::configure(&mut rig, from, change);
                }
                14 => {
                    let inode = rig.lookup(from, text).map_or(from, |attr| attr.inode);
                    owners::chown(&mut rig, inode, below(3) as u32, below(3) as u32);
                }
                0..=2 => {
                    if let Ok(OpReply::Made { attr, .. }) = rig.op(mkdir(from, text)) {
                        directories.push(attr.inode);
                    }
                }
                3 => {
                    let file = format!("file{}", rig.now().secs);
                    rig.write_new(ROOT, &file, 5);
                    drop(rename(&mut rig, (ROOT, &file), (to, other)));
                }
                4..=6 => drop(rename(&mut rig, (from, text), (to, other))),
                7 => {
                    let inode = rig.lookup(from, text).map_or(ROOT, |attr| attr.inode);
                    drop(rig.op(Op::Link { inode, parent: to, name: name(other) }));
                }
                8 => drop(rig.unlink(from, text, None).or_else(|_| rig.rmdir(from, text))),
                9 => {
                    let quota = Quota { bytes: (below(3) > 0).then_some(1000), files: None };
                    drop(rig.apply(Command::Domain(DomainCommand::SetQuota { directory: from, quota })));
                }
                10 => {
                    let policy = Policy { replication: [None, Some(1), Some(4)][below(3)], ..Policy::default() };
                    drop(rig.apply(Command::Domain(DomainCommand::SetPolicy { directory: from, policy })));
                }
                _ => drop(rig.apply(Command::Domain(DomainCommand::Walk { inodes: vec![from] }))),
            }
        }
        finish_walks(&mut rig);
    }
}

#[test]
fn domains_can_swap_places_before_their_walks_end() {
    let mut rig = Rig::new();
    let outer = limited(&mut rig, ROOT, "outer", 100);
    let middle = rig.mkdir(outer, "middle").inode;
    for file in ["a", "b", "c", "d", "e"] {
        rig.create(middle, file);
    }
    let inner = limited(&mut rig, middle, "inner", 100);
    rename(&mut rig, (outer, "middle"), (ROOT, "middle")).unwrap();
    assert_eq!(rows::domain(&rig.state, inner).unwrap().unwrap().parent, Some(outer));
    rename(&mut rig, (ROOT, "outer"), (inner, "outer")).unwrap();
    finish_walks(&mut rig);
    assert_eq!([used(&rig, inner), used(&rig, outer)], [(0, 2), (0, 1)]);
}

#[test]
fn a_removed_file_counts_only_once_a_session_is_known_to_hold_it() {
    for (rules, undecided_usage) in [(6, (10, 2)), (7, (0, 1))] {
        let mut rig = Rig::under_rules(rules);
        let team = limited(&mut rig, ROOT, "team", 10);
        let inode = rig.write_new(team, "f", 10);
        let op = Op::Unlink { parent: team, name: name("f"), hold: None };
        let Command::Client { id, acked_below, caller, op, .. } = rig.client(op, Vec::new()) else { panic!() };
        let openers = Openers { expected: Some(inode), holders: Vec::new(), undecided: true };
        rig.apply(Command::Removal { id, acked_below, caller, op, openers }).unwrap();
        assert_eq!(used(&rig, team), undecided_usage);
        let change = HolderChange { inode, leave: vec![rows::UNDECIDED], join: vec![rig.session] };
        rig.apply(Command::Holders { changes: vec![change] }).unwrap();
        assert_eq!(used(&rig, team), (10, 2));
    }
}
