//! Keeps the pending changes of a mount that ends without its cluster, and replays them at the next mount. See
//! `namenode/CONSISTENCY.md`, section 6.6.

mod record;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, SessionId, Timestamp};
use tokio::task::spawn_blocking;
use tracing::{error, warn};

use super::Mount;
use super::expiry::{Replaying, expired};
use super::folder::Folder;
use super::replay::{Failed, Locks, Pending};
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::locks::inheritance::inherit;
use crate::engine::locks::reclaim::{Reclaim, reclaim_all};
use crate::error::{Error, Result};
use record::{FileRecord, Header, Owner, Places, Record, StepRecord};

/// How long the end of a mount waits for the lock calls that it has interrupted.
const LOCK_CALLS: Duration = Duration::from_secs(2);

/// The changes that an earlier mount has left in one recovery folder.
pub(crate) struct Kept {
    folder: PathBuf,
    record: Record,
    pending: Pending,
    _claimed: fs::File,
}

impl Kept {
    pub fn session(&self) -> SessionId {
        self.record.header.session
    }
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

impl Client {
    fn owner(&self, mount: &Mount) -> Owner {
        let me = self.key.tls.identity();
        Owner { cluster: me.cluster, key: me.id, mountpoint: mount.mountpoint.as_os_str().as_encoded_bytes().to_vec() }
    }

    /// Moves the pending changes to a new recovery folder, and returns their number and that folder. `created` is the
    /// creation time of the mount's top directory. If the folder cannot be written, the changes are lost with `cause`.
    pub(crate) async fn keep_pending(
        self: &Arc<Self>,
        created: Option<Timestamp>,
        cause: &Error,
    ) -> Option<(usize, PathBuf)> {
        let mount = self.losses.mount.get()?;
        let (parent, session) = (mount.folder.parent()?, self.session_files.last()?);
        // A client that has closed its session may have forgotten the locks.
        let knows_locks = self.sessions.current().is_some();
        let (reclaim, pending) = {
            let _dropping = self.losses.dropping.lock();
            if !self.delegated.has_unsent_changes() && self.writes.dirty_files().is_empty() {
                return None;
            }
            self.stopped.cancel();
            (Reclaim::begin(self, session), self.take_pending(session))
        };
        let locks = match &reclaim {
            Some(reclaim) => tokio::time::timeout(LOCK_CALLS, reclaim.held()).await.ok().filter(|_| knows_locks),
            None => Some(Vec::new()),
        };
        let steps = pending.steps.iter().map(|unsent| StepRecord::of(unsent, self.losses.describe(&unsent.step.op)));
        let files = pending.files.iter().map(|(inode, unsaved)| FileRecord::of(unsaved, self.losses.path(*inode)));
        let header = Header { owner: self.owner(mount), created, session, locks };
        let places = Some(pending.files.values().map(Places::of).collect());
        let record = Record { header, steps: steps.collect(), files: files.collect(), places };
        let count = record.steps.iter().filter(|step| step.what.is_some()).count() + record.files.len();
        if count == 0 {
            return None;
        }
        match save(parent, record, &pending).await {
            Ok(folder) => {
                // The next mount would otherwise close the session before it has taken over the locks.
                self.session_files.clear();
                Some((count, folder))
            }
            Err(error) => {
                error!(%error, "cannot keep the pending changes for the next mount");
                let _dropping = self.losses.dropping.lock();
                pending.steps.iter().for_each(|unsent| drop(self.step_lost(unsent, cause)));
                pending.files.into_values().for_each(|unsaved| self.data_lost(unsaved, cause));
                None
            }
        }
    }

    /// Reads what earlier mounts with this key and mount point have kept, and this one has not found before. A folder that
    /// cannot be used stays as it is.
    pub(crate) async fn find_kept(&self, created: Timestamp) -> Vec<Kept> {
        let Some(mount) = self.losses.mount.get().cloned() else { return Vec::new() };
        let Some(parent) = mount.folder.parent().map(Path::to_owned) else { return Vec::new() };
        let owner = self.owner(&mount);
        let load = move |folder: PathBuf| -> io::Result<Option<Kept>> {
            let Some(file) = Record::open(&folder) else { return Ok(None) };
            if !mount.examined.lock().insert(folder.clone()) {
                return Ok(None);
            }
            let record = Record::read(&file)?;
            if record.header.owner != owner {
                return Ok(None);
            }
            if record.header.created.is_some_and(|known| known != created) {
                return Err(io::Error::other("they belong to another directory, or to an earlier cluster"));
            }
            if !Record::claim(&file)? {
                // The other mount may end before it has stored them.
                mount.examined.lock().remove(&folder);
                return Ok(None);
            }
            Ok(Some(Kept { pending: record.pending(&folder)?, folder, record, _claimed: file }))
        };
        let find = move || {
            let folders = fs::read_dir(parent)?.flatten().map(|entry| entry.path());
            let usable = folders.filter_map(|folder| {
                load(folder.clone()).unwrap_or_else(|error| {
                    let advice = "copy what you need from it, and delete it";
                    error!(%error, "cannot store the changes in the recovery folder {}; {advice}", folder.display());
                    None
                })
            });
            Ok(usable.collect())
        };
        on_disk(find).await.unwrap_or_default()
    }

