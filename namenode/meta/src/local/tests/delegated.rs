//! Existing directories: what the leader grants, and that a partial copy decides as the cluster does.

use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::delegation::{DelegatedDirectory, DelegationRequest};
use dfs_proto::msg::policy::Quota;
use dfs_proto::settings::Setting;

use super::*;
use crate::Missing;
use crate::machine::delegation;
use crate::machine::domain::DomainCommand;
use crate::machine::effects::Effects;
use crate::testing::acl;

const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";

/// A cluster in which another session has made `/top`, and an empty copy.
fn existing() -> Pair {
    existing_in(Rig::new())
}

fn existing_in(mut rig: Rig) -> Pair {
    rig.apply(Command::SetSetting { setting: Setting::DirectoryDelegations, value: 1 }).unwrap();
    let top = rig.mkdir(InodeId::ROOT, "top").inode;
    rig.open_session();
    let mut tree = LocalTree::new(rig.session, 3).unwrap();
    let Ok(OpReply::Reserved { first }) = rig.op(Op::Reserve { count: 4096 }) else { panic!() };
    tree.give_numbers(first, 4096);
    Pair { rig, tree, top, steps: Vec::new(), clock: 5000, passed: 0 }
}

fn request(directory: InodeId, text: &str) -> DelegationRequest {
    DelegationRequest { directory, held: false, name: Some(name(text)), from: 0, subtrees: false, unopened: Vec::new() }
}

fn rename(from_parent: InodeId, from: &str, to_parent: InodeId, to: &str) -> Op {
    let (from_name, to_name) = (name(from), name(to));
    Op::Rename { from_parent, from_name, to_parent, to_name, mode: RenameMode::Replace, hold: None }
}

fn first_snapshot() -> Command {
    Command::TakeSnapshot { name: name("first"), mark: 1, late: 0, anyway: false }
}

fn set_quota(directory: InodeId) -> Command {
    Command::Domain(DomainCommand::SetQuota { directory, quota: Quota { bytes: None, files: Some(100) } })
}

impl Pair {
    /// As the leader and the client do it, while no other session has a file open. Returns the pages.
    fn acquire(&mut self, mut request: DelegationRequest) -> Result<Vec<DelegatedDirectory>, WireError> {
        request.held = self.tree.is_directory(request.directory);
        let held = request.held;
        let selected = delegation::select(&self.rig.state, self.rig.session, &request, &|_| true).unwrap()?;
        request.unopened = selected.iter().flat_map(DelegatedDirectory::files).collect();
        request.unopened.sort_unstable();
        let (granted, xattrs, domains) = match self.rig.op(Op::Delegate(Box::new(request)))? {
            OpReply::Delegated(granted) => (granted, Vec::new(), Vec::new()),
            OpReply::DelegatedWithXattrs(granted, xattrs, domains) => (granted, xattrs, domains),
            other => panic!("{other:?}"),
        };
        self.tree.install(&granted.directories, &xattrs, held, &|_| false).unwrap();
        self.tree.record_domains(&domains);
        Ok(granted.directories)
    }

    /// Creates many files in one batch, because the rig checks all rows after each batch.
    fn fill(&mut self, directory: InodeId, count: usize) {
        let create = |number: usize| self.rig.client(make(directory, &number.to_string(), NewNode::File), Vec::new());
        let commands = (0..count).map(create).collect();
        assert!(self.rig.apply_batch(commands).iter().all(Result::is_ok));
    }

    /// Every row of the copy is the cluster's, and a name that the copy knows is missing in both or in neither.
    fn compare_known(&self, names: &[String]) {
        for (table, key, value) in self.tree.view.rows() {
            match InodeRow::inode_of_key(key).filter(|_| table == Table::Inodes) {
                Some(inode) => assert_eq!(self.tree.attr(inode).unwrap(), Some(self.rig.attr(inode))),
                None if matches!(table, Table::Dentries | Table::DirIndex | Table::Xattrs) => {
                    assert_eq!(self.rig.state.get(table, key).unwrap().as_deref(), Some(value));
                }
                None => {}
            }
        }
        for directory in &self.tree.directories {
            for name in names.iter().map(|text| name(text)).filter(|name| self.tree.knows(*directory, name).unwrap()) {
                let theirs = rows::dentry(&self.rig.state, *directory, &name).unwrap().map(|entry| entry.inode);
                assert_eq!(self.tree.entry(*directory, &name).unwrap(), theirs);
            }
        }
    }
}

