//! `Client`: caching, write-behind and cache coherence.

pub(crate) mod cache;
pub(crate) mod client;
pub(crate) mod kernel_cache;
pub(crate) mod locks;
pub(crate) mod open;
pub(crate) mod private;
pub(crate) mod read;
pub(crate) mod write;
