//! Sends one request and receives its reply, on a stream of their own.
//!
//! These functions never retry. After a timeout or a lost connection, the caller cannot tell whether the peer executed
//! the request.

use std::borrow::Borrow;
use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::calls::Call;
use dfs_proto::msg::requests::MetaRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::endpoint::Connection;
use crate::error::RpcError;

/// Sends one request and receives its reply on a new stream. When `deadline` passes, the stream is abandoned, and the
/// request may or may not have been executed.
pub async fn call<Q: Serialize, A: DeserializeOwned>(
    connection: &Connection,
    request: &Q,
    deadline: Duration,
) -> Result<A, RpcError> {
    tokio::time::timeout(deadline, ask(connection, request)).await.unwrap_or_else(|_| late(deadline))
}

/// As `call`, but without a deadline, for a caller that enforces its own.
pub async fn ask<Q: Serialize, A: DeserializeOwned>(connection: &Connection, request: &Q) -> Result<A, RpcError> {
    let (mut send, mut recv) = connection.open().await?;
    send.send_request(request).await?;
    send.finish();
    recv.recv::<Result<A, WireError>>().await?.map_err(RpcError::Refused)
}

/// As `call`, for a request to a namenode.
pub async fn call_namenode<C: Call>(
    connection: &Connection,
    request: &C,
    deadline: Duration,
) -> Result<C::Reply, RpcError> {
    unpack::<C>(call::<MetaRequest, _>(connection, request.request().borrow(), deadline).await?)
}

/// Takes the reply to a request out of the message that the namenode has sent.
pub fn unpack<C: Call>(wire: C::Wire) -> Result<C::Reply, RpcError> {
    C::reply(wire).ok_or_else(|| RpcError::Malformed("the namenode sent a reply to another kind of request".into()))
}

/// As `call`, for messages up to `limits::RAFT_FRAME_MAX`.
pub async fn call_large<Q: Serialize, A: DeserializeOwned>(
    connection: &Connection,
    request: &Q,
    deadline: Duration,
) -> Result<A, RpcError> {
    let asked = async {
        let (mut send, mut recv) = connection.open().await?;
        send.send(request).await?;
        send.finish();
        recv.recv_large::<Result<A, WireError>>().await?.map_err(RpcError::Refused)
    };
    tokio::time::timeout(deadline, asked).await.unwrap_or_else(|_| late(deadline))
}

fn late<A>(deadline: Duration) -> Result<A, RpcError> {
    Err(RpcError::Timeout(deadline.as_millis()))
}
