//! The changes that a gateway makes for Hadoop's clients. `namenode/CONSISTENCY.md`, section 2.1.

use serde::{Deserialize, Serialize};

use crate::msg::gateway::LeaseChange;
use crate::msg::meta::Op;

/// One attempt at a call that its client may repeat on any gateway.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CallAttempt {
    /// The same for all attempts.
    pub id: [u8; 16],
    /// 0 for the first attempt.
    pub number: u32,
}

/// Marks a mutation that a gateway makes for a Hadoop client.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub struct ForHadoop {
    /// The namenodes record a successful reply under this call.
    pub call: Option<CallAttempt>,
}

/// The part that an operation has in a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// A retry of the call can make the change again.
    Repeatable,
    /// A retry needs the reply.
    Recorded,
}

impl Part {
    /// `None` for an operation that cannot be sent with [`ForHadoop`].
    pub fn of(op: &Op) -> Option<Part> {
        match op {
            Op::MakeMasked { .. } | Op::SetAttr { grant: None, .. } => Some(Part::Repeatable),
            Op::MakeLeased { .. }
            | Op::Lease { change: LeaseChange::Acquire { .. } | LeaseChange::Release { .. }, .. }
            | Op::Rename { .. }
            | Op::Unlink { .. }
            | Op::UnlinkIf { .. }
            | Op::Rmdir { .. }
            | Op::RemoveTree { .. }
            | Op::Concat { .. }
            | Op::SetXattr { .. }
            | Op::RemoveXattr { .. } => Some(Part::Recorded),
            _ => None,
        }
    }
}
