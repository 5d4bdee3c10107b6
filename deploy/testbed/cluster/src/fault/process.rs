//! Kills and suspends processes.

use std::time::Duration;

use anyhow::Result;
use rustix::process::{Pid, Signal, kill_process};

use super::{Fault, poll_until};
use crate::local::Cluster;
use crate::worker::state_and_parent;

const SUSPEND_DEADLINE: Duration = Duration::from_secs(60);

/// Sends SIGKILL to all these nodes without a pause in between. Undoing the fault restarts them.
pub fn kill<'a>(cluster: &'a Cluster, nodes: &[String]) -> Result<Fault<'a>> {
    let killed = nodes.to_vec();
    let fault = Fault::new(format!("kill -9 {}", nodes.join(" ")), move || {
        killed.iter().try_for_each(|node| cluster.start(node))
    });
    cluster.kill_all(nodes)?;
    Ok(fault)
}

/// Suspends a process with SIGSTOP, which the process cannot detect. Undoing the fault sends SIGCONT.
pub fn pause<'a>(cluster: &'a Cluster, node: &str) -> Result<Fault<'a>> {
    let node = node.to_owned();
    cluster.signal(&node, Signal::STOP)?;
    Ok(Fault::new(format!("kill -STOP {node}"), move || cluster.signal(&node, Signal::CONT)))
}

/// Sends SIGSTOP, and waits until the process has stopped or ended. Linux gives the signal to the main thread, and the
/// other threads keep answering requests until that thread is scheduled.
pub fn suspend(pid: Pid) -> Result<()> {
    kill_process(pid, Signal::STOP)?;
    poll_until(SUSPEND_DEADLINE, &format!("process {} stops", pid.as_raw_nonzero()), || {
        // The state of a stopped process is `t` if it is being traced.
        Ok(state_and_parent(pid).is_none_or(|(state, _)| matches!(state, 'T' | 't' | 'Z')))
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_has_stopped_when_suspend_returns() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let state_after_suspend = |_| {
            suspend(pid).unwrap();
            let (state, _) = state_and_parent(pid).unwrap();
            kill_process(pid, Signal::CONT).unwrap();
            state
        };
        let states: String = (0..100).map(state_after_suspend).collect();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(states, "T".repeat(100));
    }
}
