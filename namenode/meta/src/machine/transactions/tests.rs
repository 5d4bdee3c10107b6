//! Two groups without I/O. Each rig runs `fsck` after every command.

use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::delegation::DelegationRequest;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::SnapshotChange;
use dfs_proto::msg::junctions::{JunctionReply, TargetState};
use dfs_proto::msg::meta::{Answer, Op, Query, RenameMode};
use dfs_proto::msg::owners::OwnerChange;
use dfs_proto::msg::policy::{Policy, Quota};
use dfs_proto::msg::protection::{ProtectionChange, RetentionEnd, RetentionMode};
use dfs_proto::settings::Setting;
use dfs_proto::{Caller, SetAttr, SnapshotId, WireError};

use super::TransactionCommand::*;
use super::outcomes::Inquiry;
use super::*;
use crate::inspect::junctions as lists;
use crate::machine::domain::DomainCommand;
use crate::machine::groups::GroupsCommand;
use crate::machine::history::protection::{Protect, replication_floor};
use crate::machine::junctions::stubs::{Action, id_for};
use crate::machine::junctions::{self, spans};
use crate::machine::rules;
use crate::state::rows;
use crate::state::rows::junctions::SpanRow;
use crate::testing::{HOLDER, Rig, kind_of, mkdir, name};

const ROOT: InodeId = InodeId::ROOT;

/// `/teams` is in the first group.
struct Pair {
    first: Rig,
    second: Rig,
    teams: InodeId,
}

fn group() -> GroupId {
    GroupId::new(1).unwrap()
}

impl Pair {
    fn new() -> Pair {
        let (mut first, mut second) = (Rig::new(), Rig::empty());
        second.apply(GroupsCommand::Assign(group().namenode(1)).into()).unwrap();
        let mut second = second.formed(rules::NEWEST);
        for setting in [Setting::DirectoryDelegations, Setting::PrivateHistory] {
            first.apply(Command::SetSetting { setting, value: 1 }).unwrap();
            second.apply(Command::SetSetting { setting, value: 1 }).unwrap();
        }
        Pair { teams: first.mkdir(ROOT, "teams").inode, first, second }
    }

    fn with_junction() -> (Pair, JunctionId) {
        let mut pair = Pair::new();
        let change = pair.addition(pair.teams, "j");
        pair.run(&change).unwrap();
        (pair, change.junction)
    }

    fn addition(&self, parent: InodeId, text: &str) -> JunctionChange {
        let mark = self.first.log.len() as u64;
        let junction = id_for(&self.first.state, group(), mark, self.first.now()).unwrap();
        self.change(junction, Action::Add { parent, name: name(text), mode: 0o777, umask: 0o022, mark })
    }

    fn change(&self, junction: JunctionId, action: Action) -> JunctionChange {
        JunctionChange { junction, caller: self.first.caller.clone(), action }
    }

    fn begin(&mut self, junction: Option<JunctionId>) -> TransactionId {
        let id =
            next_id(&self.first.state, Inquiry::read(&self.second.state).unwrap().newest, self.first.now()).unwrap();
        self.first.apply(Begin(id, junction).into()).unwrap();
        id
    }

    /// Returns the commands that prepare, commit and abort.
    fn start(&mut self, change: &JunctionChange) -> Result<[Command; 3], WireError> {
        let (prepare, id) = (change.plan(&self.first.state).unwrap()?, self.begin(Some(change.junction)));
        let decision = Decision::Junction { change: change.clone(), prepared: Box::new(prepare.clone()), owner: 0 };
        Ok([Prepare(id, prepare), Commit(id, decision), Abort(id)].map(Command::from))
    }

    fn run(&mut self, change: &JunctionChange) -> Result<(), WireError> {
        let [prepare, commit, abort] = self.start(change)?;
        let result = self.second.apply(prepare).and_then(|_| self.first.apply(commit));
        self.first.apply(abort).unwrap();
        self.finish();
        result.map(drop)
    }

    fn outcomes(&self) -> Command {
        Finish(Inquiry::read(&self.second.state).unwrap().answer(&self.first.state, group()).unwrap()).into()
    }

    fn finish(&mut self) {
        self.second.apply(self.outcomes()).unwrap();
    }

    fn state(&self, junction: JunctionId) -> Option<TargetState> {
        rows::junctions::target(&self.second.state, junction.target()).unwrap().map(|row| row.state)
    }

