use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::history::{HistoryReply, HistoryRequest};
use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::{ErrorKind, SetAttr};

use super::*;
use crate::inspect::history;
use crate::machine::command::Command;
use crate::machine::removal::Pass;
use crate::testing::{HOLDER, Rig, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;
const OWNER: u32 = 2001;
const TEAM: u32 = 3001;

/// `/outer/inner/f`, in which only `outer` restricts access. Returns the three inodes.
fn tree(rules: u32, outer_mode: u16) -> (Rig, [InodeId; 3]) {
    let mut rig = Rig::under_rules(rules);
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let outer = rig.mkdir(ROOT, "outer").inode;
    let inner = rig.mkdir(outer, "inner").inode;
    let file = rig.create(inner, "f").inode;
    rig.set_attr(outer, SetAttr { gid: Some(TEAM), mode: Some(outer_mode), ..SetAttr::default() }).unwrap();
    for inode in [inner, file] {
        rig.set_attr(inode, SetAttr { uid: Some(OWNER), mode: Some(0o777), ..SetAttr::default() }).unwrap();
    }
    rig.chmod(ROOT, 0o777).unwrap();
    (rig, [outer, inner, file])
}

fn is_in_owners_bin(rig: &Rig, inode: InodeId) -> bool {
    rig.attr(links::first_name(&rig.state, inode).unwrap().unwrap().0).uid == OWNER
}

fn offered(rig: &Rig) -> Vec<InodeId> {
    let (mut all, mut position) = (Vec::new(), Some((0, 0)));
    while let Some(after) = position {
        let reply = history::answer(&rig.state, HOLDER, &rig.caller, &HistoryRequest::Trash { after }).unwrap();
        let Ok(HistoryReply::Trash { list, next }) = reply else { panic!("{reply:?}") };
        all.extend(list.into_iter().map(|(_, entry)| entry.inode));
        position = next;
    }
    all
}

fn take_out(rig: &mut Rig, inode: InodeId) -> Option<ErrorKind> {
    let (from_parent, from_name) = links::first_name(&rig.state, inode).unwrap().unwrap();
    let (to_name, mode) = (name(&inode.to_string()), RenameMode::NoReplace);
    kind_of(rig.op(Op::Rename { from_parent, from_name, to_parent: ROOT, to_name, mode, hold: None }))
}

#[test]
fn an_entry_goes_to_its_owners_bin_only_if_the_owner_could_certainly_reach_it() {
    let cases = [(6, 0o700, true), (7, 0o700, false), (7, 0o750, false), (7, 0o705, false), (7, 0o755, true)];
    for (rules, mode, expected) in cases {
        let (mut rig, [_, inner, file]) = tree(rules, mode);
        rig.unlink(inner, "f", None).unwrap();
        assert_eq!(is_in_owners_bin(&rig, file), expected, "rules {rules}, mode {mode:o}");
    }
    for (mode, rights, expected) in [(0o700, 5, true), (0o755, 0, false)] {
        let (mut rig, [outer, inner, file]) = tree(7, mode);
        let acl = AccessAcl::new(mode, None).unwrap().with_user(OWNER, rights).encode().unwrap();
        rig.set_xattr(outer, "system.posix_acl_access", acl.as_bytes()).unwrap();
        rig.unlink(inner, "f", None).unwrap();
        assert_eq!(is_in_owners_bin(&rig, file), expected, "an ACL entry with the rights {rights}");
    }
    let (mut rig, [_, inner, file]) = tree(7, 0o750);
    rig.become_user(OWNER, TEAM);
    rig.unlink(inner, "f", None).unwrap();
    assert!(is_in_owners_bin(&rig, file), "the owner has removed it");
}

#[test]
fn only_an_owner_who_can_reach_the_old_place_gets_a_removed_tree_back() {
    let (mut rig, [outer, inner, file]) = tree(7, 0o750);
    rig.op(Op::RemoveTree { parent: outer, name: name("inner"), inode: inner, skip_trash: false }).unwrap();
    let entries = Pass::new(inner).step(&rig.state).unwrap();
    rig.apply(Command::Prune { top: inner, entries, last: true }).unwrap();
    let (bin, listed) = links::first_name(&rig.state, file).unwrap().unwrap();
    for (uid, gid) in [(OWNER, 3000), (2002, TEAM)] {
        rig.become_user(uid, gid);
        let denied = Some(ErrorKind::AccessDenied);
        assert_eq!((offered(&rig), [file, inner].map(|inode| take_out(&mut rig, inode))), (vec![], [denied; 2]));
        assert_eq!(kind_of(rig.lookup(bin, &listed.to_string())), denied);
        assert_eq!(kind_of(rig.unlink(bin, &listed.to_string(), None)), denied);
    }
    rig.become_user(OWNER, TEAM);
    assert_eq!(offered(&rig), [file, inner]);
    assert_eq!([inner, file].map(|inode| take_out(&mut rig, inode)), [None; 2]);
}
