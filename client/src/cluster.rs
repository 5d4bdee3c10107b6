//! Connections to the namenodes and datanodes, and the session.
//!
//! This is the lowest layer. It finds the leader and retries requests during an election. Mutations are numbered within
//! the session, so a retry takes effect only once.

mod check_in;
mod contact;
pub(crate) mod datanodes;
pub(crate) mod hadoop;
pub(crate) mod key;
pub(crate) mod leader;
pub(crate) mod limiter;
mod revoked;
pub(crate) mod session;
pub(crate) mod session_file;
mod survey;
