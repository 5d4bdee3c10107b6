//! The monitoring keys of a node's configuration file, and the default address of its HTTP server.
//!
//! The default is a loopback address whose port follows from the node's UDP port, so it is the same at every start.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::ensure;
use dfs_rpc::config_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// The usual UDP port of a datanode, and the HTTP port that goes with it.
const DATANODE_PORTS: (u16, u16) = (9866, 9891);
/// From any other UDP port to its HTTP port: a namenode on 8020 gets 9890.
const PORT_OFFSET: u16 = 1870;
/// From this UDP port on the offset is subtracted, which keeps the HTTP port below the kernel's ephemeral ports.
const HIGH_PORTS: u16 = 30_000;

/// Where a node serves HTTP.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Listen {
    /// The file has no `http_listen`: the node uses [`default_addr`] if that port is free.
    #[default]
    Default,
    Off,
    At(SocketAddr),
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Listen, String> {
        if text == "off" {
            return Ok(Listen::Off);
        }
        let expected = |cause: String| format!("`{text}` is not HOST:PORT or \"off\": {cause}");
        let addrs = text.to_socket_addrs().map_err(|error| expected(error.to_string()))?;
        let addr = addrs.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| expected("the host has no address".into()))?;
        if addr.port() == 0 { Err(expected("the port must not be 0".into())) } else { Ok(Listen::At(addr)) }
    }
}

impl<'de> Deserialize<'de> for Listen {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Listen, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The keys that begin with `http` or `slow`. They stand beside the role's own keys in the same file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    pub http_listen: Listen,
    /// A PEM certificate chain and its key, for HTTPS.
    pub http_cert: Option<PathBuf>,
    pub http_key: Option<PathBuf>,
    /// Further host names under which browsers may open the console.
    pub http_hosts: Vec<String>,
    /// Operations that take at least this long are logged; 0 logs none.
    pub slow_operation_ms: Option<u64>,
}

impl Settings {
    /// For nodes that run inside another program: no port and no metrics.
    pub fn off() -> Settings {
        Settings { http_listen: Listen::Off, ..Settings::default() }
    }

    /// Reads a configuration file into the role's keys and the monitoring keys. Paths are relative to `folder`.
    pub fn split<T: DeserializeOwned>(text: &str, folder: &Path) -> anyhow::Result<(T, Settings)> {
        // By prefix, so that the error for a misspelt key lists the keys that resemble it.
        let is_own = |key: &str| key.starts_with("http") || key.starts_with("slow");
        let (config, mut settings): (T, Settings) =
            config_file::parse_split(text, is_own).map_err(anyhow::Error::msg)?;
        ensure!(
            settings.http_cert.is_some() == settings.http_key.is_some(),
            "set both http_cert and http_key, or neither"
        );
        for path in settings.http_cert.iter_mut().chain(&mut settings.http_key) {
            *path = folder.join(&*path);
        }
        Ok((config, settings))
    }

    /// Applies the settings that hold for the whole process. Call it before the role records anything.
    pub fn apply(&self) {
        if self.http_listen != Listen::Off {
            crate::install();
        }
        if self.http_listen == Listen::Off && (self.http_cert.is_some() || !self.http_hosts.is_empty()) {
            tracing::warn!("http_cert, http_key and http_hosts have no effect, because http_listen is \"off\"");
        }
        if let Some(ms) = self.slow_operation_ms {
            crate::set_slow_threshold(Duration::from_millis(ms));
        }
    }

    /// The HTTP address of the node whose `listen` key is `udp`.
    pub fn addr(&self, udp: SocketAddr) -> Option<SocketAddr> {
        match self.http_listen {
            Listen::Default => Some(default_addr(udp)),
            Listen::Off => None,
            Listen::At(addr) => Some(addr),
        }
    }
}

/// The loopback HTTP address that goes with a node's UDP address. It follows from the UDP port, so that the nodes of one
/// machine get different ports, and the same ones at every start.
pub fn default_addr(udp: SocketAddr) -> SocketAddr {
    let ip = if udp.ip().is_loopback() { udp.ip() } else { Ipv4Addr::LOCALHOST.into() };
    let port = match udp.port() {
        port if port == DATANODE_PORTS.0 => DATANODE_PORTS.1,
        port if port < HIGH_PORTS => port + PORT_OFFSET,
        port => port - PORT_OFFSET,
    };
    SocketAddr::new(ip, port)
}

