//! Lets a client close the session of a killed process on the same machine.
//!
//! That session would last until its lease expires, and other clients would wait for its locks and delegations. Each
//! client therefore keeps a locked file named after its session. The kernel releases the lock however the
//! process ends. A later client that finds an unlocked file closes that session. The lock is shared, so that both
//! processes of a hand-over can hold it.
//!
//! A copy of the file, as on a cloned machine, is unlocked while the session lives. The content tells it from the original.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dfs_proto::{PeerIdentity, SessionId};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tracing::debug;

use crate::recorder::{Fact, Recorded, Recorder};

#[derive(Default)]
pub(crate) struct SessionFiles {
    folder: Option<PathBuf>,
    /// The prefix of the file names. It identifies the certificate, because only the certificate that opened a session
    /// may close it.
    whose: String,
    own: Mutex<Option<SessionFile>>,
    pub recorder: Recorder,
    last: Mutex<Option<(SessionId, Option<Recorded>)>>,
}

/// A session file that this process has locked. Dropping this value removes the file.
pub(crate) struct SessionFile {
    pub session: SessionId,
    path: PathBuf,
    _locked: File,
}

impl SessionFiles {
    pub fn new(folder: Option<PathBuf>, me: &PeerIdentity) -> SessionFiles {
        SessionFiles { folder, whose: format!("{}-{}-", me.cluster, me.id.0), ..SessionFiles::default() }
    }

    /// Records that this is now the only session of this process.
    pub fn keep(&self, session: SessionId) {
        self.record(session);
        let Some(folder) = &self.folder else { return };
        match SessionFile::make(folder, &self.whose, session) {
            Ok(file) => *self.own.lock() = Some(file),
            Err(error) => debug!(folder = %folder.display(), %error, "failed to create the session file"),
        }
    }

    pub fn record(&self, session: SessionId) {
        *self.last.lock() = Some((session, self.recorder.record(Fact::Session(session))));
    }

    /// The newest session of this process, even if it has ended.
    pub fn last(&self) -> Option<SessionId> {
        self.last.lock().as_ref().map(|(session, _)| *session)
    }

    /// Also locks the file of a session that this process is about to adopt, if there is such a file.
    pub fn share(&self, session: SessionId) {
        if let Some(file) = self.lock_shared(session) {
            *self.own.lock() = Some(file);
        }
    }

    pub fn lock_shared(&self, session: SessionId) -> Option<SessionFile> {
        let path = self.folder.as_ref()?.join(format!("{}{}", self.whose, session.0));
        let file = File::open(&path).ok().filter(|file| file.try_lock_shared().is_ok())?;
        Some(SessionFile { session, path, _locked: file })
    }

    /// Records that this process has no session.
    pub fn clear(&self) {
        *self.own.lock() = None;
    }

    /// Sessions of processes that have ended without closing them.
    pub fn left(&self, is_wanted: impl Fn(SessionId) -> bool) -> Vec<SessionFile> {
        let Some(entries) = self.folder.as_ref().and_then(|folder| fs::read_dir(folder).ok()) else {
            return Vec::new();
        };
        entries.flatten().filter_map(|entry| self.left_in(&entry.path(), &is_wanted)).collect()
    }

    fn left_in(&self, path: &Path, is_wanted: impl Fn(SessionId) -> bool) -> Option<SessionFile> {
        let session = path
            .file_name()?
            .to_str()?
            .strip_prefix(&self.whose)?
            .parse()
            .ok()
            .filter(|id| is_wanted(SessionId(*id)))?;
        let file = File::open(path).ok()?;
        // This fails while the file's process lives.
        file.try_lock().ok()?;
        // The file is empty if version 0.4.0 made it, or if the disk was full.
        let recorded = io::read_to_string((&file).take(ORIGIN_MAX)).ok()?;
        let is_original = recorded.is_empty() || recorded == origin(&file).ok()?;
        let left = SessionFile { session: SessionId(session), path: path.to_owned(), _locked: file };
        is_original.then_some(left)
    }
}

/// Longer than any result of `origin`.
const ORIGIN_MAX: u64 = 128;

/// The file's inode number and the kernel's boot ID.
fn origin(file: &File) -> io::Result<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Ok(format!("{} {boot}", file.metadata()?.ino()))
}

impl SessionFile {
    /// Creates the file. It gets its name only after it is locked, or another client would take it for abandoned.
    fn make(folder: &Path, whose: &str, session: SessionId) -> io::Result<SessionFile> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?);
        file.try_lock_shared()?;
        let _ = (&file).write_all(origin(&file)?.as_bytes());
        let path = folder.join(format!("{whose}{}", session.0));
        let nameless = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::linkat(CWD, nameless, CWD, &path, AtFlags::SYMLINK_FOLLOW)?;
        Ok(SessionFile { session, path, _locked: file })
    }
}

impl Drop for SessionFile {
    fn drop(&mut self) {
        // If the file stays, a later client closes an already closed session, which is harmless.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{ClusterId, NodeId, Role};

    use super::*;

    fn client(folder: &Path, id: u64) -> SessionFiles {
        let me = PeerIdentity { cluster: ClusterId([7; 16]), role: Role::Client, id: NodeId(id) };
        SessionFiles::new(Some(folder.to_owned()), &me)
    }

    fn left(files: &SessionFiles) -> Vec<u64> {
        files.left(|_| true).iter().map(|file| file.session.0).collect()
    }

    #[test]
    fn a_copied_file_does_not_end_the_session_of_the_original() {
        let [here, there] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let original = client(here.path(), 1);
        original.keep(SessionId(5));
        let file = fs::read_dir(here.path()).unwrap().next().unwrap().unwrap();
        fs::copy(file.path(), there.path().join(file.file_name())).unwrap();
        assert!(left(&client(there.path(), 1)).is_empty());
    }

    #[test]
    fn a_session_that_is_handed_over_is_never_left() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new, other] = [1; 3].map(|id| client(folder.path(), id));
        old.keep(SessionId(5));
        new.share(SessionId(5));
        old.own.lock().as_ref().unwrap()._locked.unlock().unwrap();
        assert!(left(&other).is_empty());
    }

    #[test]
    fn only_a_file_that_no_process_holds_says_that_a_session_was_left() {
        let folder = tempfile::tempdir().unwrap();
        let (first, second, other) = (client(folder.path(), 1), client(folder.path(), 1), client(folder.path(), 11));
        first.keep(SessionId(5));
        first.keep(SessionId(6));
        assert!(left(&second).is_empty());
        // Simulate a killed process: the lock is released, and the file stays.
        let killed = first.own.lock().take().unwrap();
        killed._locked.unlock().unwrap();
        assert!(left(&other).is_empty(), "another certificate may not close it");
        assert_eq!(left(&second), [6]);
        assert!(left(&second).is_empty(), "it was found once");
        second.keep(SessionId(7));
        second.clear();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
