//! The replay of journals that ended sessions have left.

use std::thread;

use dfs_proto::msg::meta::{Answer, NewNode, Op, OpReply, Query};
use dfs_proto::msg::node::Order;
use dfs_proto::{FoundRecord, JournalRecord, RequestId, Role, Timestamp};

use crate::datanodes::{Datanode, group, new_chunk};
use crate::support::{make, until};

/// CONSISTENCY, section 4.1: once enough replicas have answered that one of them must have synced the last write, the
/// longest answer has every acknowledged write.
#[test]
fn who_looks_at_a_file_with_a_journal_that_was_left_sees_what_was_acknowledged() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=13).map(|id| Datanode::new(&group, id)).collect();
    let session = client.open_session().session;
    let mut number = 0;
    let mut next_id = || {
        number += 1;
        RequestId { session, number }
    };
    let Ok(OpReply::Made { attr, grant: Some(grant), .. }) = client.mutate(next_id(), make("f", NewNode::File)) else {
        panic!("no file");
    };
    let chunk = new_chunk(&client, 0, &mut datanodes, &mut next_id);
    client.mutate(next_id(), Op::BeginJournal { inode: attr.inode, grant, chunk: Some(chunk.chunk) }).unwrap();
    client.mutate(next_id(), Op::CloseSession).unwrap();

    let record =
        |len| JournalRecord { version: attr.version, mtime: Timestamp { secs: 7, nanos: 0 }, ranges: vec![(100, len)] };
    let records = [FoundRecord { record: record(50), at: 60 }, FoundRecord { record: record(900), at: 200 }];
    datanodes[0].records = records[..1].to_vec();
    datanodes[1].records = records.to_vec();
    // One of the three datanodes is down, so both others must answer.
    datanodes.truncate(2);
    thread::scope(|scope| {
        let other = group.client(Role::Client, 101);
        let seen = scope.spawn(move || other.query(other.open_session(), Query::GetAttr { inode: attr.inode }));
        until("somebody sees the file", || {
            datanodes.iter_mut().for_each(|node| node.beat(0));
            seen.is_finished().then_some(())
        });
        let Ok(Ok(Answer::Attr(seen))) = seen.join() else { panic!("no answer") };
        assert_eq!((seen.size_bytes, seen.mtime.secs), (1000, 7));
    });
    for node in &datanodes {
        assert!(
            node.orders
                .iter()
                .any(|order| matches!(order, Order::EndJournal { version, .. } if *version == attr.version))
        );
    }
    until("the journal is sealed behind the last note", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let sealed = |node: &Datanode<'_>| node.sealed.get(&chunk.chunk).is_some_and(|(_, len)| *len == 1100);
        datanodes.iter().all(sealed).then_some(())
    });
}
