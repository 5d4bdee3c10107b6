//! Waiting for the cluster before mounting: `retry=`, `bg` and `hard`.

use std::time::Duration;

use dfs_cli::error::{Exit, Failure, Result};
use dfs_client::{ClusterConfig, Dfs, Options};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

const NO_ANSWER: &str = "the cluster is not responding";

/// How long a mount waits for its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// One attempt, which ends at this operation deadline.
    Once(Duration),
    For(Duration),
    Forever,
}

impl Wait {
    pub fn limit(self) -> Option<Duration> {
        match self {
            Wait::Once(time) | Wait::For(time) => Some(time),
            Wait::Forever => None,
        }
    }

    /// Returns a client with an open session. Errors that waiting cannot cure, such as a revoked key, end the wait.
    pub async fn connect(self, config: &ClusterConfig, options: &Options) -> Result<Dfs> {
        let connected = match self {
            Wait::Once(_) => attempt(config, options).await,
            Wait::Forever => keep_trying(config, options).await,
            Wait::For(time) => tokio::time::timeout(time, keep_trying(config, options)).await.unwrap_or_else(|_| {
                Err(Failure::temporary(format!("{NO_ANSWER}: gave up after {}", humantime::format_duration(time))))
            }),
        };
        connected.map_err(|failure| match failure.exit {
            Exit::Temporary => {
                failure.hint("`dfs doctor` checks the UDP ports; to wait longer, mount with -o retry=MINUTES or -o bg")
            }
            _ => failure,
        })
    }
}

async fn attempt(config: &ClusterConfig, options: &Options) -> Result<Dfs> {
    let dfs = Dfs::connect(config, options.clone()).await?;
    dfs.ready_within(options.op_deadline).await.map_err(|error| Failure::from(error).at(NO_ANSWER))?;
    Ok(dfs)
}

async fn keep_trying(config: &ClusterConfig, options: &Options) -> Result<Dfs> {
    loop {
        match attempt(config, options).await {
            Err(failure) if failure.exit == Exit::Temporary => {
                tracing::warn!(error = failure.message(), "not mounted yet, trying again");
            }
            done => return done,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
