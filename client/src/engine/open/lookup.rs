//! Opens a file together with its look-up, during a scan of more files than the metadata cache holds. See
//! `namenode/CONSISTENCY.md`, section 6.1.

use std::sync::Arc;

use dfs_proto::msg::caching::PartialReply;
use dfs_proto::msg::calls;
use dfs_proto::msg::calls::PartialQuery;
use dfs_proto::msg::meta::{Answer, OpenedFile, Query};
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{Attr, Caller, FileKind};

use crate::cluster::leader::{ATTEMPT, CallError};
use crate::deadline::Deadline;
use crate::engine::cache::Asked;
use crate::engine::client::Client;
use crate::engine::tokens::BeforeOpen;

/// The open in the reply to a `LookupAndOpen`, and the client's state from before the request.
pub(crate) struct LookupOpen {
    file: Option<Box<OpenedFile>>,
    reports: u64,
    tokens: BeforeOpen,
}

/// A `LookupAndOpen` whose reply has not arrived. If it is dropped, the leader may count a file as open that the client
/// does not know, so the client looks it up again to report its close.
struct Unanswered<'a>(Option<(&'a Arc<Client>, &'a Caller, &'a Query)>);

impl Unanswered<'_> {
    fn answered(&mut self) {
        self.0 = None;
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Some((client, caller, lookup)) = self.0 else { return };
        // Outside a runtime the process is ending, and the session with it.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (client, caller, lookup) = (client.clone(), caller.clone(), lookup.clone());
        runtime.spawn(async move {
            if let Ok(Answer::Attr(attr)) = client.query(&caller, lookup).await
                && !client.holds(attr.inode)
            {
                client.open_files.closed(attr.inode);
            }
        });
    }
}

impl Client {
    /// Sends a query with a cache stream. The caller caches the answer, and then passes the open, if any, to
    /// `keep_lookup_open`.
    pub(crate) async fn send_caching_query(
        self: &Arc<Self>,
        request: MetaRequest,
        deadline: Deadline,
    ) -> Result<(PartialReply, Option<LookupOpen>), CallError> {
        if let MetaRequest::Query { session, caller, query, cache_stream: Some(cache_stream) } = &request
            && let Query::Lookup { parent, name } = query
            && parent.snapshot().is_none()
            && let Some(reports) = self.open_files.finished_reports()
            && self.cached_opens.opens_with_lookup()
        {
            let tokens = self.tokens.before_open(self.group.leader());
            let both = calls::LookupAndOpen {
                session: *session,
                cache_stream: *cache_stream,
                caller: caller.clone(),
                parent: *parent,
                name: name.clone(),
            };
            let mut unanswered = Unanswered(Some((self, caller, query)));
            let reply = self.group.call(&both, ATTEMPT, deadline).await;
            if !reply.as_ref().is_err_and(|failed| failed.unknown) {
                unanswered.answered();
            }
            let (lookup, file) = reply?;
            return Ok((lookup, Some(LookupOpen { file, reports, tokens })));
        }
        Ok((self.group.call(&PartialQuery(request), ATTEMPT, deadline).await?, None))
    }

    /// Caches the open of the file that a look-up has `found`, or reports its close. The client could not mark the inode
    /// as being opened before the request, so it checks here that nothing has crossed the open.
    pub(crate) fn keep_lookup_open(self: &Arc<Self>, caller: &Caller, asked: Asked, found: &Attr, open: LookupOpen) {
        if found.kind != FileKind::File {
            return;
        }
        // Its end reports the close, unless the file is held by then.
        let Some(_opening) = self.try_opening(found.inode) else {
            self.open_files.closed(found.inode);
            return;
        };
        if let Some(file) = open.file
            && self.open_files.finished_reports() == Some(open.reports)
            && self.tokens.covers(open.tokens, self.group.leader())
            && self.cache.may_learn(asked, found.inode)
            && !self.delegated.keeps(found.inode)
        {
            self.cache_open(caller, &file);
        }
    }
}
