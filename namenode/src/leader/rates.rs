//! Divides each rate limit among the clients, and adds up the work that they report for their users.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::internal::rates::{Consumer, Limits, RECENT_S, Resource, USERS_MAX, UserActivity, reservation_max};
use dfs_proto::msg::activity::Load;
use tokio::time::Instant;

/// A key or a user that has paused can use this much of its rate at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Rates {
    /// The time up to which each limit is reserved.
    reserved: BTreeMap<(Consumer, Resource), Instant>,
    users: BTreeMap<(u32, NodeId), Usage>,
}

#[derive(Default)]
struct Usage {
    total: Load,
    /// By the second of the namenode's uptime.
    recent: BTreeMap<u64, Load>,
    active_ms: u64,
}

impl Rates {
    /// Returns the amount that the client gets, and how long it must wait before it uses it.
    pub fn reserve(
        &mut self,
        limits: &Limits,
        (key, uid): (NodeId, u32),
        resource: Resource,
        wanted: u64,
        now: Instant,
    ) -> (u64, Duration) {
        let amount = limits.lowest(key, uid, resource).map_or(wanted, |per_s| wanted.min(reservation_max(per_s)));
        let mut wait = Duration::ZERO;
        for consumer in [Consumer::Key(key), Consumer::User(uid)] {
            let Some(per_s) = limits.get(consumer, resource) else { continue };
            let until = self.reserved.entry((consumer, resource)).or_insert(now);
            *until = now.max(*until) + Duration::from_secs_f64(amount as f64 / per_s as f64);
            wait = wait.max(until.saturating_duration_since(now + BURST));
        }
        (amount, wait)
    }

    pub fn limit_changed(&mut self, consumer: Consumer) {
        self.reserved.retain(|(other, _), _| *other != consumer);
    }

    /// A full list drops the user that has been idle longest.
    pub fn count(&mut self, key: NodeId, uid: u32, load: Load, uptime_ms: u64) {
        let (usage, second) = (self.users.entry((uid, key)).or_default(), uptime_ms / 1000);
        usage.total += load;
        usage.active_ms = uptime_ms;
        *usage.recent.entry(second).or_default() += load;
        usage.recent.retain(|at, _| at + RECENT_S >= second);
        if self.users.len() > USERS_MAX
            && let Some((_, idle)) = self.users.iter().map(|(user, usage)| (usage.active_ms, *user)).min()
        {
            self.users.remove(&idle);
        }
    }

    /// Without the names of the keys.
    pub fn users(&self, limits: &Limits, uptime_ms: u64) -> Vec<UserActivity> {
        let second = uptime_ms / 1000;
        let row = |(&(uid, key), usage): (&(u32, NodeId), &Usage)| {
            let mut recent = Load::default();
            usage.recent.range(second.saturating_sub(RECENT_S)..second).for_each(|(_, load)| recent += *load);
            let is_limited = [Consumer::Key(key), Consumer::User(uid)].iter().any(|one| limits.0.contains_key(one));
            let idle_ms = uptime_ms.saturating_sub(usage.active_ms);
            UserActivity { uid, key, key_name: None, is_limited, idle_ms, total: usage.total, recent }
        };
        self.users.iter().map(row).collect()
    }
}
