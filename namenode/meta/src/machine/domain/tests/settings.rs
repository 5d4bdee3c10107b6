//! Snapshots record quotas and policies, and a restore returns them.

use dfs_proto::msg::policy::Storage;

use super::*;
use crate::machine::domain::settings::{RestoreSettings, in_snapshot};
use crate::machine::pre_images::sweep::{Swept, needless};
use crate::testing::HOLDER;

fn saved_limit(rig: &Rig, directory: InodeId, root: InodeId) -> Option<u64> {
    in_snapshot(&rig.state, directory.in_snapshot(root.snapshot().unwrap().0)).unwrap().quota.bytes
}

#[test]
fn each_snapshot_has_the_quota_of_its_time_until_it_is_removed() {
    let mut rig = Rig::new();
    let team = rig.mkdir(ROOT, "team").inode;
    let mut roots = vec![rig.snapshot_root("0")];
    for (text, bytes) in [("1", 10), ("2", 20)] {
        limit(&mut rig, team, Some(99), None);
        limit(&mut rig, team, Some(bytes), None);
        roots.push(rig.snapshot_root(text));
    }
    assert_eq!(saved_limit(&rig, team, roots[2]), Some(20));
    rig.rmdir(ROOT, "team").unwrap();
    for (removed, text) in ["0", "1", "2"].into_iter().enumerate() {
        let limits: Vec<_> = roots[removed..].iter().map(|root| saved_limit(&rig, team, *root)).collect();
        assert_eq!(limits, [None, Some(10), Some(20)][removed..]);
        rig.apply(Command::RemoveSnapshot { name: name(text) }).unwrap();
        let (keys, _) = needless(&rig.state, 1000, &mut Swept::default()).unwrap();
        rig.apply(Command::ForgetPreImages { keys, swept: Some(removed as u64 + 1) }).unwrap();
    }
    assert!(rig.state.rows().all(|(table, ..)| table != Table::PreImages));
}

#[test]
fn rules_6_save_no_settings() {
    let mut rig = Rig::under_rules(6);
    let team = limited(&mut rig, ROOT, "team", 10);
    let root = rig.snapshot_root("s");
    rig.rmdir(ROOT, "team").unwrap();
    assert_eq!(saved_limit(&rig, team, root), None);
}

#[test]
fn an_owner_restores_all_but_a_storage_class_and_only_to_a_new_directory() {
    let mut rig = Rig::new();
    let [team, old] = [limited(&mut rig, ROOT, "team", 10), rig.mkdir(ROOT, "old").inode];
    let storage = Some(Storage { class: Some("ssd".parse().unwrap()), then: None });
    let policy = Policy { replication: Some(2), coding: None, storage };
    rig.apply(Command::Domain(DomainCommand::SetPolicy { directory: team, policy: policy.clone() })).unwrap();
    let source = team.in_snapshot(rig.snapshot_root("s").snapshot().unwrap().0);
    rig.rmdir(ROOT, "team").unwrap();
    let [first, second, third] = ["a", "b", "c"].map(|text| rig.mkdir(ROOT, text).inode);
    let cases = [
        (first, true, 0, false, Some(policy.clone())),
        (second, false, 0, true, Some(Policy { storage: None, ..policy })),
        (third, false, 1000, true, None),
        (old, true, 0, false, None),
    ];
    for (target, is_admin, uid, is_incomplete, expected) in cases {
        let caller = Caller { uid, ..Caller::ROOT };
        let command = RestoreSettings { key: HOLDER, is_admin, caller, source, target, with_quota: true };
        assert_eq!(command.plan(&rig.state).unwrap().unwrap().is_incomplete, is_incomplete);
        rig.apply(Command::RestoreSettings(command)).unwrap();
        let found = rows::domain(&rig.state, target).unwrap().map(|row| (row.quota.bytes, row.policy));
        assert_eq!(found, expected.map(|policy| (Some(10), policy)));
    }
}
