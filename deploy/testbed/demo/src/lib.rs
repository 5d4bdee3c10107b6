//! The demo, and the helpers that it shares with the other tasks of `cargo xtask`.

pub mod demo;
pub mod prerequisites;
pub mod run;
