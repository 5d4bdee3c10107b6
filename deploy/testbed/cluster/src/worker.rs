//! Finds the worker of a mount, whose pid file names its supervisor.

use std::fs;

use rustix::process::Pid;

/// The supervisor's running child. A mount of version 0.2.0 has none.
pub fn worker_of(supervisor: Pid) -> Option<Pid> {
    let mut processes = fs::read_dir("/proc")
        .ok()?
        .flatten()
        .filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    processes.find(|pid| parent_of_running(*pid) == Some(supervisor.as_raw_nonzero().get()))
}

/// `None` if the process's main thread has ended.
pub(crate) fn parent_of_running(pid: Pid) -> Option<i32> {
    state_and_parent(pid).filter(|(state, _)| *state != 'Z').map(|(_, parent)| parent)
}

/// The state is the letter that `ps` shows for the main thread. `None` if the process does not exist.
pub(crate) fn state_and_parent(pid: Pid) -> Option<(char, i32)> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}
