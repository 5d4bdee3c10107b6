//! `Client`: the metadata cache, write-behind, and coherence with other clients.
//!
//! The modules here add methods to `Client` and depend on each other in a cycle, because the protocol does:
//!
//! 1. `cache` and `tokens` receive the leader's invalidations and recalls.
//! 2. To answer a recall, `rights` has `delegated`, `locks`, `write` or `tokens` return a right, which must flush first.
//! 3. A flush makes `write` commit. The commit of a new file waits until `delegated` has sent its name.
//! 4. A commit changes attributes, so it updates `cache` and invalidates `kernel_cache`.
//!
//! Code that needs none of this belongs in a lower layer.

pub(crate) mod cache;
pub(crate) mod client;
mod declaration;
pub(crate) mod delegated;
mod eviction;
pub(crate) mod hand_over;
mod history;
pub(crate) mod kernel_cache;
pub(crate) mod locks;
pub(crate) mod loss;
pub(crate) mod open;
pub(crate) mod quota;
mod rates;
pub(crate) mod read;
pub(crate) mod rights;
pub(crate) mod tokens;
pub(crate) mod trash;
pub(crate) mod write;
