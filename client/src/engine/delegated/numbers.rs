//! Reserves inode numbers for files that the client creates in delegated directories.

use std::sync::Arc;

use dfs_proto::ErrorKind;
use dfs_proto::msg::meta::{Op, OpReply};
use tracing::debug;

use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::{Error, Result, expect_reply};

impl Client {
    /// Waits for inode numbers when none are left. A background task requests them and installs them even if the caller
    /// stops waiting, because the namenode counts them as this session's.
    pub(super) async fn reserve_numbers(self: &Arc<Self>, deadline: Deadline) -> Result<()> {
        let (client, stopped) = (self.clone(), self.stopped.clone());
        let reserving = tokio::spawn(async move {
            let reserve = async {
                let _alone = client.delegated.reserving.lock().await;
                client.reserve_now().await
            };
            stopped.run_until_cancelled(reserve).await
        });
        match deadline.bound("reserving inode numbers", reserving).await? {
            Ok(Some(reserved)) => reserved,
            Ok(None) | Err(_) => Err(Error::new(ErrorKind::Unavailable, "the client has been shut down")),
        }
    }

    /// Reserves inode numbers in the background, unless a reservation is already in progress.
    pub(super) fn reserve_numbers_soon(self: &Arc<Self>) {
        if self.delegated.reserving.try_lock().is_err() {
            return;
        }
        let (client, stopped) = (self.clone(), self.stopped.clone());
        tokio::spawn(async move {
            let Ok(_alone) = client.delegated.reserving.try_lock() else { return };
            if let Some(Err(error)) = stopped.run_until_cancelled(client.reserve_now()).await {
                debug!(%error, "failed to reserve inode numbers");
            }
        });
    }

    async fn reserve_now(self: &Arc<Self>) -> Result<()> {
        let (wanted, owner) = {
            let state = self.delegated.state.read();
            (state.numbers_wanted(), state.owner())
        };
        let Some((wanted, owner)) = wanted.zip(owner) else { return Ok(()) };
        let reply = self.mutate_for_delegation(owner, Op::Reserve { count: wanted.count }, None).await;
        let reserved = reply.and_then(|reply| expect_reply!(reply, OpReply::Reserved { first } => first, "Reserve"));
        let mut state = self.delegated.state.write();
        match &reserved {
            Ok(first) => state.give_numbers(wanted, *first),
            Err(_) => state.no_numbers(),
        }
        reserved.map(drop)
    }
}
