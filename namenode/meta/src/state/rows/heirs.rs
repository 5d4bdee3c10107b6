//! The sessions that continue those of crashed workers. `fuse/RESTART.md`.

use dfs_proto::SessionId;
use serde::{Deserialize, Serialize};

use super::row;
use crate::state::view::{Fault, View};

/// The session that gets the unlinked files of the one in the key when that ends. They cannot move earlier, because the
/// replay of its journal can add to them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HeirRow(pub SessionId);

row!(HeirRow in Counters, key(session: SessionId) = [b"heir/", session]);

pub fn heir(view: &dyn View, session: SessionId) -> Result<Option<SessionId>, Fault> {
    Ok(super::get(view, &HeirRow::key(session))?.map(|row| row.0))
}
