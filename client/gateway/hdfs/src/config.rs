//! What a gateway listens on, and which clients it admits.
//!
//! Both protocols are off by default. If no network is allowed, only loopback clients are admitted.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;
use tokio_rustls::TlsAcceptor;

use crate::auth::Kerberos;

/// The default port for block data. HDFS uses 9866, which a datanode on the same machine may have taken.
pub const DATA_PORT: u16 = 9001;

/// The settings of a [`Gateway`](crate::Gateway). Both protocols are off by default.
pub struct Config {
    /// Where to serve the namenode's RPC.
    pub rpc: Option<SocketAddr>,
    /// Where to serve block data. Default: the address of `rpc`, at [`DATA_PORT`].
    pub data: Option<SocketAddr>,
    /// Where to serve WebHDFS.
    pub web: Option<SocketAddr>,
    /// The networks whose clients may connect. If empty, only loopback addresses may.
    pub allow: Vec<IpNet>,
    /// The one user name that acts as root.
    pub superuser: Option<String>,
    /// The users who may act for other users.
    pub proxy_users: Vec<String>,
    /// The IDs for user and group names that this machine does not know. Without them, such users can only read.
    pub id_range: Option<RangeInclusive<u32>>,
    /// The data address that clients are given. Default: the address at which they reached this gateway.
    pub advertise: Option<Endpoint>,
    /// The data addresses of the other gateways.
    pub peers: Vec<Endpoint>,
    /// The scheme and authority of WebHDFS redirects. Default: `http://` and the request's `Host` header.
    pub web_url: Option<String>,
    /// The block size that readers see.
    pub block_bytes: u64,
    /// The replication that is suggested to clients.
    pub replication: u8,
    /// How long Hadoop's trash keeps files. With 0 the gateway does not empty it.
    pub trash_minutes: u32,
    /// How many blocks clients may read at a time, and how many they may write.
    pub streams_max: u32,
    /// This machine's name in block locations.
    pub host_name: String,
    /// Makes the gateway authenticate its callers.
    pub kerberos: Option<Kerberos>,
    /// Makes the gateway serve WebHDFS over TLS.
    pub web_tls: Option<TlsAcceptor>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            rpc: None,
            data: None,
            web: None,
            allow: Vec::new(),
            superuser: None,
            proxy_users: Vec::new(),
            id_range: None,
            advertise: None,
            peers: Vec::new(),
            web_url: None,
            block_bytes: 128 << 20,
            replication: 3,
            trash_minutes: 0,
            streams_max: 4096,
            host_name: "localhost".to_owned(),
            kerberos: None,
            web_tls: None,
        }
    }
}

impl Config {
    pub(crate) fn data_addr(&self) -> Option<SocketAddr> {
        self.rpc.map(|rpc| self.data.unwrap_or(SocketAddr::new(rpc.ip(), DATA_PORT)))
    }

    /// The first address that other machines could reach although no network is allowed.
    pub fn exposed(&self) -> Option<SocketAddr> {
        let mut addrs = [self.rpc, self.data_addr(), self.web].into_iter().flatten();
        addrs.find(|addr| self.allow.is_empty() && !addr.ip().to_canonical().is_loopback())
    }

    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        if self.allow.is_empty() { client.is_loopback() } else { self.allow.iter().any(|net| net.contains(&client)) }
    }

    /// This gateway's data address, for a client that has connected to `local`.
    pub(crate) fn own_endpoint(&self, local: SocketAddr) -> Endpoint {
        if let Some(endpoint) = &self.advertise {
            return endpoint.clone();
        }
        let mut addr = self.data_addr().unwrap_or(local);
        if addr.ip().is_unspecified() {
            addr.set_ip(local.ip().to_canonical());
        }
        let host = if addr.ip().is_loopback() { "localhost" } else { &self.host_name };
        let listed = self.peers.iter().find(|peer| peer.addr == addr);
        listed.cloned().unwrap_or_else(|| Endpoint { host: host.to_owned(), addr })
    }
}

/// A gateway's data port. Clients connect to the address, and schedulers compare the name with those of their workers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub(crate) host: String,
    pub(crate) addr: SocketAddr,
}

/// Parses `HOST:PORT`, and resolves the name.
impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        let (host, _) = text.rsplit_once(':').ok_or("expected HOST:PORT, such as worker1:9001")?;
        let addrs = text.to_socket_addrs().map_err(|error| format!("cannot resolve it: {error}"))?;
        // Hadoop's Java client uses IPv4 only, by default.
        let addr = addrs.min_by_key(SocketAddr::is_ipv6).ok_or("the name has no address")?;
        if addr.ip().is_unspecified() || addr.port() == 0 {
            return Err("clients cannot connect to that address".to_owned());
        }
        Ok(Endpoint { host: host.trim_matches(['[', ']']).to_owned(), addr })
    }
}

/// Parses a network in CIDR notation, or one address.
pub fn parse_network(text: &str) -> Result<IpNet, String> {
    let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| "expected a network such as 10.0.0.0/24, or an IP address".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_admitted_until_networks_are_listed() {
        let admits = |config: &Config, ip: &str| config.admits(ip.parse().unwrap());
        let mut config = Config::default();
        assert!(admits(&config, "127.0.0.1") && admits(&config, "::1") && !admits(&config, "192.0.2.7"));
        config.allow = vec![parse_network("192.0.2.0/28").unwrap(), parse_network("198.51.100.1").unwrap()];
        assert!(admits(&config, "192.0.2.7") && admits(&config, "::ffff:192.0.2.7") && admits(&config, "198.51.100.1"));
        assert!(!admits(&config, "192.0.2.16") && !admits(&config, "127.0.0.1"));
        assert!(parse_network("192.0.2.0/33").is_err());
    }

    #[test]
    fn every_port_beyond_loopback_needs_allowed_networks() {
        let (local, open) = (Some("127.0.0.1:1".parse().unwrap()), Some("0.0.0.0:2".parse().unwrap()));
        assert_eq!(Config { rpc: local, web: local, ..Config::default() }.exposed(), None);
        for (rpc, data, web) in [(open, None, None), (local, open, None), (None, None, open)] {
            let mut config = Config { rpc, data, web, ..Config::default() };
            assert_eq!(config.exposed(), open);
            config.allow.push(parse_network("192.0.2.0/24").unwrap());
            assert_eq!(config.exposed(), None);
        }
    }

    #[test]
    fn clients_are_given_the_address_that_they_reached() {
        let config = Config { rpc: Some("0.0.0.0:8020".parse().unwrap()), host_name: "a".into(), ..Config::default() };
        let own = config.own_endpoint("192.0.2.1:8020".parse().unwrap());
        assert_eq!((own.host.as_str(), own.addr.to_string().as_str()), ("a", "192.0.2.1:9001"));
    }
}
