//! Who loads the cluster. The counters are cumulative and kept in memory; a reader derives rates from two samples with
//! [`Load::since`].

use std::net::IpAddr;
use std::ops::AddAssign;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::Role;
use crate::ids::{InodeId, NodeId, SessionId};

/// Clients that a namenode keeps counters for. Beyond that it forgets those that have been idle longest.
pub const CLIENTS_MAX: usize = 1024;
/// Top-level directories with counters of their own.
pub const DIRECTORIES_MAX: usize = 256;
/// Datanodes in one [`Activity`].
pub const DATANODES_MAX: usize = 2048;
/// Entries in each list of a [`ReadReport`].
pub const READ_REPORT_MAX: usize = 4096;
/// Bytes of a program version.
pub const VERSION_MAX: usize = 32;

/// Cumulative work.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Load {
    /// On a namenode, queries and mutations; a write-behind batch counts its steps. On a datanode, reads and writes.
    pub operations: u64,
    /// The requests that carried the operations.
    pub requests: u64,
    /// The sum of the latencies of `requests`, measured in the server.
    pub latency_us: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl Load {
    /// One request with one operation.
    pub fn request(latency: Duration) -> Load {
        Load { operations: 1, requests: 1, latency_us: latency.as_micros() as u64, ..Load::default() }
    }

    /// The work since an earlier sample. A counter that went down was reset, so all of it is new.
    pub fn since(self, earlier: Load) -> Load {
        let difference = || {
            Some(Load {
                operations: self.operations.checked_sub(earlier.operations)?,
                requests: self.requests.checked_sub(earlier.requests)?,
                latency_us: self.latency_us.checked_sub(earlier.latency_us)?,
                read_bytes: self.read_bytes.checked_sub(earlier.read_bytes)?,
                written_bytes: self.written_bytes.checked_sub(earlier.written_bytes)?,
            })
        };
        difference().unwrap_or(self)
    }

    /// `None` without requests.
    pub fn mean_latency(&self) -> Option<Duration> {
        self.latency_us.checked_div(self.requests).map(Duration::from_micros)
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, more: Load) {
        self.operations = self.operations.saturating_add(more.operations);
        self.requests = self.requests.saturating_add(more.requests);
        self.latency_us = self.latency_us.saturating_add(more.latency_us);
        self.read_bytes = self.read_bytes.saturating_add(more.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(more.written_bytes);
    }
}

/// What one namenode has counted since its process started. Only the leader serves clients, so the client counters of a
/// follower stand still. Every namenode receives the datanodes' reports.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Activity {
    /// The namenode that answers, and its program version.
    pub from: NodeId,
    pub version: String,
    pub leading: bool,
    /// The time base for rates.
    pub uptime_ms: u64,
    /// All clients together. Bytes are file bytes, counted once and not per replica.
    pub total: Load,
    /// Includes sessions that have ended.
    pub clients: Vec<ClientActivity>,
    /// Empty unless the caller has an administrator's certificate.
    pub directories: Vec<DirectoryActivity>,
    /// By id. A datanode that runs an older program sends no report and is missing.
    pub datanodes: Vec<DatanodeActivity>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClientActivity {
    pub session: SessionId,
    /// The role and the number in its certificate.
    pub role: Role,
    pub certificate: NodeId,
    pub addr: IpAddr,
    /// Chosen by the client: machine, process, mount point.
    pub description: String,
    /// Time since its last operation.
    pub idle_ms: u64,
    pub load: Load,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirectoryActivity {
    /// Identifies the row across samples, also after a rename. 0 for the work that has no known directory.
    pub inode: InodeId,
    /// `/NAME`, or `/` for the root and the files in it. Empty for the work that has no known directory.
    pub path: Vec<u8>,
    pub load: Load,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DatanodeActivity {
    pub node: NodeId,
    /// Time since the report arrived. An idle datanode reports every ten heartbeats.
    pub age_ms: u64,
    pub report: DatanodeReport,
    /// Bytes that clients on the datanode's machine read directly from its chunk files. The datanode does not see these
    /// reads, so they are not in `report.load`.
    pub local_read_bytes: u64,
}

impl DatanodeActivity {
    /// Includes the local reads.
    pub fn load(&self) -> Load {
        let mut load = self.report.load;
        load += Load { read_bytes: self.local_read_bytes, ..Load::default() };
        load
    }
}

/// What a datanode reports besides its heartbeat.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DatanodeReport {
    /// From its configuration; at most `limits::NODE_NAME_MAX` bytes.
    pub name: String,
    /// At most [`VERSION_MAX`] bytes.
    pub version: String,
    /// Since the process started, including repair traffic.
    pub load: Load,
    /// Disk space of the deleted replicas in the volumes' `trash/`. `VolumeStatus::free_bytes` counts it as free.
    pub trash_bytes: u64,
    /// How long a deleted replica stays there.
    pub trash_delay_s: u64,
}

/// The bytes that a client has fetched from datanodes since its last report. The namenodes take no part in a read, and a
/// datanode does not know which file it serves.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ReadReport {
    /// By file. Inode 0 stands for the files that did not fit.
    pub files: Vec<(InodeId, u64)>,
    /// The part that was read directly from chunk files, by datanode.
    pub local: Vec<(NodeId, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::limits::{CONTROL_FRAME_MAX, NAME_MAX, NODE_NAME_MAX};

    #[test]
    fn a_difference_survives_a_counter_reset() {
        let load = |n| Load { operations: n, requests: n, latency_us: 10 * n, read_bytes: n, written_bytes: 0 };
        assert_eq!(load(7).since(load(5)), load(2));
        assert_eq!(load(3).since(load(5)), load(3));
        assert_eq!(load(3).mean_latency(), Some(Duration::from_micros(10)));
        assert_eq!(load(0).mean_latency(), None);
    }

    #[test]
    fn the_largest_activity_fits_one_message() {
        let (load, version) = (Load::default(), "v".repeat(VERSION_MAX));
        let client = ClientActivity {
            session: SessionId(1),
            role: Role::Client,
            certificate: NodeId(1),
            addr: std::net::Ipv6Addr::LOCALHOST.into(),
            description: "d".repeat(255),
            idle_ms: 0,
            load,
        };
        let directory = DirectoryActivity { inode: InodeId(2), path: vec![b'n'; NAME_MAX + 1], load };
        let report = DatanodeReport {
            name: "n".repeat(NODE_NAME_MAX),
            version: version.clone(),
            load,
            trash_bytes: 0,
            trash_delay_s: 0,
        };
        let activity = Activity {
            from: NodeId(1),
            version,
            leading: true,
            uptime_ms: 0,
            total: load,
            clients: vec![client; CLIENTS_MAX],
            directories: vec![directory; DIRECTORIES_MAX + 3],
            datanodes: vec![
                DatanodeActivity { node: NodeId(1), age_ms: 0, report, local_read_bytes: 0 };
                DATANODES_MAX
            ],
        };
        assert!(codec::encode(&activity).unwrap().len() < CONTROL_FRAME_MAX - 1024);
    }
}
