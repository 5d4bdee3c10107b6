use dfs_proto::msg::policy::Storage;

use super::*;
use crate::machine::command::Command;
use crate::machine::domain::DomainCommand;
use crate::testing::{Rig, Watched};

const SCHEME: Scheme = Scheme { data: 2, parity: 1 };

fn coded(scheme: Scheme, after_s: u64) -> Policy {
    Policy { coding: Some(Coding::Erasure { scheme, after_s }), ..Policy::default() }
}

fn class(name: &str) -> Class {
    name.parse().unwrap()
}

fn set(rig: &mut Rig, directory: InodeId, policy: Policy) {
    rig.apply(Command::Domain(DomainCommand::SetPolicy { directory, policy })).unwrap();
}

/// Reviews what is due `later_s` from now, and records the result.
fn work(rig: &mut Rig, later_s: u64) -> Batch {
    let batch = review(&rig.state, 0, seconds(rig.now()) + later_s).unwrap();
    rig.apply(Command::Domain(DomainCommand::Reviewed(batch.reviewed.clone()))).unwrap();
    batch
}

#[test]
fn a_shared_chunk_is_encoded_when_all_of_its_files_ask_for_it() {
    let (plain, safer) = (Form::default(), Scheme { data: 6, parity: 3 });
    let users = [(coded(SCHEME, 10), 1), (coded(safer, 50), 1)];
    assert_eq!(wanted_form(&users, 49, &plain), (Form::default(), Some(50)));
    let encoded = Form { scheme: Some(safer), class: None };
    assert_eq!(wanted_form(&users, 50, &plain), (encoded.clone(), None));
    assert_eq!(wanted_form(&users, 0, &encoded), (encoded.clone(), None));
    assert_eq!(wanted_form(&[users[0].clone(), (Policy::default(), 1)], 99, &encoded), (plain, None));
}

#[test]
fn the_class_follows_the_age_and_the_majority_of_the_bytes() {
    let on = |first, then| Policy { storage: Some(Storage { class: Some(class(first)), then }), ..Policy::default() };
    let users = [(on("ssd", Some((class("hdd"), 30))), 10), (on("nvme", None), 9), (Policy::default(), 99)];
    let form = |name| Form { scheme: None, class: Some(class(name)) };
    assert_eq!(wanted_form(&users, 29, &Form::default()), (form("ssd"), Some(30)));
    assert_eq!(wanted_form(&users, 30, &Form::default()), (form("hdd"), None));
}

#[test]
fn a_chunk_is_reviewed_after_a_change_and_at_its_age_and_costs_nothing_in_between() {
    let mut rig = Rig::new();
    let cold = rig.mkdir(InodeId::ROOT, "cold").inode;
    let old = rig.write_new(cold, "old", 10);
    rig.write_new(InodeId::ROOT, "other", 10);
    set(&mut rig, cold, coded(SCHEME, 1000));
    let new = rig.write_new(cold, "new", 10);
    let chunks = [old, new].map(|file| rig.extents(file)[0].chunk);

    let young = work(&mut rig, 1);
    assert_eq!((young.reviewed.len(), young.schemes.len()), (2, 0));
    let view = Watched::new(&rig.state);
    assert!(review(&view, 0, seconds(rig.now()) + 100).unwrap().reviewed.is_empty());
    assert_eq!(view.rows.get(), 1);

    assert_eq!(work(&mut rig, 1000).schemes[&Some(SCHEME)], chunks);
    assert!(work(&mut rig, 1_000_000).reviewed.is_empty());
    rig.unlink(cold, "old", None).unwrap();
    assert_eq!(rows::get(&rig.state, &LifecycleRow::key(chunks[0])), Ok(None));
}

