//! Two metadata groups on the same datanodes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs, Options};
use dfs_proto::msg::admin::{AdminState, AdminStateChange, Liveness};
use dfs_proto::msg::data::{Manage, ManageReply};
use dfs_proto::msg::group::GroupRequest;
use dfs_proto::msg::groups::{GROUP_INODES, GroupId};
use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};
use dfs_proto::settings::Setting;
use dfs_proto::{ChunkId, ErrorKind, InodeId, NodeId, Role};
use dfs_rpc::memory::DeletionGuard::{self, Orders, Reports, Verdicts};
use tokio::time::{Instant, sleep, timeout};

use crate::bed::{Bed, Hardware, download_backup};
use crate::faults::part;
use crate::in_virtual_time;

const ROOT: Caller = Caller::ROOT;

/// Long enough for a group without guards to delete every foreign replica, as the test of the guards shows.
const RECONCILED: Duration = Duration::from_secs(30);

pub async fn until(what: &str, is_done: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(180);
    loop {
        match is_done().await {
            Ok(true) => return Ok(()),
            last if Instant::now() > deadline => bail!("timed out waiting until {what}: {last:?}"),
            _ => sleep(Duration::from_millis(500)).await,
        }
    }
}

pub fn run(scenario: impl AsyncFnOnce(&mut Bed) -> Result<()>) {
    let whole = async {
        let mut bed = Bed::start_on(Hardware { datanodes: 4, disks: |_| &[], raft_slowdown: 2 }, 1).await?;
        scenario(&mut bed).await?;
        bed.stop().await
    };
    in_virtual_time(Box::pin(whole)).unwrap_or_else(|error| panic!("{error:?}"));
}

/// Writes a file that contains its path, and returns its chunk.
async fn write(dfs: &Dfs, path: &'static str) -> Result<ChunkId> {
    dfs.write_file(&ROOT, path, path.into()).await?;
    let inode = dfs.resolve(&ROOT, path).await?.inode;
    let chunk = dfs.admin().file_info(inode).await?.chunks[0].chunk;
    ensure!(inode.0 / GROUP_INODES == GroupId::of_chunk(chunk).index() as u64, "inode {inode} has chunk {chunk}");
    Ok(chunk)
}

async fn write_sealed(dfs: Dfs, path: &'static str) -> Result<ChunkId> {
    let chunk = write(&dfs, path).await?;
    dfs.shutdown().await?;
    Ok(chunk)
}

/// The positions of the datanodes that have a replica, by their own account.
async fn holders(bed: &Bed, chunk: ChunkId) -> Result<Vec<usize>> {
    let mut found = Vec::new();
    for at in bed.datanodes() {
        let reply =
            bed.observer.admin().manage(bed.nodes[at].data_address(), Manage::Replicas { chunks: vec![chunk] }).await?;
        found.extend(matches!(reply, ManageReply::Replicas(replicas) if !replicas.is_empty()).then_some(at));
    }
    Ok(found)
}

fn kind<T>(result: dfs_client::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind)
}

async fn admin_state(dfs: &Dfs, node: NodeId) -> Result<AdminState> {
    let status = dfs.admin().status_any().await?;
    Ok(status.datanodes.iter().find(|it| it.node == node).context("no such datanode")?.admin_state)
}

#[test]
fn each_deletion_guard_is_enough_and_without_all_three_the_data_is_lost() {
    let cases: [&[DeletionGuard]; 4] =
        [&[Reports, Verdicts], &[Reports, Orders], &[Verdicts, Orders], &[Reports, Verdicts, Orders]];
    for disabled in cases {
        run(async |bed| {
            let sealed = write_sealed(bed.client(7, false, false).await?, "/sealed").await?;
            DeletionGuard::disable(&bed.fabric, disabled);
            let second = bed.add_group(1).await?;
            let own = write(&second, "/own").await?;
            let open = if disabled.len() < 3 { write(&bed.observer, "/open").await? } else { sealed };
            sleep(RECONCILED).await;
            let expected = if disabled.len() < 3 { 3 } else { 0 };
            for (chunk, expected) in [(sealed, expected), (open, expected), (own, 3)] {
                let left = holders(bed, chunk).await?.len();
                ensure!(left == expected, "without {disabled:?}, chunk {chunk} has {left} replicas");
            }
            ensure!(expected == 0 || bed.observer.read_file(&ROOT, "/sealed").await? == "/sealed");
            Ok(())
        });
    }
}