#[test]
fn a_partial_copy_that_loads_and_evicts_entries_decides_as_the_cluster_does() {
    let names: Vec<String> = (0..12).map(|number| number.to_string()).collect();
    let (mut done, mut evicted) = (0, 0);
    for seed in 1..=6 {
        let (mut pair, mut dice) = (existing(), Dice(seed));
        pair.rig.apply(Command::SetTrash(Trash { keep_s: 100 * (seed % 2), min_age_s: 0 })).unwrap();
        if seed > 4 {
            pair.rig.set_xattr(pair.top, DEFAULT, &acl("u::rwx,u:5:rwx,g::r,m::rwx,o::")).unwrap();
        }
        let mut directories = vec![pair.top];
        directories.extend(matches!(seed, 3 | 6).then_some(InodeId::ROOT));
        for text in &names[8..] {
            directories.push(pair.rig.mkdir(*dice.pick(&directories), text).inode);
        }
        directories.iter().for_each(|directory| pair.fill(*directory, 6));
        for round in 0..400 {
            let (parent, other) = (*dice.pick(&directories), *dice.pick(&directories));
            let (text, to) = (dice.pick(&names), dice.pick(&names));
            let op = match dice.below(7) {
                0 | 1 => make(parent, text, NewNode::File),
                2 => Op::Unlink { parent, name: name(text), hold: None },
                3 => Op::Rmdir { parent, name: name(text) },
                4 => make_delegated_directory(parent, text),
                _ => rename(parent, text, other, to),
            };
            for (directory, name) in Effects::of(&op).touched.names {
                let missing = pair.tree.missing(directory, name).unwrap();
                let is_there = rows::dentry(&pair.rig.state, directory, name).unwrap().is_some();
                if missing == Some(Missing::Name) && !is_there && pair.tree.is_directory(directory) {
                    pair.tree.record_absent(directory, name, 0).unwrap();
                } else if missing.is_some() {
                    // Refused if the directory was removed.
                    let _ = pair.acquire(DelegationRequest { name: Some(name.clone()), ..request(directory, "-") });
                }
            }
            if pair.tree.route_op(&op).unwrap() == Routed::Here && pair.here(&Caller::ROOT, op.clone()).is_ok() {
                pair.tree.record_removed(&op, 1).unwrap();
                done += 1;
            }
            if round % 20 == 19 {
                pair.send();
                pair.compare_known(&names);
                pair.tree.drop_absent(1);
                let left = pair.tree.evict(parent, 3, &|_| true).unwrap();
                evicted += left.len();
                let inodes = left.iter().filter(|(_, is_delegated)| *is_delegated).map(|(file, _)| *file).collect();
                pair.rig.op(Op::Return { inodes }).unwrap();
            }
        }
    }
    assert!(done > 500 && evicted > 100, "{done} changes, {evicted} evictions");
}

#[test]
fn a_large_directory_is_loaded_by_pages_and_is_complete_with_the_last() {
    let mut pair = existing();
    let top = pair.top;
    pair.fill(top, 2500);
    let pages = pair.acquire(request(top, "1500")).unwrap();
    assert_eq!((pages[0].from, pages[0].to, pages[0].files().count()), (1024, 2048, 1024));
    assert_eq!(pair.tree.missing(top, &name("7")).unwrap(), Some(Missing::Name));
    assert_eq!(pair.tree.route_op(&make(top, "new", NewNode::File)).unwrap(), Routed::Both);
    // The leader still lists this name, and its page must not bring it back.
    let unlink = Op::Unlink { parent: top, name: name("1500"), hold: None };
    pair.here(&Caller::ROOT, unlink.clone()).unwrap();
    pair.tree.record_removed(&unlink, 1).unwrap();
    for text in ["1501", "7", "2400"] {
        pair.acquire(request(top, text)).unwrap();
    }
    assert_eq!(pair.tree.children(top).unwrap().len(), 2499);
    pair.made(make(top, "new", NewNode::File));
    pair.send();
    pair.compare_known(&["1500".to_owned()]);
}

