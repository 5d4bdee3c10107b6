//! An in-memory network, for whole clusters in one process. It replaces QUIC, and behaves like QUIC as far as callers
//! can tell.
//!
//! * `fabric`: the machines and the links between them, with their delays and partitions.
//! * `endpoint`: listeners and the handshake. Certificates are verified as in TLS, but nothing is encrypted.
//! * `line`: a connection. Two tasks carry what each side sends, and a third detects idle timeouts.
//! * `stream`: one byte stream with its window and its two ends.
//!
//! All timing uses tokio's clock. A cut link loses no data by itself. Sent data waits, as it would for a
//! retransmission, and arrives when the link is restored, unless the connection has timed out by then.

mod endpoint;
mod fabric;
mod line;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use endpoint::{Endpoint, Incoming};
pub use fabric::{DeletionGuard, Fabric, Host, Simulated};
pub(crate) use line::Connection;
pub(crate) use stream::{RecvStream, SendStream};
