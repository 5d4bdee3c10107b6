//! Commands that run and manage nodes, disks and metadata groups.

pub mod balance;
pub mod datanode;
pub mod group;
pub mod junction;
pub mod namenode;
mod progress;
pub mod scrub;
pub mod volume;
