use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::Op;
use dfs_proto::{SetAttr, WireError};

use super::*;
use crate::machine::command::Command;
use crate::state::view::Table;
use crate::testing::{Rig, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;

fn create(rig: &mut Rig, text: &str, replace: bool, holder: &str) -> Result<(InodeId, u64), WireError> {
    let new = NewFile { mode: 0o444, ..NewFile::default() };
    rig.op(Op::MakeLeased { parent: ROOT, name: name(text), new, replace, holder: holder.into() }).map(leased)
}

fn acquire(rig: &mut Rig, inode: InodeId, holder: &str) -> Result<u64, WireError> {
    rig.op(Op::Lease { inode, change: LeaseChange::Acquire { holder: holder.into() } }).map(|reply| leased(reply).1)
}

fn leased(reply: OpReply) -> (InodeId, u64) {
    let OpReply::Leased { attr, epoch } = reply else { panic!("{reply:?}") };
    (attr.inode, epoch)
}

fn open(rig: &mut Rig, inode: InodeId, epoch: u64) -> Option<ErrorKind> {
    kind_of(rig.op(Op::Lease { inode, change: LeaseChange::Open { epoch } }))
}

fn release(rig: &mut Rig, inode: InodeId, holder: &str) -> Option<ErrorKind> {
    kind_of(rig.op(Op::Lease { inode, change: LeaseChange::Release { holder: holder.into() } }))
}

fn write(rig: &mut Rig, inode: InodeId) -> Option<ErrorKind> {
    let chunk = rig.allocate(1)[0];
    kind_of(rig.commit_at(inode, chunk, 0, 10, true))
}

fn pass_seconds(rig: &mut Rig, seconds: usize) {
    rig.apply_batch(vec![Command::CheckState; seconds]);
}

fn lease_rows(rig: &Rig) -> usize {
    rig.state.rows().filter(|(table, ..)| matches!(table, Table::Leases | Table::LeaseHolders)).count()
}

#[test]
fn recovery_fences_the_writing_session_until_it_opens_a_later_lease() {
    let mut rig = Rig::new();
    let (inode, first) = create(&mut rig, "f", false, "old").unwrap();
    let rpc = rig.session;
    rig.open_session();
    let data = rig.session;
    assert_eq!((open(&mut rig, inode, first), write(&mut rig, inode)), (None, None));

    rig.session = rpc;
    rig.op(Op::Lease { inode, change: LeaseChange::Recover }).unwrap();
    assert_eq!(release(&mut rig, inode, "old"), Some(ErrorKind::NotPermitted));
    let second = acquire(&mut rig, inode, "new").unwrap();
    assert!(second > first);
    assert_eq!(release(&mut rig, inode, "new"), None);

    rig.session = data;
    assert_eq!(write(&mut rig, inode), Some(ErrorKind::NotPermitted));
    let truncate = SetAttr { size_bytes: Some(0), ..SetAttr::default() };
    assert_eq!(kind_of(rig.set_attr_granted(inode, truncate)), Some(ErrorKind::NotPermitted));
    let third = acquire(&mut rig, inode, "new").unwrap();
    assert_eq!(open(&mut rig, inode, first), Some(ErrorKind::NotPermitted));
    assert_eq!((open(&mut rig, inode, third), write(&mut rig, inode)), (None, None));
}

#[test]
fn one_renewal_keeps_all_leases_and_expiry_lets_another_writer_in() {
    let mut rig = Rig::new();
    let files = ["a", "b"].map(|text| create(&mut rig, text, false, "old").unwrap());
    let (inode, epoch) = files[0];
    pass_seconds(&mut rig, 40);
    rig.op(Op::RenewLeases { holder: "old".into() }).unwrap();
    pass_seconds(&mut rig, 40);
    for (inode, _) in files {
        assert_eq!(kind_of(acquire(&mut rig, inode, "new")), Some(ErrorKind::WouldBlock));
    }
    pass_seconds(&mut rig, 20);
    assert!(current(&rig.state, inode, rig.now()).unwrap().unwrap().expired);
    assert_eq!((open(&mut rig, inode, epoch), write(&mut rig, inode)), (None, None));
    acquire(&mut rig, inode, "new").unwrap();
    assert_eq!(write(&mut rig, inode), Some(ErrorKind::NotPermitted));
}

#[test]
fn a_lease_outlives_its_session_and_leaves_no_rows_behind() {
    let mut rig = Rig::new();
    let ((a, epoch), _) = (create(&mut rig, "a", false, "h").unwrap(), create(&mut rig, "b", false, "h").unwrap());
    rig.op(Op::CloseSession).unwrap();
    rig.open_session();
    assert_eq!(open(&mut rig, a, epoch), None);
    assert_eq!(release(&mut rig, a, "other"), Some(ErrorKind::NotPermitted));
    assert_eq!((release(&mut rig, a, "h"), release(&mut rig, a, "h")), (None, None));
    rig.op(Op::RenewLeases { holder: "unknown".into() }).unwrap();
    assert_eq!(lease_rows(&rig), 2);
    rig.unlink(ROOT, "b", None).unwrap();
    assert_eq!(lease_rows(&rig), 0);
}

#[test]
fn the_user_of_a_lease_writes_whatever_the_mode_and_other_users_do_not() {
    let mut rig = Rig::new();
    rig.chmod(ROOT, 0o777).unwrap();
    rig.become_user(7, 7);
    let (inode, epoch) = create(&mut rig, "f", false, "h").unwrap();
    assert_eq!(open(&mut rig, inode, epoch), None);
    rig.become_user(8, 8);
    let denied = Some(ErrorKind::AccessDenied);
    assert_eq!((open(&mut rig, inode, epoch), release(&mut rig, inode, "h")), (denied, denied));
    assert_eq!(kind_of(rig.op(Op::Lease { inode, change: LeaseChange::Recover })), denied);
}

#[test]
fn replacing_makes_a_new_inode_and_a_bad_holder_name_changes_nothing() {
    let mut rig = Rig::new();
    let (old, _) = create(&mut rig, "f", false, "a").unwrap();
    assert_eq!(kind_of(create(&mut rig, "f", false, "b")), Some(ErrorKind::Exists));
    assert_eq!(kind_of(create(&mut rig, "f", true, "")), Some(ErrorKind::InvalidArgument));
    assert_eq!(current(&rig.state, old, rig.now()).unwrap().unwrap().holder, "a");
    assert_ne!(create(&mut rig, "f", true, "b").unwrap().0, old);
    assert_eq!((release(&mut rig, old, "a"), lease_rows(&rig)), (Some(ErrorKind::Stale), 2));
}

#[test]
fn advancing_keeps_the_holder_and_fences_the_old_session_beyond_the_release() {
    let mut rig = Rig::new();
    let ((inode, first), old) = (create(&mut rig, "f", false, "h").unwrap(), rig.session);
    let advance = Op::Lease { inode, change: LeaseChange::Advance { epoch: first } };
    assert_eq!(open(&mut rig, inode, first), None);
    rig.open_session();
    rig.become_user(8, 8);
    assert_eq!(kind_of(rig.op(advance.clone())), Some(ErrorKind::AccessDenied));
    rig.become_root();
    let (_, second) = leased(rig.op(advance.clone()).unwrap());
    let lost = Some(ErrorKind::NotPermitted);
    assert_eq!((kind_of(rig.op(advance)), open(&mut rig, inode, first)), (lost, lost));
    assert_eq!((open(&mut rig, inode, second), write(&mut rig, inode)), (None, None));
    assert_eq!(release(&mut rig, inode, "h"), None);
    rig.session = old;
    assert_eq!(write(&mut rig, inode), lost);
}

#[test]
fn from_rules_6_on_removing_an_open_file_ends_its_lease() {
    for (rules, refusal) in [(5, None), (6, Some(ErrorKind::NotPermitted))] {
        let mut rig = Rig::under_rules(rules);
        let (inode, epoch) = create(&mut rig, "f", false, "h").unwrap();
        assert_eq!(open(&mut rig, inode, epoch), None);
        rig.unlink(ROOT, "f", Some(inode)).unwrap();
        assert_eq!((write(&mut rig, inode), release(&mut rig, inode, "h")), (refusal, refusal));
    }
}

#[test]
fn a_file_that_moves_into_the_trash_loses_its_lease() {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let (inode, _) = create(&mut rig, "f", false, "h").unwrap();
    rig.unlink(ROOT, "f", None).unwrap();
    assert_eq!(release(&mut rig, inode, "h"), Some(ErrorKind::NotPermitted));
}

#[test]
fn from_rules_8_on_a_lease_refuses_other_writers_until_it_expires() {
    for (rules, refusal) in [(7, None), (8, Some(ErrorKind::NotPermitted))] {
        let mut rig = Rig::under_rules(rules);
        let ((inode, epoch), writer) = (create(&mut rig, "f", false, "h").unwrap(), rig.session);
        assert_eq!(open(&mut rig, inode, epoch), None);
        rig.open_session();
        assert_eq!(write(&mut rig, inode), refusal);
        assert_eq!(kind_of(rig.op(Op::Open { inode, read: false, write: true })), refusal);
        let truncate = SetAttr { size_bytes: Some(0), ..SetAttr::default() };
        assert_eq!(kind_of(rig.set_attr_granted(inode, truncate)), refusal);
        pass_seconds(&mut rig, 61);
        assert_eq!(write(&mut rig, inode), None);
        rig.session = writer;
        assert_eq!(write(&mut rig, inode), refusal);
    }
}
