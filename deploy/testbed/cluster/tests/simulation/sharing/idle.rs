//! What a mount costs while it has no calls.

use std::time::Duration;

use anyhow::ensure;
use dfs_client::ErrorKind;
use tokio::time::sleep;

use super::{ROOT, with_mounts};
use crate::bed::ip;
use crate::commits::{mkdir, name};

/// The leader sends `Alive` 150 times. Every five seconds the mount makes up to five requests, which with their replies are
/// 120 messages: a renewal, a query of the settings, the two of a check-in, and a report of idleness.
const MESSAGES_PER_MINUTE_MAX: u64 = 290;

#[test]
fn an_idle_mount_sends_few_messages_and_its_next_call_sees_a_change() {
    with_mounts(2, async |team| {
        let (idle, other) = (&team.members[0].0, &team.members[1].0);
        let traffic = || -> u64 {
            let namenodes = team.bed.nodes.iter().filter(|node| node.is_namenode());
            namenodes.map(|node| team.bed.fabric.messages(ip(3, 1), node.ip)).sum()
        };
        idle.track_activity();
        let found = idle.lookup(&ROOT, team.dir, &name("new")).await;
        ensure!(found.is_err_and(|error| error.kind == ErrorKind::NotFound));
        sleep(Duration::from_secs(20)).await;

        let before = traffic();
        sleep(Duration::from_secs(60)).await;
        let count = traffic() - before;
        println!("{count} messages in a minute");
        ensure!(count <= MESSAGES_PER_MINUTE_MAX, "an idle mount exchanged {count} messages in a minute");

        let made = mkdir(other, team.dir, "new").await?;
        ensure!(idle.lookup(&ROOT, team.dir, &name("new")).await?.inode == made, "the mount missed a change");
        Ok(())
    });
}
