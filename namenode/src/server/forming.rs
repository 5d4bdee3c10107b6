//! Tells a datanode which forming of the cluster this is. `CONSISTENCY.md`, section 11.7.

use dfs_meta::state::rows::forming::forming;
use dfs_proto::msg::added::AddedReply;
use dfs_proto::{ErrorKind, WireError};

use crate::namenode::Namenode;

pub fn answer(namenode: &Namenode) -> Result<AddedReply, WireError> {
    let unformed = || WireError::new(ErrorKind::NotFound, "the cluster has not been formed");
    namenode.read(forming)?.map(AddedReply::Forming).ok_or_else(unformed)
}