#[test]
fn a_review_that_a_change_has_overtaken_is_repeated() {
    let mut rig = Rig::new();
    let directory = rig.mkdir(InodeId::ROOT, "d").inode;
    rig.write_new(directory, "f", 10);
    set(&mut rig, directory, Policy { replication: Some(2), ..Policy::default() });
    let outdated = review(&rig.state, 0, seconds(rig.now()) + 1).unwrap().reviewed;
    set(&mut rig, directory, Policy { replication: Some(4), ..Policy::default() });
    let chunk = outdated[0].chunk;
    rig.apply(Command::Domain(DomainCommand::Reviewed(outdated))).unwrap();
    let target = |rig: &Rig| rows::chunk(&rig.state, chunk).unwrap().unwrap().target;
    assert_eq!(target(&rig), 4);
    assert_eq!(work(&mut rig, 1).reviewed[0].replication, Some(4));
    set(&mut rig, directory, Policy { replication: Some(2), ..Policy::default() });
    work(&mut rig, 1);
    assert_eq!(target(&rig), 2);
    set(&mut rig, directory, Policy::default());
    work(&mut rig, 1);
    assert_eq!(rows::get(&rig.state, &LifecycleRow::key(chunk)), Ok(None));
}

#[test]
fn an_open_chunk_waits_until_it_is_sealed() {
    let mut rig = Rig::new();
    set(&mut rig, InodeId::ROOT, coded(SCHEME, 0));
    let (file, chunk) = (rig.create(InodeId::ROOT, "f").inode, rig.allocate(1)[0]);
    rig.commit_at(file, chunk, 0, 10, false).unwrap();
    assert!(work(&mut rig, 1).schemes.is_empty());
    rig.commit(file, Vec::new(), chunk, 10, true).unwrap();
    assert_eq!(work(&mut rig, 1).schemes[&Some(SCHEME)], [chunk]);
}

#[test]
fn a_chunk_keeps_its_replicas_while_a_snapshot_has_a_replicated_file_in_it() {
    let mut rig = Rig::new();
    let cold = rig.mkdir(InodeId::ROOT, "cold").inode;
    set(&mut rig, cold, coded(SCHEME, 0));
    let (hot, archived) = (rig.create(InodeId::ROOT, "hot").inode, rig.create(cold, "archived").inode);
    let chunk = rig.allocate(1)[0];
    rig.commit_at(hot, chunk, 0, 10, false).unwrap();
    rig.commit_at(archived, chunk, 10, 10, true).unwrap();
    rig.snapshot_root("before");
    rig.unlink(InodeId::ROOT, "hot", None).unwrap();
    let held = work(&mut rig, 100);
    assert_eq!((held.reviewed.len(), held.schemes.len()), (1, 0));

    rig.apply(Command::RemoveSnapshot { name: crate::testing::name("before") }).unwrap();
    let (keys, _) = crate::machine::pre_images::needless(&rig.state, 99, &mut Default::default()).unwrap();
    rig.apply(Command::ForgetPreImages { keys, swept: None }).unwrap();
    assert_eq!(work(&mut rig, 100).schemes[&Some(SCHEME)], [chunk]);
}

#[test]
fn a_file_that_leaves_its_policy_during_a_compaction_gets_replicas() {
    for rules in [5, rules::NEWEST] {
        let mut rig = Rig::under_rules(rules);
        let cold = rig.mkdir(InodeId::ROOT, "cold").inode;
        set(&mut rig, cold, coded(SCHEME, 0));
        let file = rig.write_new(cold, "f", 10);
        let (source, chunk) = (rig.extents(file)[0].chunk, rig.totals().next_chunk);
        rig.apply(Command::SetCoding { chunks: vec![source], scheme: Some(SCHEME) }).unwrap();
        let sources = vec![(source, rows::chunk(&rig.state, source).unwrap().unwrap().epoch)];
        let pieces = vec![dfs_proto::msg::node::Piece { source: 0, offset: 0, len: 10 }];
        rig.apply(Command::BeginCompaction { sources, pieces, nodes: crate::testing::NODES[..3].to_vec() }).unwrap();
        set(&mut rig, cold, Policy::default());
        rig.apply(Command::Relocate { chunk, extents: vec![(file, 10)] }).unwrap();

        // Without a review, the walk over the stripes finds the chunk.
        let is_reviewed = work(&mut rig, 100).schemes.get(&None).is_some_and(|chunks| chunks.contains(&chunk));
        assert_eq!(is_reviewed, rules == rules::NEWEST);
        assert!(is_reviewed || is_encoded_without_policy(&rig.state, chunk).unwrap());
    }
}
