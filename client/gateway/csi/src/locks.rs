//! Lets one call at a time work on a volume or a mount point.
//!
//! A call waits only for a limited time. Kubernetes repeats one that is refused.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;

use crate::status::Result;

/// Long enough for many pods that start with the same volume. Kubernetes repeats a refused call.
const WAIT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Locks(parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>);

impl Locks {
    pub async fn lock(&self, key: &str) -> Result<OwnedMutexGuard<()>> {
        let lock = {
            let mut all = self.0.lock();
            all.retain(|_, lock| lock.strong_count() > 0);
            let lock = all.get(key).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(key.to_owned(), Arc::downgrade(&lock));
            lock
        };
        let guard = tokio::time::timeout(WAIT, lock.lock_owned()).await;
        guard.map_err(|_| Status::aborted(format!("another operation on {key:?} is still in progress")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_volume_holds_up_only_its_own_calls() {
        let locks = Locks::default();
        let held = locks.lock("a").await.unwrap();
        assert_eq!(locks.lock("a").await.unwrap_err().code(), tonic::Code::Aborted);
        assert!(locks.lock("b").await.is_ok());
        drop(held);
        assert!(locks.lock("a").await.is_ok());
        assert_eq!(locks.0.lock().len(), 1, "unused locks are dropped");
    }
}