    /// Takes a snapshot of `/teams`, and runs `meanwhile` during the pause.
    fn snapshot(&mut self, meanwhile: fn(&mut Pair)) -> Result<SnapshotId, WireError> {
        let id = self.begin(None);
        let free = |from, rig: &&Rig| spans::free_number(&rig.state, from).unwrap();
        let number = [&self.first, &self.second].iter().fold(SnapshotId(0), free);
        let junctions = junctions::below(&self.first.state, self.teams).unwrap();
        let span = Span { number, row: SpanRow { transaction: id, junctions } };
        self.first.apply(Pause(id).into())?;
        self.second.apply(Pause(id).into())?;
        self.second.apply(TakePart { span: span.clone(), name: name("s"), flush: Flush::default() }.into())?;
        meanwhile(self);
        let commit = Commit(id, Decision::Snapshot { span, command: Box::new(take(self.teams, "s")) });
        let result = self.second.apply(Resume(id).into()).and_then(|_| self.first.apply(commit.into()));
        self.first.apply(Abort(id).into())?;
        self.finish();
        result.map(|_| number)
    }
}

fn history(directory: InodeId, change: SnapshotChange) -> Command {
    let (caller, flush) = (Caller::ROOT, Flush::default());
    Command::ChangeSnapshot { key: HOLDER, is_admin: true, caller, directory, change, flush, call: None }
}

fn take(directory: InodeId, text: &str) -> Command {
    history(directory, SnapshotChange::Take { name: name(text), mark: 1 })
}

fn rename((from_parent, from): (InodeId, &str), (to_parent, to): (InodeId, &str), mode: RenameMode) -> Op {
    Op::Rename { from_parent, from_name: name(from), to_parent, to_name: name(to), mode, hold: None }
}

fn delegate(directory: InodeId) -> Op {
    let request = DelegationRequest { directory, held: false, name: None, from: 0, subtrees: false, unopened: vec![] };
    Op::Delegate(Box::new(request))
}

#[test]
fn lost_repeated_and_delayed_messages_leave_stub_and_target_in_agreement() {
    let mut commits = 0;
    for seed in 0..100u64 {
        let (mut pair, junction) = Pair::with_junction();
        let mut dice = seed;
        let mut below = |bound: usize| {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (dice >> 33) as usize % bound
        };
        // Each message says whether it goes to the first group, and which message its success allows.
        let mut sent: Vec<(bool, Command, Option<Command>)> = vec![(false, pair.outcomes(), None)];
        for _ in 0..80 {
            let has_stub = pair.first.lookup(pair.teams, "j").is_ok();
            let is_removed = matches!(pair.state(junction), None | Some(TargetState::Removed(_)));
            assert!(!(has_stub && is_removed), "seed {seed}");
            assert!(has_stub || !rows::has_entries(&pair.second.state, junction.target()).unwrap(), "seed {seed}");
            match below(12) {
                0 | 1 => {
                    let attach = Action::Attach { parent: pair.teams, name: name("j") };
                    let change = pair.change(junction, if has_stub { Action::Remove } else { attach });
                    let [prepare, commit, abort] = pair.start(&change).unwrap();
                    sent.extend([(true, abort, None), (false, prepare, Some(commit))]);
                }
                2 => sent.push((false, pair.outcomes(), None)),
                3 if has_stub => {
                    let _ = pair
                        .second
                        .rmdir(junction.target(), "d")
                        .or_else(|_| pair.second.op(mkdir(junction.target(), "d")));
                }
                kind => {
                    let age = if kind < 8 { below(sent.len()) } else { 0 };
                    let (is_for_first, command, next) = sent[sent.len() - 1 - age].clone();
                    let rig = if is_for_first { &mut pair.first } else { &mut pair.second };
                    sent.extend(rig.apply(command).ok().and(next).map(|commit| (true, commit, None)));
                    commits += usize::from(has_stub != pair.first.lookup(pair.teams, "j").is_ok());
                }
            }
        }
        pair.begin(None);
        pair.finish();
        match pair.first.lookup(pair.teams, "j") {
            Ok(_) => assert_eq!(pair.state(junction), Some(TargetState::Open), "seed {seed}"),
            Err(_) => assert!(matches!(pair.state(junction), Some(TargetState::Removed(_))), "seed {seed}"),
        }
    }
    assert!(commits > 100, "{commits}");
}

#[test]
fn a_name_that_is_taken_during_the_vote_aborts_the_addition() {
    let mut pair = Pair::new();
    let change = pair.addition(pair.teams, "j");
    let [prepare, commit, abort] = pair.start(&change).unwrap();
    pair.second.apply(prepare).unwrap();
    pair.first.create(pair.teams, "j");
    assert_eq!(kind_of(pair.first.apply(commit)), Some(ErrorKind::Exists));
    pair.finish();
    assert_eq!(pair.state(change.junction), Some(TargetState::Opening));
    pair.first.apply(abort).unwrap();
    (0..125).for_each(|_| pair.finish());
    assert_eq!((pair.state(change.junction), pair.second.attr(ROOT).nlink), (None, 2));
}

