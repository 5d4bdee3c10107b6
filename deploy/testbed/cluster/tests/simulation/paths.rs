//! Firewalls and broken links in front of datanodes whose heartbeats arrive.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs, InodeId};
use dfs_proto::NodeId;
use dfs_proto::msg::admin::{AdminState, AdminStateChange, DatanodeStatus, Liveness};
use tokio::time::{Instant, sleep};

use crate::bed::{Bed, Hardware, ip};

const ROOT: Caller = Caller::ROOT;
const MINUTE: Duration = Duration::from_secs(60);

fn with_datanodes<T>(datanodes: u64, test: impl AsyncFnOnce(&mut Bed) -> Result<T>) -> T {
    let run = async {
        let mut bed = Bed::start_on(Hardware { datanodes, disks: |_| &[], raft_slowdown: 4 }, 1).await?;
        sleep(Duration::from_secs(5)).await;
        let result = Box::pin(test(&mut bed)).await?;
        bed.make_whole();
        bed.stop().await.map(|()| result)
    };
    crate::in_virtual_time(Box::pin(run)).unwrap()
}

async fn until(what: &str, holds: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let end = Instant::now() + MINUTE;
    while !holds().await? {
        ensure!(Instant::now() < end, "timed out waiting until {what}");
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn is(admin: &Dfs, number: u64, holds: impl Fn(&DatanodeStatus) -> bool) -> Result<bool> {
    Ok(admin.admin().status_any().await?.datanodes.iter().any(|it| it.node == NodeId(100 + number) && holds(it)))
}

/// Writes a file as `dfs put` does, with a new client on machine 9.
async fn put(bed: &Bed, path: &str) -> Result<()> {
    let client = bed.client(9, false, false).await?;
    client.write_file(&ROOT, path, Bytes::from(vec![7; 2 << 20])).await?;
    Ok(client.shutdown().await?)
}

#[test]
fn a_datanode_that_joins_behind_a_firewall_is_never_live_in_any_group() {
    with_datanodes(3, async |bed| {
        let admins = [bed.observer.clone(), bed.add_group(1).await?];
        put(bed, "/file").await?;
        bed.fabric.admit_only_replies(ip(2, 4), &[]);
        bed.add_datanode()?;
        bed.observer.admin().change_admin_state(NodeId(101), AdminStateChange::Decommission, false).await?;
        for _ in 0..2 {
            for admin in &admins {
                until("dn4 counts as dead", async || {
                    ensure!(!is(admin, 4, |it| it.liveness == Liveness::Live || it.replicas > 0).await?, "dn4 is used");
                    is(admin, 4, |it| it.liveness == Liveness::Dead).await
                })
                .await?;
                let found: Vec<_> =
                    admin.admin().network_problems().await?.iter().map(|it| (it.addr, it.is_in_service)).collect();
                assert_eq!(found, [((ip(2, 4), 7100).into(), false)]);
            }
            bed.hand_over((bed.leader().await + 1) % 3).await?;
        }
        assert!(is(&bed.observer, 1, |it| it.replicas > 0).await?);
        bed.fabric.mend_all();
        until("dn1 is empty", async || {
            is(&bed.observer, 1, |it| matches!(it.admin_state, AdminState::Decommissioned { .. })).await
        })
        .await?;
        until("the warning ends", async || Ok(bed.observer.admin().network_problems().await?.is_empty())).await
    });
}

#[test]
fn replicas_behind_a_new_firewall_stop_counting() {
    with_datanodes(3, async |bed| {
        put(bed, "/file").await?;
        for number in [2, 3] {
            bed.fabric.admit_only_replies(ip(2, number), &[]);
        }
        let maintenance = AdminStateChange::Maintenance { for_ms: 1000 };
        let is_needed =
            async || Ok(bed.observer.admin().change_admin_state(NodeId(101), maintenance, true).await?.lost > 0);
        assert!(!is_needed().await?);
        until("dn1 has the only replica", is_needed).await?;
        assert!(is(&bed.observer, 1, |it| it.liveness == Liveness::Live).await?);
        assert!(!bed.observer.admin().fsck(InodeId::ROOT).await?.problems.is_empty());
        Ok(())
    });
}

#[test]
fn a_replica_that_only_namenodes_can_reach_replaces_no_other() {
    with_datanodes(3, async |bed| {
        put(bed, "/file").await?;
        bed.observer.admin().change_admin_state(NodeId(101), AdminStateChange::Decommission, false).await?;
        bed.fabric.admit_only_replies(ip(2, 4), &[1, 2, 3].map(|number| ip(1, number)));
        bed.add_datanode()?;
        until("dn4 counts as dead", async || is(&bed.observer, 4, |it| it.liveness == Liveness::Dead).await).await?;
        for number in 1..=3 {
            assert!(is(&bed.observer, number, |it| it.liveness == Liveness::Live && it.replicas > 0).await?);
        }
        Ok(())
    });
}

#[test]
fn write_chains_avoid_a_broken_link_and_both_of_its_ends_stay_in_service() {
    with_datanodes(4, async |bed| {
        bed.fabric.cut(ip(2, 1), ip(2, 2));
        until("both directions are named", async || Ok(bed.observer.admin().network_problems().await?.len() == 2))
            .await?;
        for number in 0..10 {
            let path = format!("/{number}");
            put(bed, &path).await?;
            let inode = bed.observer.resolve(&ROOT, &path).await?.inode;
            let replicas = bed.observer.admin().file_info(inode).await?.chunks.remove(0).replicas;
            let ends = replicas.iter().filter(|(node, _)| node.0 <= 102).count();
            assert_eq!((replicas.len(), ends), (3, 1), "{replicas:?}");
        }
        let problems = bed.observer.admin().network_problems().await?;
        assert!(problems.iter().all(|it| it.is_in_service && it.from_nodes.len() == 1));
        Ok(())
    });
}

#[test]
fn repair_copies_from_the_source_that_its_target_can_reach() {
    with_datanodes(3, async |bed| {
        put(bed, "/file").await?;
        bed.fabric.cut(ip(2, 4), ip(2, 2));
        bed.add_datanode()?;
        until("both directions are named", async || Ok(bed.observer.admin().network_problems().await?.len() == 2))
            .await?;
        bed.observer.admin().change_admin_state(NodeId(101), AdminStateChange::Decommission, false).await?;
        until("dn1 is empty", async || is(&bed.observer, 1, |it| it.replicas == 0).await).await?;
        assert!(is(&bed.observer, 4, |it| it.replicas > 0).await?);
        Ok(())
    });
}

#[test]
fn a_clients_report_is_shown_and_takes_no_datanode_out_of_service() {
    with_datanodes(3, async |bed| {
        put(bed, "/file").await?;
        let client = &bed.clients[1];
        (1..=3).for_each(|number| bed.fabric.cut(client.ip, ip(2, number)));
        let error = client.dfs.read_file(&ROOT, "/file").await.unwrap_err();
        assert!(format!("{error:?}").contains("`dfs doctor` finds blocked UDP ports"), "{error:?}");
        let found = bed.observer.admin().network_problems().await?;
        assert_eq!(found.iter().filter(|it| it.is_in_service && it.from_clients == [client.ip]).count(), 3);
        put(bed, "/other").await?;
        bed.fabric.mend_all();
        until("the warnings end", async || Ok(bed.observer.admin().network_problems().await?.is_empty())).await
    });
}

#[test]
fn the_checks_of_one_node_do_not_grow_with_the_cluster() {
    for datanodes in [4, 16] {
        with_datanodes(datanodes, async |bed| {
            let counts = || bed.nodes.iter().map(|node| bed.fabric.data_handshakes(node.ip)).collect::<Vec<_>>();
            let before = counts();
            sleep(MINUTE / 2).await;
            for ((node, before), after) in bed.nodes.iter().zip(before).zip(counts()) {
                let expected = if node.is_namenode() { 0..=0 } else { 10..=24 };
                assert!(expected.contains(&(after - before)), "{} of {datanodes}: {}", node.name, after - before);
            }
            Ok(())
        });
    }
}

#[test]
fn a_restricted_keys_report_causes_no_health_warning() {
    with_datanodes(3, async |bed| {
        let top = bed.observer.mkdir_all(&ROOT, "/tenant", 0o755).await?.inode;
        put(bed, "/tenant/file").await?;
        let tenant = crate::commits::teams::subtree_mount(bed, 8, top, "/tenant").await?;
        (1..=3).for_each(|number| bed.fabric.cut(ip(3, 8), ip(2, number)));
        assert!(tenant.read_file(&ROOT, "/file").await.is_err());
        let mut found = bed.observer.admin().network_problems().await?;
        found.retain(|it| it.from_restricted_clients == [ip(3, 8)] && it.warnings(&|id| id.to_string()).is_empty());
        assert_eq!(found.len(), 3);
        assert!(tenant.admin().network_problems().await.is_err());
        Ok(tenant.shutdown().await?)
    });
}
