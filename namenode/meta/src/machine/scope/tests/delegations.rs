//! Which existing directories and files a restricted key can have delegated.

use dfs_proto::msg::delegation::{DelegatedDirectory, DelegationRequest};
use dfs_proto::settings::Setting;

use super::*;

impl Tenants {
    /// Asks for the directory with its files and subdirectories.
    fn delegate(&mut self, directory: InodeId) -> Result<Vec<DelegatedDirectory>, WireError> {
        self.rig.apply(Command::SetSetting { setting: Setting::DirectoryDelegations, value: 1 }).unwrap();
        let (name, unopened) = (Some(name("file")), (1..100).map(InodeId).collect());
        let op = Op::Delegate(Box::new(DelegationRequest {
            directory,
            held: false,
            name,
            from: 0,
            subtrees: true,
            unopened,
        }));
        match self.op(op)? {
            OpReply::Delegated(delegation) => Ok(delegation.directories),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_subtree_key_gets_its_own_directories_without_the_secrets_of_gateways() {
    let mut t = Tenants::new(subtree);
    let copied = t.rig.mkdir(t.ours, "copied").inode;
    t.rig.set_xattr(copied, "trusted.dfs.key", b"secret").unwrap();
    for outside in [ROOT, t.theirs] {
        assert_eq!(kind_of(t.delegate(outside)), DENIED);
    }
    let pages = t.delegate(t.ours).unwrap();
    assert_eq!((pages.len(), pages[0].parent, pages[0].files().collect()), (1, t.ours, vec![t.file]));
    t.op(Op::Return { inodes: vec![t.file] }).unwrap();
    t.op(Op::Undelegate { inodes: vec![t.ours] }).unwrap();
    t.query(Query::GetAttr { inode: t.file }).unwrap();
}

#[test]
fn the_key_of_a_user_gets_only_what_that_user_owns_and_can_see() {
    let mut t = Tenants::new(user);
    assert_eq!(kind_of(t.delegate(t.ours)), Some(ErrorKind::NotPermitted));
    let [own, tagged] = ["own", "tagged"].map(|text| t.rig.create(t.ours, text).inode);
    t.rig.mkdir(t.ours, "of root");
    t.rig.set_xattr(tagged, "trusted.x", b"1").unwrap();
    for inode in [ROOT, t.ours, own, tagged] {
        t.rig.op(Op::SetAttr { inode, set: SetAttr { uid: Some(1000), ..SetAttr::default() }, grant: None }).unwrap();
    }
    assert_eq!(kind_of(t.delegate(ROOT)), Some(ErrorKind::NotPermitted));
    let pages = t.delegate(t.ours).unwrap();
    assert_eq!((pages.len(), pages[0].files().collect()), (1, vec![own]));
}

#[test]
fn a_restricted_key_gets_nothing_during_an_upgrade_or_if_it_is_read_only() {
    let mut t = Tenants::in_rig(Rig::under_rules(5), subtree);
    assert_eq!(kind_of(t.delegate(t.ours)), Some(ErrorKind::NotSupported));
    let mut t = Tenants::new(|_| Scope { read_only: true, ..Scope::default() });
    assert_eq!(kind_of(t.delegate(t.ours)), Some(ErrorKind::ReadOnly));
}