#[test]
fn removal_from_a_large_directory_by_name_or_by_inode_needs_one_request_for_each_page_of_removals() {
    const FILES: usize = 5000;
    // The files are created in one order, named in a second, and moved into the directory in a third.
    let text = |number: usize| format!("{:04}", (number * 1237 + 2501) % FILES);
    let by_inode: Vec<String> = (0..FILES).map(text).collect();
    let mut by_name = by_inode.clone();
    by_name.sort();
    for order in [&by_name, &by_inode] {
        let mut pair = existing();
        let (top, source) = (pair.top, pair.rig.mkdir(InodeId::ROOT, "source").inode);
        let creations = by_inode.iter().map(|text| make(source, text, NewNode::File));
        let moved = (0..FILES).map(|number| &by_inode[(number * 2711 + 777) % FILES]);
        let ops = creations.chain(moved.map(|text| rename(source, text, top, text)));
        let commands = ops.map(|op| pair.rig.client(op, Vec::new())).collect();
        assert!(pair.rig.apply_batch(commands).iter().all(Result::is_ok));

        let mut delegated = Vec::new();
        for (count, text) in order[..1100].iter().enumerate() {
            if pair.tree.missing(top, &name(text)).unwrap().is_some() {
                delegated.push(pair.acquire(request(top, text)).unwrap()[0].files().count());
            }
            let unlink = Op::Unlink { parent: top, name: name(text), hold: None };
            pair.here(&Caller::ROOT, unlink.clone()).unwrap();
            pair.tree.record_removed(&unlink, 1).unwrap();
            if count == 1000 {
                pair.send();
            }
        }
        assert_eq!(delegated, [1024, 1024]);
        assert_eq!(pair.tree.missing(top, &name(&order[FILES - 1])).unwrap(), Some(Missing::Name));
        pair.send();
        pair.compare_known(order);
    }
}

#[test]
fn delegated_files_are_closed_to_other_sessions_until_they_are_returned_or_the_session_ends() {
    let mut pair = existing();
    let (top, holder) = (pair.top, pair.rig.session);
    let [first, second] = ["a", "b"].map(|text| pair.rig.create(top, text).inode);
    pair.acquire(request(top, "a")).unwrap();
    pair.rig.op(Op::Return { inodes: vec![first] }).unwrap();
    pair.rig.open_session();
    pair.rig.chmod(first, 0o600).unwrap();
    assert_eq!(kind_of(pair.rig.chmod(second, 0o600)), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(pair.rig.unlink(top, "a", None)), Some(ErrorKind::Delegated));
    assert_eq!(kind_of(pair.rig.op(Op::Delegate(Box::new(request(top, "a"))))), Some(ErrorKind::NotPermitted));
    pair.rig.apply(Command::ExpireSessions { sessions: vec![holder] }).unwrap();
    assert_eq!(rows::delegations(&pair.rig.state, 9).unwrap(), []);
    pair.rig.unlink(top, "b", None).unwrap();
}

#[test]
fn files_that_are_open_elsewhere_or_have_large_extended_attributes_are_not_delegated() {
    let mut pair = existing();
    let top = pair.top;
    let [plain, _open, linked, tagged] =
        ["plain", "open", "linked", "tagged"].map(|text| pair.rig.create(top, text).inode);
    pair.rig.op(Op::Link { inode: linked, parent: InodeId::ROOT, name: name("link") }).unwrap();
    pair.rig.set_xattr(tagged, "user.x", &[1; 500]).unwrap();
    let wanted = DelegationRequest { unopened: vec![plain, linked, tagged], ..request(top, "open") };
    let Ok(OpReply::Delegated(granted)) = pair.rig.op(Op::Delegate(Box::new(wanted))) else { panic!() };
    assert_eq!(granted.directories[0].files().collect::<Vec<_>>(), [plain, linked]);
    assert_eq!(granted.directories[0].entries.len(), 4);
}

