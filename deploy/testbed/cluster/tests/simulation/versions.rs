//! The versioning of the S3 gateway, without HTTP, against a reference model.

pub mod reference;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs};
use dfs_cluster::Dice;
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::{Bucket, Listed};
use tokio::time::sleep;

use self::reference::{Outcome, Request, explains};
use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;
const ROUNDS: u64 = 120;
/// The longest request waits about 28 times, and more often for a contended lock.
const STEPS_MAX: u64 = 40;
/// The message that an interrupted request has sent arrives within this time.
pub const IN_FLIGHT: Duration = Duration::from_millis(100);
const LEASE_EXPIRY: Duration = Duration::from_secs(20);
/// The bed's own clients have lower numbers.
const FIRST_GATEWAY: u64 = 10;
const DAY_S: i64 = 86_400;

type Running<'a> = Pin<Box<dyn Future<Output = Result<String>> + 'a>>;

/// Three gateways race for a key, and some of their requests stop after a random number of steps.
pub async fn racing(seed: u64) -> Result<()> {
    let (bed, mut dice) = (Bed::start(seed).await?, Dice::new(seed));
    let (gateways, mut model) = (gateways(&bed, 3).await?, Model::new(&bed.observer).await?);
    let long = "l".repeat(198);
    let keys = ["d/e/k".to_owned(), "d.k".to_owned(), format!("d/{long}"), format!("d/{long}m/{long}")];
    for key in &keys[1..] {
        model.run(key, Request::Put(1)).await?;
    }
    let mut interrupted = 0;
    for round in 0..ROUNDS {
        if round == 0 || dice.one_in(8) {
            model.set_versioning(!dice.one_in(3)).await?;
        }
        let key = dice.pick(&keys);
        let [one, two, three] = [0, 1, 2].map(|index| {
            let ids: Vec<_> = model.of(key).iter().filter_map(|version| version.id.clone()).collect();
            let request = match dice.between(0, if ids.is_empty() { 2 } else { 5 }) {
                // Half of the objects are large enough to be cloned.
                0 | 1 => Request::Put(2 + 3 * round + index + 5000 * dice.between(0, 1)),
                2 => Request::Delete,
                3 => Request::DeleteVersion(dice.pick(&ids).clone()),
                _ => Request::DeleteVersion(ids[0].clone()),
            };
            let steps = if dice.one_in(2) { dice.between(0, STEPS_MAX) } else { u64::MAX };
            let mut running = start(&gateways[index as usize], key, request.clone());
            async move {
                let id = advance(&mut running, steps).await.transpose()?;
                sleep(IN_FLIGHT).await;
                anyhow::Ok((request, id))
            }
        });
        let outcomes: [Outcome; 3] = tokio::try_join!(one, two, three)?.into();
        interrupted += outcomes.iter().filter(|(_, id)| id.is_none()).count();
        model.check(key, &outcomes).await.with_context(|| format!("seed {seed}, round {round}"))?;
        if dice.one_in(4) {
            let prefix = dice.pick(&["", "d", "d/", &keys[2], &keys[3][..300]]).to_string();
            let range = KeyRange { prefix, delimiter: dice.pick(&["", "/", "m"]).to_string(), marker: String::new() };
            model.check_listing(range, dice.between(1, 7) as usize).await?;
        }
    }
    ensure!(interrupted > ROUNDS as usize / 4, "only {interrupted} requests were interrupted");
    model.empty().await?;
    bed.stop().await
}

