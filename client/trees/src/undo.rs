//! Selects a snapshot by its age.

pub mod former;

use std::time::Duration;

use dfs_client::api::time::{ClusterTime, TOLERANCE};
use dfs_client::files::reserved::CLONE_IN_PROGRESS;
use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::history::Snapshot;
use dfs_proto::{Caller, ErrorKind, Timestamp};

use super::restore::BEFORE_RESTORE;
use crate::versions::snapshots_covering;

/// The newest snapshot that covers the path and is at least `age` old.
///
/// # Errors
/// `InvalidArgument` if a clock jump makes the choice uncertain.
pub async fn snapshot_of_age(dfs: &Dfs, caller: &Caller, path: &[u8], age: Duration) -> Result<Option<Snapshot>> {
    newest_of_age(dfs, snapshots_covering(dfs, caller, path).await?, age).await
}

async fn newest_of_age(dfs: &Dfs, mut snapshots: Vec<Snapshot>, age: Duration) -> Result<Option<Snapshot>> {
    snapshots.retain(|snapshot| !snapshot.name.as_bytes().starts_with(CLONE_IN_PROGRESS.as_bytes()));
    // A repeated command must continue its restore, and not reverse it.
    snapshots.retain(|snapshot| !snapshot.name.as_bytes().starts_with(BEFORE_RESTORE.as_bytes()));
    let time = ClusterTime::read(dfs).await?;
    for snapshot in snapshots.into_iter().rev() {
        let uncertain = || {
            let text = format!("the age of snapshot `{}` is uncertain, because a clock has jumped", snapshot.name);
            Error::new(ErrorKind::InvalidArgument, text)
                .with_hint("choose a snapshot from `dfs snapshot list PATH`, and use `dfs snapshot restore`")
        };
        if has_age(time, snapshot.taken, age).ok_or_else(uncertain)? {
            return Ok(Some(snapshot));
        }
    }
    Ok(None)
}

/// `None` if the answer depends on whether the snapshot is from before or after a jump.
fn has_age(time: ClusterTime, taken: Timestamp, wanted: Duration) -> Option<bool> {
    let age = time.since(taken);
    if age < wanted {
        // Only a snapshot of another metadata group can be ahead of this leader's time.
        return (taken.secs <= time.now.secs.saturating_add_unsigned(TOLERANCE.as_secs())).then_some(false);
    }
    // A jump ahead has added the lead to the age of each earlier snapshot.
    time.lead().and_then(|lead| age.checked_sub(lead)).is_none_or(|without_jump| without_jump >= wanted).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_that_a_jump_may_have_caused_is_uncertain() {
        let at = |secs| Timestamp { secs, nanos: 0 };
        for (now, agreed, taken, wanted_s, expected) in [
            (1000, 1000, 900, 100, Some(true)),
            (1000, 990, 900, 100, Some(true)),
            (1000, 1000, 901, 100, Some(false)),
            (9000, 1000, 8900, 100, Some(true)),
            (9000, 1000, 8901, 100, Some(false)),
            (9000, 1000, 900, 100, Some(true)),
            (9000, 1000, 901, 100, None),
            (9000, 1000, 901, 0, Some(true)),
            (1000, 1000, 9000, 100, None),
            (1000, 1000, 9000, 0, Some(true)),
        ] {
            let time = ClusterTime { now: at(now), agreed: at(agreed) };
            assert_eq!(has_age(time, at(taken), Duration::from_secs(wanted_s)), expected, "{time:?} {taken}");
        }
    }
}