#[test]
fn only_a_transaction_removes_a_stub_or_a_target_and_no_walk_takes_a_stub_for_empty() {
    let (Pair { mut first, mut second, teams }, junction) = Pair::with_junction();
    let (stub, target_name) = (junction.stub(), junction.target_name().to_string());
    first.mkdir(ROOT, "other");
    for op in [
        mkdir(stub, "d"),
        Op::Rmdir { parent: teams, name: name("j") },
        Op::RemoveTree { parent: teams, name: name("j"), inode: stub, skip_trash: false },
        Op::RemoveTree { parent: ROOT, name: name("teams"), inode: teams, skip_trash: false },
        rename((ROOT, "other"), (teams, "j"), RenameMode::Replace),
        rename((ROOT, "other"), (stub, "d"), RenameMode::Replace),
    ] {
        assert_eq!(kind_of(first.op(op.clone())), Some(ErrorKind::CrossQuota), "{op:?}");
    }
    assert_eq!(kind_of(first.op(delegate(stub))), Some(ErrorKind::NotPermitted));
    assert_eq!(kind_of(second.rmdir(ROOT, &target_name)), Some(ErrorKind::NotPermitted));
    let moved = second.op(rename((ROOT, &target_name), (ROOT, "x"), RenameMode::Replace));
    assert_eq!(kind_of(moved), Some(ErrorKind::NotPermitted));

    let summary = first.query(Query::Summarize { inode: teams, rest: vec![], removal: false });
    let Ok(Answer::Summary(part)) = summary else { panic!("{summary:?}") };
    assert_eq!((part.summary.directories, part.rest[0].directory), (2, stub));
    for query in [
        Query::Summarize { inode: teams, rest: part.rest, removal: false },
        Query::ReadDir { inode: stub, after: 0, limit: 9, attrs: false },
    ] {
        assert_eq!(kind_of(first.query(query)), Some(ErrorKind::CrossQuota));
    }
    first.op(rename((teams, "j"), (ROOT, "other"), RenameMode::Replace)).unwrap();
}

#[test]
fn a_removal_follows_the_rules_of_rmdir_and_keeps_the_target_for_the_trash() {
    let (mut pair, junction) = Pair::with_junction();
    let remove = |pair: &mut Pair| kind_of(pair.run(&pair.change(junction, Action::Remove)));
    let target = junction.target();
    pair.second.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let inner = pair.second.mkdir(target, "d").inode;
    assert_eq!(remove(&mut pair), Some(ErrorKind::NotEmpty));
    pair.second.rmdir(target, "d").unwrap();
    for (mode, refusal) in [(0o755, ErrorKind::AccessDenied), (0o1777, ErrorKind::NotPermitted)] {
        pair.first.become_root();
        pair.first.chmod(pair.teams, mode).unwrap();
        pair.first.become_user(5, 5);
        assert_eq!(remove(&mut pair), Some(refusal));
    }
    pair.second.set_attr(target, SetAttr { uid: Some(5), ..SetAttr::default() }).unwrap();
    pair.second.op(delegate(target)).unwrap();
    assert_eq!(remove(&mut pair), Some(ErrorKind::Delegated));
    pair.second.op(Op::Undelegate { inodes: vec![target] }).unwrap();
    assert_eq!(remove(&mut pair), None);
    assert_eq!(kind_of(pair.second.op(mkdir(target, "d"))), Some(ErrorKind::Stale));
    assert_eq!(kind_of(pair.second.op(delegate(target))), Some(ErrorKind::NotPermitted));

    (0..125).for_each(|_| pair.finish());
    let found = lists::containing(&pair.second.state, HOLDER, &[inner, ROOT]).unwrap();
    assert!(matches!(found, Ok(JunctionReply::Containing(found)) if found == [Some(junction), None]));
    pair.run(&pair.change(junction, Action::Attach { parent: pair.teams, name: name("back") })).unwrap();
    pair.second.mkdir(target, "d");
}

