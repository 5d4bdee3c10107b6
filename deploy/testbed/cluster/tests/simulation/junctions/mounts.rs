//! A client that caches and writes behind, in two groups.

use std::time::Duration;

use anyhow::ensure;
use dfs_client::api::restart::{SavedClient, SavedHandle};
use dfs_client::{
    Dfs, ErrorKind, InodeId, LockClaim, LockMode, LockOwner, LockRange, LockSpace, MountInfo, OpenMode, Options,
};

use super::{INSIDE, ROOT, add, chmod, kind, name, run};
use crate::bed::ip;
use crate::commits::{create, mkdir, read};
use crate::faults::part;

const OWNER: LockOwner = LockOwner { space: LockSpace::Range, number: 2 };
const CLAIM: LockClaim = LockClaim { owner: OWNER, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };

fn options() -> Options {
    Options { cache_metadata: true, write_behind: true, ..Options::default() }
}

fn as_mount(dfs: &Dfs) {
    dfs.serve_mount(MountInfo { root: InodeId::ROOT, mountpoint: "/mnt".into(), recovery: None, lock_owners: None });
}

#[test]
fn cached_and_delegated_directories_follow_their_junctions() {
    run(async |bed, admin, _, _| {
        let dfs = bed.client(5, true, true).await?;
        let parent = dfs.mkdir_all(&ROOT, "/delegated", 0o755).await?.inode;
        for round in 0..2 {
            ensure!(kind(dfs.resolve(&ROOT, "/delegated/j").await) == Some(ErrorKind::NotFound));
            let junction = add(admin, parent, "j").await?;
            for mode in [0o700, 0o750] {
                chmod(admin, junction, mode).await?;
                ensure!(dfs.resolve(&ROOT, "/delegated/j").await?.mode == mode);
            }
            // Repeated changes earn the delegations of both directories.
            for number in 0..100 {
                dfs.mkdir_all(&ROOT, format!("/delegated/{round}-{number}"), 0o755).await?;
                dfs.mkdir_all(&ROOT, format!("/delegated/j/{number}"), 0o755).await?;
            }
            ensure!(kind(dfs.rmdir(&ROOT, parent, &name("j")).await) == Some(ErrorKind::NotEmpty));
            for number in 0..100 {
                dfs.rmdir(&ROOT, junction, &name(&number.to_string())).await?;
            }
            [&dfs, admin][round].rmdir(&ROOT, parent, &name("j")).await?;
        }
        ensure!(kind(dfs.resolve(&ROOT, "/delegated/j").await) == Some(ErrorKind::NotFound));
        Ok(dfs.shutdown().await?)
    });
}

#[test]
fn a_hand_over_and_a_shutdown_cover_every_group() {
    run(async |bed, admin, _, _| {
        let old = bed.client_with(5, 205, options()).await?;
        let file = old.open_file(&ROOT, INSIDE, OpenMode::WRITE).await?;
        let (inode, session) = (file.inode(), old.lock_session_for(file.inode()).await?);
        ensure!(kind(old.lock(old.lock_session().await?, inode, CLAIM).await) == Some(ErrorKind::InvalidArgument));
        old.lock(session, inode, CLAIM).await?;
        file.write(0, "before, ".into()).await?;
        let state = serde_json::to_vec(&(old.save_client().await?, file.save_handle()))?;
        part(bed, &[ip(3, 5)], &[bed.machines(), vec![bed.groups[0].nodes[0].ip]].concat(), true, true);

        let new = bed.client_with(6, 205, options()).await?;
        let (client, handle): (SavedClient, SavedHandle) = serde_json::from_slice(&state)?;
        let file = new.restore_client(client, || new.restore_handle(handle))?;
        tokio::time::sleep(Duration::from_secs(40)).await;
        let rival = admin.lock_session_for(inode).await?;
        ensure!(
            new.holds_session(session).await?
                && kind(admin.lock(rival, inode, CLAIM).await) == Some(ErrorKind::WouldBlock)
        );
        file.write(8, "after".into()).await?;
        new.shutdown().await?;
        admin.lock(rival, inode, CLAIM).await?;
        ensure!(admin.read_file(&ROOT, INSIDE).await? == "before, after");
        Ok(())
    });
}

