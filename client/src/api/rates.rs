//! Rate limits, for mounts, gateways and `dfs limit`.

use std::sync::atomic::Ordering;

use dfs_proto::msg::rates::{LimitChange, Limits, RateReply, RateRequest, UserActivity};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::api::file::File;
pub use crate::cluster::limiter::{FrontEnd, Wait, Work};
use crate::error::{Result, expect_reply};

impl Dfs {
    /// From now on, the library does not charge what this front end passes to [`Dfs::charge`].
    pub fn declare_front_end(&self, front_end: FrontEnd) {
        self.client.limiter.front_end.get_or_init(|| front_end);
    }

    /// Counts the work of a user, and waits if the user or the client's key has reached a limit.
    pub async fn charge(&self, uid: u32, work: Work, wait: Wait) {
        self.client.charge(uid, work, wait).await;
    }

    /// Charges one request to a gateway.
    pub async fn charge_request(&self, uid: u32) {
        self.charge(uid, Work::Operations(1), Wait::Fully).await;
    }
}

impl File {
    /// Charges the handle's reads and writes to this user, instead of the one that opened it.
    pub fn charge_to(&self, uid: u32) {
        self.handle.charged_uid.store(uid, Ordering::Relaxed);
    }
}

impl Admin<'_> {
    /// Applies the change, if there is one, and returns all limits.
    pub async fn rate_limits(self, change: Option<LimitChange>) -> Result<Limits> {
        let reply = self.dfs.ask_leader(change.map_or(RateRequest::List, RateRequest::Change)).await?;
        expect_reply!(reply, RateReply::Limits(limits) => limits, "a request for the rate limits")
    }

    /// The work of each user and key under the present leader.
    pub async fn user_activity(self) -> Result<Vec<UserActivity>> {
        let reply = self.dfs.ask_leader(RateRequest::Users).await?;
        expect_reply!(reply, RateReply::Users(users) => users, "a request for the active users")
    }
}
