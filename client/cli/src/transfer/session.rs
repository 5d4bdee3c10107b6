//! The session of a copy.

use dfs_client::Options;

use crate::context::Context;
use crate::error::Result;
use crate::remote::Remote;
use crate::session_records::session_folder;

/// Runs `work` with a session that suits a copy. If `writes`, the directories that it creates or keeps changing are
/// delegated to the session, which batches the changes in them.
pub async fn with_session<T>(
    context: &Context,
    writes: bool,
    work: impl AsyncFnOnce(&Remote) -> Result<T>,
) -> Result<T> {
    let options = Options {
        cache_metadata: writes,
        // A batch repeats the caller in each step.
        write_behind: writes && crate::users::caller().groups.len() <= dfs_proto::limits::GROUPS_MAX,
        // Less would force early commits of large files.
        dirty_max_bytes: 160 << 20,
        readahead_max_bytes: 64 << 20,
        session_folder: session_folder(),
        ..Options::default()
    };
    let ready = async |remote: &Remote| {
        // Ends the session of a killed copy, which frees its directories and temporary files.
        remote.dfs.ready().await?;
        work(remote).await
    };
    context.with_remote_using(options, ready).await
}
