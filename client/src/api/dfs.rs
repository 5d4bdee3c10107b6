//! Connecting to a cluster and shutting down.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::meta::{Answer, Op, OpReply, Query};
use dfs_proto::{Caller, ErrorKind, SessionId};
use tracing::{debug, info};

use crate::api::router::{Router, group_of_session};
use crate::boxed::Boxed;
use crate::cluster::session::Session;
use crate::config::{ClusterConfig, Options, group_of};
use crate::deadline::Deadline;
use crate::engine::client::{CLOSE_SESSION, Client};
use crate::error::{Error, Result};

/// A connection to one cluster. Clones are cheap and share the session, caches and write buffer.
///
/// If the cluster has several metadata groups, it shows them as one tree, and opens a session in each at first use.
/// [`Dfs::admin`] returns the methods that manage the cluster.
#[derive(Clone)]
pub struct Dfs {
    /// The client of the configuration's metadata group. A method that takes an inode must use [`Dfs::at`].
    pub(crate) client: Arc<Client>,
    /// `None` for a handle of one group.
    pub(crate) router: Option<Arc<Router>>,
}

impl Dfs {
    /// Loads the certificates and starts the client's background tasks. It does not contact the cluster: the first
    /// operation that needs a session opens one, so [`Admin::status_any`](crate::Admin::status_any) and
    /// [`Admin::initialize`](crate::Admin::initialize) work without a leader.
    ///
    /// # Errors
    /// `Forbidden` if the certificates are unusable or belong to another cluster.
    pub async fn connect(config: &ClusterConfig, options: Options) -> Result<Dfs> {
        let router = group_of(&config.namenodes).is_first().then(Arc::default);
        Ok(Dfs { client: Client::new(config, options)?, router })
    }

    /// Opens the session, and closes those that killed processes on this machine left in [`Options::session_folder`].
    ///
    /// # Errors
    /// `Timeout` if no leader answers before the deadline.
    pub async fn ready(&self) -> Result<()> {
        self.client.session(self.client.deadline()).await?;
        self.close_left_sessions().await;
        Ok(())
    }

    /// Sends a change that the client cannot apply to its local copy of a delegated directory.
    pub async fn mutate_at_leader(&self, caller: &Caller, op: Op) -> Result<OpReply> {
        if self.client.delegated.is_wanted() {
            return Err(Error::new(ErrorKind::NotSupported, "this operation needs a client without `write_behind`"));
        }
        self.client.mutate(caller, op).await
    }

    /// Sends a query that can reach inodes which it does not name, after this client's pending changes.
    pub(crate) fn query_leader<'a>(&'a self, caller: &'a Caller, query: Query) -> Boxed<'a, Result<Answer>> {
        Box::pin(async move {
            if self.client.delegated.is_wanted() {
                self.client.wait_until_all_reported().await?;
            }
            self.client.query(caller, query).await
        })
    }

    async fn close_left_sessions(&self) {
        let deadline = Deadline::after(CLOSE_SESSION);
        let mut sessions =
            self.client.session_files.left(|session| self.is_routing() || group_of_session(session) == self.group_id());
        // A silent group must not use up group 0's time.
        sessions.sort_by_key(|left| left.session);
        for left in sessions {
            let close = async {
                self.in_group(group_of_session(left.session))
                    .await?
                    .close_session_of_killed(left.session, deadline)
                    .await
            };
            if let Err(error) = close.await {
                debug!(session = %left.session, %error, "failed to close the session of a killed process");
            }
        }
    }

    /// Succeeds also if the session has ended already.
    pub(crate) async fn close_session_of_killed(&self, session: SessionId, deadline: Deadline) -> Result<()> {
        let other = Arc::new(Session::of_another(session));
        match self.client.mutate_in(&other, &Caller::ROOT, Op::CloseSession, deadline).await {
            Ok(_) => info!(%session, "closed the session of a killed process"),
            Err(failed) if failed.error.kind == ErrorKind::SessionExpired => {}
            Err(failed) => return Err(failed.error),
        }
        Ok(())
    }

    /// Flushes every file and commits all pending namespace changes.
    ///
    /// # Errors
    /// The first error of [`File::flush`](crate::File::flush) or [`Dfs::sync_names`]. With
    /// [`Options::write_behind`], it also fails once after the client has lost the data of a closed file.
    pub async fn store_all(&self) -> Result<()> {
        self.on_all(store_all).await
    }

    /// Stores everything like [`Dfs::store_all`], then closes the session and the connections. Clones of this `Dfs` and
    /// its open files must not be used afterwards.
    ///
    /// # Errors
    /// The first error that lost data. The connections are closed in any case.
    pub async fn shutdown(self) -> Result<()> {
        let outcome = self.on_all(shut_down).await;
        self.client.disconnect().await;
        outcome
    }

    /// As [`Dfs::ready`], with a deadline even for a `hard` client.
    pub async fn ready_within(&self, time: Duration) -> Result<()> {
        self.client.session(Deadline::after(time)).await?;
        self.ready().await
    }
}

async fn store_all(client: &Arc<Client>) -> Result<()> {
    let stored = client.flush_all(client.deadline()).await.and(client.wait_until_all_reported().await);
    stored.and(client.check_losses().await)
}

fn shut_down(client: &Arc<Client>) -> Boxed<'_, Result<()>> {
    Box::pin(async move {
        let drained = client.drain_writes().await;
        let report_access_times = async || {
            Deadline::after(CLOSE_SESSION).bound("updating access times", client.report_access_times()).await.ok()
        };
        // Report twice, because some reads can be reported only after the namenode knows of the open.
        report_access_times().await;
        let outcome = drained.and(client.wait_until_all_reported().await).and(client.check_losses().await);
        report_access_times().await;
        client.report_reads().await;
        futures::future::join(client.limiter.finish(), client.close()).await;
        outcome
    })
}
