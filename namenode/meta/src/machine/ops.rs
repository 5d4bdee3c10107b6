//! The operations. Each has one file with its checks, its changes and its tests.
//!
//! An operation may refuse at any point, because the caller rolls back its changes (`Tx::attempt`).

pub(crate) mod allocate;
pub mod batch;
pub(crate) mod clone;
pub(crate) mod commit;
pub mod compact;
pub(crate) mod concat;
pub(crate) mod datanode;
pub(crate) mod delegate;
pub(crate) mod elided;
pub(crate) mod expired;
pub(crate) mod fallocate;
pub(crate) mod genesis;
pub mod journal;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod link;
pub(crate) mod lock;
pub(crate) mod make;
pub(crate) mod make_delegated;
pub(crate) mod marked;
pub(crate) mod namenode;
pub(crate) mod open;
pub(crate) mod publish;
pub(crate) mod reclaim;
pub(crate) mod record_reads;
pub mod recover;
pub(crate) mod release;
pub(crate) mod remove_tree;
pub(crate) mod rename;
pub(crate) mod replica;
pub(crate) mod reserve;
pub(crate) mod revoke;
pub(crate) mod rmdir;
pub mod rotation;
pub(crate) mod session;
pub mod session_journal;
pub(crate) mod set_attr;
pub(crate) mod setting;
pub mod snapshot;
pub(crate) mod trash;
pub(crate) mod undelegate;
pub(crate) mod unlink;
pub(crate) mod write_off;
pub(crate) mod xattr;
