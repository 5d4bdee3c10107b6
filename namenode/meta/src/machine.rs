//! The state machine: `apply` and everything that it can call. A change of behaviour here needs a version of the
//! [`rules`]. This layer imports only `state`.

pub mod added;
pub mod admin_state;
pub mod apply;
pub mod backup;
mod buckets;
pub mod chunk_keys;
pub mod chunks;
pub mod classes;
pub mod command;
pub mod compactable;
pub mod dedup;
pub mod delegation;
pub mod domain;
pub mod effects;
pub mod feed;
pub mod grants;
pub(crate) mod groups;
pub mod hadoop;
pub mod hashes;
pub mod history;
pub(crate) mod junctions;
pub mod lifecycle;
pub mod links;
pub mod locked;
pub mod losses;
pub(crate) mod migration;
pub mod ops;
pub mod parents;
pub mod past;
pub mod permission;
pub mod private;
mod rates;
pub mod removal;
pub mod reserved;
pub mod rules;
pub mod scope;
pub(crate) mod secrets;
pub mod stripes;
pub(crate) mod transactions;
pub mod tree;
pub mod tx;
pub mod usage;
pub(crate) mod version_times;
pub mod xattrs;

pub use apply::apply;
