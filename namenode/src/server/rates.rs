//! Answers the requests about rate limits. `PROTOCOL.md`, section 3, "Rate limits".

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::state::rows;
use dfs_meta::state::rows::rates::rate_limits;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::rates::{Consumer, RateReply, RateRequest, USERS_MAX, UserActivity};
use dfs_proto::{ErrorKind, NodeId, PeerIdentity, Role, WireError};
use dfs_rpc::virtual_time::Cost;
use tokio::time::Instant;

use crate::namenode::Namenode;

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    request: RateRequest,
) -> Result<RateReply, WireError> {
    Cost::RateRequests.add(1);
    if !GroupId::of_namenode(NodeId(namenode.process.config.node)).is_first() {
        return Err(WireError::new(ErrorKind::NotSupported, "only metadata group 0 has rate limits"));
    }
    namenode.confirm_leading().await?;
    let (rates, mut limits, now) = (&namenode.term.rates, namenode.read(rate_limits)?, Instant::now());
    // A key must not use up the limit of a user as whom it cannot act.
    let mapping = namenode.read(|view| rows::key_info(view, peer.id))?.map(|key| key.scope.users).unwrap_or_default();
    Ok(match request {
        RateRequest::Change(change) => {
            let consumer = change.consumer;
            namenode.propose(Command::RateLimit(change)).await?;
            rates.lock().limit_changed(consumer);
            RateReply::Limits(namenode.read(rate_limits)?)
        }
        RateRequest::List => RateReply::Limits(limits),
        RateRequest::Report(work) => {
            if work.len() > USERS_MAX {
                return Err(WireError::new(ErrorKind::InvalidArgument, "the report has too many users"));
            }
            for (uid, load) in work {
                rates.lock().count(peer.id, mapping.map_uid(uid), load, namenode.accounts.uptime_ms(now));
            }
            limits.0.retain(|consumer, _| match *consumer {
                Consumer::Key(key) => key == peer.id,
                Consumer::User(uid) => mapping.map_uid(uid) == uid,
            });
            RateReply::Limits(limits)
        }
        RateRequest::Reserve { uid, resource, amount } => {
            let (amount, wait) = rates.lock().reserve(&limits, (peer.id, mapping.map_uid(uid)), resource, amount, now);
            RateReply::Reserved { amount, wait_ms: wait.as_millis() as u64 }
        }
        RateRequest::Users => RateReply::Users(users(namenode, peer.role == Role::Admin).await?),
    })
}

pub async fn users(namenode: &Arc<Namenode>, with_key_names: bool) -> Result<Vec<UserActivity>, WireError> {
    let limits = namenode.read(rate_limits)?;
    let mut users = namenode.term.rates.lock().users(&limits, namenode.accounts.uptime_ms(Instant::now()));
    if !with_key_names {
        return Ok(users);
    }
    let named = namenode.read_long(move |view| {
        for user in &mut users {
            user.key_name = rows::key_info(view, user.key)?.map(|key| key.name);
        }
        Ok(users)
    });
    named.await
}
