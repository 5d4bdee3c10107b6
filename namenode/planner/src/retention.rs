//! The workers' decisions that depend on which chunks must exist. `machine::backup::retention` defines that.

pub mod dissolving;
pub mod loss;
pub mod purging;
pub mod space;

#[cfg(test)]
mod tests;
