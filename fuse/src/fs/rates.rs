//! What each call from the kernel counts against a rate limit, and where it waits.
//!
//! A call waits before its deadline starts, and before it has a token or a place among the running operations. The kernel
//! may hold a directory's lock for it, however. Such calls run on credit, and the program waits when it next opens or
//! closes a file.

use dfs_client::api::rates::{Wait, Work};

use super::Fs;
use super::admission::Class;
use super::handles::HandleId;

#[derive(Clone, Copy)]
pub enum Charge {
    Operation(Wait),
    Read {
        handle: HandleId,
        offset: u64,
        len: u32,
    },
    Write {
        handle: HandleId,
        len: usize,
        is_mapped: bool,
    },
    /// Waits for all work that the user has done on credit, and for this many operations.
    Settle(u64),
    Free,
}

impl Charge {
    /// The adapter itself sets the charge of reads and writes.
    pub fn of(call: &str) -> Charge {
        match call {
            // A wait would keep a file or a lock from other programs. The kernel itself sends `getxattr` before writes.
            "release" | "releasedir" | "setlk" | "getxattr" => Charge::Free,
            "flush" => Charge::Settle(0),
            "fsync" => Charge::Settle(1),
            "open" | "opendir" | "statfs" | "getlk" => Charge::Operation(Wait::Fully),
            _ => Charge::Operation(Wait::Briefly),
        }
    }
}

impl Fs {
    /// Waits for the limits, and returns the queue for the call. Bytes count for the user who opened the file.
    pub async fn charge(&self, uid: u32, charge: Charge) -> Class {
        let pay = |uid, work, wait| self.dfs.charge(uid, work, wait);
        match charge {
            Charge::Operation(wait) => pay(uid, Work::Operations(1), wait).await,
            Charge::Settle(operations) => {
                pay(uid, Work::Operations(operations), Wait::Fully).await;
                pay(uid, Work::Write(0), Wait::Fully).await;
            }
            Charge::Read { handle, offset, len } => {
                let (uid, size) = self.handles.file(handle).map_or((uid, 0), |open| (open.uid(), open.size_bytes()));
                pay(uid, Work::Read(size.saturating_sub(offset).min(len.into())), Wait::Fully).await;
                return Class::Data(uid);
            }
            Charge::Write { handle, len, is_mapped } => {
                let uid = self.handles.file(handle).map_or(uid, |open| open.uid());
                pay(uid, Work::Write(len as u64), if is_mapped { Wait::Never } else { Wait::Fully }).await;
                return if is_mapped { Class::WriteBack } else { Class::Data(uid) };
            }
            Charge::Free => {}
        }
        Class::Metadata(uid)
    }
}
