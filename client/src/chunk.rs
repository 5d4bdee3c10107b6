//! Reads and writes of one chunk.

pub(crate) mod append;
mod busy_poll;
pub(crate) mod frames;
pub(crate) mod read_order;
pub(crate) mod reader;
pub(crate) mod short_circuit;
pub(crate) mod writer;
