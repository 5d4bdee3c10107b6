//! Sessions must survive when a namenode cannot know that their clients are alive. The cases are a deposed leader that
//! was cut off, and a leader without a majority.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use dfs_client::{Caller, Dfs, Options};
use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};
use dfs_proto::{NodeId, Role, SessionId};
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::faults::part;
use crate::returning::make;

/// The deadline for steps that need at most an election.
const SOON: Duration = Duration::from_secs(30);

/// A session ends after this time without a message from its client.
fn lease() -> Duration {
    Duration::from_millis(dfs_namenode::Timers::default().session_lease_ms)
}

/// Clients that have been using the new leader can reach only the former one. It has not heard from one of them for
/// longer than a lease, and has never heard from the other.
pub async fn with_a_leader_of_before() -> Result<()> {
    let mut bed = Bed::start(1).await?;
    let old = bed.leader().await;
    let (known, stranger) = (bed.clients[1].dfs.clone(), bed.clients[2].dfs.clone());
    let of_known = session(&known).await?;

    let others: Vec<IpAddr> =
        (0..bed.nodes.len()).filter(|index| *index != old).map(|index| bed.nodes[index].ip).collect();
    part(&bed, &[bed.nodes[old].ip], &others, true, true);
    // Like all times here, this is virtual time.
    sleep(2 * lease()).await;
    let of_stranger = session(&stranger).await?;
    make(&known, "with the successor").await?;

    // The cut is shorter than a lease, because the new leader may end sessions that it does not hear from.
    let clients = [bed.clients[1].ip, bed.clients[2].ip];
    part(&bed, &clients, &others, true, true);
    let asked = [(&known, "of one it knows"), (&stranger, "of one it does not")].map(|(dfs, name)| {
        let dfs = dfs.clone();
        tokio::spawn(async move { make(&dfs, name).await })
    });
    sleep(lease() / 2).await;
    bed.make_whole();
    for call in asked {
        timeout(SOON, call).await.context("a call of a client that was cut off does not end")???;
    }
    // What the former leader decided about the sessions while isolated, or still has in memory, must have no effect
    // when it leads again.
    bed.hand_over(old).await?;
    sleep(2 * lease()).await;
    goes_on(&known, of_known).await?;
    goes_on(&stranger, of_stranger).await?;
    bed.stop().await
}

#[test]
fn a_request_that_times_out_names_the_client_that_holds_the_delegation() {
    crate::data_path::simulate(async {
        let mut bed = Bed::start(1).await?;
        let (mount, root) = (bed.client(10, true, true).await?, Caller::ROOT);
        let (id, scope) = (NodeId(RESTRICTED_IDS.start), Scope { read_only: true, ..Scope::default() });
        let (name, subtree_path) = ("reader".into(), Default::default());
        let key = KeyInfo { id, name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
        bed.observer.admin().register_key(key).await?;
        // All three requests end within the mount's lease.
        let impatient = || Options { op_deadline: Duration::from_secs(6), ..Options::default() };
        let (other, restricted) =
            (bed.client_with(11, 211, impatient()).await?, bed.client_with(12, id.0, impatient()).await?);
        let own = mount.mkdir_all(&root, "/own", 0o755).await?.inode;
        let namenodes: Vec<IpAddr> = bed.nodes.iter().filter(|node| node.is_namenode()).map(|node| node.ip).collect();
        part(&bed, &[crate::bed::ip(3, 10)], &namenodes, true, true);

        let file = dfs_proto::Name::new("file")?;
        let (listed, removed, hidden) = tokio::join!(
            other.read_dir(&root, own, 0, 9, false),
            other.unlink(&root, own, &file),
            restricted.read_dir(&root, own, 0, 9, false)
        );
        for (error, is_named) in [(listed.err(), true), (removed.err(), true), (hidden.err(), false)] {
            let error = error.context("a request has not waited for the mount")?;
            ensure!(error.message.contains("holds a delegation"), "{error}");
            ensure!(error.message.contains("client 10") == is_named, "{error}");
            ensure!(error.hint().is_none_or(|hint| !hint.contains("namenode")), "{error:?}");
        }
        bed.make_whole();
        for dfs in [mount, other, restricted] {
            dfs.shutdown().await?;
        }
        bed.stop().await
    });
}

#[test]
fn sessions_outlast_a_time_in_which_only_namenodes_reach_the_leader() {
    crate::data_path::simulate(async {
        let mut bed = Bed::start(1).await?;
        let (mount, idle) = (bed.clients[0].dfs.clone(), bed.clients[1].dfs.clone());
        let (of_mount, of_idle) = (session(&mount).await?, session(&idle).await?);
        let namenodes: Vec<IpAddr> = bed.nodes.iter().filter(|node| node.is_namenode()).map(|node| node.ip).collect();
        let mut others = bed.machines();
        others.retain(|ip| !namenodes.contains(ip));
        // The observer's machine.
        others.push(crate::bed::ip(4, 1));
        part(&bed, &namenodes, &others, true, true);
        sleep(3 * lease()).await;
        bed.make_whole();
        sleep(2 * lease()).await;
        goes_on(&mount, of_mount).await?;
        goes_on(&idle, of_idle).await?;
        bed.stop().await
    });
}

#[test]
fn leases_stand_still_while_the_leader_hears_its_datanodes_but_has_no_majority() {
    crate::data_path::simulate(async {
        let mut bed = Bed::start(1).await?;
        let idle = bed.clients[1].dfs.clone();
        let (before, leader) = (session(&idle).await?, bed.leader().await);
        for index in 0..bed.nodes.len() {
            if index != leader && bed.nodes[index].is_namenode() {
                bed.stop_node(index).await;
            }
        }
        part(&bed, &[bed.clients[1].ip], &bed.machines(), true, true);
        sleep(3 * lease()).await;
        bed.make_whole();
        sleep(2 * lease()).await;
        goes_on(&idle, before).await?;
        bed.stop().await
    });
}

/// The remaining leader hears from its clients, but cannot reach another namenode.
pub async fn without_a_majority() -> Result<()> {
    let mut bed = Bed::start(1).await?;
    // This client has no watch stream either, so the leader receives only its renewals.
    let idle = bed.clients[1].dfs.clone();
    let before = session(&idle).await?;
    let leader = bed.leader().await;
    let others: Vec<usize> =
        (0..bed.nodes.len()).filter(|index| *index != leader && bed.nodes[*index].is_namenode()).collect();
    for index in &others {
        bed.stop_node(*index).await;
    }
    sleep(3 * lease()).await;
    bed.make_whole();
    timeout(SOON, make(&idle, "after")).await.context("nothing is done when the namenodes are back")??;
    // Wait long enough for any decision from that time to take effect.
    sleep(lease()).await;
    goes_on(&idle, before).await?;
    bed.stop().await
}

/// A client's session, opened if it has none.
async fn session(dfs: &Dfs) -> Result<SessionId> {
    dfs.lock_session().await.map_err(|error| anyhow!("open a session: {error}"))
}

async fn goes_on(dfs: &Dfs, before: SessionId) -> Result<()> {
    let now = session(dfs).await?;
    ensure!(now == before, "session {before} has ended, and its client goes on with {now}");
    Ok(())
}
