//! How much a client may buffer under a quota. Does no I/O.

use std::sync::Arc;

use dfs_proto::Attr;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A client writes about this much in the time for which it collects closed files.
const SHORT_BYTES: u64 = 64 << 20;

/// The writes of this client under one outermost quota, or under the limit of one user or group.
#[derive(Default)]
pub(crate) struct Account(Mutex<Counts>);

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    /// All bytes that have ever been admitted.
    pub admitted: u64,
    /// Those that are not yet in a file's buffer.
    pub in_flight: u64,
}

impl Account {
    pub fn counts(&self) -> Counts {
        *self.0.lock()
    }
}

/// Counts admitted bytes as in flight while it lives.
#[derive(Default)]
pub(crate) struct Admitted(Vec<(Arc<Account>, u64)>);

impl Drop for Admitted {
    fn drop(&mut self) {
        for (account, bytes) in &self.0 {
            account.0.lock().in_flight -= *bytes;
        }
    }
}

#[derive(Clone)]
pub(crate) struct ByteAllowance {
    pub expires: Instant,
    /// Each account, and the value up to which its `admitted` may rise. Empty if no quota limits the bytes.
    pub limits: Vec<(Arc<Account>, u64)>,
    /// Whether overwrites need quota, because a snapshot retains the old data. `None` if the client has to ask.
    pub counts_overwrites: Option<bool>,
}

impl ByteAllowance {
    /// The quota that a write needs. `None` for an overwrite whose cost is unknown.
    pub fn needed(&self, attr: &Attr, offset: Option<u64>, len: u64) -> Option<u64> {
        let growth = growth(attr, offset, len);
        if growth == len { Some(len) } else { self.counts_overwrites.map(|counts| if counts { len } else { growth }) }
    }

    /// Takes bytes from the allowance, if it has enough left.
    pub fn admit(&self, bytes: u64) -> Option<Admitted> {
        // Every allowance has its accounts in the same order: directory, user, group.
        let mut locked: Vec<_> = self.limits.iter().map(|(account, limit)| (account.0.lock(), *limit)).collect();
        if bytes > 0 && locked.iter().any(|(counts, limit)| counts.admitted + bytes > *limit) {
            return None;
        }
        for (counts, _) in &mut locked {
            counts.admitted += bytes;
            counts.in_flight += bytes;
        }
        Some(Admitted(self.limits.iter().map(|(account, _)| (account.clone(), bytes)).collect()))
    }

    /// Whether so little is left that another write may soon depend on a removal.
    pub fn is_short(&self) -> bool {
        self.limits.iter().any(|(account, limit)| limit.saturating_sub(account.counts().admitted) < SHORT_BYTES)
    }

    pub fn is_of(&self, account: &Arc<Account>) -> bool {
        self.limits.iter().any(|(own, _)| Arc::ptr_eq(own, account))
    }
}

/// The most that a write can add to a file with these committed attributes. `offset` is `None` for an append. The client
/// does not know where a sparse file's holes are, so every write to such a file counts in full.
fn growth(attr: &Attr, offset: Option<u64>, len: u64) -> u64 {
    match offset {
        Some(offset) if attr.mapped_bytes >= attr.size_bytes => {
            len.min(offset.saturating_add(len).saturating_sub(attr.size_bytes))
        }
        _ => len,
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::InodeId;

    use super::*;
    use crate::inode::test_attr;

    #[test]
    fn overwriting_is_free_unless_the_file_has_holes() {
        let full = Attr { size_bytes: 100, mapped_bytes: 100, ..test_attr(InodeId(2)) };
        let cases = [Some(0), Some(95), Some(500), None];
        assert_eq!(cases.map(|offset| growth(&full, offset, 10)), [0, 5, 10, 10]);
        assert_eq!(growth(&Attr { mapped_bytes: 99, ..full }, Some(0), 10), 10);
    }

    #[test]
    fn a_write_that_one_account_refuses_uses_nothing_of_the_others() {
        let limits = vec![(Arc::default(), 10), (Arc::default(), 5)];
        let allowance = ByteAllowance { expires: Instant::now(), limits, counts_overwrites: None };
        assert!(allowance.admit(6).is_none() && allowance.admit(5).is_some());
    }

    #[test]
    fn allowances_of_one_account_cannot_spend_the_same_bytes_twice() {
        let account = Arc::new(Account::default());
        let first =
            ByteAllowance { expires: Instant::now(), limits: vec![(account.clone(), 10)], counts_overwrites: None };
        let second = first.clone();
        let admitted = first.admit(7).unwrap();
        assert!(second.admit(4).is_none());
        assert_eq!(account.counts().in_flight, 7);
        drop(admitted);
        assert!(second.admit(3).is_some() && second.admit(0).is_some() && first.admit(1).is_none());
        assert_eq!(account.counts().in_flight, 0);
    }
}
