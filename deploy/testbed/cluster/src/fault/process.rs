//! Processes that die, and processes that stand still.

use anyhow::Result;
use rustix::process::Signal;

use super::Fault;
use crate::local::Cluster;

/// SIGKILL to all of them, with nothing in between. Undone, they are started again.
pub fn kill<'a>(cluster: &'a Cluster, nodes: &[String]) -> Result<Fault<'a>> {
    let killed = nodes.to_vec();
    let fault = Fault::new(format!("kill -9 {}", nodes.join(" ")), move || {
        killed.iter().try_for_each(|node| cluster.start(node))
    });
    cluster.kill_all(nodes)?;
    Ok(fault)
}

/// SIGSTOP: it does nothing and says nothing, and knows nothing of it afterwards. Undone by SIGCONT.
pub fn pause<'a>(cluster: &'a Cluster, node: &str) -> Result<Fault<'a>> {
    let node = node.to_owned();
    cluster.signal(&node, Signal::STOP)?;
    Ok(Fault::new(format!("kill -STOP {node}"), move || cluster.signal(&node, Signal::CONT)))
}