#[test]
fn the_copy_enforces_and_inherits_the_acls_of_a_delegated_directory() {
    let mut pair = existing();
    let top = pair.top;
    pair.rig.set_xattr(top, ACCESS, &acl("u::rwx,u:5:rwx,u:6:x,g::,m::rwx,o::rwx")).unwrap();
    pair.rig.set_xattr(top, DEFAULT, &acl("u::rwx,u:7:r,g::,m::r,o::")).unwrap();
    let old = pair.rig.create(top, "old").inode;
    pair.rig.set_xattr(old, "user.x", b"1").unwrap();
    pair.acquire(request(top, "old")).unwrap();
    let user = |uid| Caller::new(uid, uid, Vec::new());
    assert_eq!(kind_of(pair.here(&user(6), make(top, "new", NewNode::File))), Some(ErrorKind::AccessDenied));
    pair.here(&user(5), make(top, "new", NewNode::File)).unwrap();
    pair.here(&user(5), rename(top, "old", top, "renamed")).unwrap();
    let read = Query::GetXattr { inode: old, name: XattrName::new("user.x").unwrap() };
    assert!(matches!(pair.tree.answer(&user(7), &read).unwrap(), Ok(Answer::Xattr(value)) if value.as_bytes() == b"1"));
    assert_eq!(kind_of(pair.tree.answer(&user(5), &read).unwrap()), Some(ErrorKind::AccessDenied));
    pair.send();
    pair.compare_known(&[]);
    assert_eq!(pair.tree.view.rows().filter(|(table, ..)| *table == Table::Xattrs).count(), 5);
}

#[test]
fn a_directory_is_not_delegated_with_large_extended_attributes_or_with_any_during_an_upgrade() {
    for (in_force, bytes) in [(rules::NEWEST, 4096), (5, 1)] {
        let mut pair = existing_in(Rig::under_rules(in_force));
        pair.rig.set_xattr(pair.top, "user.x", &vec![1; bytes]).unwrap();
        assert_eq!(kind_of(pair.acquire(request(pair.top, "a"))), Some(ErrorKind::NotPermitted));
    }
}

#[test]
fn the_trash_and_the_snapshots_are_never_delegated_and_nothing_is_while_the_setting_is_off() {
    let mut pair = existing();
    pair.rig.apply(Command::SetTrash(Trash { keep_s: 100, min_age_s: 0 })).unwrap();
    let removed = pair.rig.mkdir(pair.top, "removed").inode;
    pair.rig.rmdir(pair.top, "removed").unwrap();
    let trash = pair.rig.lookup(InodeId::ROOT, ".trash").unwrap().inode;
    let bin = pair.rig.lookup(trash, "0").unwrap().inode;
    pair.rig.apply(first_snapshot()).unwrap();
    let snapshots = pair.rig.lookup(InodeId::ROOT, ".snapshots").unwrap().inode;
    for directory in [snapshots, trash, bin, removed] {
        assert_eq!(kind_of(pair.acquire(request(directory, "a"))), Some(ErrorKind::NotPermitted));
    }
    pair.rig.apply(Command::SetSetting { setting: Setting::DirectoryDelegations, value: 0 }).unwrap();
    assert_eq!(kind_of(pair.rig.op(Op::Delegate(Box::new(request(pair.top, "a"))))), Some(ErrorKind::NotSupported));
}

#[test]
fn a_move_that_may_form_a_cycle_through_other_directories_is_left_to_the_leader() {
    let mut pair = existing();
    let top = pair.top;
    let moved = pair.rig.mkdir(top, "moved").inode;
    let between = pair.rig.mkdir(moved, "between").inode;
    let deep = pair.rig.mkdir(between, "deep").inode;
    pair.acquire(request(top, "moved")).unwrap();
    pair.acquire(request(deep, "moved")).unwrap();
    let op = rename(top, "moved", deep, "moved");
    assert_eq!(pair.tree.route_op(&op).unwrap(), Routed::Both);
    // With the directory between them, the copy sees the cycle itself.
    pair.acquire(request(between, "none")).unwrap();
    assert_eq!(kind_of(pair.here(&Caller::ROOT, op)), Some(ErrorKind::InvalidArgument));
}

