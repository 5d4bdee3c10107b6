//! The calls that must not run twice. A client that gets no reply repeats them, on any gateway.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use dfs_client::proto::msg::hadoop::CallAttempt;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use tokio::sync::OnceCell;

use crate::messages::RequestHeader;

pub const AT_MOST_ONCE: [&str; 12] = [
    "create",
    "append",
    "rename",
    "rename2",
    "delete",
    "concat",
    "truncate",
    "setXAttr",
    "removeXAttr",
    "createSnapshot",
    "deleteSnapshot",
    "renameSnapshot",
];
/// This many replies take a few MiB. A client retries a call within seconds, and a cluster commits fewer changes than
/// this in that time.
const REPLIES_MAX: usize = 16_384;

/// `None` for a call that may simply run again, and for a client without an ID.
pub fn attempt(user: &str, header: &RequestHeader, method: &str, argument: &[u8]) -> Option<CallAttempt> {
    if !AT_MOST_ONCE.contains(&method) || header.client_id.is_empty() {
        return None;
    }
    let mut hash = Context::new(&SHA256);
    for part in [user.as_bytes(), &header.client_id, &header.call_id.to_be_bytes(), method.as_bytes(), argument] {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let id = *hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    Some(CallAttempt { id, number: header.retry_count.unwrap_or(0).max(0) as u32 })
}

type Id = [u8; 16];
type Slot = Arc<OnceCell<Vec<u8>>>;

/// This gateway's recent replies.
#[derive(Default)]
pub struct Retries(Mutex<(HashMap<Id, Slot>, VecDeque<Id>)>);

impl Retries {
    /// The place for a call's reply, which all its attempts share.
    pub fn slot(&self, CallAttempt { id, number }: CallAttempt) -> Slot {
        let mut guard = self.0.lock();
        let (slots, order) = &mut *guard;
        // Some clients number their calls from zero on each connection, so only a declared retry gets an old reply.
        if let Some(slot) = slots.get(&id).filter(|_| number > 0) {
            return slot.clone();
        }
        if order.len() == REPLIES_MAX
            && let Some(oldest) = order.pop_front()
        {
            slots.remove(&oldest);
        }
        let slot = Slot::default();
        if slots.insert(id, slot.clone()).is_none() {
            order.push_back(id);
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(call_id: i32, retry_count: i32) -> RequestHeader {
        RequestHeader { kind: None, call_id, client_id: vec![1; 16], retry_count: Some(retry_count) }
    }

    #[test]
    fn only_a_retry_of_the_same_change_by_the_same_user_gets_the_first_reply() {
        let retries = Retries::default();
        let slot = |user, header, path: &[u8]| retries.slot(attempt(user, &header, "delete", path).unwrap());
        slot("ann", header(1, 0), b"/a").set(vec![7]).unwrap();
        assert!(slot("ann", header(1, 1), b"/a").initialized());
        for (user, call, retry, path) in
            [("bob", 1, 1, b"/a"), ("ann", 2, 1, b"/a"), ("ann", 1, 1, b"/b"), ("ann", 1, -1, b"/a")]
        {
            assert!(!slot(user, header(call, retry), path).initialized());
        }
        assert_eq!(attempt("ann", &header(1, 1), "getFileInfo", b"/a"), None);
    }

    #[test]
    fn the_cache_is_bounded() {
        let retries = Retries::default();
        for call in 0..REPLIES_MAX as u128 + 10 {
            retries.slot(CallAttempt { id: call.to_be_bytes(), number: 0 });
        }
        assert_eq!(retries.0.lock().0.len(), REPLIES_MAX);
    }
}
