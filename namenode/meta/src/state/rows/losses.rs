//! The mounts that have lost changes, or may have.

use std::collections::BTreeMap;

use dfs_proto::{NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{collect_rows, row};
use crate::state::view::{Fault, View};

const PREFIX: &[u8] = b"loss/";

/// It outlasts its session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LossRow {
    pub holder: NodeId,
    pub description: String,
    /// The session has ended with pending changes, and the mount has neither stored them nor reported their loss.
    pub is_unsettled: bool,
    /// The fields of the mount's reports, if its first one named this session.
    pub mount: Option<u64>,
    pub lost: u64,
    pub acknowledged: u64,
}

row!(LossRow in Counters, key(session: SessionId) = [PREFIX, session]);

impl LossRow {
    pub fn warns(&self) -> bool {
        self.is_unsettled || self.lost > self.acknowledged
    }
}

pub fn losses(view: &dyn View) -> Result<BTreeMap<SessionId, LossRow>, Fault> {
    collect_rows(view, PREFIX, usize::MAX, |session, row| (SessionId(session), row))
}
