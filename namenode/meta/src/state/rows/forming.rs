//! Which forming of the cluster the rows belong to. `CONSISTENCY.md`, section 11.7.

use dfs_proto::InodeId;
use dfs_proto::msg::node::Forming;
use serde::{Deserialize, Serialize};

use super::{get, inode, row, rules};
use crate::state::view::{Fault, View};

/// Exists if rules 7 were in force before the first chunk was allocated. Every volume has then recorded the forming
/// before it got a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FormedRow;

row!(FormedRow in Counters, key() = [b"formed"]);

/// `None` until the first leader after genesis has set the rules, which decides whether there is a [`FormedRow`].
pub fn forming(view: &dyn View) -> Result<Option<Forming>, Fault> {
    let (is_upgraded, rules) = (get(view, &FormedRow::key())?.is_none(), rules(view)?);
    let root = inode(view, InodeId::ROOT)?.filter(|_| rules > 0);
    Ok(root.map(|root| Forming { at: root.crtime, is_upgraded, is_finalized: rules >= 7 }))
}
