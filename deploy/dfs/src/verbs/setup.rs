//! Commands that set up, configure and upgrade a cluster.

pub mod cluster;
pub mod completion;
pub mod config;
pub mod down;
pub mod encryption;
pub mod join;
pub mod manpages;
pub mod prepare_service;
pub mod synthesize;
pub mod up;
pub mod upgrade;
