//! Answers `CompressionRequest`.

use dfs_meta::state::rows;
use dfs_proto::msg::compression::{CompressionReply, CompressionRequest};
use dfs_proto::settings::Setting;
use dfs_proto::{NodeId, WireError};

use crate::namenode::Namenode;

pub fn answer(namenode: &Namenode, peer: NodeId, request: CompressionRequest) -> Result<CompressionReply, WireError> {
    namenode.leading()?;
    let CompressionRequest::Report(saving) = request else {
        return Ok(CompressionReply::Total(namenode.term.savings.total()));
    };
    namenode.term.savings.record(peer, saving);
    // Safe mode leaves the datanodes' files as they are.
    let seconds = match super::safe_mode::require_off(namenode) {
        Ok(()) => namenode.read(|view| rows::setting(view, Setting::CompressAfter))?,
        Err(_) => 0,
    };
    Ok(CompressionReply::After { seconds })
}
