//! A machine as the administrator types it for `dfs cluster new` and `dfs cluster add`.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use dfs_cli::error::Failure;
use dfs_cli::node_names::check_name;
use dfs_cli::text_file;
use dfs_proto::limits::NODE_NAME_MAX;
use dfs_rpc::address::is_numeric_host;

/// A machine that has nodes, typed as `MACHINE` or `RACK/MACHINE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine {
    /// As it was typed; also names its directory.
    pub name: String,
    pub ip: IpAddr,
    /// Its failure domain; empty if none was given.
    pub rack: String,
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Machine, String> {
        let (rack, name) = match text.split_once('/') {
            Some((rack, machine)) => (check_rack(rack)?, machine),
            None => ("", text),
        };
        let ip = address_of(name)?.to_canonical();
        if !is_one_machine(ip) {
            return Err(format!("{ip} is not an address at which other machines can reach a single machine"));
        }
        Ok(Machine { name: name.to_owned(), ip, rack: rack.to_owned() })
    }
}

/// One argument of a list of machines. With `$(cat machines.txt)`, the shell passes on the file's byte order mark and
/// carriage returns, so an argument can also be a blank line, which names no machine.
#[derive(Clone, Debug)]
pub struct Listed(Vec<Machine>);

impl FromStr for Listed {
    type Err = String;

    fn from_str(text: &str) -> Result<Listed, String> {
        if text.is_empty() {
            return Err("the name is empty".to_owned());
        }
        text_file::lines(text).map(|line| line.trim().parse()).collect::<Result<_, _>>().map(Listed)
    }
}

impl Listed {
    pub fn machines(list: &[Listed]) -> Result<Vec<Machine>, Failure> {
        let machines: Vec<_> = list.iter().flat_map(|listed| listed.0.clone()).collect();
        if machines.is_empty() { Err(Failure::usage("the list of machines is empty")) } else { Ok(machines) }
    }
}

fn address_of(name: &str) -> Result<IpAddr, String> {
    if let Ok(ip) = name.parse() {
        return Ok(ip);
    }
    if name.parse::<SocketAddr>().is_ok() {
        return Err("give the address without a port: the nodes use fixed ports".to_owned());
    }
    check_name(name)?;
    if is_numeric_host(name) {
        return Err(format!(
            "`{name}` is neither a host name nor an address: an IPv4 address has four decimal numbers up to 255, \
             without leading zeros or a prefix length"
        ));
    }
    let found = (name, 0).to_socket_addrs().map_err(|error| format!("cannot resolve the host name: {error}"))?;
    // Debian maps a machine's own name to 127.0.1.1.
    let ip = found.map(|addr| addr.ip()).find(|ip| !ip.is_loopback());
    Ok(ip.ok_or("this name resolves to a loopback address, which other machines cannot reach: give its address")?)
}

fn is_one_machine(ip: IpAddr) -> bool {
    let is_special = match ip {
        // "This network", and netmasks and the broadcast address.
        IpAddr::V4(ip) => matches!(ip.octets()[0], 0 | 255),
        // A link-local address is usable only with an interface, which differs between machines.
        IpAddr::V6(ip) => ip.is_unspecified() || ip.is_unicast_link_local(),
    };
    !is_special && !ip.is_multicast()
}

fn check_rack(name: &str) -> Result<&str, String> {
    if name.parse::<IpAddr>().is_ok() {
        return Err(format!(
            "`{name}` is an address, not a rack: write a machine without a prefix length, as MACHINE or RACK/MACHINE"
        ));
    }
    match check_name(name).is_ok() && name.len() <= NODE_NAME_MAX {
        true => Ok(name),
        false => Err(format!("`{name}` is not a valid rack name: use letters, digits and -_.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_are_named_by_an_address_that_others_reach() {
        assert_eq!("::1".parse::<Machine>().unwrap().ip, IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]));
        assert_eq!("7/10.0.0.1".parse::<Machine>().unwrap().rack, "7");
        assert!("localhost".parse::<Machine>().unwrap_err().contains("give its address"));
        assert!("0.0.0.0".parse::<Machine>().is_err() && "224.0.0.1".parse::<Machine>().is_err());
        for name in ["", "../x", "-r", "a b", "pki", ".hidden"] {
            assert!(name.parse::<Machine>().is_err() && check_name(name).is_err(), "{name}");
        }
        for name in ["/10.0.0.1", "a b/10.0.0.1", "a/", "a/b/10.0.0.1"] {
            assert!(name.parse::<Machine>().is_err(), "{name}");
        }
    }
}