#[test]
fn a_silent_group_fills_only_its_share_of_the_write_buffer_and_its_loss_is_reported() {
    run(async |bed, _, _, _| {
        let options = Options { dirty_max_bytes: 8 << 20, op_deadline: Duration::from_secs(3), ..Options::default() };
        let dfs = bed.client_with(5, 205, options).await?;
        as_mount(&dfs);
        dfs.track_activity();
        let file = dfs.open_file(&ROOT, INSIDE, OpenMode::WRITE).await?;
        bed.groups[0].stop().await?;
        let mut buffered = 0;
        while buffered < 9 && file.write(buffered << 20, vec![1; 1 << 20].into()).await.is_ok() {
            buffered += 1;
        }
        ensure!(buffered == 3);
        dfs.write_file(&ROOT, "/top/out", vec![2; 2 << 20].into()).await?;
        ensure!(dfs.has_pending_changes() && dfs.store_all().await.is_err());
        dfs.abandon_pending_changes().await;
        ensure!(dfs.loss_summary().is_some_and(|text| text.starts_with("1 acknowledged change")));
        let reported = dfs.store_all().await;
        ensure!(reported.as_ref().is_err_and(|error| error.message.contains("/mnt/top/j/d/in")), "{reported:?}");
        Ok(())
    });
}

#[test]
fn a_removal_waits_until_the_copy_in_another_group_is_stored() {
    run(async |bed, admin, top, junction| {
        let dfs = bed.client(5, true, true).await?;
        let target = mkdir(&dfs, junction, "target").await?;
        for number in 0..30 {
            create(&dfs, target, &number.to_string()).await?;
        }
        read(&dfs, top, "out").await?;
        create(&dfs, target, "out").await?;
        dfs.unlink(&ROOT, top, &name("out")).await?;
        dfs.abandon_pending_changes().await;
        ensure!(read(admin, target, "out").await? == "out", "the copy is incomplete");
        Ok(())
    });
}

#[test]
fn a_source_stays_until_the_loss_of_its_copy_in_another_group_is_cleared() {
    run(async |bed, admin, top, _| {
        let dfs = bed.client_with(5, 205, options()).await?;
        as_mount(&dfs);
        read(&dfs, top, "out").await?;
        let copy = dfs.create_file(&ROOT, "/top/j/out").await?;
        copy.write(0, "copy".into()).await?;
        dfs.abandon_pending_changes().await;
        // Another program takes the error.
        ensure!(dfs.store_all().await.is_err());
        // This advances virtual time, so that the lock file below is newer than the loss.
        tokio::time::sleep(Duration::from_secs(5)).await;
        ensure!(dfs.unlink(&ROOT, top, &name("out")).await.is_err(), "the source was removed");
        create(&dfs, top, "lock").await?;
        dfs.unlink(&ROOT, top, &name("lock")).await?;

        for (_, group) in admin.group_handles().await? {
            group.admin().lost_changes(true).await?;
        }
        Ok(dfs.unlink(&ROOT, top, &name("out")).await.map(drop)?)
    });
}

#[test]
fn only_the_first_lookup_waits_in_full_for_a_silent_group() {
    run(async |bed, _, top, _| {
        let dfs = bed.client_with(5, 205, options()).await?;
        bed.groups[0].stop().await?;
        for is_first in [true, false] {
            let start = tokio::time::Instant::now();
            ensure!(kind(dfs.lookup(&ROOT, top, &name("j")).await).is_some_and(ErrorKind::retryable));
            ensure!((start.elapsed() > Duration::from_secs(5)) == is_first);
        }
        bed.groups[0].start();
        crate::groups::until("group 1 is back", async || Ok(dfs.lookup(&ROOT, top, &name("j")).await.is_ok())).await
    });
}

#[test]
fn a_silent_group_stops_only_the_removal_of_files_that_were_read() {
    run(async |bed, _, top, _| {
        let dfs = bed.client_with(5, 205, options()).await?;
        read(&dfs, top, "out").await?;
        let copy = dfs.create_file(&ROOT, "/top/j/out").await?;
        bed.groups[0].stop().await?;
        copy.write(0, "copy".into()).await?;
        ensure!(dfs.available_snapshots().await?.1.is_err());
        create(&dfs, top, "lock").await?;
        dfs.unlink(&ROOT, top, &name("lock")).await?;
        ensure!(dfs.unlink(&ROOT, top, &name("out")).await.is_err(), "the source was removed");
        Ok(())
    });
}
