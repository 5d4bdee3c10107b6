//! Decides when mounts that change one directory at the same time take turns with its delegation. Does no I/O and reads no
//! clock. See `namenode/CONSISTENCY.md`, section 6.3.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_rpc::Moment;
use tokio::time::Instant;

use crate::rights::delegations::Usage;
use crate::turn::{DIRECTORY_TURN_MAX, TURN, Turn};

/// Passing a directory on takes four commits, and can move a thousand entries.
const LENGTH_PER_REQUEST: u32 = 8;
const LENGTH_MIN: Duration = TURN.saturating_mul(3);

/// A holder that pauses for this long is idle. One change can include a request to the leader or a sync.
const PAUSE: Duration = Duration::from_millis(15);
/// Turns begin when other clients have changed the directory during this many of the client's own changes. Programs that
/// wait for each other gain nothing from turns, and their changes do not overlap.
const OVERLAPS_MIN: u32 = 4;
/// Turns end after this long without a sign of another client.
const ALONE: Duration = Duration::from_secs(2);
/// A turn with fewer changes is slower than leaving them to the leader.
const CHANGES_MIN: u32 = 12;
/// Each such turn adds this much to `Directory::waste`, and each refusal 1.
const SHORT_TURN_WASTE: u32 = 64;
const WASTE_MAX: u32 = 3 * SHORT_TURN_WASTE;
/// How long the client takes no turns after too much waste.
const REST: Duration = Duration::from_secs(8);
const DIRECTORIES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Turns(HashMap<InodeId, Directory>);

struct Directory {
    overlaps: u32,
    /// The last sign of another client.
    contended: Moment,
    /// Since the last useful turn.
    waste: u32,
    /// The client does not ask before this.
    next: Moment,
}

/// The turn that a request has earned, which was sent at `asked`.
pub(super) fn turn_after(asked: Instant, now: Instant) -> Turn {
    Turn::started(now, ((now - asked) * LENGTH_PER_REQUEST).clamp(LENGTH_MIN, DIRECTORY_TURN_MAX), PAUSE)
}

impl Directory {
    fn is_active(&self, now: Moment) -> bool {
        self.overlaps >= OVERLAPS_MIN && now.since(self.contended) < ALONE
    }

    fn wasted(&mut self, waste: u32, now: Moment) {
        (self.waste, self.contended) = (self.waste + waste, now);
        if self.waste >= WASTE_MAX {
            (self.overlaps, self.waste, self.next) = (0, 0, now + REST);
        }
    }
}

impl Turns {
    /// Another client has changed the directory while the leader was deciding a change of this one.
    pub fn overlapped(&mut self, inode: InodeId, now: Moment) {
        // Every path leads through the root.
        if inode == InodeId::ROOT {
            return;
        }
        if self.0.len() >= DIRECTORIES_MAX {
            self.0.clear();
        }
        let new = Directory { overlaps: 0, contended: now, waste: 0, next: now };
        let directory = self.0.entry(inode).or_insert(new);
        let earlier = if now.since(directory.contended) < ALONE { directory.overlaps } else { 0 };
        (directory.overlaps, directory.contended) = (earlier.saturating_add(u32::from(now >= directory.next)), now);
    }

    pub fn end(&mut self, inode: InodeId) {
        self.0.remove(&inode);
    }

    /// Whether to ask for the directory now. `None` unless the client takes turns with it.
    pub fn is_due(&self, inode: InodeId, now: Moment) -> Option<bool> {
        self.0.get(&inode).filter(|directory| directory.is_active(now)).map(|directory| now >= directory.next)
    }

    /// Returns whether the client takes turns with the directory. It then leaves it to the others for as long as it had it,
    /// because they may be clients without delegations.
    pub fn recalled(&mut self, inode: InodeId, usage: Usage, now: Moment) -> bool {
        let Some(directory) = self.0.get_mut(&inode) else { return false };
        let Some(spent) = usage.turn.filter(|_| directory.is_active(now)) else { return false };
        directory.next = now + spent;
        match usage.uses >= CHANGES_MIN {
            true => (directory.waste, directory.contended) = (0, now),
            false => directory.wasted(SHORT_TURN_WASTE, now),
        }
        true
    }

    /// Returns whether the client takes turns with the directory. Another mount has then probably been faster.
    pub fn refused(&mut self, inode: InodeId, now: Moment) -> bool {
        let active = self.0.get_mut(&inode).filter(|directory| directory.is_active(now));
        active.map(|directory| directory.wasted(1, now)).is_some()
    }
}
