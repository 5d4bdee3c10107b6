//! The parts of a namenode that belong to its process, and not to a Raft group: the configuration, the credentials, the
//! audit log, the fail-stop latch and the limits on expensive scans.
//!
//! They outlast every term, and none of them is replicated.

use std::sync::{Arc, OnceLock, Weak};

use dfs_rpc::Endpoint;
use tokio::sync::Semaphore;

use crate::audit::Audit;
use crate::config::Config;
use crate::credentials::Credentials;
use crate::fail_stop::FailStop;
use crate::store::reserve::Reserve;

pub struct Process {
    pub config: Config,
    pub reserve: Reserve,
    pub fail: FailStop,
    pub audit: Audit,
    pub credentials: Credentials,
    /// The endpoint that checks the paths to datanodes. It needs its own port, because the datanodes' heartbeats open
    /// their firewalls to the metadata port.
    pub checker: Endpoint,
    /// Limits the scans for `dfs risk` and `dfs what-if` that run at the same time.
    pub diagnosing: Arc<Semaphore>,
    /// Held by a running `fsck /`, which reads every row and occupies a thread.
    pub checking: Arc<Semaphore>,
    /// Limits the checks of single directories, which need not wait for that of the whole cluster.
    pub checking_trees: Arc<Semaphore>,
    /// Limits the scans of a datanode's replicas and of the chunks that backups retain.
    pub scanning: Arc<Semaphore>,
    /// Weak, because the console refers to the namenode.
    pub console: OnceLock<Weak<dfs_console::Console>>,
}

impl Process {
    pub fn new(config: Config, checker: Endpoint, fail: FailStop) -> Process {
        Process {
            reserve: Reserve::of(&config.data_dir),
            audit: Audit::new(&config.data_dir),
            config,
            fail,
            credentials: Credentials::new(checker.tls().clone()),
            checker,
            diagnosing: Arc::new(Semaphore::new(2)),
            checking: Arc::new(Semaphore::new(1)),
            checking_trees: Arc::new(Semaphore::new(2)),
            scanning: Arc::new(Semaphore::new(4)),
            console: OnceLock::new(),
        }
    }
}
