//! Grants cache leases with answers, and serves the watch streams. `CONSISTENCY.md`, section 6.1.

mod parents;

use std::sync::Arc;

use dfs_meta::inspect::query::{self, Asker};
use dfs_meta::machine::delegated::{self, Touched};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::caching::{Coverage, InvalidationAck, PartialReply, locks_of};
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::history::listed_directory;
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::msg::requests::{MetaReply, PostOpEntry};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, NodeId, SessionId, WireError};
use dfs_rpc::{Moment, RecvStream, RpcError, SendStream};
use tracing::debug;

use super::accesses;
use super::client::{admit_query, read, settled};
use crate::leader::{Lease, Shown};
use crate::namenode::Namenode;

/// As `client::query`, and lets the session cache the answer. The coverage is empty unless the session `accepts_part`.
pub async fn caching_query(
    namenode: &Arc<Namenode>,
    holder: NodeId,
    (session, cache_stream): (SessionId, u64),
    caller: Caller,
    query: Query,
    accepts_part: bool,
) -> Result<PartialReply, WireError> {
    let query = admit_query(namenode, holder, session, &caller, query).await?;
    let writes = namenode.cache_registry.writes();
    let mut answer = read(namenode, holder, session, &caller, &query).await?;
    let mut lease = None;
    if let Some(shown) = cacheable(&query, &answer) {
        // Otherwise each removal in a crowded directory would invalidate every session that has listed it.
        let accepts_part = accepts_part && !matches!(query, Query::ReadDir { .. });
        let now = Moment::now();
        lease =
            namenode.cache_registry.register((session, cache_stream), &shown, accepts_part, namenode.lease(now), now);
        let files = answer.as_ref().map(accesses::files_in).unwrap_or_default();
        lease = lease.filter(|_| accesses::may_cache(namenode, session, files));
        if lease.is_some() && namenode.cache_registry.writes() != writes {
            // The rows may have changed between the first read and the cache registration.
            answer = read(namenode, holder, session, &caller, &query).await?;
            lease = lease.filter(|_| cacheable(&query, &answer).is_some_and(|again| again == shown));
        }
    }
    let parent = match (&query, &lease) {
        (Query::Lookup { parent, .. }, Some(lease)) if accepts_part && !lease.crowded.contains(parent) => {
            let asker = Asker { caller: &caller, session, holder, now: namenode.consensus.now() };
            parents::describe(namenode, &asker, *parent, answer.is_err()).await?.map(Box::new)
        }
        _ => None,
    };
    settled(namenode, &query, &answer).await;
    let reply = MetaReply::CacheableAnswer { answer, valid_ms: lease.as_ref().map_or(0, millis) };
    let crowded = lease.map(|lease| lease.crowded).unwrap_or_default();
    Ok(PartialReply { reply, coverage: Coverage { crowded, parent } })
}

fn millis(lease: &Lease) -> u32 {
    u32::try_from(lease.valid.as_millis()).unwrap_or(0)
}

/// What a session that caches the answer has to watch. `None` if it cannot be cached.
fn cacheable(query: &Query, answer: &Result<Answer, WireError>) -> Option<Shown> {
    Some(match (query, answer) {
        // No row changes when a directory gets or loses a snapshot.
        _ if query.inode().and_then(listed_directory).is_some() => return None,
        (Query::Lookup { parent, .. }, Ok(Answer::Attr(attr))) => shown([*parent], [attr]),
        (Query::Lookup { parent, .. }, Err(error)) if error.kind == ErrorKind::NotFound => shown([*parent], []),
        (Query::GetAttr { inode }, Ok(Answer::Attr(_))) => shown([*inode], []),
        (Query::TestLock { inode, .. }, Ok(Answer::Lock(_))) => shown([locks_of(*inode)], []),
        (Query::ReadDir { inode, attrs: true, .. }, Ok(Answer::Page(page))) => {
            let unnamed = page.entries.iter().filter(|entry| entry.attr.is_none()).map(|entry| entry.inode);
            shown(unnamed.chain([*inode]), page.entries.iter().flat_map(|entry| &entry.attr))
        }
        (Query::Resolve { .. }, Ok(Answer::Resolved { resolved, denied: false })) => {
            shown(resolved.attrs.first().map(|start| start.inode), resolved.attrs.iter().skip(1))
        }
        _ => return None,
    })
}

/// `targets` are the inodes that the answer shows together with their names.
fn shown<'a>(others: impl IntoIterator<Item = InodeId>, targets: impl IntoIterator<Item = &'a Attr>) -> Shown {
    let mut shown = Shown { inodes: others.into_iter().collect(), named: Vec::new() };
    for attr in targets {
        shown.inodes.push(attr.inode);
        shown.named.extend((attr.kind == FileKind::Directory).then_some(attr.inode));
    }
    shown
}

