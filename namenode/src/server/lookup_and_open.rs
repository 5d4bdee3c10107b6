//! Serves `AddedRequest::LookupAndOpen` as the two queries that it stands for. `PROTOCOL.md`, "Opening and closing files".

use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::added::{AddedReply, AddedRequest};
use dfs_proto::msg::meta::{Answer, MetaReply, MetaRequest, OpenedFile, Query};
use dfs_proto::msg::watches::{Coverage, PartialReply};
use dfs_rpc::trace::TraceId;
use dfs_rpc::{Connection, SendStream};

use super::{Envelope, Server, accesses, describe, upgrade, wrong_handler};

/// How long the open may delay the look-up, whose caller may not want the file at all.
const OPEN_WAIT: Duration = Duration::from_millis(200);

impl Server {
    pub(super) async fn look_up_and_open(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        request: AddedRequest,
        id: Option<TraceId>,
    ) -> Result<AddedReply, WireError> {
        upgrade::admit_added(&self.namenode, connection, &request)?;
        let AddedRequest::LookupAndOpen { session, life, caller, parent, name } = request else {
            return Err(wrong_handler());
        };
        let query = Query::Lookup { parent, name };
        let lookup = MetaRequest::WatchedQuery { session, caller: caller.clone(), query, life };
        let mut coverage = Coverage::default();
        let envelope = Envelope { qualifier: None, coverage: Some(&mut coverage) };
        let reply = self.answer(connection, send, lookup, envelope, id).await?;
        let opened = match &reply {
            // Without a lease the client could not keep the open.
            MetaReply::Watched { answer: Ok(Answer::Attr(attr)), valid_ms: 1.. } if accesses::is_file(attr) => {
                let query = Query::Open { inode: attr.inode, read: true, write: false };
                self.try_open(connection, send, MetaRequest::Query { session, caller, query }).await
            }
            _ => None,
        };
        Ok(AddedReply::LookedUp { lookup: Box::new(PartialReply { reply, coverage }), opened })
    }

    /// A refusal gets no audit record here. If a program wants the file, the client sends an ordinary open, which gets one.
    async fn try_open(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        open: MetaRequest,
    ) -> Option<Box<OpenedFile>> {
        self.admit(connection, &open, &describe::released(&open)).ok()?;
        match tokio::time::timeout(OPEN_WAIT, self.dispatch(connection, send, open, Envelope::default())).await {
            Ok(Ok(MetaReply::Answer(Answer::Opened(file)))) => Some(Box::new(file)),
            _ => None,
        }
    }
}
