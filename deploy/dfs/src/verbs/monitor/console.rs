//! `dfs console`, and the health rules that the console shares with `dfs status`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::node_names::{self, NodeNames};
use dfs_client::{ClusterConfig, Dfs, NodeAddr, Options};
use dfs_console::{HealthInput, HealthRules, Reason, RefusedKeys};
use dfs_proto::msg::console::{ConsoleReply, ConsoleRequest};
use dfs_proto::{ErrorKind, NodeId, Plane, Role};
use dfs_rpc::{Endpoint, Network, RpcError, Target, Tls};
use serde_json::json;

use crate::local::{namenodes, scaffold};
use crate::verbs::monitor::status::{judge, rejected};

/// Print a one-time login link for the web console
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs console\n  dfs console nn2\n  xdg-open \"$(dfs -q console)\"")]
pub struct Args {
    /// Name, ID or host of the namenode whose console to use; default: the first that responds
    namenode: Option<String>,
}

/// For one namenode.
const DEADLINE: Duration = Duration::from_secs(3);

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let tls = Tls::load(&config.tls).map_err(dfs_client::Error::from)?;
    if tls.identity().role != Role::Admin {
        return Err(Failure::of(ErrorKind::Forbidden, "a login to the console needs the administrator's certificate")
            .hint("use the cluster file that `dfs up` or `dfs cluster new` wrote"));
    }
    let namenodes = current_namenodes(&config).await?;
    let mut candidates: Vec<_> = namenodes.iter().collect();
    if let Some(typed) = &args.namenode {
        let known: Vec<_> = candidates.iter().map(|node| (node.id, node.name.clone(), Some(node.addr))).collect();
        let Some(chosen) = node_names::find(typed, &known)? else {
            return Err(Failure::of(ErrorKind::NotFound, format!("there is no namenode `{typed}`"))
                .hint("`dfs namenode list` shows the namenodes"));
        };
        candidates.retain(|node| node.id == chosen);
    }
    let endpoint = Endpoint::client(&Network::Udp, &tls).map_err(dfs_client::Error::from)?;
    // A console on loopback is reachable only from its own machine.
    candidates.sort_by_key(|node| !endpoint.is_own(node.addr.ip()));
    let mut errors = Vec::new();
    for node in candidates {
        match ask(&endpoint, node).await {
            Ok(ConsoleReply::Login { addr, host, https, token, valid_s }) => {
                let base = address(addr, host.as_deref(), node.addr, https);
                let url = format!("{base}#login={token}");
                if context.out.json {
                    let object = json!({"url": url, "address": base, "namenode": node.name, "valid_s": valid_s});
                    return context.out.object(object);
                }
                context.out.line(url)?;
                context.out.flush()?;
                context.out.note(format!("the link works once, within {} minutes", valid_s / 60));
                if addr.ip().is_loopback() && !endpoint.is_own(node.addr.ip()) {
                    context.out.note(format!("{} serves its console on loopback, so open a tunnel first:", node.name));
                    context.out.note(format!("ssh -N -L {addr}:{addr} {}", node.addr.ip()));
                }
                return Ok(());
            }
            Ok(ConsoleReply::Json(_)) => errors.push((node, RpcError::Malformed("not a login link".to_owned()))),
            Err(error) => errors.push((node, error)),
        }
    }
    let kind = errors.first().map_or(ErrorKind::Unavailable, |(_, error)| error.kind());
    let failure = Failure::of(kind, "no namenode issued a login link").hint("check the namenodes with `dfs status`");
    Err(errors.into_iter().fold(failure, |failure, (node, error)| failure.cause(format!("{}: {error}", node.name))))
}

/// The members of the group, at their configured addresses where the cluster file has them.
async fn current_namenodes(config: &ClusterConfig) -> Result<Vec<NodeAddr>> {
    let group = Dfs::connect(config, Options::default()).await?.admin().group_members().await;
    let members = group.map(|group| namenodes::addresses(&group)).unwrap_or_default();
    let as_configured =
        |member: NodeAddr| config.namenodes.iter().find(|node| node.id == member.id).cloned().unwrap_or(member);
    Ok(if members.is_empty() { config.namenodes.clone() } else { members.into_iter().map(as_configured).collect() })
}

