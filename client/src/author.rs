//! The user for whom a task works, whichever caller's rights its steps use. See CONSISTENCY.md, section 15.8.
//!
//! The author determines whom the change feed records. It does not pass to the tasks that a task spawns.

use dfs_proto::Caller;
use dfs_proto::msg::blame::{author_of, on_behalf};

tokio::task_local! {
    static AUTHOR: u32;
}

/// Makes the change feed record the changes of `work` as this user's. That excludes the tasks that it spawns, and the
/// changes in delegated directories.
pub fn for_author<F: Future>(uid: u32, work: F) -> impl Future<Output = F::Output> {
    AUTHOR.scope(uid, Box::pin(work))
}

/// The author of the caller's changes in this task.
pub(crate) fn of(caller: &Caller) -> u32 {
    AUTHOR.try_with(|uid| *uid).unwrap_or_else(|_| author_of(caller))
}

/// The caller to send with a mutation.
pub(crate) fn mark(caller: &Caller) -> Caller {
    on_behalf(caller.clone(), of(caller))
}
