//! Gives the directories of a copy the quotas, policies and schedules of the originals.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::migration::{Binding, MigrationRequest};
use dfs_proto::{ErrorKind, InodeId};
use parking_lot::Mutex;

use super::{ROOT, survey};
use crate::parallel::for_each;

/// Requests in flight, which share the leader's log entries.
const PARALLEL: usize = 32;

/// The leader applies a policy to 1,024 entries per command, so this is enough for the largest groups.
const WALK_WAIT: Duration = Duration::from_secs(6 * 3600);
const POLL: Duration = Duration::from_millis(100);

/// Clears the other settings, because a quota could refuse a pass. Returns when the policies apply to all files.
pub async fn copy_policies(dfs: &Dfs, top: InodeId, copy: InodeId) -> Result<()> {
    let end = tokio::time::Instant::now() + WALK_WAIT;
    let wait = async |(_, directory): (Binding, InodeId)| {
        while dfs.effective_policy(directory).await?.own(directory).is_some_and(|own| own.counting) {
            if tokio::time::Instant::now() >= end {
                return Err(Error::new(ErrorKind::Timeout, "timed out waiting for a policy to apply to the copy"));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    };
    for_each(configure(dfs, top, copy, true).await?, PARALLEL, |pair| Box::pin(wait(pair))).await
}

/// Returns the bindings whose directories have been copied, each with that copy.
pub(crate) async fn configure(
    dfs: &Dfs,
    top: InodeId,
    copy: InodeId,
    only_policy: bool,
) -> Result<Vec<(Binding, InodeId)>> {
    let pairs = Mutex::new(Vec::new());
    let locate = async |binding: Binding| {
        let found = dfs.resolve_from(&ROOT, copy, &binding.path, None).await?;
        let directory = found.target().filter(|attr| attr.kind == dfs_proto::FileKind::Directory);
        pairs.lock().extend(directory.map(|attr| (binding, attr.inode)));
        Ok(())
    };
    for_each(survey(dfs, top).await?.bindings, PARALLEL, |binding| Box::pin(locate(binding))).await?;
    let mut pairs = pairs.into_inner();
    pairs.sort_by_key(|(binding, _)| binding.directory);
    let mut wanted = BTreeMap::from_iter(survey(dfs, copy).await?.bindings.iter().map(|it| (it.directory, Vec::new())));
    wanted.extend(pairs.iter().map(|(binding, directory)| (*directory, binding.settings.clone())));
    let set = async |(directory, settings): (InodeId, Vec<u8>)| {
        let request = MigrationRequest::Configure { directory, settings, only_policy };
        dfs.at(copy).await?.ask_about_migration(request).await.map(drop)
    };
    for_each(wanted, PARALLEL, |one| Box::pin(set(one))).await?;
    Ok(pairs)
}
