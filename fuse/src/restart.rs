//! Replaces the process that serves a mount, on request or after a crash. `RESTART.md` is the specification.
//!
//! `supervisor` decides, and runs each worker as a `child`. `worker` is the other side. `control` carries the request for a
//! hand-over. All of them exchange `messages` over a `link`.

mod child;
pub mod control;
mod link;
mod messages;
mod status;
mod stops;
pub mod supervisor;
mod watchdog;
pub mod worker;
