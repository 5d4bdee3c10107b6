//! Reads and writes one chunk on its replicas, and caches chunk data on the local disk.
//!
//! This layer knows nothing about files. It only appends to chunks, and verifies all data that it reads.

pub(crate) mod append;
mod busy_poll;
pub(crate) mod disk_cache;
pub(crate) mod frames;
pub(crate) mod read_order;
pub(crate) mod reader;
pub(crate) mod short_circuit;
pub(crate) mod window;
pub(crate) mod writer;
