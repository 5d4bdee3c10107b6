//! Everything that crosses a process boundary: identifiers, messages, limits, checksums and the codec.
//!
//! This crate does no I/O, reads no clock and uses no randomness. `proto/PROTOCOL.md` specifies the messages and gives
//! the reasons for them.

// The code of `#[tagged]` names this crate.
extern crate self as dfs_proto;

pub mod attr;
pub mod capability;
pub mod chunk;
pub mod class;
pub mod codec;
pub mod compat;
pub mod content_hash;
pub mod erasure;
pub mod error;
pub mod frame_slice;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod identity;
pub mod ids;
mod instances;
pub mod journal_record;
pub mod limits;
pub mod msg;
pub mod name;
pub mod placement;
pub mod ranges;
pub mod refusals;
pub mod release;
pub mod repair_limit;
pub mod settings;
pub mod stuck;
pub mod tags;
pub mod trash;
pub mod version;
pub mod xattr;

pub use attr::{Attr, Caller, FileKind, SetAttr, SetTime, Timestamp};
pub use capability::{Access, Capability, CapabilityKey, Grant, Refusal};
pub use chunk::{Extent, FrameHeader, frame_digest};
pub use error::{ErrorKind, WireError};
pub use identity::{PeerIdentity, Plane, Role};
pub use ids::{ChunkId, ClusterId, Epoch, InodeId, NodeId, RequestId, SessionId, SnapshotId};
pub use journal_record::{FoundRecord, JournalRecord};
pub use name::Name;
pub use xattr::{XattrKinds, XattrMode, XattrName, XattrValue};
