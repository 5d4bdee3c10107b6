//! The transport over QUIC: authentication, message framing and deadlines. It also has an in-memory network with
//! virtual time, for simulations of whole clusters.
//!
//! This crate hides quinn, rustls and rcgen. Other crates see connections with authenticated peers, streams that carry
//! messages and raw bytes, and errors that say how to react.

pub mod address;
pub mod buffers;
pub mod call;
mod certificate;
pub mod cold;
pub mod config_file;
mod congestion;
pub mod data_dir;
pub mod duplicates;
pub mod encryption;
mod endpoint;
mod error;
mod extras;
pub mod fair_queue;
pub mod file_lock;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod hedges;
pub mod inline;
mod local;
pub mod memory;
mod moment;
mod network;
pub mod node_keys;
pub mod other_addresses;
mod outage;
pub mod parallelism;
pub mod pinned;
pub mod pki;
mod pool;
pub mod probe;
pub mod quantity;
mod quic;
mod readiness;
mod relocate;
mod roots;
mod route;
mod runs;
mod same_host;
mod serve;
pub mod skipped_tests;
pub mod small_file;
mod stream;
pub mod task_time;
pub mod text_file;
pub mod ticks;
mod tls;
pub mod trace;
mod transport;
mod trust;
mod udp;
mod unix;
pub mod unsaved;
pub mod virtual_time;

pub use call::{ask, call, call_large, call_namenode, unpack};
pub use data_dir::{DataDir, DataDirError};
pub use endpoint::{Connection, Endpoint, Target};
pub use error::RpcError;
pub use local::{LocalListener, LocalStream};
pub use memory::{Fabric, Host};
pub use moment::{Moment, since_1970};
pub use network::Network;
pub use outage::{Outage, OutageReport};
pub use pool::Pool;
pub use serve::{Handler, serve};
pub use stream::{RecvStream, SendStream, framed};
pub use tls::{Tls, TlsFiles, https_config, provider as crypto_provider};
pub use udp::fragment::PACKET_MAX;
pub use virtual_time::{OtherThread, VirtualTime};

/// The quinn runtime that the endpoints use, for the benchmark that measures QUIC alone.
pub fn quic_runtime() -> std::sync::Arc<dyn quinn::Runtime> {
    std::sync::Arc::new(udp::QuicRuntime::default())
}
