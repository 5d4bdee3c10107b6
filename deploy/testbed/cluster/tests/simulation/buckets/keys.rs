//! A bucket against a map of keys, and the commits that its requests need.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_client::ErrorKind;
use dfs_cluster::Dice;
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::{Bucket, Refusal};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{ROOT, gateway, on_a_cluster};
use crate::bed::Bed;
use crate::commits::log_index;
use crate::mirror::pair::poll_at_most;
use crate::versions::{IN_FLIGHT, content};

const ROUNDS: u64 = 100;
const KEYS: [&str; 9] = ["a/b/c/1", "a/b/2", "a/b", "a/d/3", "a/d/", "m/n/o/4", "m/n", "m/5", "folder/6"];
/// Another protocol has made this directory, and no request names it.
const FOLDER: &str = "folder/empty/";

/// The sizes of the objects.
type Keys = BTreeMap<String, u64>;
/// A key, and its size after an upload or `None` after a delete.
type Request = (&'static str, Option<u64>);

async fn send(gateway: &Bucket, (key, size): (&str, Option<u64>)) -> Result<(), Refusal> {
    match size {
        Some(size) => gateway.put(key, content(size)).await.map(drop),
        None => gateway.delete(key, None).await.map(drop),
    }
}

fn ranges() -> [KeyRange; 4] {
    [("", ""), ("", "/"), ("a/", "/"), ("m/", "/")].map(|(prefix, delimiter)| KeyRange {
        prefix: prefix.into(),
        delimiter: delimiter.into(),
        marker: String::new(),
    })
}

fn listing_of<'a>(keys: impl Iterator<Item = &'a str>, range: &KeyRange) -> BTreeSet<&'a str> {
    keys.filter(|key| key.starts_with(&range.prefix)).map(|key| range.common_prefix(key).unwrap_or(key)).collect()
}

/// A listing has all that no request deletes, and nothing that was not stored or is not being uploaded.
async fn check_listings(bucket: &Bucket, before: &Keys, running: &[Request]) -> Result<()> {
    let stored = || before.keys().map(String::as_str);
    for range in ranges() {
        let least = listing_of(stored().filter(|key| !running.iter().any(|it| it.0 == *key && it.1.is_none())), &range);
        let most = listing_of(stored().chain(running.iter().filter_map(|(key, size)| size.map(|_| *key))), &range);
        let listed = bucket.keys(&range).await?;
        let names = BTreeSet::from_iter(listed.iter().map(|(name, _)| name.as_str()));
        ensure!(least.is_subset(&names) && names.is_subset(&most), "{range:?} lists {names:?} for {before:?}");
    }
    Ok(())
}

/// Whether one key needs a directory where the other is a file.
fn conflict(one: &str, other: &str) -> bool {
    one.starts_with(&format!("{other}/")) || other.starts_with(&format!("{one}/"))
}

/// Returns the keys after the requests. One without an answer may or may not have taken effect.
async fn outcome(
    bucket: &Bucket,
    before: &Keys,
    requests: &[Request],
    answers: Vec<Option<Result<(), Refusal>>>,
) -> Result<Keys> {
    let mut after = before.clone();
    for (&(key, size), answer) in requests.iter().zip(answers) {
        let found = match bucket.get(key, None).await {
            Err(refusal) if refusal.code == "NoSuchKey" => None,
            read => Some(read?.len() as u64),
        };
        let mut others = before.keys().map(String::as_str).chain(requests.iter().map(|(other, _)| *other));
        let allowed = match answer {
            Some(Ok(())) => [size, size],
            None => [size, before.get(key).copied()],
            Some(Err(refusal))
                if ["ExistingObjectIsDirectory", "ObjectParentIsFile"].contains(&refusal.code.as_str())
                    && others.any(|other| conflict(key, other)) =>
            {
                [None, None]
            }
            Some(Err(refusal)) => bail!("{key} got {refusal} beside {before:?}"),
        };
        ensure!(allowed.contains(&found), "{key} has the size {found:?} instead of one of {allowed:?}");
        after.remove(key);
        after.extend(found.map(|size| (key.to_owned(), size)));
    }
    check_listings(bucket, &after, &[]).await.map(|()| after)
}

async fn create(bed: &Bed, path: &str, is_versioned: bool) -> Result<Bucket> {
    bed.observer.mkdir_all(&ROOT, path, 0o755).await?;
    let bucket = gateway(&bed.observer, path, ROOT);
    if is_versioned {
        bucket.set_versioning(true).await?;
    }
    Ok(bucket)
}

/// Writes a file as another protocol does. Returns `false` if a directory or a current S3 version has its name.
async fn write(bed: &Bed, path: &str, size: u64) -> Result<bool> {
    bed.observer.mkdir_all(&ROOT, path.rsplit_once('/').context("no directory")?.0, 0o755).await?;
    match bed.observer.write_file(&ROOT, path, content(size)).await {
        Err(error) if matches!(error.kind, ErrorKind::IsADirectory | ErrorKind::NotPermitted) => Ok(false),
        written => Ok(written.map(|_| true)?),
    }
}

