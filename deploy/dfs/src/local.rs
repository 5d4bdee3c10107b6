//! A cluster of separate processes on this machine, which `dfs up` creates and `dfs down` stops. Only one such command
//! works on a cluster's directory at a time.
//!
//! ```text
//! DIR/cluster.toml     what every client verb reads; written last, so a folder with it is complete
//! DIR/group1.toml      the cluster file of a further metadata group, whose namenodes are nn1-g1 and so on
//! DIR/up.toml          what `dfs up` was asked for
//! DIR/initialized      the namenode group has been formed, which happens once
//! DIR/pki/             the cluster's authority and the administrator's certificate
//! DIR/nn1/             all state of a node: configuration, certificate, data   (dn1, m1, gw1 alike)
//! DIR/nn1.pid  .log    its process and what that says
//! DIR/nn1.start        a script that starts it again exactly as before
//! DIR/nn1.img          with --fs: the file system that is mounted on DIR/nn1
//! ```

pub mod gateway;
pub mod groups;
pub mod images;
pub mod mounts;
pub mod namenodes;
pub mod netns;
pub mod ports;
pub mod process;
pub mod ready;
pub mod scaffold;
pub mod settings;
mod tools;
