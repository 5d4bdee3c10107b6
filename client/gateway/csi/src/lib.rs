//! The CSI driver, which gives directories of a cluster to Kubernetes as volumes. `DRIVER.md` specifies it.

mod capability;
mod controller;
mod grpc;
mod identity;
mod locks;
mod messages;
mod mounter;
mod node;
mod notes;
mod pages;
mod parameters;
mod socket;
mod state_dir;
mod status;
mod volume;

/// For the `dfs` command and the model test. Not a stable interface.
#[doc(hidden)]
pub mod internal {
    pub use crate::controller::{Controller, run as run_controller};
    pub use crate::identity::DriverName;
    pub use crate::messages::{
        CapacityRange, ContentSource, CreateSnapshot, CreateVolume, Enumerated, ExpandVolume, Id, VolumeCapability,
    };
    pub use crate::mounter::{MounterConfig, run as run_mounter};
    pub use crate::node::{NodeConfig, run as run_node};
}
