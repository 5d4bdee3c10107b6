//! Rate limits over several machines and metadata groups.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, MakeOptions, NewNode, NodeId, OpenMode, Options};
use dfs_proto::msg::rates::{Consumer, LimitChange, Resource};
use dfs_rpc::virtual_time::Cost;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::bed::Bed;
use crate::commits::{mkdir, name};
use crate::data_path::simulate;

const ROOT: Caller = Caller::ROOT;
const USER: Caller = Caller::new(1001, 1001, Vec::new());

pub async fn set(admin: &Dfs, consumer: Consumer, resource: Resource, per_s: Option<u64>) -> dfs_client::Result<()> {
    admin.admin().rate_limits(Some(LimitChange { consumer, per_s: [(resource, per_s)].into() })).await.map(drop)
}

/// The calls per second of all clients together, after the first burst.
async fn measure(clients: &[&Dfs], call: impl AsyncFn(usize, &Dfs, u64) -> Result<()>) -> Result<u64> {
    let period = Instant::now() + Duration::from_secs(2)..Instant::now() + Duration::from_secs(7);
    let (calls, counted) = (Cell::new(0), Cell::new(0));
    try_join_all(clients.iter().enumerate().map(async |(index, dfs)| {
        while Instant::now() < period.end {
            call(index, dfs, calls.replace(calls.get() + 1)).await?;
            counted.set(counted.get() + u64::from(period.contains(&Instant::now())));
            sleep(Duration::from_millis(30)).await;
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(counted.get() / 5)
}

async fn make(dfs: &Dfs, caller: &Caller, parent: InodeId, text: &str) -> Result<InodeId> {
    Ok(dfs.make(caller, parent, &name(text), NewNode::Directory, 0o777, MakeOptions::default()).await?.attr.inode)
}

#[test]
fn a_limit_of_a_user_covers_all_machines_groups_and_delegations_and_survives_an_election() {
    simulate(async {
        let mut bed = Bed::start(1).await?;
        bed.add_group(1).await?;
        let clients: Vec<_> = bed.clients.iter().map(|client| &client.dfs).collect();
        let directories = [
            make(clients[0], &ROOT, InodeId::ROOT, "delegated").await?,
            make(clients[1], &ROOT, InodeId::ROOT, "plain").await?,
            crate::junctions::add(&bed.observer, InodeId::ROOT, "junction").await?,
        ];
        let limit = |admin, per_s| set(admin, Consumer::User(USER.uid), Resource::Operations, per_s);
        let storm = async |caller: &Caller, prefix: &str| {
            let create = async |index: usize, dfs: &Dfs, number| {
                make(dfs, caller, directories[index], &format!("{prefix}{number}")).await.map(drop)
            };
            measure(&clients, create).await
        };
        ensure!(limit(clients[1], Some(30)).await.is_err_and(|error| error.kind == ErrorKind::Forbidden));
        ensure!(limit(&bed.observer, Some(0)).await.is_err_and(|error| error.kind == ErrorKind::InvalidArgument));
        limit(&bed.observer, Some(30)).await?;
        let root = ROOT;
        let (limited, other) = futures::future::try_join(storm(&USER, "a"), storm(&root, "b")).await?;
        ensure!((25..=32).contains(&limited) && other > 60, "{limited} and {other} per second");
        bed.hand_over((bed.leader().await + 1) % 3).await?;
        let limited = storm(&USER, "c").await?;
        ensure!((25..=32).contains(&limited), "{limited} per second under the next leader");
        limit(&bed.observer, None).await?;
        ensure!(storm(&USER, "d").await? > 60, "the limit is still in force");
        bed.stop().await
    });
}

#[test]
fn a_limited_transfer_outlasts_its_deadline_and_lease_and_delays_no_recall() {
    simulate(async {
        let (bed, content) = (Bed::start(1).await?, vec![7; 2 << 20]);
        bed.observer.write_file(&ROOT, "/input", content.clone().into()).await?;
        set(&bed.observer, Consumer::Key(NodeId(201)), Resource::Bytes, Some(64 << 10)).await?;
        let (writer, reader) = (&bed.clients[0].dfs, bed.client_with(5, 201, Options::default()).await?);
        mkdir(writer, InodeId::ROOT, "out").await?;
        let (output, began) = (writer.create_file(&ROOT, "/out/file").await?, Instant::now());
        let input = reader.open_file(&ROOT, "/input", OpenMode::READ).await?;
        let recall =
            async { bed.observer.write_file(&ROOT, "/out/other", vec![1].into()).await.map(|_| began.elapsed()) };
        let ((), read, recalled) =
            tokio::try_join!(output.write(0, content.clone().into()), input.read(0, 8 << 20), recall)?;
        ensure!(read == content && recalled < Duration::from_secs(1), "the recall took {recalled:?}");
        ensure!((62..=66).contains(&began.elapsed().as_secs()), "4 MiB took {:?}", began.elapsed());
        output.close().await?;
        drop(input);
        reader.shutdown().await?;
        bed.stop().await
    });
}

#[test]
fn short_commands_keep_a_limit_and_idle_clients_send_nothing_for_it() {
    simulate(async {
        let bed = Bed::start(1).await?;
        let stat = async |_, dfs: &Dfs, _| Ok(dfs.getattr(&USER, InodeId::ROOT).await.map(drop)?);
        // The first report is repeated until it reaches a ready leader, and the election decides how long that takes.
        stat(0, &bed.observer, 0).await?;
        sleep(Duration::from_secs(3)).await;
        Cost::RateRequests.take();
        measure(&[&bed.observer], stat).await?;
        let requests = Cost::RateRequests.take();
        ensure!(requests <= 10, "{requests} requests in 7 busy seconds without a limit");
        set(&bed.observer, Consumer::User(USER.uid), Resource::Operations, Some(3)).await?;
        let command = async |index, _: &Dfs, number| {
            let dfs = bed.client(5, false, false).await?;
            stat(index, &dfs, number).await?;
            Ok(dfs.shutdown().await?)
        };
        let commands = measure(&[&bed.observer], command).await?;
        ensure!((2..=3).contains(&commands), "{commands} commands per second");
        Cost::RateRequests.take();
        sleep(Duration::from_secs(20)).await;
        ensure!([Cost::RateRequests, Cost::QueuedRequests].map(Cost::take) == [0, 0]);
        bed.stop().await
    });
}