/// In each round, three gateways change different keys while a fourth lists them, and a third of the requests stop early.
async fn racing(bed: &Bed, is_versioned: bool) -> Result<()> {
    let seed = std::env::var("DFS_VERSIONS_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let (bucket, mut dice, mut gateways) = (create(bed, "/b", is_versioned).await?, Dice::new(seed), Vec::new());
    for number in 10..13 {
        gateways.push(gateway(&bed.client(number, false, false).await?, "/b", ROOT));
    }
    bed.observer.mkdir_all(&ROOT, format!("/b/{}", FOLDER.trim_end_matches('/')), 0o755).await?;
    bucket.put("m/5", content(1)).await?;
    let started = Instant::now();
    bucket.put("a/b/c/1", content(1)).await?;
    let longest_us = started.elapsed().as_micros() as u64;
    let mut keys = Keys::from([(FOLDER.into(), 0), ("m/5".into(), 1), ("a/b/c/1".into(), 1)]);
    let mut interrupted = 0;
    for round in 0..ROUNDS {
        let written = *dice.pick(&KEYS[5..]);
        if dice.one_in(4)
            && !keys.keys().any(|other| conflict(written, other))
            && write(bed, &format!("/b/{written}"), 1).await?
        {
            keys.insert(written.into(), 1);
        }
        let mut chosen = KEYS;
        dice.shuffle(&mut chosen);
        let requests = Vec::from_iter(chosen[..3].iter().map(|key| {
            let is_upload = dice.one_in(if keys.contains_key(*key) { 5 } else { 2 });
            (*key, is_upload.then_some(if key.ends_with('/') { 0 } else { round + 2 }))
        }));
        let sent = Vec::from_iter(requests.iter().zip(&gateways).map(|(request, gateway)| {
            let life_us = if dice.one_in(3) { dice.between(0, longest_us) } else { 3_600_000_000 };
            async move { timeout(Duration::from_micros(life_us), Box::pin(send(gateway, *request))).await.ok() }
        }));
        let have_ended = Cell::new(false);
        let changes = async {
            let answers = join_all(sent).await;
            have_ended.set(true);
            sleep(IN_FLIGHT).await;
            anyhow::Ok(answers)
        };
        let listings = async {
            while !have_ended.get() {
                check_listings(&bucket, &keys, &requests).await?;
                sleep(Duration::from_millis(1)).await;
            }
            anyhow::Ok(())
        };
        let context = || format!("seed {seed}, round {round}: {requests:?}");
        let (answers, ()) = tokio::try_join!(changes, listings).with_context(context)?;
        interrupted += answers.iter().filter(|answer| answer.is_none()).count();
        keys = outcome(&bucket, &keys, &requests, answers).await.with_context(context)?;
    }
    ensure!(interrupted >= 10, "only {interrupted} requests were interrupted");
    Ok(())
}

#[test]
fn racing_and_dying_gateways_keep_a_map_of_keys() {
    on_a_cluster(async |bed| Box::pin(racing(bed, false)).await);
}

#[test]
fn racing_and_dying_gateways_keep_a_map_of_keys_with_versioning() {
    on_a_cluster(async |bed| Box::pin(racing(bed, true)).await);
}

#[test]
fn a_gateway_that_dies_at_any_step_leaves_no_key_and_blocks_no_name() {
    on_a_cluster(async |bed| {
        let (bucket, other) = (create(bed, "/b", false).await?, bed.client(10, false, false).await?);
        let dying = gateway(&other, "/b", ROOT);
        // Who has stored `a/b/1` before, and the request.
        for (writer, request) in
            [("", ("a/b/1", Some(2))), ("mount", ("a/b/1", None)), ("S3", ("a/b/1", None)), ("deleted", ("a", Some(2)))]
        {
            for polls in 1.. {
                match writer {
                    "" => {}
                    "S3" => {
                        bed.observer.mkdir_all(&ROOT, "/b/a", 0o755).await?;
                        send(&bucket, ("a/b/1", Some(1))).await?;
                    }
                    _ => ensure!(write(bed, "/b/a/b/1", 1).await?),
                }
                if writer == "deleted" {
                    send(&bucket, ("a/b/1", None)).await?;
                }
                let before = Keys::from_iter(request.1.is_none().then(|| ("a/b/1".to_owned(), 1)));
                let answer = poll_at_most(&mut Box::pin(send(&dying, request)), polls).await;
                let has_ended = answer.is_some();
                sleep(IN_FLIGHT).await;
                let context = || format!("{request:?} after `{writer}` and {polls} steps");
                outcome(&bucket, &before, &[request], vec![answer]).await.with_context(context)?;
                for request in [("a/b/1", None), ("a", Some(1)), ("a", None)] {
                    send(&bucket, request).await.with_context(context)?;
                }
                if has_ended {
                    break;
                }
            }
        }
        Ok(other.shutdown().await?)
    });
}

#[test]
fn uploads_and_deletes_need_a_fixed_number_of_commits() {
    on_a_cluster(async |bed| {
        let (plain, versioned) = (create(bed, "/plain", false).await?, create(bed, "/versioned", true).await?);
        let mut counts = Vec::new();
        for bucket in [&plain, &versioned] {
            for (key, size) in [("key", Some(4096)), ("/b/c/key", Some(4096)), ("key", None)] {
                // The cluster's own work adds a commit now and then.
                let mut fewest = u64::MAX;
                for number in 0..3 {
                    let before = log_index(bed).await?;
                    send(bucket, (&format!("{number}{key}"), size)).await?;
                    sleep(IN_FLIGHT).await;
                    fewest = fewest.min(log_index(bed).await? - before);
                }
                counts.push(fewest);
            }
        }
        let limits = [3, 4, 1, 5, 6, 10];
        ensure!(counts.iter().zip(&limits).all(|(count, limit)| count <= limit), "{counts:?} exceeds {limits:?}");
        Ok(())
    });
}
