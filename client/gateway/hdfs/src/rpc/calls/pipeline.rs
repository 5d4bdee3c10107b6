//! The calls that set up and recover a writer's pipeline.
//!
//! Only the first location of a pipeline receives data. When it fails, the client drops it and continues on the next one,
//! which finds all acknowledged data in the cluster. The client gives up when no location is left.

use std::collections::VecDeque;

use dfs_client::InodeId;
use parking_lot::Mutex;

use super::{Call, PACKET_BYTES, Reply, check_stored, empty, wrapped};
use crate::config::Endpoint;
use crate::exception::Class;
use crate::fs::{Span, write_hosts};
use crate::messages as m;
use crate::rpc::convert;
use crate::token::Claims;

/// A pipeline is also as long as the file's replication, because HBase abandons a log whose pipeline is shorter.
const LOCATIONS_MIN: usize = 3;
/// Above the highest replication.
const LOCATIONS_MAX: usize = 16;
/// The limit for one stream. Without it, the client would try new locations forever if every gateway refused its block.
const FAILURES_MAX: usize = 256;
/// Exceeds the number of files that can be created between a file's creation and its first `addBlock`.
const FAN_OUT_FILES_MAX: usize = 1024;
/// A small limit is enough, because a client asks within milliseconds of its failure. If its entry has been evicted, it
/// only fails once more.
const OUT_OF_SPACE_MAX: usize = 1024;

#[derive(Default)]
pub struct Pipelines {
    /// Recent files whose writer may send its block to every location itself.
    fan_out: Mutex<VecDeque<InodeId>>,
    /// The lease epochs of the recent streams that the data port ended because the cluster was full.
    out_of_space: Mutex<VecDeque<u64>>,
}

impl Pipelines {
    pub fn record_out_of_space(&self, epoch: u64) {
        let mut epochs = self.out_of_space.lock();
        epochs.push_front(epoch);
        epochs.truncate(OUT_OF_SPACE_MAX);
    }

    /// HBase's asynchronous log writes to all locations and fails if any does, so it gets only one. Its calls differ from
    /// those of Hadoop 3's stream only by lacking the unmasked permissions.
    pub fn record_created(&self, request: &m::Create, inode: InodeId) {
        if request.unmasked.is_none() {
            let mut files = self.fan_out.lock();
            files.push_front(inode);
            files.truncate(FAN_OUT_FILES_MAX);
        }
    }
}

impl Call<'_> {
    /// A new block begins at the end of the file, so the call can be repeated.
    pub(super) async fn add_block(&self) -> Reply {
        let request: m::AddBlock = self.argument()?;
        let inode = self.fs.written_file(self.caller, &request.path, request.file_id).await?;
        let (file, epoch) = self.fs.held(self.writer(&request.client), inode).await?;
        check_stored(&file, request.previous.as_ref())?;
        let may_fan_out = file.size_bytes == 0 && self.shared.rpc.pipelines.fan_out.lock().contains(&inode);
        let len = if may_fan_out { 1 } else { LOCATIONS_MIN.max(file.replication.into()) };
        // A client excludes a gateway for minutes after one failure. Of those, this one is known to be running.
        let suspicion = |gateway: &Endpoint| match request.excluded.iter().any(|node| node.id.is(gateway)) {
            true => 1 + usize::from(*gateway != self.peer.gateway),
            false => 0,
        };
        let hosts = write_hosts(self.peer, &self.fs.config.peers, inode.0, len, suspicion);
        self.writable(inode, epoch, Span { offset: file.size_bytes, len: 0, hosts }, 0).await
    }

    /// The client adopts the whole reply as its pipeline, so the gateway chooses every location again.
    pub(super) async fn add_datanode(&self) -> Reply {
        let m::AddDatanode { block, existing, failed, added, client } = self.argument()?;
        let len = existing.len() + added as usize;
        if len > LOCATIONS_MAX {
            return Err(Class::IllegalArgument.with(format!("a pipeline has at most {LOCATIONS_MAX} locations")));
        }
        if failed.len() > FAILURES_MAX {
            return Err(Class::Io.with(format!("the stream has failed more than {FAILURES_MAX} times")));
        }
        let inode = convert::inode_of(&block)?;
        let (_, epoch) = self.fs.held(self.writer(&client), inode).await?;
        // The list is in the order of the failures, and the earliest gateway is the most likely to have returned.
        let suspicion = |gateway: &Endpoint| failed.iter().rposition(|node| node.id.is(gateway)).map_or(0, |at| at + 1);
        let hosts = write_hosts(self.peer, &self.fs.config.peers, inode.0, len, suspicion);
        let unused = existing.iter().chain(&failed).map(|node| node.id.alias()).max().unwrap_or(0) + 1;
        self.writable(inode, epoch, Span { offset: block.id, len: block.len, hosts }, unused).await
    }

    /// Gives a token for the current epoch. The Go client calls this after every block, so the data port does the fencing.
    pub(super) async fn update_block(&self) -> Reply {
        let m::UpdateBlock { block, client } = self.argument()?;
        let inode = convert::inode_of(&block)?;
        let (file, epoch) = self.fs.held(self.writer(&client), inode).await?;
        check_stored(&file, Some(&block))?;
        self.writable(inode, epoch, Span { offset: block.id, len: block.len, hosts: Vec::new() }, 0).await
    }

    /// Ends a recovery. An acknowledgement cannot carry the cause of a failure, so a writer learns here of a full quota
    /// or cluster.
    pub(super) async fn update_pipeline(&self) -> Reply {
        let request: m::UpdatePipeline = self.argument()?;
        let (writer, inode) = (self.writer(&request.client), convert::inode_of(&request.block)?);
        let (_, epoch) = self.fs.held(writer, inode).await?;
        // A data port advances the lease only for a client that continues its block.
        if epoch <= request.new_block.generation {
            return empty();
        }
        let is_full = self.shared.rpc.pipelines.out_of_space.lock().contains(&request.new_block.generation);
        let cause = match self.fs.quota_left_bytes(inode).await?.filter(|left| *left < u64::from(PACKET_BYTES)) {
            Some(left) => Class::SpaceQuota.with(format!("disk quota exceeded: {left} bytes are left")),
            None if is_full => Class::NoSpace.with("the cluster is full; see `dfs status`"),
            None => return empty(),
        };
        // The client does not close the file after an exception from this call.
        self.fs.complete(writer, inode).await?;
        Err(cause)
    }

    async fn writable(&self, inode: InodeId, epoch: u64, span: Span, first_alias: u64) -> Reply {
        let claims = Claims { epoch: Some(epoch), ..Claims::new(self.caller, inode) };
        let mut block = convert::block(inode, epoch, span, self.shared.block_token(claims).await?);
        for (node, alias) in block.locations.iter_mut().zip(first_alias..) {
            node.id.set_alias(alias);
        }
        wrapped([block])
    }
}
