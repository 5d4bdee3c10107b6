//! The workers' decisions that follow from which chunks must exist, which `machine::backup::retention` says.

pub mod dissolving;
pub mod loss;
pub mod purging;
pub mod space;

#[cfg(test)]
mod tests;