#[test]
fn keys_and_settings_reach_every_group_and_a_silent_group_is_named() {
    run(async |bed| {
        let first = bed.observer.clone();
        first.admin().revoke(NodeId(301)).await?;
        first.admin().set_setting(Setting::MinCopies, 1).await?;
        first.admin().set_setting(Setting::Replication, 1).await?;
        let second = bed.add_group(3).await?;
        ensure!(second.admin().settings().await? == first.admin().settings().await?);
        ensure!(kind(bed.group_client(301, Options::default()).await?.ready().await) == Some(ErrorKind::Forbidden));

        let scopes =
            [Scope { read_only: true, ..Scope::default() }, Scope { subtree: Some(InodeId::ROOT), ..Scope::default() }];
        for (id, scope) in (RESTRICTED_IDS.start..).zip(scopes) {
            let (name, subtree_path) = (id.to_string(), String::new());
            let info = KeyInfo {
                id: NodeId(id),
                name,
                role: Role::Client,
                scope,
                subtree_path,
                expires: None,
                temporary: false,
            };
            first.admin().register_key(info).await?;
            let written = bed.group_client(id, Options::default()).await?.write_file(&ROOT, "/no", "x".into()).await;
            ensure!(kind(written) == Some(if scope.read_only { ErrorKind::ReadOnly } else { ErrorKind::AccessDenied }));
        }

        // Work in one group adds nothing to the other's log, except for one comparison of its states.
        let entries = async || {
            anyhow::Ok(first.admin().status_any().await?.namenodes.iter().map(|node| node.last_log_index).sum::<u64>())
        };
        let (before, user) = (entries().await?, bed.group_client(302, Options::default()).await?);
        for _ in 0..10 {
            write(&user, "/file").await?;
        }
        ensure!(entries().await? <= before + 1);

        let to = bed.groups[0].nodes[2].id;
        second.admin().change_group(GroupRequest::HandOver { to }).await?;
        first.admin().revoke(NodeId(302)).await?;
        ensure!(second.admin().revoked_keys().await?.contains(&NodeId(302)));
        until("the session has ended", async || Ok(write(&user, "/revoked").await.is_err())).await?;
        ensure!(kind(first.admin().revoke(to).await) == Some(ErrorKind::InvalidArgument));
        ensure!(kind(second.admin().revoke(NodeId(9)).await) == Some(ErrorKind::NotSupported));
        ensure!(kind(first.admin().begin_backup("a-full-b", "memory").await) == Some(ErrorKind::NotSupported));

        let late = bed.group_client(303, Options::default()).await?;
        late.mkdir_all(&ROOT, "/early", 0o755).await?;
        bed.groups[0].stop().await?;
        for change in [
            first.admin().revoke(NodeId(303)).await,
            first.admin().set_setting(Setting::Replication, 3).await,
            first.admin().set_setting(Setting::MinCopies, 3).await,
        ] {
            let error = change.err().context("a change succeeded without group 1")?;
            ensure!(error.to_string().contains("not yet in force in group 1"), "{error}");
        }
        write(&first, "/meanwhile").await?;
        bed.groups[0].start();
        ensure!(late.mkdir_all(&ROOT, "/late", 0o755).await.is_err(), "a revoked key created a directory");
        until(
            "group 1 has caught up",
            async || Ok(second.admin().settings().await? == first.admin().settings().await?),
        )
        .await?;
        ensure!(second.admin().revoked_keys().await? == [301, 302, 303].map(NodeId));
        Ok(())
    });
}

#[test]
fn a_datanode_leaves_only_when_no_group_needs_it() {
    run(async |bed| {
        let (first, second) = (bed.observer.clone(), bed.add_group(1).await?);
        first.admin().set_setting(Setting::MinCopies, 1).await?;
        first.admin().set_setting(Setting::Replication, 1).await?;
        let chunk = write_sealed(bed.group_client(301, Options::default()).await?, "/only").await?;
        let at = holders(bed, chunk).await?[0];
        let node = bed.nodes[at].id;

        let machines = [bed.machines(), vec![bed.groups[0].nodes[0].ip]].concat();
        part(bed, &[bed.nodes[at].ip], &machines, true, true);
        until("the datanode is dead", async || {
            Ok(first.admin().status_any().await?.datanodes.iter().any(|it| it.liveness == Liveness::Dead))
        })
        .await?;
        ensure!(
            first.admin().change_admin_state(node, AdminStateChange::Remove, true).await?.lost_files
                == ["/only (group 1)"]
        );
        ensure!(
            kind(first.admin().change_admin_state(node, AdminStateChange::Remove, false).await)
                == Some(ErrorKind::NotEmpty)
        );

        // Group 0 has nothing on the datanode. Group 1 first cannot copy its chunk, and then is silent.
        first.admin().change_admin_state(node, AdminStateChange::Decommission, false).await?;
        sleep(Duration::from_secs(5)).await;
        bed.groups[0].stop().await?;
        sleep(Duration::from_secs(10)).await;
        ensure!(matches!(admin_state(&first, node).await?, AdminState::Decommissioning { .. }));
        ensure!(
            kind(first.admin().change_admin_state(node, AdminStateChange::Remove, false).await)
                == Some(ErrorKind::WouldBlock)
        );

        bed.make_whole();
        bed.groups[0].start();
        until("the decommission ends", async || {
            Ok(matches!(admin_state(&first, node).await?, AdminState::Decommissioned { .. }))
        })
        .await?;
        bed.stop_node(at).await;
        first.admin().change_admin_state(node, AdminStateChange::Remove, false).await?;
        ensure!(second.admin().status_any().await?.removed == [node]);
        ensure!(second.read_file(&ROOT, "/only").await? == "/only");
        Ok(())
    });
}

