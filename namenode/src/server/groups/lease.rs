//! Limits how long a group trusts its copy of the directories above its junctions. `consistency/groups.md`, section 18.12.

use std::time::Duration;

use dfs_meta::machine::scope::dependence::{Access, needs_ancestors};
use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::{ErrorKind, NodeId, WireError};
use tokio::time::Instant;

use crate::namenode::Namenode;

/// It outlasts an election in group 0, and is far below a client's deadline.
const LEASE: Duration = Duration::from_secs(8);

/// Allows for clocks that run at different rates.
const MARGIN: Duration = Duration::from_secs(1);

/// In another group than 0: refuses a request that only an expired copy could allow.
pub fn require(namenode: &Namenode, key: NodeId, access: Access<'_>) -> Result<(), WireError> {
    let group = namenode.group();
    if group.is_first() || namenode.groups.leased.lock().is_some_and(|start| start.elapsed() < LEASE) {
        return Ok(());
    }
    namenode.leading()?;
    if !namenode.read(|view| needs_ancestors(view, key, access))? {
        return Ok(());
    }
    let text = format!("metadata group {group} cannot check this key's access while it has no contact with group 0");
    Err(WireError::new(ErrorKind::Unavailable, text))
}

/// In group 0: the leases that the other groups may hold.
#[derive(Default)]
pub struct Grants {
    term: u64,
    /// No lease of the group began later than this.
    latest: [Option<Instant>; GROUPS_MAX],
    /// The number of changes that each group has missed.
    missed: [u64; GROUPS_MAX],
}

impl Grants {
    /// Precedes the reading of a copy, and returns the argument for `grant`.
    pub fn prepare(&mut self, term: u64, group: GroupId, now: Instant) -> u64 {
        if self.term != term {
            // An earlier leader may have granted leases until now.
            (self.term, self.latest) = (term, [Some(now); GROUPS_MAX]);
        }
        self.missed[group.index()]
    }

    /// Precedes the last page of a copy. Fails if the copy may lack a change that waits only for the earlier leases.
    pub fn grant(&mut self, group: GroupId, prepared: u64, now: Instant) -> Result<(), WireError> {
        if self.missed[group.index()] != prepared {
            return Err(WireError::new(ErrorKind::Unavailable, "permissions have changed during the copy"));
        }
        self.latest[group.index()] = Some(now);
        Ok(())
    }

    /// Records that the group has missed a change, and returns when it no longer trusts an older copy. `term` is `None`
    /// if this namenode has stopped leading.
    pub fn expire(&mut self, term: Option<u64>, group: GroupId, now: Instant) -> Instant {
        self.missed[group.index()] += 1;
        self.latest[group.index()].filter(|_| term == Some(self.term)).unwrap_or(now) + LEASE + MARGIN
    }
}
