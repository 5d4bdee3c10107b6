//! CONSISTENCY.md, sections 11.6 and 13.5: a group continues after a recovery or a restore, without its lost namenodes.

use std::fs;
use std::io::Write;

use dfs_namenode::backup::{Writer, restore};
use dfs_proto::chunk::digest_shard;
use dfs_proto::msg::admin::AdminRequest;
use dfs_proto::msg::backup::{BackupCursor, BackupRequest};
use dfs_proto::msg::group::{GroupReply, GroupRequest};
use dfs_proto::msg::node::Order;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::version::STATE_VERSION;
use dfs_proto::{ErrorKind, Role};

use crate::datanodes::{self, Datanode, LEN, info, write_file};
use crate::request;
use crate::support::{Group, kind, mkdir, until};

#[test]
fn the_last_of_three_goes_on_with_everything_and_gets_new_company() {
    let mut group = Group::formed(3, |_| {});
    let client = group.client(Role::Client, 100);
    let before = client.open_session();
    let names: Vec<String> = (1..=9).map(|number| format!("d{number}")).collect();
    for (name, number) in names.iter().zip(1..) {
        client.mutate(request(before.session, number), mkdir(name)).unwrap();
    }
    until("everybody has everything", || {
        let members = group.admin().members(group.admin().leader())?.members;
        let last = members.iter().map(|member| member.matched_index).max()?;
        members.iter().all(|member| member.matched_index == last).then_some(())
    });
    assert!(dfs_namenode::look(group.config(0)).is_err(), "it runs");

    (0..3).for_each(|index| group.stop(index).unwrap());
    fs::remove_dir_all(group.data_dir(1)).unwrap();
    assert_eq!(dfs_namenode::look(group.config(0)).unwrap().others, ["nn2", "nn3"]);
    dfs_namenode::recover(group.config(0)).unwrap();
    group.restart(0);
    let client = group.client(Role::Client, 100);
    assert_eq!(client.leader(), 0);
    assert_eq!(kind(client.mutate(request(before.session, 99), mkdir("x"))), Some(ErrorKind::SessionExpired));
    let session = client.open_session();
    assert_eq!(client.names(session), names);
    assert_eq!(kind(client.mutate(request(session.session, 1), mkdir("new"))), Some(ErrorKind::ReadOnly));
    group.admin().ask_leader(&MetaRequest::Admin(AdminRequest::Backup(BackupRequest::LeaveSafeMode))).unwrap();
    client.mutate(request(session.session, 2), mkdir("new")).unwrap();

    // A namenode that was wrongly given up as lost learns that it is no longer a member.
    group.restart(2);
    let reason = group.ended(2);
    assert!(reason.contains("from before a restore or recovery"), "{reason}");
    for _ in 0..2 {
        let new = group.spare(|_| {});
        assert_eq!(group.admin().group(GroupRequest::Add(group.addr(new))), Ok(GroupReply::Changed));
    }
    assert_eq!(group.admin().voters(), [1, 4, 5]);
}

fn back_up(group: &Group) -> Vec<u8> {
    let dfs = group.dfs_as(Role::Admin, 900, Default::default());
    group.runtime.block_on(async move {
        let manifest = dfs.admin().begin_backup("backup", "memory").await.unwrap();
        let mut writer = Writer::new(Vec::new(), &manifest, STATE_VERSION).unwrap();
        let mut next = Some(BackupCursor::default());
        while let Some(from) = next {
            let page;
            (page, next) = dfs.admin().backup_page("backup", &from).await.unwrap();
            if !page.rows.is_empty() {
                writer.page(&page).unwrap();
            }
        }
        writer.finish().unwrap()
    })
}