pub async fn leave_safe_mode(dfs: &Dfs) -> Result<()> {
    until("the datanodes have reported", async || {
        Ok(dfs.admin().safe_mode().await?.is_some_and(|it| it.unreported.is_empty()))
    })
    .await?;
    Ok(dfs.admin().leave_safe_mode().await?)
}

#[test]
fn each_group_is_restored_alone_and_a_second_genesis_is_refused() {
    run(async |bed| {
        write(&bed.observer, "/first").await?;
        let before_groups = download_backup(&bed.observer, "backup").await?;
        let second = bed.add_group(1).await?;
        let chunk = write_sealed(bed.group_client(301, Options::default()).await?, "/second").await?;
        let backup = download_backup(&second, "backup").await?;

        // Only the datanodes' files know of group 1.
        let config = bed.groups[0].wipe().await?;
        for at in bed.datanodes() {
            bed.stop_node(at).await;
        }
        bed.restore(&before_groups).await?;
        leave_safe_mode(&bed.observer).await?;
        ensure!(bed.observer.other_groups().await?.len() == 1);
        let error = dfs_namenode::backup::restore(&config, &before_groups[..], true, None, None)
            .err()
            .context("another group's backup was restored")?;
        ensure!(error.to_string().contains("belongs to metadata group 0"), "{error}");

        part(bed, &[bed.groups[0].nodes[0].ip], &bed.machines(), true, true);
        bed.groups[0].start();
        bed.groups[0].form().await?;
        bed.make_whole();
        ensure!(kind(bed.observer.admin().add_metadata_group(&bed.groups[0].config).await) == Some(ErrorKind::Exists));
        sleep(RECONCILED).await;
        ensure!(second.admin().status_any().await?.datanodes.is_empty() && holders(bed, chunk).await?.len() == 3);

        dfs_namenode::backup::restore(&bed.groups[0].wipe().await?, &backup[..], false, None, None)?;
        bed.groups[0].start();
        leave_safe_mode(&second).await?;
        let later = write(&second, "/later").await?;
        ensure!(later > chunk && GroupId::of_chunk(later) == GroupId::of_chunk(chunk));
        for (dfs, path) in [(&bed.observer, "/first"), (&second, "/second")] {
            ensure!(dfs.read_file(&ROOT, path).await? == path);
            until("the group is healthy", async || Ok(dfs.admin().fsck(InodeId::ROOT).await?.problems_total == 0))
                .await?;
        }
        Ok(())
    });
}

#[test]
fn a_group_that_fills_the_disk_leaves_the_space_for_the_buffered_writes_of_another() {
    const TEST: &str = "groups::a_group_that_fills_the_disk_leaves_the_space_for_the_buffered_writes_of_another";
    crate::disk::simulate_with_disks(TEST, fill_the_disk());
}

async fn fill_the_disk() -> Result<()> {
    const BUFFERED_MIB: u64 = 150;
    let mut bed = Bed::start_on(Hardware { datanodes: 1, disks: |_| &["hdd"], raft_slowdown: 2 }, 1).await?;
    bed.observer.admin().set_setting(Setting::MinCopies, 1).await?;
    bed.observer.admin().set_setting(Setting::Replication, 1).await?;
    // This leaves about 750 MiB.
    bed.nodes[3].disks[0].crowd(2)?;
    let (second, mount, mebibyte) = (bed.add_group(1).await?, &bed.clients[0], Bytes::from(vec![7; 1 << 20]));
    sleep(Duration::from_secs(2)).await;
    part(&bed, &[mount.ip], &[bed.nodes[3].ip], true, true);
    let buffered = mount.dfs.create_file(&ROOT, "/buffered").await?;
    for at in 0..BUFFERED_MIB {
        buffered.write(at << 20, mebibyte.clone()).await?;
    }
    let (large, mut written_mib) = (Bytes::from(vec![8; 16 << 20]), 0);
    let fill = async {
        while second.write_file(&ROOT, format!("/{written_mib}"), large.clone()).await.is_ok() {
            written_mib += 16;
        }
    };
    let _ = timeout(Duration::from_secs(12), fill).await;
    ensure!((64..600).contains(&written_mib), "group 1 has written {written_mib} MiB");
    bed.make_whole();
    buffered.close().await?;
    bed.clients[0].dfs.store_all().await?;
    ensure!(bed.observer.resolve(&ROOT, "/buffered").await?.mapped_bytes == BUFFERED_MIB << 20);
    bed.stop().await
}