#[test]
fn the_end_of_a_journal_leaves_the_file_delegated_with_its_directory() {
    let mut pair = existing();
    let (top, session) = (pair.top, pair.rig.session);
    let inode = pair.rig.create(top, "log").inode;
    pair.acquire(request(top, "log")).unwrap();
    let grant = pair.rig.grant(inode);
    pair.rig.op(Op::BeginJournal { inode, grant, chunk: None }).unwrap();
    pair.rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    assert_eq!(rows::journal(&pair.rig.state, inode).unwrap(), None);
    assert_eq!(rows::delegation(&pair.rig.state, inode).unwrap(), Some(session));
}

#[test]
fn the_namenodes_add_their_own_names_to_the_root_only_after_it_is_returned() {
    let mut pair = existing();
    pair.acquire(request(InodeId::ROOT, "new")).unwrap();
    pair.made(make(InodeId::ROOT, "new", NewNode::File));
    let lookup = Query::Lookup { parent: InodeId::ROOT, name: name(".snapshots") };
    assert_eq!(pair.tree.route_query(&lookup).unwrap(), Routed::Both);
    let commands = [first_snapshot(), Command::SetTrash(Trash { keep_s: 100, min_age_s: 0 }), set_quota(InodeId::ROOT)];
    for command in commands.clone() {
        assert_eq!(kind_of(pair.rig.apply(command)), Some(ErrorKind::Delegated));
    }
    pair.send();
    pair.rig.op(Op::Undelegate { inodes: vec![InodeId::ROOT] }).unwrap();
    for command in commands {
        pair.rig.apply(command).unwrap();
    }
}

#[test]
fn an_allowance_ends_at_a_directory_that_has_a_quota_or_is_not_in_the_copy() {
    let mut pair = existing();
    let (top, root) = (pair.top, InodeId::ROOT);
    let deep = pair.rig.mkdir(top, "deep").inode;
    pair.rig.apply(set_quota(top)).unwrap();
    for directory in [root, deep] {
        pair.acquire(request(directory, "none")).unwrap();
    }
    assert_eq!([pair.tree.top_of(deep).unwrap(), pair.tree.top_in_domain(deep).unwrap()], [deep; 2]);
    pair.acquire(request(root, "top")).unwrap();
    assert_eq!([pair.tree.top_of(deep).unwrap(), pair.tree.top_in_domain(deep).unwrap()], [root, top]);
    assert_eq!(pair.tree.out_of_use().unwrap(), []);
    // The rig checks the rows of the domain after each batch.
    pair.here(&Caller::ROOT, rename(root, "top", root, "moved")).unwrap();
    for (parent, text) in [(top, "deep"), (root, "moved")] {
        pair.here(&Caller::ROOT, Op::Rmdir { parent, name: name(text) }).unwrap();
    }
    pair.send();
    assert_eq!(rows::quota_domains(&pair.rig.state).unwrap().unwrap().domains, 0);
}

#[test]
fn the_root_a_domain_and_a_file_with_two_names_are_not_delegated_during_an_upgrade() {
    let mut pair = existing_in(Rig::under_rules(5));
    let (inode, domain) = (pair.rig.create(pair.top, "a").inode, pair.rig.mkdir(pair.top, "domain").inode);
    pair.rig.op(Op::Link { inode, parent: pair.top, name: name("b") }).unwrap();
    pair.rig.apply(set_quota(domain)).unwrap();
    for directory in [InodeId::ROOT, domain] {
        assert_eq!(kind_of(pair.acquire(request(directory, "a"))), Some(ErrorKind::NotPermitted));
    }
    assert_eq!(pair.acquire(request(pair.top, "a")).unwrap()[0].files().count(), 0);
}
