//! The replies to recent calls that must not run twice. A client that loses its connection repeats them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::exception::Result;
use crate::messages::RequestHeader;

const AT_MOST_ONCE: [&str; 9] =
    ["create", "append", "rename", "rename2", "delete", "concat", "truncate", "setXAttr", "removeXAttr"];
/// A few MiB. A client repeats a call within seconds, in which a cluster commits fewer changes than this.
const REPLIES_MAX: usize = 16_384;

/// The user, the client's ID, the call's ID and the method.
type Key = Arc<(String, Vec<u8>, i32, &'static str)>;
type Slot = Arc<OnceCell<Result<Vec<u8>>>>;

#[derive(Default)]
pub struct Retries(Mutex<(HashMap<Key, Slot>, VecDeque<Key>)>);

impl Retries {
    /// The place for a call's reply, which all its attempts share. `None` for a call that may simply run again.
    pub fn slot(&self, user: &str, header: &RequestHeader, method: &str) -> Option<Slot> {
        let method = AT_MOST_ONCE.into_iter().find(|name| *name == method && !header.client_id.is_empty())?;
        let key = Arc::new((user.to_owned(), header.client_id.clone(), header.call_id, method));
        let mut guard = self.0.lock();
        let (slots, order) = &mut *guard;
        // Some clients number their calls from zero on each connection, so only a declared retry gets an old reply.
        if let Some(slot) = slots.get(&key).filter(|_| header.retry_count.is_some_and(|count| count > 0)) {
            return Some(slot.clone());
        }
        if order.len() == REPLIES_MAX
            && let Some(oldest) = order.pop_front()
        {
            slots.remove(&oldest);
        }
        let slot = Slot::default();
        if slots.insert(key.clone(), slot.clone()).is_none() {
            order.push_back(key);
        }
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(call_id: i32, retry_count: i32) -> RequestHeader {
        RequestHeader { kind: None, call_id, client_id: vec![1; 16], retry_count: Some(retry_count) }
    }

    #[test]
    fn only_a_retry_of_the_same_change_by_the_same_user_gets_the_first_reply() {
        let retries = Retries::default();
        retries.slot("ann", &attempt(1, 0), "delete").unwrap().set(Ok(vec![7])).unwrap();
        let cached = |user, header, method| retries.slot(user, &header, method).is_some_and(|slot| slot.initialized());
        assert!(cached("ann", attempt(1, 1), "delete"));
        assert!(!cached("bob", attempt(1, 1), "delete") && !cached("ann", attempt(2, 1), "delete"));
        assert!(!cached("ann", attempt(1, 1), "getFileInfo") && !cached("ann", attempt(1, 0), "delete"));
    }

    #[test]
    fn the_cache_is_bounded() {
        let retries = Retries::default();
        for call in 0..REPLIES_MAX + 10 {
            retries.slot("ann", &attempt(call as i32, 0), "create");
        }
        assert_eq!(retries.0.lock().0.len(), REPLIES_MAX);
    }
}
