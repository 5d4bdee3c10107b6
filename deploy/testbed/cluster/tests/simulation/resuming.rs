//! Long operations continue after an interruption.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_rpc::internal::limit_rate;
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::faults::part;
use crate::in_virtual_time;
use crate::returning::make;

fn run(scenario: impl AsyncFnOnce(&mut Bed) -> Result<()>) {
    let whole = async {
        let mut bed = Bed::start(1).await?;
        make(&bed.observer, "before").await?;
        scenario(&mut bed).await?;
        bed.stop().await
    };
    in_virtual_time(Box::pin(whole)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_restarted_follower_installs_the_files_that_it_received_before() {
    run(async |bed| {
        let follower = (bed.leader().await + 1) % 3;
        bed.stop_node(follower).await;
        for round in 0..3 {
            // The network limits the rate only of large packets.
            let mut dice = dfs_cluster::Dice::new(round);
            for _ in 0..20 {
                make(&bed.observer, &[(); 15].map(|()| format!("{:016x}", dice.throw())).concat()).await?;
            }
            bed.observer.purge_log().await?;
        }
        let (machine, dir) = (bed.nodes[follower].ip, bed.keys_directory().join(&bed.nodes[follower].name));
        let kept = || -> Vec<PathBuf> {
            fs::read_dir(dir.join("incoming/kept")).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
        };
        limit_rate(&bed.fabric, machine, 2e6);
        bed.start_node(follower);
        timeout(Duration::from_secs(60), async {
            while kept().len() < 3 {
                sleep(Duration::from_millis(1)).await;
            }
        })
        .await?;
        part(bed, &[machine], &bed.machines(), true, true);
        bed.stop_node(follower).await;
        let received = kept().into_iter().map(fs::File::open).collect::<Result<Vec<_>, _>>()?;
        ensure!(received.len() >= 3, "the transfer was not interrupted");

        limit_rate(&bed.fabric, machine, 1e9);
        bed.make_whole();
        bed.hand_over(follower).await?;
        ensure!(kept().is_empty());
        for file in received {
            ensure!(file.metadata()?.nlink() > 0, "a file was sent twice");
        }
        make(&bed.observer, "after").await
    });
}
