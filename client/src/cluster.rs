//! Connections to the namenodes and datanodes, and the session.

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
