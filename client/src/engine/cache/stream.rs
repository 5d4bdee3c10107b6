//! The invalidation stream, on which the leader invalidates the cache and recalls delegations.

use std::borrow::Borrow;
use std::sync::{Arc, Weak};

use dfs_proto::msg::caching::{InvalidateInodes, Invalidation, InvalidationAck};
use dfs_proto::msg::calls::{Call, OpenCacheStream};
use dfs_proto::msg::clients::Inquiry;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{SessionId, WireError};
use dfs_rpc::{Connection, RecvStream, RpcError, SendStream};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{CacheStream, MetadataCache, PAUSE};
use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::within;
use crate::engine::client::Client;
use crate::engine::{eviction, locks, rights};

pub(super) async fn keep_stream_open(
    client: Weak<Client>,
    group: Arc<Group>,
    cache: Arc<MetadataCache>,
    stopped: CancellationToken,
) {
    loop {
        tokio::select! {
            () = stopped.cancelled() => return,
            () = cache.wanted.notified() => {}
        }
        // Holding the client while the stream lives would keep it from being dropped.
        let session = match client.upgrade() {
            Some(client) => client.sessions.current(),
            None => return,
        };
        if let Some(session) = session {
            let ended = tokio::select! {
                () = stopped.cancelled() => return,
                ended = follow_stream(&client, &group, &cache, session.id()) => ended,
            };
            debug!(session = %session.id(), ?ended, "the cache invalidation stream ended");
            cache.over();
            // The next stream starts without cache registrations, so the kernel must cache nothing.
            cache.kernel_leases.invalidate_all().await;
            // Without a stream, the leader cannot ask this client for anything, such as a flush.
            cache.wanted.notify_one();
        }
        tokio::select! {
            () = stopped.cancelled() => return,
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}

/// Handles invalidations until the stream ends.
async fn follow_stream(
    client: &Weak<Client>,
    group: &Group,
    cache: &MetadataCache,
    session: SessionId,
) -> Result<(), RpcError> {
    let (leader, connection) = group.leader_connection().await?;
    let (cache_stream, mut send, mut recv) = within(ATTEMPT, open(&connection, session)).await?;
    cache.memory.lock().clear();
    *cache.cache_stream.lock() = Some(cache_stream);
    tokio::select! {
        ended = hear(client, cache, session, &mut send, &mut recv) => ended,
        // A dead leader's stream stays silent, and does not even report its end.
        next = group.other_leader(leader) => {
            debug!(next, "the leader has changed");
            Ok(())
        }
        () = cache.broken.notified() => Ok(()),
    }
}

async fn open(connection: &Connection, session: SessionId) -> Result<(CacheStream, SendStream, RecvStream), RpcError> {
    let (mut send, mut recv) = connection.open().await?;
    send.send::<MetaRequest>(OpenCacheStream { session }.request().borrow()).await?;
    let reply = recv.recv::<Result<_, WireError>>().await?.map_err(RpcError::Refused)?;
    Ok((CacheStream { session, number: dfs_rpc::unpack::<OpenCacheStream>(reply)? }, send, recv))
}

async fn hear(
    client: &Weak<Client>,
    cache: &MetadataCache,
    session: SessionId,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), RpcError> {
    loop {
        let message = recv.recv_optional::<Invalidation>().await?;
        let Some(Invalidation { base, entries, moved, lock_waiters, inquiry }) = message else { return Ok(()) };
        let InvalidateInodes { number, inodes, recalled, store } = base;
        {
            let mut memory = cache.memory.lock();
            memory.forget_moved(&moved);
            memory.forget(&inodes);
            memory.forget_contents(&entries);
        }
        let changed = [&inodes[..], &entries].concat();
        if let Some(client) = client.upgrade() {
            client.delegated.others_changed(&changed);
            client.close_invalidated(&inodes, number == 0).await;
        }
        cache.kernel_leases.invalidate_for_others(&changed, &inodes, &moved).await;
        if let Some(client) = client.upgrade().filter(|_| !recalled.is_empty()) {
            rights::recall_delegations(&client, session, recalled, lock_waiters);
        }
        if let Some(client) = client.upgrade().filter(|_| store != 0) {
            client.store_all_soon(session, store);
        }
        match inquiry.zip(client.upgrade()) {
            Some((Inquiry::Locks { only }, client)) => locks::report::send_soon(&client, session, only),
            Some((Inquiry::Readers, client)) => client.report_readers_soon(session, Vec::new()),
            Some((Inquiry::Evict, client)) => eviction::leave_soon(&client, session),
            None => {}
        }
        send.send(&InvalidationAck { number }).await?;
    }
}
