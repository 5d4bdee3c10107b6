//! One line of the audit log.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use dfs_proto::{InodeId, NodeId, PeerIdentity, SessionId, Timestamp};
use dfs_rpc::Connection;
use serde::Serialize;

use crate::raft::machine_time;

/// The last second that RFC 3339 can express.
const TIME_MAX_S: i64 = 253_402_300_799;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Done,
    Refused,
    /// The leader lost its majority or timed out. The change may still have been made.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Record {
    pub time: Timestamp,
    pub peer: PeerIdentity,
    pub address: IpAddr,
    pub session: Option<SessionId>,
    pub uid: Option<u32>,
    pub action: &'static str,
    pub path: Option<Vec<u8>>,
    pub to: Option<Vec<u8>>,
    pub inode: Option<InodeId>,
    /// The text of an administrative request, or a session's description.
    pub detail: Option<String>,
    pub outcome: Outcome,
    pub error: Option<String>,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    result: Outcome,
    action: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    inode: Option<InodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    inode_str: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<u32>,
    key: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_name: Option<&'a str>,
    role: &'a str,
    address: IpAddr,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<SessionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session_str: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl Record {
    /// A record for a request on this connection that has just succeeded.
    pub fn new(connection: &Connection, action: &'static str) -> Record {
        Record::of(connection.peer(), connection.peer_ip(), action)
    }

    pub fn refusal(connection: &Connection, action: &'static str, error: &str) -> Record {
        Record { outcome: Outcome::Refused, error: Some(error.to_owned()), ..Record::new(connection, action) }
    }

    fn of(peer: PeerIdentity, address: IpAddr, action: &'static str) -> Record {
        Record {
            time: machine_time(),
            peer,
            address,
            session: None,
            uid: None,
            action,
            path: None,
            to: None,
            inode: None,
            detail: None,
            outcome: Outcome::Done,
            error: None,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let paths: usize = self.path.iter().chain(&self.to).map(Vec::capacity).sum();
        size_of::<Record>() + paths + self.detail.iter().chain(&self.error).map(String::len).sum::<usize>()
    }

    pub(super) fn write(&self, text: &mut Vec<u8>, key_name: Option<&str>) {
        let (path, to) = (self.path.as_deref(), self.to.as_deref());
        let line = Line {
            time: rfc3339(self.time),
            result: self.outcome,
            action: self.action,
            path: path.map(String::from_utf8_lossy),
            path_hex: path.and_then(hex_unless_utf8),
            to: to.map(String::from_utf8_lossy),
            to_hex: to.and_then(hex_unless_utf8),
            inode: self.inode,
            inode_str: self.inode.map(|inode| inode.to_string()),
            uid: self.uid,
            key: self.peer.id,
            key_name,
            role: self.peer.role.as_str(),
            address: self.address,
            session: self.session,
            session_str: self.session.map(|session| session.to_string()),
            detail: self.detail.as_deref(),
            error: self.error.as_deref(),
        };
        serde_json::to_writer(&mut *text, &line).expect("a line has only strings and numbers");
        text.push(b'\n');
    }
}

pub(super) fn write_dropped(text: &mut Vec<u8>, records: u64) {
    let line = serde_json::json!({"time": rfc3339(machine_time()), "action": "dropped", "records": records});
    text.extend_from_slice(format!("{line}\n").as_bytes());
}

fn rfc3339(time: Timestamp) -> String {
    let since = Duration::new(time.secs.clamp(0, TIME_MAX_S) as u64, time.nanos);
    humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string()
}

fn hex_unless_utf8(path: &[u8]) -> Option<String> {
    std::str::from_utf8(path).is_err().then(|| path.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use dfs_proto::{ClusterId, Role};

    use super::*;

    pub fn sample() -> Record {
        let peer = PeerIdentity { cluster: ClusterId([0; 16]), role: Role::Client, id: NodeId(7) };
        Record::of(peer, IpAddr::from([10, 0, 0, 9]), "unlink")
    }

    #[test]
    fn a_line_has_its_ids_as_strings_too() {
        let (mut text, id) = (Vec::new(), (1 << 56) + 1);
        Record { session: Some(SessionId(id)), inode: Some(InodeId(id)), ..sample() }.write(&mut text, None);
        let line: serde_json::Value = serde_json::from_slice(&text).unwrap();
        assert_eq!([&line["session_str"], &line["inode_str"]], ["72057594037927937"; 2]);
    }

    #[test]
    fn a_file_name_cannot_forge_a_line_and_loses_no_byte() {
        let mut text = Vec::new();
        Record { path: Some(b"/a\n\"\xff".to_vec()), uid: Some(5), ..sample() }.write(&mut text, Some("laptop"));
        assert_eq!(text.iter().filter(|byte| **byte == b'\n').count(), 1);
        let line: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let fields = ["result", "path", "path_hex", "key_name", "address"].map(|field| line[field].as_str().unwrap());
        assert_eq!(fields, ["done", "/a\n\"\u{fffd}", "2f610a22ff", "laptop", "10.0.0.9"]);
    }
}