/// For each step of the selected `cases` below, one gateway stops there until its session has ended. Another cleans
/// up after it, and then the first continues.
pub async fn paused_at_every_step(selected: impl Fn(usize) -> bool) -> Result<()> {
    use Request::{Delete, Put};
    let bed = Bed::start(1).await?;
    let (gateways, mut model) = (gateways(&bed, STEPS_MAX).await?, Model::new(&bed.observer).await?);
    // The requests before, whether versioning is enabled, and the request, by default the deletion of the latest version.
    let cases = [
        (vec![], true, Some(Delete)),
        (vec![], true, Some(Put(2))),
        (vec![Put(2)], true, None),
        (vec![Delete], true, None),
        (vec![Put(2)], false, Some(Put(3))),
        (vec![Put(2)], false, Some(Delete)),
    ];
    for (case, (before, is_enabled, request)) in cases.into_iter().enumerate().filter(|(case, _)| selected(*case)) {
        let (mut paused, mut has_finished) = (Vec::new(), false);
        for (steps, gateway) in (1..).zip(&gateways) {
            let key = format!("{case}-{steps}");
            model.set_versioning(false).await?;
            model.run(&key, Put(5000)).await?;
            model.set_versioning(true).await?;
            for request in &before {
                model.run(&key, request.clone()).await?;
            }
            model.set_versioning(is_enabled).await?;
            let request =
                request.clone().or(model.of(&key)[0].id.clone().map(Request::DeleteVersion)).context("no ID")?;
            // Opens a new session, which would otherwise take some of the steps.
            gateway.put(&format!("{key}-warm"), content(1)).await?;
            let mut running = start(gateway, &key, request.clone());
            if let Some(id) = advance(&mut running, steps).await.transpose()? {
                model.check(&key, &[(request, Some(id))]).await?;
                has_finished = true;
                break;
            }
            paused.push((key, request, running));
        }
        ensure!(has_finished, "case {case} has more than {STEPS_MAX} steps");
        for (gateway, node) in (0..STEPS_MAX).flat_map(|gateway| bed.nodes.iter().map(move |node| (gateway, node))) {
            bed.fabric.cut(IpAddr::from([10, 0, 3, (FIRST_GATEWAY + gateway) as u8]), node.ip);
        }
        sleep(LEASE_EXPIRY).await;
        bed.fabric.mend_all();
        for (key, request, running) in paused {
            let before = model.of(&key).to_vec();
            model.check(&key, &[(request.clone(), None)]).await?;
            model.run(&key, clean_up()).await?;
            model.keys.insert(key.clone(), before);
            model.check(&key, &[(request, running.await.ok())]).await?;
        }
    }
    bed.stop().await
}

