//! The protocol over QUIC: who may connect, how a message is framed, how long anything may take. And the same in
//! memory, in virtual time, for simulations of whole clusters.
//!
//! quinn, rustls and rcgen stop here. Others see connections whose peer is known, streams that carry
//! messages and raw bytes, and errors that say what to do next.

pub mod address;
pub mod buffers;
mod call;
mod certificate;
pub mod cold;
pub mod config_file;
mod congestion;
mod deprecated;
mod duplicates;
mod encryption;
mod endpoint;
mod error;
mod extras;
mod fair_queue;
mod file_lock;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod hedges;
mod home;
mod https;
mod inline;
#[doc(hidden)]
pub mod internal;
mod local;
mod memory;
mod moment;
mod near;
mod network;
mod node_keys;
mod other_addresses;
mod outage;
mod parallelism;
mod pinned;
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
mod serve;
mod small_file;
mod stream;
mod task_time;
mod text_file;
mod ticks;
mod tls;
pub mod trace;
mod transport;
mod trust;
mod udp;
mod unix;
mod virtual_time;

pub use call::{ask, call, call_large};
#[allow(deprecated)]
pub use deprecated::{
    ring::Ring,
    tcp::{BulkIncoming, BulkLine, BulkListener, BulkStreams, Ticket},
};
pub use endpoint::{Connection, Endpoint, Target};
pub use error::RpcError;
pub use home::{Home, HomeError};
pub use https::https_config;
pub use local::{LocalListener, LocalStream};
pub use memory::{Fabric, Host};
pub use moment::{Moment, since_1970};
pub use network::Network;
pub use outage::{Outage, OutageReport};
pub use pool::Pool;
pub use serve::{Handler, serve};
pub use stream::{RecvStream, SendStream, framed};
pub use tls::{Tls, TlsFiles, provider as crypto_provider};
#[doc(hidden)]
pub use udp::fragment::PACKET_MAX;
pub use virtual_time::{OtherThread, VirtualTime};

/// What our endpoints run on, for the benchmark, which looks at QUIC by itself.
#[doc(hidden)]
pub fn surroundings() -> std::sync::Arc<dyn quinn::Runtime> {
    std::sync::Arc::new(udp::Surroundings::default())
}