async fn ask(endpoint: &Endpoint, node: &NodeAddr) -> std::result::Result<ConsoleReply, RpcError> {
    let target = Target { plane: Plane::Meta, role: Role::Namenode, node: node.id, addr: node.addr };
    let connection = endpoint.connect(&target).await?;
    let reply = dfs_rpc::call_namenode(&connection, &ConsoleRequest::Login, DEADLINE).await;
    connection.close();
    reply
}

/// The URL of a console that is bound to `bound`, on the namenode that clients reach at `namenode`.
fn address(bound: SocketAddr, host: Option<&str>, namenode: SocketAddr, https: bool) -> String {
    let scheme = if https { "https" } else { "http" };
    match host {
        Some(host) if https => format!("{scheme}://{host}:{}/", bound.port()),
        _ if bound.ip().is_unspecified() => format!("{scheme}://{}/", SocketAddr::new(namenode.ip(), bound.port())),
        _ => format!("{scheme}://{bound}/"),
    }
}

/// The address of the first console of a local cluster.
pub fn local_address(layout: &Layout, config: &ClusterConfig) -> Option<String> {
    scaffold::namenodes(config).into_iter().zip(&config.namenodes).find_map(|(member, node)| {
        let dfs_namenode::Config { listen, monitoring: settings, .. } =
            dfs_namenode::Config::load(&layout.config(member)).ok()?;
        let (bound, host) = (settings.addr(listen)?, settings.http_hosts.first().map(String::as_str));
        Some(address(bound, host, node.addr, dfs_namenode::uses_https(&settings, bound)))
    })
}

/// The rules of `dfs status`, for the namenode with this configuration file. A namenode has no cluster file, so the
/// names are those that the nodes report.
pub fn health_rules(file: &Path, config: &dfs_namenode::Config) -> anyhow::Result<HealthRules> {
    let (cluster, tls) = (config.cluster_id()?, config.tls.clone());
    let namenodes: Vec<_> = config
        .peers
        .iter()
        .map(|peer| NodeAddr { id: NodeId(peer.id), name: peer.name.clone(), addr: peer.addr })
        .collect();
    // In a cluster of `dfs up`, the cluster file and the start scripts are beside the nodes' directories.
    let file = std::path::absolute(file)?;
    let cluster_file = file.parent().unwrap_or(&file).with_file_name("cluster.toml");
    Ok(Arc::new(move |input: &HealthInput, names: &BTreeMap<NodeId, String>, keys: Option<&RefusedKeys>| {
        let (status, group) = (&input.status, Some(&input.group));
        let named = status
            .datanodes
            .iter()
            .filter_map(|node| Some(NodeAddr { id: node.node, name: names.get(&node.node)?.clone(), addr: node.addr }));
        let config = ClusterConfig {
            cluster,
            replication: status.default_replication,
            tls: tls.clone(),
            namenodes: namenodes.clone(),
            datanodes: named.collect(),
            mounts: Vec::new(),
        };
        let names = NodeNames::new(&config).with_starts(&cluster_file).with_members(group);
        let rejected = match keys {
            Some(keys) => rejected::find(status, &keys.revoked, &keys.cutoffs, &BTreeMap::new()),
            None => rejected::unknown(status),
        };
        let names = names.with_datanodes(status).with_rejected(rejected);
        let health = judge(status, group, &input.disks, &names)
            .with_stripes(input.stripes.as_ref())
            .with_safe_mode(input.safe_mode.as_ref(), &names);
        let reasons = health.reasons.into_iter();
        reasons
            .map(|reason| Reason {
                level: reason.word.text(),
                text: reason.text,
                command: reason.command,
                if_lost: reason.if_lost,
            })
            .collect()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_one_that_a_browser_can_open() {
        let url = |bound: &str, host, https| address(bound.parse().unwrap(), host, ([10, 0, 0, 1], 8020).into(), https);
        assert_eq!(url("127.0.0.1:9890", Some("dfs.example"), false), "http://127.0.0.1:9890/");
        assert_eq!(url("0.0.0.0:9890", None, true), "https://10.0.0.1:9890/");
        assert_eq!(url("[fd00::1]:9890", None, true), "https://[fd00::1]:9890/");
        assert_eq!(url("[::]:9890", Some("dfs.example"), true), "https://dfs.example:9890/");
    }
}
