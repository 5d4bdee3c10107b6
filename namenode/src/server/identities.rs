//! Refuses the heartbeats of a second process with a datanode's identity. `CONSISTENCY.md`, section 11.8.

use std::net::{IpAddr, SocketAddr};

use dfs_meta::state::rows;
use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::duplicates::Duplicate;
use dfs_proto::msg::node::Heartbeat;
use dfs_proto::{ErrorKind, NodeId, Plane, Role, WireError};
use dfs_rpc::Target;
use dfs_rpc::duplicates::{PATIENCE, ask_at};
use tokio::time::Instant;

use crate::leader::{Admission, Claimant};
use crate::namenode::Namenode;

pub async fn admit(namenode: &Namenode, node: NodeId, source: IpAddr, heartbeat: &Heartbeat) -> Result<(), WireError> {
    let claimant = Claimant { boot: heartbeat.boot, advertised: heartbeat.addr, source, is_leaving: heartbeat.leaving };
    let is_leader = namenode.leading().is_ok();
    let registered = namenode.read(|view| rows::datanode(view, node))?.map(|row| row.addr);
    let Some(addr) = namenode.identities.arrive(node, claimant, registered, is_leader, Instant::now()) else {
        return Ok(());
    };
    let target = Target { plane: Plane::Data, role: Role::Datanode, node, addr };
    let request = DataRequest::Boot;
    let response = Box::pin(ask_at(namenode.groups.pool.endpoint(), target, &request, PATIENCE)).await;
    let patience = namenode.process.config.timers.patience().suspect;
    // A copy may still advertise the address of its original.
    let refused = if heartbeat.addr == addr { SocketAddr::new(source, addr.port()) } else { heartbeat.addr };
    match namenode.identities.decide(node, claimant, (addr, response), patience, Instant::now()) {
        Admission::Admitted => return Ok(()),
        // Only one namenode makes the final decision, so that the two processes are never both told to exit.
        Admission::Refused if namenode.group().is_first() => {
            let duplicate = Duplicate { role: Role::Datanode, node, running: addr, refused };
            namenode.consensus.claims().refusals.note(duplicate);
            if is_leader {
                namenode.read_barrier().await?;
                return Err(duplicate.refusal());
            }
        }
        Admission::Refused | Admission::Undecided => {}
    }
    let text = format!("datanode {node} may still run at {addr}, so the process at {refused} must wait");
    Err(WireError::new(ErrorKind::Unavailable, text))
}
