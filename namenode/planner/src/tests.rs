//! Tests that carry out plans on the state machine.

mod backups;
mod compaction;
mod model;
mod pre_images;
mod snapshots;
mod stripes;
