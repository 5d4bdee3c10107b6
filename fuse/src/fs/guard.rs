//! The steps that the mount takes before and after every operation.

use std::sync::atomic::Ordering;

use dfs_proto::InodeId;

use super::Fs;
use super::errno::Errno;
use super::signals::Kind;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    Changes,
    Reads,
    /// It frees something or may not need the cluster, so it runs even without a valid certificate.
    Local,
}

impl Effect {
    pub fn of(kind: Kind) -> Effect {
        match kind {
            Kind::Change | Kind::WriteBack => Effect::Changes,
            Kind::Query | Kind::Read | Kind::Sync => Effect::Reads,
            Kind::GetXattr | Kind::Lock | Kind::Close | Kind::Release => Effect::Local,
        }
    }
}

impl Fs {
    /// `inode` selects the metadata group in which the operation can leave pending changes.
    pub async fn guarded<T>(
        &self,
        effect: Effect,
        inode: InodeId,
        operation: impl Future<Output = Result<T, Errno>>,
    ) -> Result<T, Errno> {
        if effect != Effect::Local && self.is_locked_out() {
            return Err(Errno::KEY_EXPIRED);
        }
        let (is_change, is_synced) = (effect == Effect::Changes, self.sync_flag.is_set());
        let done = async {
            let _change = if is_change && !is_synced { Some(self.dfs.begin_change_at(inode).await?) } else { None };
            let result = if is_change { self.unless_fenced(operation).await } else { operation.await };
            let errno = match result {
                Ok(value) => {
                    if is_change && is_synced {
                        Box::pin(self.dfs.store_names(inode)).await?;
                    }
                    return Ok(value);
                }
                Err(errno) => errno,
            };
            if errno == Errno::STALE {
                Box::pin(self.root.follow(&self.dfs)).await;
            }
            Err(errno)
        };
        done.await
            .map_err(|errno| if errno == Errno::TIMED_OUT && self.is_locked_out() { Errno::KEY_EXPIRED } else { errno })
    }

    /// Whether the certificate of a `soft` mount has expired. A `hard` mount waits for a renewed one.
    fn is_locked_out(&self) -> bool {
        let expired = self.admission.has_deadline().then(|| self.dfs.expired_certificate()).flatten();
        if self.has_logged_expiry.load(Ordering::Relaxed) != expired.is_some() {
            self.has_logged_expiry.store(expired.is_some(), Ordering::Relaxed);
            expired.iter().for_each(|error| tracing::error!(%error, "calls fail with EKEYEXPIRED"));
        }
        expired.is_some()
    }
}
