//! Refuses a snapshot or a backup that may lack changes which a mount has acknowledged.

use dfs_client::Dfs;
use dfs_client::api::activity::unsettled_mounts;
use dfs_proto::msg::mounts::CLEAR_LOSSES;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::text::plural;

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Late {
    /// Continue although mounts have not flushed; the result may lack their latest changes
    #[arg(long)]
    pub allow_late: bool,
}

impl Late {
    /// Checks for mounts that were killed or cut off with pending changes. `copy` is "snapshot" or "backup".
    pub async fn require_settled(self, context: &Context, dfs: &Dfs, copy: &str) -> Result {
        let count = unsettled_mounts(dfs).await?;
        let problem = format!("may lack the last changes of {}", plural(count, "killed or disconnected mount"));
        let hint = format!("`dfs status` names them; reconnect them, stop waiting for them with `{CLEAR_LOSSES}`");
        if count == 0 { Ok(()) } else { self.refuse(context, copy, &problem, &hint) }
    }

    /// Checks the number of clients and files that the leader has left behind. After an error, the caller removes the copy.
    pub fn require_flushed(self, context: &Context, late: u32, copy: &str) -> Result {
        let problem = format!("may lack the latest changes of clients or files that did not flush in time ({late})");
        if late == 0 { Ok(()) } else { self.refuse(context, copy, &problem, "check `dfs clients` and try again") }
    }

    fn refuse(self, context: &Context, copy: &str, problem: &str, hint: &str) -> Result {
        if self.allow_late {
            context.out.warning(format!("the {copy} {problem}"));
            return Ok(());
        }
        Err(Failure::temporary(format!("no {copy} was made, because it {problem}"))
            .hint(format!("{hint}, or pass `--allow-late`")))
    }
}
