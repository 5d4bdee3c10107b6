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

pub use controller::{Controller, run as run_controller};
pub use identity::DriverName;
pub use messages::{
    CapacityRange, ContentSource, CreateSnapshot, CreateVolume, Enumerated, ExpandVolume, Id, VolumeCapability,
};
pub use mounter::{MounterConfig, run as run_mounter};
pub use node::{NodeConfig, run as run_node};
