//! Rate limits, for mounts, gateways and `dfs limit`. These functions are not a stable interface.

use std::sync::atomic::Ordering;

use dfs_proto::msg::rates::{LimitChange, Limits, RateReply, RateRequest, UserActivity};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::api::leader::ask_leader;
pub use crate::cluster::limiter::{FrontEnd, Wait, Work};
use crate::error::{Result, expect_reply};

/// From now on, the library does not charge what this front end passes to [`charge`].
pub fn serve(dfs: &Dfs, front_end: FrontEnd) {
    dfs.client.limiter.front_end.get_or_init(|| front_end);
}

/// Counts the work of a user, and waits if the user or the client's key has reached a limit.
pub async fn charge(dfs: &Dfs, uid: u32, work: Work, wait: Wait) {
    dfs.client.charge(uid, work, wait).await;
}

/// Charges one request to a gateway.
pub async fn charge_request(dfs: &Dfs, uid: u32) {
    charge(dfs, uid, Work::Operations(1), Wait::Fully).await;
}

/// Charges the handle's reads and writes to this user, instead of the one that opened it.
pub fn charge_to(file: &File, uid: u32) {
    file.handle.charged_uid.store(uid, Ordering::Relaxed);
}

/// Applies the change, if there is one, and returns all limits.
pub async fn limits(dfs: &Dfs, change: Option<LimitChange>) -> Result<Limits> {
    let reply = ask_leader(dfs, change.map_or(RateRequest::List, RateRequest::Change)).await?;
    expect_reply!(reply, RateReply::Limits(limits) => limits, "a request for the rate limits")
}

/// The work of each user and key under the present leader.
pub async fn users(dfs: &Dfs) -> Result<Vec<UserActivity>> {
    let reply = ask_leader(dfs, RateRequest::Users).await?;
    expect_reply!(reply, RateReply::Users(users) => users, "a request for the active users")
}
