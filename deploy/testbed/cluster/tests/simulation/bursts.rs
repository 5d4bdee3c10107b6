//! A client has more requests than its connection to the leader carries before an attempt times out.

use std::time::Duration;

use anyhow::ensure;
use dfs_proto::Caller;
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::bed::Bed;
use crate::data_path::simulate;

#[test]
fn requests_that_time_out_in_a_burst_do_not_hold_up_the_others() {
    simulate(async {
        let bed = Bed::start(1).await?;
        let (client, leader) = (&bed.clients[1], bed.nodes[bed.leader().await].ip);
        let session = client.dfs.lock_session().await?;
        let delay = Duration::from_millis(300)..Duration::from_millis(340);
        bed.fabric.delay(client.ip, leader, delay);
        let (start, root) = (Instant::now(), Caller::ROOT);
        // These take 8 s of virtual time, and over 12 s if every timeout closes the connection.
        try_join_all((0..4096).map(|_| client.dfs.resolve(&root, "/"))).await?;
        ensure!(start.elapsed() < Duration::from_secs(10), "the burst took {:?}", start.elapsed());
        ensure!(client.dfs.lock_session().await? == session, "the session has expired");
        bed.stop().await
    });
}
