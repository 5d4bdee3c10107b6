//! Moves of trees into junctions, under writers, kills and elections.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::api::moved::has_moved;
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, OpenMode, SetAttr};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::migration::{MigrationRequest, Switch};
use dfs_trees::migration::Migration;
use tokio::time::{Instant, sleep, timeout};

use crate::commits::{mkdir, name};
use crate::groups::{run, until};

const ROOT: Caller = Caller::ROOT;

/// The moments of a move at which its command is killed.
const MOMENTS: u32 = 4;

/// Moves a directory to group 1.
pub async fn migrate(dfs: &Dfs, path: &str) -> dfs_client::Result<()> {
    let (group, copied_bytes) = (GroupId::new(1).unwrap(), &AtomicU64::new(0));
    let migration = Migration { dfs, path: path.as_bytes(), group, pauses: 5, copied_bytes, report: &|_| {} };
    Box::pin(migration.run()).await.map(drop)
}

/// Returns the acknowledged files, each of which has its path as its content.
async fn write_until(dfs: &Dfs, top: &str, is_done: &Cell<bool>) -> Result<Vec<String>> {
    let mut written = Vec::new();
    while !is_done.get() {
        let directory = format!("{top}/{}", written.len() / 3);
        let path = format!("{directory}/{}", written.len());
        let write = async {
            dfs.mkdir_all(&ROOT, &directory, 0o755).await?;
            dfs.write_file(&ROOT, &path, Bytes::from(path.clone())).await
        };
        match write.await {
            Ok(_) => written.push(path),
            Err(error) => ensure!(error.kind == ErrorKind::Stale, "{path}: {error}"),
        }
        sleep(Duration::from_millis(10) * (written.len() as u32 + 1)).await;
    }
    dfs.store_all().await?;
    Ok(written)
}

#[test]
fn a_killed_move_continues_and_loses_no_acknowledged_write() {
    run(async |bed| {
        bed.add_group(1).await?;
        let (dfs, writer, mut duration) = (&bed.observer, bed.client(7, true, true).await?, Duration::ZERO);
        // The first two rounds are not killed, and measure a move.
        for round in 0..MOMENTS + 2 {
            let (top, is_done) = (format!("/tree{round}"), Cell::new(false));
            dfs.mkdir_all(&ROOT, &top, 0o755).await?;
            let moving = async {
                let (killed, began) = (bed.administrator(8).await?, Instant::now());
                if round < 2 {
                    migrate(&killed, &top).await?;
                    duration = began.elapsed();
                } else if let Ok(ended) = timeout(duration * (round - 1) / (MOMENTS + 1), migrate(&killed, &top)).await
                {
                    ended?;
                }
                let _ = killed.shutdown().await;
                if round % 3 == 2 {
                    bed.hand_over((bed.leader().await + 1) % 3).await?;
                }
                migrate(dfs, &top).await?;
                is_done.set(true);
                anyhow::Ok(())
            };
            let ((), written) = tokio::try_join!(moving, write_until(&writer, &top, &is_done))?;
            ensure!(dfs.is_junction(dfs.resolve(&ROOT, &top).await?.inode));
            for path in written {
                ensure!(dfs.read_file(&ROOT, &path).await? == path, "{path} differs");
            }
            ensure!(dfs.list_snapshots(&ROOT, None).await?.is_empty(), "round {round} has left snapshots");
        }
        until("group 0 has deleted the old trees", async || Ok(dfs.admin().status_any().await?.counts.files == 0)).await
    });
}

