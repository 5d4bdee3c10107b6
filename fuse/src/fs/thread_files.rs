//! Keeps the `/proc` files of recent callers open, because opening one costs more than reading it.
//!
//! No contents are cached: the kernel generates them for each read at offset 0. A descriptor belongs to a thread and not to
//! its ID, so a read fails once the thread is gone, even if another thread has the ID by then.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

/// The most descriptors that stay open for one file name.
const SLOTS: usize = 32;

/// Enough for the status of a thread with some hundred groups.
const READ_BYTES: usize = 4096;

pub(super) static STATUS: ThreadFiles = ThreadFiles::new("status");
pub(super) static SYSTEM_CALL: ThreadFiles = ThreadFiles::new("syscall");

/// The files of one name in the threads' `/proc` directories.
pub(super) struct ThreadFiles {
    name: &'static str,
    slots: [Mutex<Option<(u32, File)>>; SLOTS],
}

impl ThreadFiles {
    const fn new(name: &'static str) -> ThreadFiles {
        ThreadFiles { name, slots: [const { Mutex::new(None) }; SLOTS] }
    }

    /// The current contents of the thread's file.
    pub(super) fn read(&self, thread: u32) -> io::Result<String> {
        self.read_or_open(thread, || File::open(format!("/proc/{thread}/{}", self.name)))
    }

    fn read_or_open(&self, thread: u32, open: impl FnOnce() -> io::Result<File>) -> io::Result<String> {
        let slot = &self.slots[thread as usize % SLOTS];
        // A read can block, so the file leaves its slot meanwhile.
        let kept = slot.lock().take().filter(|(owner, _)| *owner == thread);
        let (text, file) = match kept.and_then(|(_, file)| Some((read_short(&file).ok().flatten()?, file))) {
            Some(found) => found,
            None => {
                let file = open()?;
                let Some(text) = read_short(&file)? else { return read_long(file) };
                (text, file)
            }
        };
        *slot.lock() = Some((thread, file));
        Ok(text)
    }
}

/// Reads a file in one call, or returns `None` if it is too long for that. A thread's name need not be UTF-8.
fn read_short(file: &File) -> io::Result<Option<String>> {
    let mut bytes = [0; READ_BYTES];
    let len = file.read_at(&mut bytes, 0)?;
    Ok((len < READ_BYTES).then(|| String::from_utf8_lossy(&bytes[..len]).into_owned()))
}

fn read_long(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(2 * READ_BYTES);
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, Write};
    use std::process::Command;

    use super::*;

    fn containing(text: &str) -> io::Result<File> {
        let mut file = tempfile::tempfile()?;
        file.write_all(text.as_bytes())?;
        file.rewind()?;
        Ok(file)
    }

    #[test]
    fn a_file_is_opened_once_and_shows_each_change() {
        let read = || {
            let (files, thread) = (ThreadFiles::new("status"), rustix::thread::gettid().as_raw_pid().unsigned_abs());
            files.read(thread).unwrap();
            for name in [c"first", c"second"] {
                rustix::thread::set_name(name).unwrap();
                let status = files.read_or_open(thread, || Err(io::Error::other("opened again"))).unwrap();
                assert_eq!(status.lines().next().unwrap(), format!("Name:\t{}", name.to_str().unwrap()));
            }
        };
        std::thread::spawn(read).join().unwrap();
    }

    #[test]
    fn a_reused_thread_id_gets_a_new_file() {
        let files = ThreadFiles::new("status");
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let before = files.read(child.id());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(before.unwrap().contains("\nGroups:"));
        assert_eq!(files.read_or_open(child.id(), || containing("new")).unwrap(), "new");
    }

    #[test]
    fn threads_that_share_a_slot_read_their_own_files() {
        let files = ThreadFiles::new("status");
        for (thread, text) in [(1, "one"), (1 + SLOTS as u32, "other"), (1, "one")] {
            assert_eq!(files.read_or_open(thread, || containing(text)).unwrap(), text);
        }
    }

    #[test]
    fn a_long_file_is_read_to_its_end() {
        let (files, text) = (ThreadFiles::new("status"), "9 ".repeat(READ_BYTES));
        assert_eq!(files.read_or_open(1, || containing(&text)).unwrap(), text);
    }
}
