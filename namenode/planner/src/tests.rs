//! Tests that carry out plans on the state machine.

mod backups;
mod compaction;
mod model;
mod snapshots;
mod stripes;