#[test]
fn a_target_inherits_like_a_directory() {
    let mut pair = Pair::new();
    let entries = [(1u8, 7u8, u32::MAX), (2, 5, 9), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 0, u32::MAX)];
    let entries = entries.map(|(tag, rights, id)| [[tag, 0, rights, 0], id.to_le_bytes()].concat());
    let (directory, policy) = (pair.teams, Policy { replication: Some(2), ..Policy::default() });
    pair.first
        .set_xattr(directory, "system.posix_acl_default", &[vec![2, 0, 0, 0], entries.concat()].concat())
        .unwrap();
    pair.first.set_attr(directory, SetAttr { gid: Some(7), mode: Some(0o2755), ..SetAttr::default() }).unwrap();
    pair.first.apply(Command::Domain(DomainCommand::SetPolicy { directory, policy })).unwrap();
    let change = pair.addition(directory, "j");
    pair.run(&change).unwrap();
    assert_eq!(change.place(&pair.first.state).unwrap(), None);
    let target = pair.second.attr(change.junction.target());
    assert_eq!((target.mode, target.gid, pair.second.xattr_names(target.inode).len()), (0o2770, 7, 2));
    assert_eq!(pair.second.create(target.inode, "f").replication, 2);
}

#[test]
fn no_junction_comes_to_lie_below_a_quota() {
    let (mut pair, junction) = Pair::with_junction();
    let limit = |directory| {
        Command::Domain(DomainCommand::SetQuota { directory, quota: Quota { bytes: None, files: Some(9) } })
    };
    let limited = pair.first.mkdir(ROOT, "limited").inode;
    pair.first.mkdir(limited, "d");
    pair.first.apply(limit(limited)).unwrap();
    let refusals = [
        kind_of(pair.first.apply(limit(ROOT))),
        kind_of(pair.first.apply(Command::OwnerQuota { directory: pair.teams, change: OwnerChange::Count })),
        kind_of(pair.run(&pair.addition(limited, "j"))),
        kind_of(pair.first.op(rename((ROOT, "teams"), (limited, "teams"), RenameMode::Replace))),
        kind_of(pair.first.op(rename((limited, "d"), (pair.teams, "j"), RenameMode::Exchange))),
    ];
    assert_eq!(refusals, [Some(ErrorKind::NotSupported); 5]);
    pair.second.apply(limit(junction.target())).unwrap();
}

#[test]
fn a_change_in_either_group_during_the_pause_aborts_the_snapshot() {
    let (mut pair, _) = Pair::with_junction();
    assert_eq!(kind_of(pair.first.apply(take(pair.teams, "alone"))), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(pair.first.apply(take(ROOT, "alone"))), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(pair.snapshot(|pair| _ = pair.first.create(ROOT, "f"))), Some(ErrorKind::Unavailable));
    assert_eq!(kind_of(pair.snapshot(|pair| _ = pair.second.create(ROOT, "f"))), Some(ErrorKind::Unavailable));
    assert_eq!([pair.first, pair.second].map(|rig| rows::snapshots(&rig.state).unwrap().len()), [0, 0]);
}

#[test]
fn a_part_outlasts_its_junction_and_goes_only_with_its_snapshot() {
    let (mut pair, junction) = Pair::with_junction();
    let target = junction.target();
    pair.second.write_new(target, "f", 10);
    let snapshot = pair.snapshot(Pair::finish).unwrap();
    pair.second.unlink(target, "f", None).unwrap();
    pair.run(&pair.change(junction, Action::Remove)).unwrap();
    pair.second.apply(history(target, SnapshotChange::Remove { snapshot })).unwrap();
    (0..125).for_each(|_| pair.finish());
    assert_eq!(pair.state(junction), None);
    assert_eq!(pair.second.lookup(target.in_snapshot(snapshot), "f").unwrap().size_bytes, 10);
    let listed =
        lists::list(&pair.first.state, (HOLDER, &Caller::ROOT), pair.teams.in_snapshot(snapshot), JunctionId(0));
    assert!(matches!(listed, Ok(Ok(JunctionReply::List { list, .. })) if list[0].path == Some(b"j".into())));

    pair.first.apply(history(pair.teams, SnapshotChange::Remove { snapshot })).unwrap();
    pair.finish();
    assert_eq!(kind_of(pair.second.lookup(target.in_snapshot(snapshot), "f")), Some(ErrorKind::Stale));
}

#[test]
fn a_restored_group_gives_the_number_of_a_lost_part_to_no_other_snapshot() {
    let (mut pair, junction) = Pair::with_junction();
    let backup = pair.second.state.clone();
    let lost = junction.target().in_snapshot(pair.snapshot(|_| ()).unwrap());
    pair.second.state = backup;
    for text in ["a", "b", "c"] {
        pair.second.apply(take(junction.target(), text)).unwrap();
    }
    assert_eq!(kind_of(pair.second.query(Query::GetAttr { inode: lost })), Some(ErrorKind::Stale));
}

