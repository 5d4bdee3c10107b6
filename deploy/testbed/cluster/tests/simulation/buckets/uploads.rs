//! The abort of a multipart upload against its completion.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::{OWNER, create, gateway, on_a_cluster};
use crate::mirror::pair::poll_at_most;
use crate::versions::IN_FLIGHT;

/// An abort that still waits after this time is waiting for the completion.
const PATIENCE: Duration = Duration::from_millis(500);

#[test]
fn an_abort_is_final_at_every_step_of_a_completion() {
    on_a_cluster(async |bed| {
        let (bucket, other) = (create(&bed.observer, "/b").await?, bed.client(10, false, false).await?);
        let (slow, mut outcomes) = (gateway(&other, "/b", OWNER), [0, 0]);
        for polls in 1.. {
            bucket.put("key", "old".into()).await?;
            let upload = bucket.upload_part("key", "new".into()).await?;
            let mut completion = Box::pin(slow.complete(&upload));
            if poll_at_most(&mut completion, polls).await.transpose()?.is_some() {
                break;
            }
            let abort = async { (bucket.abort(&upload).await, bucket.get("key", None).await) };
            let ((aborted, seen), completed) = tokio::join!(abort, async {
                sleep(PATIENCE).await;
                completion.await
            });
            let (seen, last) = (seen?, bucket.get("key", None).await?);
            let expected = if aborted.is_ok() { "old" } else { "new" };
            ensure!(
                seen == expected && last == expected,
                "{aborted:?} after {polls} steps, then {seen:?} and {last:?}"
            );
            let refusals = Vec::from_iter([&aborted, &completed].into_iter().filter_map(|it| it.as_ref().err()));
            ensure!(refusals.iter().map(|it| &it.code).eq(["NoSuchUpload"]), "{refusals:?} after {polls} steps");
            outcomes[usize::from(aborted.is_ok())] += 1;
        }
        ensure!(!outcomes.contains(&0), "one of the requests never won: {outcomes:?}");
        Ok(other.shutdown().await?)
    });
}

#[test]
fn an_abort_tells_whether_an_interrupted_completion_has_published_its_object() {
    on_a_cluster(async |bed| {
        let (bucket, other) = (create(&bed.observer, "/b").await?, bed.client(10, false, false).await?);
        let dying = gateway(&other, "/b", OWNER);
        for polls in 1.. {
            bucket.put("key", "old".into()).await?;
            let upload = bucket.upload_part("key", "new".into()).await?;
            if poll_at_most(&mut Box::pin(dying.complete(&upload)), polls).await.transpose()?.is_some() {
                break;
            }
            sleep(IN_FLIGHT).await;
            let (aborted, content) = (bucket.abort(&upload).await, bucket.get("key", None).await?);
            let expected = if content == "old" { None } else { Some("NoSuchUpload") };
            ensure!(aborted.as_ref().err().map(|it| it.code.as_str()) == expected, "{aborted:?} after {polls} steps");
        }
        Ok(other.shutdown().await?)
    });
}