#[test]
fn the_leader_switches_only_an_unchanged_tree_and_then_refuses_its_writers() {
    run(async |bed| {
        bed.add_group(1).await?;
        let dfs = &bed.observer;
        let (top, group) = (mkdir(dfs, InodeId::ROOT, "tree").await?, GroupId::new(1).unwrap());
        let copy = dfs.admin().add_junction(&ROOT, InodeId::ROOT, &name("copy"), group, 0o755, 0).await?.inode;
        let file = dfs.write_file(&ROOT, "/tree/file", "data".into()).await?.inode;
        let ask = async |request| dfs.ask_leader(request).await.map(drop).map_err(|it| it.kind);
        let seal = async |label| {
            ensure!(ask(MigrationRequest::Pause(top)).await.is_ok());
            until("the file is closed", async || Ok(ask(MigrationRequest::Seal(top)).await.is_ok())).await?;
            let (junction, copied) =
                (JunctionId::of_target(copy).unwrap(), dfs.snapshot_directory(&ROOT, top, &name(label)).await?.id);
            Ok(MigrationRequest::Switch(Switch { top, junction, copied, bindings: Vec::new() }))
        };
        let chmod = async || dfs.setattr(&ROOT, file, SetAttr { mode: Some(0o600), ..SetAttr::default() }, None).await;

        // Each of these waits until the pause has expired.
        let switch = seal("opened").await?;
        drop(dfs.open(&ROOT, file, OpenMode::WRITE).await?);
        ensure!(ask(switch).await == Err(ErrorKind::WouldBlock));
        let outdated = seal("changed").await?;
        chmod().await?;
        ensure!(ask(outdated.clone()).await == Err(ErrorKind::WouldBlock));

        let switch = seal("unchanged").await?;
        ensure!(ask(outdated).await == Err(ErrorKind::WouldBlock));
        let (delayed, switched) = tokio::join!(chmod(), ask(switch.clone()));
        ensure!(switched.is_ok() && ask(switch).await.is_ok() && delayed.is_err_and(|error| has_moved(&error)));
        ensure!(dfs.open(&ROOT, file, OpenMode::WRITE).await.is_err_and(|error| has_moved(&error)));
        ensure!(dfs.resolve(&ROOT, "/tree").await?.inode == copy);
        Ok(())
    });
}

#[test]
fn only_writers_delay_a_move_after_an_election_or_a_close_beside_a_reader() {
    run(async |bed| {
        bed.add_group(1).await?;
        let dfs = &bed.observer;
        // Only the first client has a watch stream.
        for (id, caches) in [(7, true), (8, false)] {
            let (client, top) = (bed.client(id, caches, caches).await?, format!("/tree{id}"));
            dfs.mkdir_all(&ROOT, &top, 0o755).await?;
            let create = async |name: &str| dfs.write_file(&ROOT, &format!("{top}/{name}"), "old".into()).await;
            let (read, shared) = (create("read").await?.inode, create("shared").await?.inode);
            let reopened = create("reopened").await?.inode;
            let _announced = client.open(&ROOT, read, OpenMode::READ).await?;
            let _beside_writer = client.open(&ROOT, shared, OpenMode::READ).await?;
            let writer = client.open(&ROOT, shared, OpenMode::WRITE).await?;
            bed.hand_over((bed.leader().await + 1) % 3).await?;
            let refusal = migrate(dfs, &top).await.err().map(|error| error.to_string()).unwrap_or_default();
            ensure!(refusal.contains("shared` is open in"), "{top}: {refusal}");

            writer.write(0, Bytes::from("new")).await?;
            drop(writer);
            drop(client.open(&ROOT, reopened, OpenMode::WRITE).await?);
            let _after_writer = client.open(&ROOT, reopened, OpenMode::READ).await?;
            migrate(dfs, &top).await?;
            ensure!(dfs.read_file(&ROOT, &format!("{top}/shared")).await? == "new");
        }
        Ok(())
    });
}

#[test]
fn a_walk_that_overlaps_a_move_fails_instead_of_ending_early() {
    run(async |bed| {
        bed.add_group(1).await?;
        let dfs = &bed.observer;
        let start = dfs.mkdir_all(&ROOT, "/tree/directory", 0o755).await?;
        dfs.mkdir_all(&ROOT, "/tree/directory/inner", 0o755).await?;
        let (mut early, mut late) = (dfs.walk(&ROOT, &start), dfs.walk(&ROOT, &start));
        ensure!(early.next().await?.is_some() && late.next().await?.is_some());
        migrate(dfs, "/tree").await?;
        ensure!(early.next().await.is_err_and(|error| has_moved(&error)));
        // The leader deletes the old tree meanwhile.
        sleep(Duration::from_secs(60)).await;
        ensure!(late.next().await.is_err_and(|error| has_moved(&error)));
        Ok(())
    });
}