#[test]
fn a_compliance_lock_keeps_the_replication_of_the_parts() {
    let (mut pair, _) = Pair::with_junction();
    let snapshot = (pair.teams, pair.snapshot(|_| ()).unwrap());
    assert_eq!(replication_floor(&pair.second.state).unwrap(), 1);
    let change =
        ProtectionChange::Lock { snapshot, end: RetentionEnd::AfterSeconds(99), mode: Some(RetentionMode::Compliance) };
    let lock = Protect { key: HOLDER, is_admin: true, caller: Caller::ROOT, agreed: pair.first.now(), change };
    pair.first.apply(Command::Protect(lock)).unwrap();
    pair.finish();
    assert_eq!(replication_floor(&pair.second.state).unwrap(), 2);
}

#[test]
fn a_closed_directory_above_a_junction_protects_its_trash_and_snapshots() {
    let (mut pair, junction) = Pair::with_junction();
    let (target, mut taken) = (junction.target(), Vec::new());
    pair.second.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let file = pair.second.create(target, "f").inode;
    for (text, mode) in [("before", 0o755), ("closed", 0o750), ("after", 0o755)] {
        pair.first.chmod(pair.teams, mode).unwrap();
        // The second group learns of the closing only after its snapshot.
        if text != "closed" {
            pair.finish();
        }
        pair.second.apply(take(target, text)).unwrap();
        pair.finish();
        taken.push(rows::snapshots_row(&pair.second.state).unwrap().unwrap().last);
        let user = Caller::new(5, 5, vec![]);
        let listed = lists::list(&pair.first.state, (HOLDER, &user), ROOT, JunctionId(0));
        assert!(
            matches!(listed, Ok(Ok(JunctionReply::List { list, .. })) if list[0].path.is_some() == (mode == 0o755))
        );
    }
    pair.second.set_attr(file, SetAttr { uid: Some(5), ..SetAttr::default() }).unwrap();
    pair.second.unlink(target, "f", None).unwrap();
    let trash = pair.second.lookup(ROOT, ".trash").unwrap().inode;
    assert_eq!(["5", "restricted"].map(|bin| pair.second.lookup(trash, bin).is_ok()), [false, true]);
    for (gid, expected) in [(5, [true, false, true]), (0, [true; 3])] {
        pair.second.become_user(5, gid);
        let is_open = |snapshot: &SnapshotId| pair.second.lookup(target.in_snapshot(*snapshot), "f").is_ok();
        assert_eq!(taken.iter().map(is_open).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_restored_group_0_attaches_a_target_although_its_clock_is_behind() {
    let (mut pair, junction) = Pair::with_junction();
    pair.second.create(junction.target(), "f");
    pair.first = Rig::new();
    pair.finish();
    assert_eq!(pair.state(junction), Some(TargetState::Open));
    pair.run(&pair.change(junction, Action::Attach { parent: ROOT, name: name("found") })).unwrap();
    assert_eq!(pair.first.lookup(ROOT, "found").unwrap().inode, junction.stub());
}

#[test]
fn an_empty_junction_stays_as_long_as_the_trash_keeps_its_parent() {
    let (mut pair, junction) = Pair::with_junction();
    pair.second.apply(Command::SetTrash(Trash { keep_s: 50, min_age_s: 0 })).unwrap();
    pair.run(&pair.change(junction, Action::Remove)).unwrap();
    for (seconds, stays) in [(160, true), (20, false)] {
        (0..seconds).for_each(|_| pair.finish());
        assert_eq!(pair.state(junction).is_some(), stays);
    }
}

#[test]
fn a_gate_that_many_later_ones_have_displaced_still_protects_its_snapshot() {
    let (mut pair, junction) = Pair::with_junction();
    pair.second.create(junction.target(), "f");
    pair.first.chmod(pair.teams, 0o700).unwrap();
    let mut refusals = Vec::new();
    for (text, changes) in [("closed", 100), ("open", 0)] {
        pair.second.become_root();
        pair.second.apply(take(junction.target(), text)).unwrap();
        for gid in 100..100 + changes {
            pair.first
                .set_attr(pair.teams, SetAttr { mode: Some(0o705), gid: Some(gid), ..SetAttr::default() })
                .unwrap();
        }
        let then = junction.target().in_snapshot(rows::snapshots_row(&pair.second.state).unwrap().unwrap().last);
        pair.second.become_user(5, 5);
        assert_eq!(kind_of(pair.second.lookup(then, "f")), Some(ErrorKind::Unavailable));
        pair.finish();
        refusals.push(kind_of(pair.second.lookup(then, "f")));
    }
    assert_eq!(refusals, [Some(ErrorKind::AccessDenied), None]);
}