#[test]
fn a_namenode_that_was_left_out_of_a_restore_stops_and_the_restored_ones_continue() {
    let mut group = Group::formed(3, |_| {});
    let session = group.client(Role::Client, 100).open_session();
    group.client(Role::Client, 100).mutate(request(session.session, 1), mkdir("kept")).unwrap();
    let backup = back_up(&group);
    until("the third namenode has metadata", || group.admin().status(2)?.cluster);
    for index in 0..2 {
        group.stop(index).unwrap();
        fs::remove_dir_all(group.data_dir(index)).unwrap();
    }
    restore(group.config(0), &backup[..], false, None, None).unwrap();
    let assert_stops = |group: &mut Group| {
        let reason = group.ended(2);
        assert!(reason.contains("nn3 is from before a restore"), "{reason}");
    };

    // It is still running when the restored namenode starts.
    group.restart(0);
    assert_stops(&mut group);
    group.restart(1);
    let names = |group: &Group| {
        let client = group.client(Role::Client, 100);
        client.names(client.open_session())
    };
    assert_eq!(names(&group), ["kept"]);

    // It boots again.
    group.restart(2);
    assert_stops(&mut group);
    assert_eq!(names(&group), ["kept"]);
    (0..2).for_each(|index| group.stop(index).unwrap());
}

fn new_datanodes(group: &Group) -> Vec<Datanode<'_>> {
    (11..=13).map(|id| Datanode::new(group, id)).collect()
}

/// The cluster was lost before a datanode got its seal order, and that datanode's disk is mounted late.
#[test]
fn an_unsealed_replica_that_returns_in_safe_mode_counts_again_if_it_has_all_bytes() {
    let mut group = datanodes::group();
    let file = write_file(&group.client(Role::Client, 100), &mut new_datanodes(&group));
    let backup = back_up(&group);
    group.stop(0).unwrap();
    fs::remove_dir_all(group.data_dir(0)).unwrap();
    restore(group.config(0), &backup[..], false, None, None).unwrap();
    group.restart(0);

    let client = group.client(Role::Client, 100);
    let mut nodes = new_datanodes(&group);
    let last = until("only one replica counts, and it is missing", || {
        nodes.iter_mut().for_each(|node| node.beat(0));
        client.status(0).filter(|status| status.chunks.missing == 1)?;
        let chunk = info(&client, file.inode).chunks.remove(0);
        chunk.damaged.first().copied().filter(|_| chunk.replicas.len() == 1)
    });
    let node = nodes.iter_mut().find(|node| node.id == last.0).unwrap();
    let (chunk, epoch) = (file.chunk.chunk, file.chunk.epoch);

    // A verification would make the datanode seal a short replica, and safe mode changes none.
    node.unsealed.insert(chunk, (epoch, LEN - 1));
    node.report(0, digest_shard(chunk) as u16);
    node.beat(0);
    assert_eq!(node.orders, []);

    node.unsealed.insert(chunk, (epoch, LEN));
    until("the chunk is no longer missing", || {
        node.beat(0);
        client.status(0).filter(|status| status.chunks.missing == 0)?;
        info(&client, file.inode).chunks[0].damaged.is_empty().then_some(())
    });
    assert!(node.orders.iter().all(|order| matches!(order, Order::Verify { .. })), "{:?}", node.orders);
}

/// Appends a record with a wrong checksum to the newest write-ahead log of a namenode's Raft log.
fn tear_log(group: &Group, index: usize) {
    let files = fs::read_dir(group.data_dir(index).join("log")).unwrap().map(|entry| entry.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap();
    let torn = [&[0x11, 0x22, 0x33, 0x44, 0x40, 0, 1][..], &[0; 64]].concat();
    fs::OpenOptions::new().append(true).open(newest).unwrap().write_all(&torn).unwrap();
}

#[test]
fn namenodes_start_and_recover_when_every_log_has_a_torn_tail() {
    let mut group = Group::formed(3, |_| {});
    let session = group.client(Role::Client, 100).open_session();
    group.client(Role::Client, 100).mutate(request(session.session, 1), mkdir("kept")).unwrap();
    (0..3).for_each(|index| group.kill(index));
    (0..3).for_each(|index| tear_log(&group, index));
    (0..3).for_each(|index| group.restart(index));
    assert_eq!(group.client(Role::Client, 100).names(session), ["kept"]);

    let survivor = group.admin().leader();
    (0..3).for_each(|index| group.kill(index));
    tear_log(&group, survivor);
    dfs_namenode::recover(group.config(survivor)).unwrap();
    group.restart(survivor);
    let client = group.client(Role::Client, 100);
    assert_eq!(client.names(client.open_session()), ["kept"]);
}
