//! The leader's decisions about stripes. `CONSISTENCY.md`, section 9.5, has the argument.
//!
//! * `form`: which chunks go into one stripe, and on which datanodes.
//! * `health`: what can be decoded, and from where.
//! * `mains`: which replicas keep the members on different machines.

mod due;
pub mod form;
mod health;
pub mod mains;

pub use due::DueCursor;
pub use health::{Siblings, layout, stored_share};
