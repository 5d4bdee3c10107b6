//! The cluster settings that limit repair and balancing.
//!
//! Each has a highest value, and the value 0 lets the leader choose.

use serde::{Deserialize, Serialize};

/// A limit of repair. The value 0, written `auto`, lets the leader choose.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RepairLimit {
    /// Copies that a datanode receives at a time, and copies that it serves.
    Copies,
    /// Copies for balancing that a datanode receives or serves at a time.
    Moves,
    /// Replicas that the leader drops in one pass.
    Drops,
    /// Seconds from a datanode's clean shutdown until its replicas are copied elsewhere.
    GraceSeconds,
}

impl RepairLimit {
    pub(crate) fn key(self) -> &'static str {
        match self {
            RepairLimit::Copies => "repair-copies",
            RepairLimit::Moves => "balance-moves",
            RepairLimit::Drops => "repair-drops",
            RepairLimit::GraceSeconds => "repair-grace-seconds",
        }
    }

    /// The highest value. A datanode runs at most 16 copies at a time, and drops must leave room in the leader's queue
    /// of proposals.
    pub fn max(self) -> u64 {
        match self {
            RepairLimit::Copies | RepairLimit::Moves => 16,
            RepairLimit::Drops => 4096,
            RepairLimit::GraceSeconds => 86_400,
        }
    }

    pub(crate) fn parse(self, text: &str) -> Result<u64, String> {
        let number = text.parse().ok().filter(|value| (1..=self.max()).contains(value));
        let value = if text == "auto" { Some(0) } else { number };
        value.ok_or_else(|| format!("{} must be `auto` or a number from 1 to {}", self.key(), self.max()))
    }

    pub(crate) fn format(value: u64) -> String {
        if value == 0 { "auto".to_owned() } else { value.to_string() }
    }
}
