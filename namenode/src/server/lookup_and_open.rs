//! Serves `MetaRequest::LookupAndOpen` as the two queries that it stands for. `PROTOCOL.md`, "Opening and closing files".

use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::meta::{Answer, OpenedFile, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_rpc::trace::TraceId;
use dfs_rpc::{Connection, SendStream};

use super::dispatch::{Envelope, Reply, dispatch};
use super::{Server, accesses, describe, upgrade, wrong_handler};

/// How long the open may delay the look-up, whose caller may not want the file at all.
const OPEN_WAIT: Duration = Duration::from_millis(200);

impl Server {
    pub(super) async fn look_up_and_open(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        request: MetaRequest,
        id: Option<TraceId>,
    ) -> Result<ServiceReply, WireError> {
        upgrade::admit(&self.namenode, connection, &request)?;
        let MetaRequest::LookupAndOpen { session, cache_stream, caller, parent, name, .. } = request else {
            return Err(wrong_handler());
        };
        let query = Query::Lookup { parent, name };
        let lookup = MetaRequest::Query { session, caller: caller.clone(), query, cache_stream: Some(cache_stream) };
        let envelope = Envelope { qualifier: None, accepts_partial_lease: true };
        let Reply::Partial(lookup) = self.answer(connection, send, lookup, envelope, id).await? else {
            return Err(wrong_handler());
        };
        let opened = match &lookup.reply {
            // Without a lease the client could not keep the open.
            MetaReply::CacheableAnswer { answer: Ok(Answer::Attr(attr)), valid_ms: 1.. } if accesses::is_file(attr) => {
                let query = Query::Open { inode: attr.inode, read: true, write: false };
                self.try_open(connection, send, MetaRequest::Query { session, caller, query, cache_stream: None }).await
            }
            _ => None,
        };
        Ok(ServiceReply::LookedUp { lookup: Box::new(lookup), opened })
    }

    /// A refusal gets no audit record here. If a program wants the file, the client sends an ordinary open, which gets one.
    async fn try_open(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        open: MetaRequest,
    ) -> Option<Box<OpenedFile>> {
        let about = describe::of(&open);
        self.admit(connection, &open, &about).ok()?;
        let opening = dispatch(&self.namenode, connection, send, open, &about, Envelope::default());
        match tokio::time::timeout(OPEN_WAIT, opening).await {
            Ok(Ok(Reply::Meta(MetaReply::Answer(Answer::Opened(file))))) => Some(Box::new(file)),
            _ => None,
        }
    }
}
