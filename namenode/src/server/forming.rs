//! Tells a datanode which forming of the cluster this is. `CONSISTENCY.md`, section 11.7.

use dfs_meta::state::rows::forming::forming;
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::{ErrorKind, WireError};

use crate::namenode::Namenode;

pub fn answer(namenode: &Namenode) -> Result<ServiceReply, WireError> {
    let unformed = || WireError::new(ErrorKind::NotFound, "the cluster has not been formed");
    namenode.read(forming)?.map(ServiceReply::Forming).ok_or_else(unformed)
}
