//! The commands, in one folder for each task. Each file has a command's flags and its code.

pub mod change;
pub mod copy;
pub mod policies;
pub mod read;
pub mod recovery;