pub async fn expiring() -> Result<()> {
    use Request::{Delete, Put};
    let bed = Bed::start(1).await?;
    let mut model = Model::new(&bed.observer).await?;
    model.set_versioning(true).await?;
    for (key, requests) in
        [("a/1", vec![Put(1), Delete, Put(2), Put(3)]), ("a/2", vec![Put(4), Delete]), ("b", vec![Put(5), Put(6)])]
    {
        for request in requests {
            model.run(key, request).await?;
        }
    }
    let now_s = bed.observer.resolve(&ROOT, "/bucket").await?.mtime.secs;
    let old = |kept| {
        let kept = format!("<NewerNoncurrentVersions>{kept}</NewerNoncurrentVersions>");
        format!("<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>{kept}</NoncurrentVersionExpiration>")
    };
    let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    let current = "<Expiration><Days>1</Days></Expiration>";
    for (action, days, sizes) in [
        (old(0) + markers, 2, vec![3, 2, 0, 1, 0, 4, 6, 5]),
        (old(1), 5, vec![3, 2, 0, 4, 6, 5]),
        (old(0), 5, vec![3, 0, 6, 5]),
        (markers.to_owned(), 0, vec![3, 6, 5]),
        (current.to_owned(), 5, vec![0, 3, 6, 5]),
        (current.to_owned(), 5, vec![0, 3, 6, 5]),
    ] {
        let rule = format!("<Rule><Status>Enabled</Status><Prefix>a/</Prefix>{action}</Rule>");
        model
            .bucket
            .expire(&format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"), now_s + days * DAY_S)
            .await?;
        let left = model.bucket.versions(KeyRange::default(), 1000).await?;
        ensure!(left.iter().map(|version| version.size).eq(sizes), "{action} left {left:?}");
    }
    bed.stop().await
}

/// The versions that the bucket must have, and a gateway that is never interrupted.
struct Model {
    dfs: Dfs,
    bucket: Bucket,
    is_enabled: bool,
    keys: BTreeMap<String, Vec<Listed>>,
}

impl Model {
    async fn new(dfs: &Dfs) -> Result<Model> {
        dfs.mkdir_all(&ROOT, "/bucket", 0o755).await?;
        Ok(Model { dfs: dfs.clone(), bucket: bucket(dfs.clone()), is_enabled: false, keys: BTreeMap::new() })
    }

    fn of(&self, key: &str) -> &[Listed] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    async fn set_versioning(&mut self, is_enabled: bool) -> Result<()> {
        self.is_enabled = is_enabled;
        Ok(self.bucket.set_versioning(is_enabled).await?)
    }

    async fn run(&mut self, key: &str, request: Request) -> Result<()> {
        let id = start(&self.bucket, key, request.clone()).await?;
        self.check(key, &[(request, Some(id))]).await
    }

    /// Checks a key's listing, contents and file after these requests, and adopts what the unanswered ones did.
    async fn check(&mut self, key: &str, outcomes: &[Outcome]) -> Result<()> {
        let mut after = self.bucket.versions(KeyRange { prefix: key.to_owned(), ..KeyRange::default() }, 1000).await?;
        after.retain(|version| version.key == key);
        let before = self.of(key);
        ensure!(explains(before, outcomes, self.is_enabled, &after), "{outcomes:?} led from {before:#?} to {after:#?}");
        ensure!(after.iter().enumerate().all(|(index, version)| version.is_latest == (index == 0)), "{after:#?}");
        let changed = after.iter().chain(before).filter(|version| before.contains(version) != after.contains(version));
        for Listed { id, .. } in changed {
            let read = self.bucket.get(key, id.as_deref()).await.map_err(|refusal| refusal.code);
            let expected = match after.iter().find(|version| version.id == *id) {
                None => Err("NoSuchVersion".to_owned()),
                Some(version) if version.is_marker => Err("MethodNotAllowed".to_owned()),
                Some(version) => Ok(content(version.size)),
            };
            ensure!(read == expected, "version {id:?} of {key} reads as {read:?}");
        }
        let latest = after.first().filter(|version| !version.is_marker).map(|version| content(version.size));
        ensure!(self.dfs.read_file(&ROOT, format!("/bucket/{key}")).await.ok() == latest, "{key} has the wrong file");
        self.keys.insert(key.to_owned(), after);
        Ok(())
    }

    async fn check_listing(&self, range: KeyRange, page_len: usize) -> Result<()> {
        let versions = self.keys.values().flatten().filter(|version| version.key.starts_with(&range.prefix));
        let item = |version: &Listed| match range.common_prefix(&version.key) {
            Some(common) => Listed { key: common.to_owned(), ..Listed::default() },
            None => version.clone(),
        };
        let mut expected: Vec<_> = versions.map(item).collect();
        expected.dedup();
        let listed = self.bucket.versions(range.clone(), page_len).await?;
        ensure!(listed == expected, "{range:?} in pages of {page_len} lists {listed:#?} instead of {expected:#?}");
        Ok(())
    }

    /// Deletes all versions, newest first, so that each is read once more as the key's file.
    async fn empty(&mut self) -> Result<()> {
        for (key, versions) in self.keys.clone() {
            for id in versions.into_iter().filter_map(|version| version.id) {
                self.run(&key, Request::DeleteVersion(id)).await?;
            }
        }
        let left = self.dfs.summarize(&ROOT, self.dfs.resolve(&ROOT, "/bucket").await?.inode, u64::MAX).await?;
        ensure!(left.files == 0, "the empty bucket holds {left:?}");
        Ok(())
    }
}

fn bucket(dfs: Dfs) -> Bucket {
    Bucket::new(dfs, Vec::new(), "bucket", ROOT)
}

async fn gateways(bed: &Bed, count: u64) -> Result<Vec<Bucket>> {
    let mut gateways = Vec::new();
    for number in FIRST_GATEWAY..FIRST_GATEWAY + count {
        gateways.push(bucket(bed.client(number, false, false).await?));
    }
    Ok(gateways)
}

pub fn content(size: u64) -> Bytes {
    (size..2 * size).map(|at| (at % 251) as u8).collect()
}

/// Changes no version, but removes what an unfinished change has prepared.
pub fn clean_up() -> Request {
    Request::DeleteVersion("0".repeat(32))
}

pub fn start<'a>(gateway: &'a Bucket, key: &str, request: Request) -> Running<'a> {
    let key = key.to_owned();
    Box::pin(async move {
        Ok(match request {
            Request::Put(size) => gateway.put(&key, content(size)).await?,
            Request::Delete => gateway.delete(&key, None).await?,
            Request::DeleteVersion(id) => gateway.delete(&key, Some(&id)).await?,
        })
    })
}

/// Runs a request until it ends or has waited `steps` times.
pub async fn advance(running: &mut Running<'_>, mut steps: u64) -> Option<Result<String>> {
    poll_fn(|context| match steps.checked_sub(1) {
        None => Poll::Ready(None),
        Some(left) => {
            steps = left;
            running.as_mut().poll(context).map(Some)
        }
    })
    .await
}