    /// Stores the changes in the background. The folder stays until each change is stored or reported as lost. Only a mount
    /// that has served no call can make its calls wait, because the replay may need its delegations and tokens.
    pub(crate) fn replay_kept(self: &Arc<Self>, kept: Kept, delays_calls: bool) {
        let waiting = if delays_calls { "; calls wait until then" } else { "" };
        warn!("storing the changes that an earlier mount kept in {}{waiting}", kept.folder.display());
        let (mount, replaying) = (self.clone(), delays_calls.then(|| Replaying::begin(self)));
        tokio::spawn(async move {
            let helper = match mount.second_client() {
                Ok(helper) => helper,
                Err(error) => return error!(%error, "cannot store the changes in {}", kept.folder.display()),
            };
            let replay = async {
                mount.await_recovered_cluster().await;
                // The earlier session's locks can be taken over only once, and this mount may end during an outage.
                kept.pending.await_datanodes(&helper).await;
                let locks = end_session(&helper, &kept.record.header).await;
                kept.pending.replay(&mount, &helper, locks).await
            };
            if let Some(failed) = mount.losses.abandoned.run_until_cancelled(Box::pin(replay)).await {
                mount.finish_kept(kept, failed).await;
            }
            drop(replaying);
            helper.close().await;
        });
    }

    async fn finish_kept(&self, Kept { folder, record, mut pending, _claimed }: Kept, failed: Failed) {
        let Some(mount) = self.losses.mount.get() else { return };
        let mut lost = 0;
        let mut report = |what: &str, cause: &Error| {
            lost += 1;
            self.delegated.fail_next_sync(self.losses.record(what, &expired(cause)));
        };
        for (index, cause) in &failed.steps {
            if let Some(what) = &record.steps[*index].what {
                report(what, cause);
                mount.folder.keep_change(what.clone());
            }
        }
        for file in &record.files {
            let inode = file.attr.inode;
            if let Some((cause, unsaved)) = failed.files.get(&inode).zip(pending.files.remove(&inode))
                && !unsaved.is_removed
            {
                report(&format!("data written to {}", file.path), cause);
                mount.folder.keep_data(file.path.clone(), unsaved.pieces, unsaved.size_bytes);
            }
        }
        warn!(lost, "replayed the changes that an earlier mount kept in {}", folder.display());
        mount.folder.written().await;
        let (has_only_copy, path) = (mount.folder.unkept(lost) > 0, folder.clone());
        let remove = move || {
            Record::remove(&path)?;
            if has_only_copy { Ok(()) } else { fs::remove_dir_all(&path) }
        };
        match on_disk(remove).await {
            Ok(()) if has_only_copy => error!("the lost changes are still in {}", folder.display()),
            Ok(()) => {}
            Err(error) => error!(%error, "cannot remove the recovery folder {}", folder.display()),
        }
        self.losses.activity.take_over(record.header.session);
    }
}

/// Leaves no folder if it fails.
async fn save(parent: &Path, record: Record, pending: &Pending) -> io::Result<PathBuf> {
    let folder = Arc::new(Folder::new(Some(parent.to_owned())));
    record.steps.iter().filter_map(|step| step.what.clone()).for_each(|what| folder.keep_change(what));
    for (file, unsaved) in record.files.iter().zip(pending.files.values()) {
        folder.keep_data(file.path.clone(), unsaved.pieces.clone(), unsaved.size_bytes);
    }
    folder.written().await;
    let incomplete = || io::Error::other("the recovery folder cannot be written");
    let (path, is_complete) = (folder.path().ok_or_else(incomplete)?.to_owned(), folder.unkept(u64::MAX) == 0);
    on_disk(move || match if is_complete { record.write(&path) } else { Err(incomplete()) } {
        Ok(()) => Ok(path),
        Err(error) => fs::remove_dir_all(&path).and(Err(error)),
    })
    .await
}

/// Ends the earlier mount's session, whose delegations would block the replay. The helper takes over its locks, so that no
/// other client sees the files under them before the replay is done.
async fn end_session(helper: &Arc<Client>, Header { session, locks, .. }: &Header) -> Locks {
    let has_locks = locks.as_ref().is_none_or(|locks| !locks.is_empty());
    let is_inherited = has_locks && inherit(helper, *session, &[]).await.is_ok();
    // This fails if the session has expired.
    let earlier = Arc::new(Session::of_another(*session));
    let _ = helper.mutate_in(&earlier, &Caller::ROOT, Op::CloseSession, Deadline::NEVER).await;
    let reclaim = async {
        let (locks, heir) = (locks.as_ref()?, helper.session(Deadline::NEVER).await.ok()?);
        reclaim_all(helper, &heir, *session, locks).await.into_iter().collect::<Result<()>>().ok()
    };
    match has_locks {
        false => Locks::None,
        true if is_inherited => Locks::Reclaimed,
        true => reclaim.await.map_or(Locks::Lost, |()| Locks::Reclaimed),
    }
}
