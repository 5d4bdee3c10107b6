//! Divides each rate limit among the clients, and adds up the work that they report for their users.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::rates::{Consumer, Limits, RECENT_S, Resource, USERS_MAX, UserActivity, reservation_max};
use tokio::time::Instant;

/// A key or a user that has paused can use this much of its rate at once.
const BURST: Duration = Duration::from_secs(1);

/// A key gets no further reservation under a limit while it holds this much of the limit's time. It can therefore delay
/// other keys only so long, also after its revocation.
const HELD_MAX: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct Rates {
    reserved: BTreeMap<(Consumer, Resource), Reserved>,
    users: BTreeMap<(u32, NodeId), Usage>,
}

/// The reservations under one limit.
struct Reserved {
    until: Instant,
    /// The keys that still wait for a reservation.
    holders: BTreeMap<NodeId, Held>,
}

struct Held {
    /// The sum of the key's reservations since it last waited for none.
    time: Duration,
    /// The end of the last one.
    until: Instant,
}

#[derive(Default)]
struct Usage {
    total: Load,
    /// By the second of the namenode's uptime.
    recent: BTreeMap<u64, Load>,
    active_ms: u64,
}

impl Rates {
    /// Returns the amount that the client gets, and how long it must wait before it uses it. A key that holds too much
    /// gets nothing, and must wait before it asks again.
    pub fn reserve(
        &mut self,
        limits: &Limits,
        (key, uid): (NodeId, u32),
        resource: Resource,
        wanted: u64,
        now: Instant,
    ) -> (u64, Duration) {
        let consumers = [Consumer::Key(key), Consumer::User(uid)];
        for consumer in consumers {
            let Some(reserved) = self.reserved.get_mut(&(consumer, resource)) else { continue };
            reserved.holders.retain(|_, held| held.until > now + BURST);
            if let Some(held) = reserved.holders.get(&key).filter(|held| held.time >= HELD_MAX) {
                // The random part keeps the same clients of a key from coming first every time.
                let spread = BURST.mul_f64(rand::random_range(0.1..1.0));
                return (0, held.until.saturating_duration_since(now + BURST) + spread);
            }
        }
        let amount = limits.lowest(key, uid, resource).map_or(wanted, |per_s| wanted.min(reservation_max(per_s)));
        let mut wait = Duration::ZERO;
        for consumer in consumers {
            let Some(per_s) = limits.get(consumer, resource) else { continue };
            let unused = Reserved { until: now, holders: BTreeMap::new() };
            let Reserved { until, holders } = self.reserved.entry((consumer, resource)).or_insert(unused);
            let time = Duration::from_secs_f64(amount as f64 / per_s as f64);
            *until = now.max(*until) + time;
            let earlier = holders.get(&key).map_or(Duration::ZERO, |held| held.time);
            holders.insert(key, Held { time: earlier + time, until: *until });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_delays_the_other_keys_of_a_user_only_for_a_limited_time() {
        let limits = Limits([(Consumer::User(7), [(Resource::Operations, 100)].into())].into());
        let (mut rates, now) = (Rates::default(), Instant::now());
        let mut reserve = |key, at| rates.reserve(&limits, (NodeId(key), 7), Resource::Operations, 20, at);
        let granted: u64 = (0..10_000).map(|_| reserve(1, now).0).sum();
        assert_eq!(granted, 100 * (BURST + HELD_MAX).as_secs());
        let (amount, wait) = reserve(2, now);
        assert!(amount == 20 && wait <= BURST + HELD_MAX, "{amount} after {wait:?}");
        let (nothing, pause) = reserve(1, now);
        assert_eq!((nothing, reserve(1, now + pause).0), (0, 20));
    }
}
