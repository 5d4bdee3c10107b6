//! The flags and servers of native HDFS and WebHDFS.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use dfs_cli::context::host_name;
use dfs_cli::error::{Failure, Result};
use dfs_client::{ClusterConfig, Dfs};
use dfs_hdfs::{Config, Endpoint, Gateway, IpNet, parse_network};
use tokio_util::sync::CancellationToken;

use super::{Serving, kerberos, parse_listen};

const HEADING: &str = "HDFS and WebHDFS";

#[derive(clap::Args, Debug)]
#[group(id = "hdfs-options")]
pub struct Args {
    /// Serve hdfs:// on this address, or on this loopback port. Only --hdfs-keytab makes clients authenticate
    #[arg(long, value_name = "ADDR", value_parser = parse_listen, help_heading = HEADING)]
    hdfs: Option<SocketAddr>,
    /// Serve the file data of hdfs:// here [default: the host of --hdfs, port 9001]
    #[arg(long, value_name = "ADDR", value_parser = parse_listen, requires = "hdfs", help_heading = HEADING)]
    hdfs_data: Option<SocketAddr>,
    /// Serve WebHDFS on this address, or on this loopback port. Only --hdfs-keytab makes clients authenticate
    #[arg(long, value_name = "ADDR", value_parser = parse_listen, help_heading = HEADING)]
    webhdfs: Option<SocketAddr>,
    /// Admit only clients in these networks, such as 10.0.0.0/24 [default: loopback; with Kerberos, all]
    #[arg(long, value_name = "NET", value_parser = parse_network, value_delimiter = ',', help_heading = HEADING)]
    hdfs_allow: Vec<IpNet>,
    /// Let this user name act as root. Without Kerberos, any admitted client can claim it
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    hdfs_superuser: Option<String>,
    /// Let these users act for other users, as Hive does
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = HEADING)]
    hdfs_proxy_user: Vec<String>,
    /// Give unknown user and group names their own IDs from this unused range; the same on all gateways
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_id_range, help_heading = HEADING)]
    hdfs_id_range: Option<RangeInclusive<u32>>,
    /// The data addresses of all gateways, so that clients can use the one beside the data
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', help_heading = HEADING)]
    hdfs_peer: Vec<Endpoint>,
    /// The data address that clients are given, behind a port mapping
    #[arg(long, value_name = "HOST:PORT", requires = "hdfs", help_heading = HEADING)]
    hdfs_advertise: Option<Endpoint>,
    /// The block size that readers see, in MiB; the same on all gateways
    #[arg(long, value_name = "N", default_value_t = 128, help_heading = HEADING)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=2048))]
    hdfs_block_mib: u64,
    /// Turn Hadoop's trash on for clients, and delete what has been in it this long; like fs.trash.interval
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = HEADING)]
    hdfs_trash_minutes: u32,
    /// How many hdfs:// streams may read at a time, and how many may write
    #[arg(long, value_name = "N", default_value_t = Config::default().streams_max, help_heading = HEADING)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    hdfs_streams: u32,
    /// The start of WebHDFS's redirects, behind a proxy, such as https://files.example.com
    #[arg(long, value_name = "URL", value_parser = parse_url, requires = "webhdfs", help_heading = HEADING)]
    webhdfs_url: Option<String>,
    /// Serve WebHDFS over TLS (swebhdfs://) with this PEM certificate chain
    #[arg(long, value_name = "FILE", requires_all = ["webhdfs", "webhdfs_key"], help_heading = HEADING)]
    webhdfs_cert: Option<PathBuf>,
    /// The PEM private key of --webhdfs-cert
    #[arg(long, value_name = "FILE", requires = "webhdfs_cert", help_heading = HEADING)]
    webhdfs_key: Option<PathBuf>,
}

impl Args {
    /// Whether either HDFS protocol was asked for.
    pub fn is_enabled(&self) -> bool {
        self.hdfs.is_some() || self.webhdfs.is_some()
    }
}

/// The range excludes root, `nobody` and the invalid ID.
fn parse_id_range(text: &str) -> std::result::Result<RangeInclusive<u32>, String> {
    let id = |text: &str| text.parse::<u32>().ok().filter(|id| (65_536..u32::MAX).contains(id));
    let range = text.split_once('-').and_then(|(first, last)| Some(id(first)?..=id(last)?));
    range
        .filter(|range| !range.is_empty())
        .ok_or_else(|| "expected IDs above 65535, such as 2000000-2099999".to_owned())
}

fn parse_url(text: &str) -> std::result::Result<String, String> {
    let url = text.trim_end_matches('/');
    let has_scheme = url.starts_with("http://") || url.starts_with("https://");
    if !has_scheme || !url.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)) {
        return Err("expected http://HOST[:PORT] or https://HOST[:PORT]".to_owned());
    }
    Ok(url.to_owned())
}

/// Binds the ports. The result serves them until `stop` is cancelled.
pub async fn start(
    args: Args,
    kerberos: kerberos::Args,
    dfs: &Dfs,
    cluster: &ClusterConfig,
    stop: CancellationToken,
) -> Result<Serving> {
    let tls = args.webhdfs_cert.zip(args.webhdfs_key).map(|(cert, key)| dfs_rpc::https_config(&cert, &key));
    let tls = tls.transpose().map_err(|error| Failure::failed(format!("cannot serve WebHDFS: {error}")))?;
    let mut config = Config {
        rpc: args.hdfs,
        data: args.hdfs_data,
        web: args.webhdfs,
        allow: args.hdfs_allow,
        superuser: args.hdfs_superuser,
        proxy_users: args.hdfs_proxy_user,
        id_range: args.hdfs_id_range,
        advertise: args.hdfs_advertise,
        peers: args.hdfs_peer,
        web_url: args.webhdfs_url,
        block_bytes: args.hdfs_block_mib << 20,
        replication: cluster.replication,
        trash_minutes: args.hdfs_trash_minutes,
        streams_max: args.hdfs_streams,
        host_name: host_name(),
        kerberos: None,
        web_tls: tls.map(Into::into),
    };
    config.kerberos = kerberos.load(&config)?;
    if config.kerberos.is_some() && config.allow.is_empty() {
        config.allow = ["0.0.0.0/0", "::/0"].into_iter().flat_map(parse_network).collect();
    }
    if let Some(addr) = config.exposed() {
        return Err(Failure::usage(format!(
            "{addr} is not a loopback address, and HDFS clients are not authenticated"
        ))
        .hint("list the networks whose machines may act as any user, for example --hdfs-allow 10.0.0.0/24"));
    }
    let gateway = Gateway::bind(dfs.clone(), config).await.map_err(|error| {
        Failure::failed(error.to_string()).hint("choose other addresses with --hdfs, --hdfs-data and --webhdfs")
    })?;
    Ok(Box::pin(gateway.serve(stop)))
}
