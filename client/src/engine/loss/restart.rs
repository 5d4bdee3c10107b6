//! Carries a mount's losses over a hand-over or a crash.

use std::collections::BTreeSet;
use std::ffi::OsString;

use dfs_proto::InodeId;
use serde::{Deserialize, Serialize};

use super::folder::Outcomes;
use crate::engine::client::Client;
use crate::error::Error;
use crate::inode::write_errors::Failures;
use crate::recorder::Fact;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLosses {
    mount: u64,
    failures: Failures,
    acknowledged: u64,
    folder: Option<(OsString, u64)>,
    sync_errors: Vec<(InodeId, Error)>,
    outcomes: Outcomes,
}

impl Client {
    pub(crate) async fn save_losses(&self) -> SavedLosses {
        self.record_dropped_steps();
        let (mut folder, mut outcomes) = (None, Outcomes::default());
        if let Some(mount) = self.losses.mount.get() {
            mount.folder.written().await;
            (folder, outcomes) = (mount.folder.save(), mount.folder.outcomes());
        }
        let tally = self.losses.tally.lock();
        let sync_errors = tally.sync_errors.iter().map(|(inode, (error, _))| (*inode, error.clone())).collect();
        SavedLosses {
            mount: tally.mount,
            failures: tally.failures.clone(),
            acknowledged: tally.acknowledged,
            folder,
            sync_errors,
            outcomes,
        }
    }

    pub(crate) fn restore_losses(&self, saved: SavedLosses) {
        let SavedLosses { mount, failures, acknowledged, folder, sync_errors, outcomes } = saved;
        if let Some(mount) = self.losses.mount.get() {
            mount.folder.restore_outcomes(outcomes);
            if let Some(folder) = folder {
                mount.folder.restore(folder);
            }
        }
        self.losses
            .change_tally(|tally| (tally.mount, tally.failures, tally.acknowledged) = (mount, failures, acknowledged));
        sync_errors.iter().for_each(|(inode, error)| self.losses.fail_next_sync_of(*inode, error));
    }

    /// Logs and counts what a crashed process had not stored, and makes the next sync fail.
    pub(crate) fn report_crash(&self, facts: &[Fact], cause: &Error) {
        let (mut changes, mut earlier) = (BTreeSet::new(), None);
        for fact in facts {
            match *fact {
                Fact::Data(inode) => _ = changes.insert(format!("data written to {}", self.losses.path(inode))),
                Fact::Names => _ = changes.insert("the most recent changes of names and attributes".to_owned()),
                Fact::Losses { mount, lost, acknowledged } => earlier = earlier.max(Some((lost, acknowledged, mount))),
                Fact::Session(_) | Fact::WriteError(_) | Fact::Unsynced(_) | Fact::Lock(..) => {}
            }
        }
        if let Some((lost, acknowledged, mount)) = earlier {
            let failures = Failures::repeated(cause.clone(), lost);
            let (sync_errors, outcomes) = (Vec::new(), Outcomes::default());
            self.restore_losses(SavedLosses { mount, failures, acknowledged, folder: None, sync_errors, outcomes });
            self.delegated.fail_next_sync(cause.clone());
        }
        for change in changes {
            self.delegated.fail_next_sync(self.losses.record(&change, cause));
        }
        for fact in facts {
            // A file's handles may not report lost data: `close` returns before the kernel releases the handle.
            if let Fact::Data(inode) | Fact::Unsynced(inode) = *fact {
                self.losses.fail_next_sync_of(inode, cause);
            }
        }
    }
}
