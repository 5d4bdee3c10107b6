//! Tells the administrator how to open a node's ports in firewalld, which blocks them by default.

use std::path::Path;

use dfs_cli::context::Context;
use dfs_proto::Role;

use super::systemd;

/// Changes nothing, because only the administrator knows which zone should admit the cluster's machines.
pub async fn advise(context: &Context, name: &str, role: Role, config: &Path) {
    if systemd::is_active("firewalld").await
        && let Some(ports) = ports(role, config)
    {
        context.out.note(format!("firewalld is running; unless it admits the ports of {name} already, run:"));
        for port in ports {
            context.out.note(format!("firewall-cmd --permanent --add-port={port}/udp"));
        }
        context.out.note("firewall-cmd --reload");
    }
}

fn ports(role: Role, config: &Path) -> Option<Vec<u16>> {
    if role == Role::Datanode {
        return dfs_datanode::Config::load(config).ok().map(|config| vec![config.listen.port()]);
    }
    dfs_namenode::Config::load(config).ok().map(|config| vec![config.listen.port(), config.raft_listen.port()])
}