/// For nodes that use the same port on different addresses of one host: the default port on the loopback address that
/// ends in the last three bytes of the node's own address.
pub(crate) fn fallback_addr(udp: SocketAddr) -> Option<SocketAddr> {
    let [b, c, d] = match udp.ip() {
        ip if ip.is_loopback() || ip.is_unspecified() => return None,
        IpAddr::V4(ip) => *ip.octets().last_chunk::<3>()?,
        IpAddr::V6(ip) => *ip.octets().last_chunk::<3>()?,
    };
    // 127.0.0.1 is the address that was taken.
    let b = if [b, c, d] == [0, 0, 1] { 1 } else { b };
    Some(SocketAddr::from(([127, b, c, d], default_addr(udp).port())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Deserialize, Debug)]
    #[serde(deny_unknown_fields)]
    struct Role {
        node: u64,
    }

    fn split(text: &str) -> anyhow::Result<(Role, Settings)> {
        Settings::split(text, Path::new("/etc/dfs"))
    }

    #[test]
    fn nodes_on_different_addresses_of_one_host_have_different_fallback_addresses() {
        let fallback = |udp: &str| fallback_addr(udp.parse().unwrap()).map(|addr| addr.to_string());
        assert_eq!(fallback("10.0.0.2:8020").unwrap(), "127.0.0.2:9890");
        assert_eq!(fallback("10.0.0.1:9866").unwrap(), "127.1.0.1:9891");
        assert_eq!(fallback("[fd00::7]:9866").unwrap(), "127.0.0.7:9891");
        assert_eq!([fallback("127.0.0.1:8020"), fallback("0.0.0.0:8020")], [None, None]);
    }

    #[test]
    fn monitoring_keys_are_optional_and_separate_from_those_of_the_role() {
        let (role, settings) = split("node = 1").unwrap();
        assert_eq!((role.node, settings), (1, Settings::default()));
        let text =
            "http_listen = 'localhost:99'\nnode = 2\nhttp_cert = 'c.pem'\nhttp_key = '/k'\nslow_operation_ms = 5";
        let (role, settings) = split(text).unwrap();
        assert_eq!((role.node, settings.slow_operation_ms), (2, Some(5)));
        assert_eq!(settings.http_listen, Listen::At(([127, 0, 0, 1], 99).into()));
        assert_eq!((settings.http_cert, settings.http_key), (Some("/etc/dfs/c.pem".into()), Some("/k".into())));
        assert_eq!(split("node = 1\nhttp_listen = 'off'").unwrap().1, Settings::off());
    }

    #[test]
    fn an_error_names_the_line_and_the_cause() {
        for (line, cause) in [
            ("http_listn = 'off'", "`http_listen`"),
            ("http_listen = '9890'", "HOST:PORT"),
            ("http_listen = '127.0.0.1:0'", "must not be 0"),
            ("slow_operation_ms = -1", "whole number"),
            ("nod = 1", "`node`"),
        ] {
            let error = split(&format!("node = 1\n{line}")).unwrap_err().to_string();
            assert!(error.contains("line 2") && error.contains(cause), "{error}");
        }
        assert!(split("node = 1\nhttp_key = 'k'").unwrap_err().to_string().contains("http_cert"));
    }

    #[test]
    fn the_default_address_is_on_loopback_and_differs_between_the_nodes_of_a_machine() {
        for (udp, http) in [
            ("10.0.0.1:8020", "127.0.0.1:9890"),
            ("0.0.0.0:9866", "127.0.0.1:9891"),
            ("127.0.0.2:8020", "127.0.0.2:9890"),
            ("127.0.0.1:8041", "127.0.0.1:9911"),
            ("[::1]:65535", "[::1]:63665"),
        ] {
            assert_eq!(default_addr(udp.parse().unwrap()).to_string(), http);
        }
    }
}
