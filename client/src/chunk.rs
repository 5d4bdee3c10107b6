//! Reads and writes one chunk on its replicas. This layer knows nothing about files.

pub(crate) mod append;
mod busy_poll;
pub(crate) mod disk_cache;
pub(crate) mod frames;
pub(crate) mod read_order;
pub(crate) mod reader;
pub(crate) mod short_circuit;
pub(crate) mod window;
pub(crate) mod writer;