/// The entries for these names, with their directories, for the session to cache. It then need not ask again for what
/// its own change has invalidated. `None` if it may not cache them, or may not see all of them.
pub async fn post_op_entries(
    namenode: &Arc<Namenode>,
    holder: NodeId,
    session: SessionId,
    caller: &Caller,
    cache_stream: u64,
    names: &[(InodeId, Name)],
) -> Result<Option<(Vec<PostOpEntry>, u32)>, WireError> {
    if names.iter().any(|(parent, _)| namenode.cache_registry.is_crowded_for(session, *parent)) {
        return Ok(None);
    }
    let look = || {
        let asker = Asker { caller, session, holder, now: namenode.consensus.now() };
        namenode.read(|view| post_op(view, &asker, names, &|node| namenode.liveness(node)))
    };
    let concerned = |post_op: &[PostOpEntry]| {
        shown(
            post_op.iter().map(|post_op| post_op.directory.inode),
            post_op.iter().flat_map(|post_op| &post_op.leads_to),
        )
    };
    let writes = namenode.cache_registry.writes();
    let Some(mut post_op) = look()? else { return Ok(None) };
    let shown = concerned(&post_op);
    let now = Moment::now();
    let Some(lease) =
        namenode.cache_registry.register((session, cache_stream), &shown, false, namenode.lease(now), now)
    else {
        return Ok(None);
    };
    // As in `caching_query`, the rows may have changed between the first read and the cache registration.
    if namenode.cache_registry.writes() != writes {
        match look()?.filter(|post_op| concerned(post_op) == shown) {
            Some(again) => post_op = again,
            None => return Ok(None),
        }
    }
    let files = post_op.iter().flat_map(|post_op| &post_op.leads_to).filter(|attr| accesses::is_file(attr));
    if !accesses::may_cache(namenode, session, files.map(|attr| attr.inode).collect()) {
        return Ok(None);
    }
    namenode.cache_registry.settled(&shown.inodes).await;
    Ok(Some((post_op, millis(&lease))))
}

fn post_op(
    view: &dyn dfs_meta::View,
    asker: &Asker<'_>,
    names: &[(InodeId, Name)],
    nodes: &dyn Fn(NodeId) -> Liveness,
) -> Result<Option<Vec<PostOpEntry>>, dfs_meta::Fault> {
    let mut all = Vec::with_capacity(names.len());
    for (parent, name) in names {
        let directory = query::answer(view, asker, &Query::GetAttr { inode: *parent }, nodes)?;
        let leads_to = query::answer(view, asker, &Query::Lookup { parent: *parent, name: name.clone() }, nodes)?;
        let leads_to = match leads_to {
            Ok(Answer::Attr(attr)) => Some(attr),
            Err(error) if error.kind == ErrorKind::NotFound => None,
            _ => return Ok(None),
        };
        let touched = Touched { names: vec![(*parent, name)], ..Touched::default() };
        if !delegated::in_the_way(view, asker.session, &touched)?.is_empty() {
            return Ok(None);
        }
        let Ok(Answer::Attr(directory)) = directory else { return Ok(None) };
        let empty = match leads_to.as_ref().filter(|attr| attr.kind == FileKind::Directory) {
            Some(Attr { inode, .. }) => {
                let first = Query::ReadDir { inode: *inode, after: 0, limit: 1, attrs: false };
                let page = query::answer(view, asker, &first, nodes)?;
                matches!(page, Ok(Answer::Page(page)) if page.end && page.entries.is_empty())
            }
            None => false,
        };
        all.push(PostOpEntry { directory, name: name.clone(), leads_to, empty });
    }
    Ok(Some(all))
}

/// Sends invalidations to an admitted session until either side ends the stream.
pub async fn stream(namenode: &Namenode, session: SessionId, mut send: SendStream, mut recv: RecvStream) {
    let (cache_stream, mut invalidations) = namenode.cache_registry.begin(session, Moment::now());
    let post_op_entries = async {
        send.send(&Ok::<_, WireError>(ServiceReply::CacheStreamOpened { cache_stream })).await?;
        while let Some(invalidation) = invalidations.recv().await {
            send.send(&invalidation).await?;
        }
        // Another stream has replaced this one, or the session did not keep up.
        Ok::<_, RpcError>(())
    };
    let hear = async {
        while let Some(InvalidationAck { number }) = recv.recv_optional().await? {
            namenode.cache_registry.done(session, cache_stream, number);
        }
        Ok::<_, RpcError>(())
    };
    let ended = tokio::select! {
        ended = post_op_entries => ended,
        ended = hear => ended,
    };
    debug!(%session, generation = cache_stream, ?ended, "watch stream ended");
    namenode.cache_registry.end(session, cache_stream);
    send.reset();
}
