//! A second runtime for the datanodes' connections and for the workers whose steps grow with the cluster.
//!
//! A runtime serves its tasks in the order in which they become ready. During a repair, a thousand datanodes report and
//! fetch orders at the same moment, and a client's request on the same runtime would wait behind all of them. Its threads
//! stay off the cores that `crate::cores` reserves.

use std::time::Duration;

use dfs_rpc::Network;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::cores;

/// The runtime has one thread for each this many cores, and at least one.
const CORES_PER_THREAD: usize = 2;
/// How long a step on a blocking thread may take to end. It may be reading the store, which must be closed afterwards.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

pub struct Background(Option<Runtime>);

impl Background {
    pub fn start(network: &Network) -> std::io::Result<Background> {
        // A simulation has one runtime, because that runtime owns the clock.
        if *network != Network::Udp {
            return Ok(Background(None));
        }
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads((cores::count() / CORES_PER_THREAD).max(1)).thread_name("background");
        builder.on_thread_start(cores::leave_reserved).enable_all();
        Ok(Background(Some(builder.build()?)))
    }

    pub fn handle(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // tokio does not allow this wait on a thread of another runtime.
            let _ = std::thread::spawn(move || runtime.shutdown_timeout(STOP_DEADLINE)).join();
        }
    }
}
