//! Refuses a snapshot or a backup that may lack changes which a mount has acknowledged.

use dfs_client::Dfs;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::text::plural;

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Late {
    /// Continue although mounts have not flushed; the result may lack their latest changes
    #[arg(long)]
    pub allow_late: bool,
}

/// Warns of mounts whose sessions have ended with pending changes. They may never return, so they must not stop every
/// later copy. `copy` is "snapshot" or "backup".
pub async fn warn_of_unsettled(context: &Context, dfs: &Dfs, copy: &str) -> Result {
    let count = dfs.admin().unsettled_mounts().await?;
    if count > 0 {
        let mounts = plural(count, "killed or disconnected mount");
        context.out.warning(format!("the {copy} may lack the last changes of {mounts}; see `dfs status`"));
    }
    Ok(())
}

impl Late {
    /// Checks the number of clients and files that the leader has left behind. After an error, the caller removes the copy.
    pub fn require_flushed(self, context: &Context, late: u32, copy: &str) -> Result {
        if late == 0 {
            return Ok(());
        }
        let problem = format!("may lack the latest changes of clients or files that did not flush in time ({late})");
        if self.allow_late {
            context.out.warning(format!("the {copy} {problem}"));
            return Ok(());
        }
        Err(Failure::temporary(format!("no {copy} was made, because it {problem}"))
            .hint("check `dfs clients` and try again, or pass `--allow-late`"))
    }
}
