//! The test bed: a real local cluster of separate processes, with fault injection, workloads and checks of its
//! guarantees. It uses the product only through the `dfs` program and the mount.

pub mod acl;
mod audit;
mod check;
pub mod classes;
pub mod conda;
mod dice;
pub mod erasure;
pub mod fault;
pub mod fixture;
pub mod hostile;
mod launcher;
mod ledger;
mod local;
mod mount_helper;
mod ports;
mod registers;
mod renames;
mod stream;
mod tree;
mod unsynced;
mod verdict;
mod worker;

pub use audit::{DiskReplica, audit_replicas, replicas_of};
pub use check::{AtRest, check_at_rest, check_fsck, check_nothing_left_over, fsck};
pub use dice::Dice;
pub use fault::Fault;
pub use ledger::{CallError, Ledger, LedgerReport, Names, OnError};
pub use local::{Cluster, DIRSYNC, Layout, is_alive, output_within};
pub use mount_helper::MountHelper;
pub use ports::ReservedPort;
pub use registers::{Registers, RegistersReport, history, judge};
pub use renames::{Renames, RenamesReport};
pub use stream::{Stream, StreamReport};
pub use tree::{Digest, Tree, copy_file, copy_tree, digest_file};
pub use unsynced::{Unsynced, UnsyncedFound, UnsyncedReport};
pub use verdict::{Invariant, Verdict, Violation};
pub use worker::worker_of;
