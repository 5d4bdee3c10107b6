//! Real processes, driven through the `dfs` program and the mount.

mod bad_input;
mod bed;
mod command_line;
mod containers;
mod copying;
mod crashes;
mod diagnostics;
mod disks;
mod faults;
mod fixtures;
mod hashes_and_locks;
mod links;
mod logs;
mod machines;
mod memory;
mod monitoring;
mod mounting;
mod operator;
mod racks;
mod snapshots;
mod tcp;
mod this_machine;
mod trash;
mod two_mounts;
mod unmounting;
