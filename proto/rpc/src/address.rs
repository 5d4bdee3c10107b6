//! Addresses in configuration files: `IP:PORT` or `HOST:PORT`. For use as `#[serde(with = "crate::address")]`.
//!
//! Configurations and messages carry socket addresses. The process remembers which host name an address came from, and
//! resolves that name again whenever it connects to the address. A wrong answer does no harm, because the peer's
//! certificate decides whether the connection is accepted.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::endpoint::HANDSHAKE_DEADLINE;
use crate::error::RpcError;

/// Addresses of one name that are tried, and earlier ones by which the name is still found.
const ADDRS_MAX: usize = 8;
const HISTORY_MAX: usize = 32;

/// The upper half of the discard prefix `100::/64` (RFC 6666), from which unresolved names get a placeholder.
const PLACEHOLDER_PREFIX: u128 = 0x0100 << 112;

/// One entry for each `HOST:PORT` in the files that this process has read.
static NAMES: Mutex<BTreeMap<String, Arc<Name>>> = Mutex::new(BTreeMap::new());

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct Name {
    text: String,
    resolver: Resolver,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The addresses that configurations hold for this name.
    configured: Vec<SocketAddr>,
    /// What the name has resolved to, the latest first. A peer may report one of these as the node's address.
    history: Vec<SocketAddr>,
    /// The result of the last successful lookup.
    current: Vec<SocketAddr>,
    /// Why the last lookup failed.
    failure: Option<String>,
    resolving: bool,
}

impl Name {
    /// Blocks for as long as the resolver does.
    fn resolve(&self) -> Result<SocketAddr, String> {
        let found = (self.resolver)(&self.text).and_then(|mut addrs| {
            // IPv4 first, so that all machines choose the same address of a dual-stack host.
            addrs.sort_by_key(SocketAddr::is_ipv6);
            addrs.dedup();
            addrs.truncate(ADDRS_MAX);
            if addrs.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(addrs) }
        });
        let found = found.map_err(|error| format!("cannot resolve {}: {error}", self.text));
        self.state.send_modify(|state| {
            state.resolving = false;
            state.failure = found.as_ref().err().cloned();
            if let Ok(addrs) = &found {
                state.history.retain(|addr| !addrs.contains(addr));
                state.history.splice(..0, addrs.iter().copied());
                state.history.truncate(HISTORY_MAX);
                state.current.clone_from(addrs);
            }
        });
        found.map(|addrs| addrs[0])
    }

    /// Resolves the name again. Callers share one lookup, which has its own thread: a resolver that hangs must not
    /// fill the runtime's blocking pool or delay its shutdown.
    async fn refresh(self: Arc<Name>) -> Result<Vec<SocketAddr>, String> {
        if self.state.send_if_modified(|state| !std::mem::replace(&mut state.resolving, true)) {
            let name = self.clone();
            if let Err(error) = std::thread::Builder::new().name("resolver".into()).spawn(move || name.resolve()) {
                self.state.send_modify(|state| state.resolving = false);
                return Err(format!("cannot resolve {}: {error}", self.text));
            }
        }
        let mut changes = self.state.subscribe();
        match tokio::time::timeout(HANDSHAKE_DEADLINE, changes.wait_for(|state| !state.resolving)).await {
            Ok(Ok(state)) => state.failure.clone().map_or_else(|| Ok(state.current.clone()), Err),
            _ => Err(format!("cannot resolve {}: the DNS lookup timed out", self.text)),
        }
    }
}

fn system_resolver(text: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(text.to_socket_addrs()?.collect())
}

/// The port of a well-formed `HOST:PORT`.
fn port_of(text: &str) -> Option<u16> {
    let (host, port) = text.rsplit_once(':')?;
    let labels: Vec<&str> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    let is_label = |label: &&str| {
        (1..=63).contains(&label.len()) && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    port.parse().ok().filter(|_| host.len() <= 254 && labels.iter().all(is_label) && !is_numeric_host(host))
}

/// Whether the last label is a number, so that this is an IPv4 address or a mistyped one, and not a host name. The
/// resolver would read `24` as 0.0.0.24, `10.1` as 10.0.0.1, and `010.0.0.0x1` as 8.0.0.1.
pub fn is_numeric_host(host: &str) -> bool {
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    match last.strip_prefix("0x").or_else(|| last.strip_prefix("0X")) {
        Some(digits) => digits.chars().all(|c| c.is_ascii_hexdigit()),
        None => !last.is_empty() && last.chars().all(|c| c.is_ascii_digit()),
    }
}

/// A name that does not resolve gets a placeholder: one missing peer must not make a whole file unusable.
fn parse(text: &str, resolver: Resolver) -> Result<SocketAddr, String> {
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    let port = port_of(text).ok_or_else(|| format!("`{text}` is not HOST:PORT, IPV4:PORT or [IPV6]:PORT"))?;
    let new = || Arc::new(Name { text: text.to_owned(), resolver, state: watch::Sender::new(State::default()) });
    let name = NAMES.lock().entry(text.to_owned()).or_insert_with(new).clone();
    let addr = name.resolve().unwrap_or_else(|_| {
        let hash =
            blake3::hash(text.as_bytes()).as_bytes()[..8].iter().fold(0, |hash, byte| (hash << 8) | u128::from(*byte));
        SocketAddr::from((Ipv6Addr::from(PLACEHOLDER_PREFIX | hash), port))
    });
    name.state.send_modify(|state| {
        state.configured.retain(|known| *known != addr);
        state.configured.insert(0, addr);
        state.configured.truncate(HISTORY_MAX);
    });
    Ok(addr)
}

fn is_placeholder(addr: SocketAddr) -> bool {
    matches!(addr.ip(), IpAddr::V6(ip) if u128::from(ip) >> 64 == PLACEHOLDER_PREFIX >> 64)
}

fn names(matches: impl Fn(&State) -> bool) -> Vec<Arc<Name>> {
    NAMES.lock().values().filter(|name| matches(&name.state.borrow())).cloned().collect()
}

/// Fails, with the resolver's reason, for the address of a name that did not resolve when its file was read.
pub fn require_resolved(addr: SocketAddr) -> Result<(), String> {
    match names(|state| is_placeholder(addr) && state.configured.contains(&addr)).first() {
        Some(name) => {
            Err(name.state.borrow().failure.clone().unwrap_or_else(|| format!("cannot resolve {}", name.text)))
        }
        None => Ok(()),
    }
}

/// The address as a configuration file should have it: by host name if it was read as one.
pub fn text(addr: SocketAddr) -> String {
    names(|state| state.configured.contains(&addr)).first().map_or_else(|| addr.to_string(), |name| name.text.clone())
}

pub fn serialize<S: Serializer>(addr: &SocketAddr, serializer: S) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() { serializer.serialize_str(&text(*addr)) } else { addr.serialize(serializer) }
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    if !deserializer.is_human_readable() {
        return SocketAddr::deserialize(deserializer);
    }
    parse(&String::deserialize(deserializer)?, system_resolver).map_err(D::Error::custom)
}

/// An address that [`deserialize`] reads, for use inside an option or a list.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(crate) struct Address(#[serde(deserialize_with = "deserialize")] pub SocketAddr);

/// As [`deserialize`], for an optional key.
pub fn deserialize_optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    Ok(Option::<Address>::deserialize(deserializer)?.map(|address| address.0))
}

/// Connects to `addr` and, if it came from a host name, at the same time to every address that the name has now. The
/// first connection wins. Known addresses do not wait for the resolver.
pub(crate) async fn dial<T, F>(addr: SocketAddr, connect: impl Fn(SocketAddr) -> F) -> Result<T, RpcError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, RpcError>> + Send + 'static,
{
    let names = names(|state| state.configured.contains(&addr) || state.history.contains(&addr));
    if names.is_empty() {
        return connect(addr).await;
    }
    let mut found = vec![addr];
    let (mut lookups, mut attempts) = (JoinSet::new(), JoinSet::new());
    for name in names {
        found.extend(name.state.borrow().current.iter().copied());
        lookups.spawn(name.refresh());
    }
    let (mut tried, mut reasons) = (Vec::new(), Vec::new());
    loop {
        for candidate in found.drain(..) {
            if !is_placeholder(candidate) && !tried.contains(&candidate) {
                tried.push(candidate);
                attempts.spawn(connect(candidate));
            }
        }
        tokio::select! {
            Some(attempt) = attempts.join_next() => match attempt {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(RpcError::Unreachable { addr, reason })) => reasons.push(format!("{addr}: {reason}")),
                Ok(Err(error)) => reasons.push(error.to_string()),
                Err(error) => reasons.push(error.to_string()),
            },
            Some(lookup) = lookups.join_next() => match lookup {
                Ok(Ok(addrs)) => found = addrs,
                Ok(Err(reason)) => reasons.push(reason),
                Err(error) => reasons.push(error.to_string()),
            },
            else => return Err(RpcError::Unreachable { addr, reason: reasons.join("; ") }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static HOSTS: Mutex<BTreeMap<&str, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

    fn hosts(text: &str) -> io::Result<Vec<SocketAddr>> {
        HOSTS.lock().get(text).cloned().ok_or_else(|| io::Error::other("unknown host"))
    }

    fn at(host: u8, port: u16) -> SocketAddr {
        ([127, 0, 0, host], port).into()
    }

    /// Dials `addr` while the node answers only at `node`.
    async fn reach(addr: SocketAddr, node: SocketAddr) -> Result<SocketAddr, RpcError> {
        let refused = |addr| RpcError::Unreachable { addr, reason: "refused".into() };
        dial(addr, |addr| std::future::ready(if addr == node { Ok(addr) } else { Err(refused(addr)) })).await
    }

    #[tokio::test]
    async fn a_name_is_resolved_again_at_each_connection() {
        HOSTS.lock().insert("moves.test:1", vec![at(1, 1)]);
        let addr = parse("moves.test:1", hosts).unwrap();
        assert_eq!((addr, text(addr).as_str()), (at(1, 1), "moves.test:1"));
        HOSTS.lock().insert("moves.test:1", vec![at(2, 1)]);
        assert_eq!(reach(addr, at(2, 1)).await.unwrap(), at(2, 1));
        // The caller has learned the second address from a peer, and the node moves again.
        HOSTS.lock().insert("moves.test:1", vec![at(3, 1)]);
        assert_eq!(reach(at(2, 1), at(3, 1)).await.unwrap(), at(3, 1));
        HOSTS.lock().remove("moves.test:1");
        assert_eq!(reach(addr, at(3, 1)).await.unwrap(), at(3, 1), "the last answer outlives the resolver");
    }

    #[tokio::test]
    async fn every_address_of_a_name_is_tried() {
        let v6 = SocketAddr::from((Ipv6Addr::LOCALHOST, 2));
        HOSTS.lock().insert("both.test:2", vec![v6, at(1, 2)]);
        let addr = parse("both.test:2", hosts).unwrap();
        assert_eq!((addr, reach(addr, v6).await.unwrap()), (at(1, 2), v6));
    }

    #[tokio::test]
    async fn an_unknown_name_is_unreachable_until_it_resolves() {
        let addr = parse("late.test:3", hosts).unwrap();
        assert_eq!(require_resolved(addr).unwrap_err(), "cannot resolve late.test:3: unknown host");
        assert_eq!(text(addr), "late.test:3");
        assert!(reach(addr, addr).await.unwrap_err().to_string().contains("cannot resolve late.test:3"));
        HOSTS.lock().insert("late.test:3", vec![at(1, 3)]);
        assert_eq!(reach(addr, at(1, 3)).await.unwrap(), at(1, 3));
    }

    #[test]
    fn malformed_addresses_are_refused() {
        for bad in ["", "host", "host:", ":1", "host:65536", "::1:80", "10.0.0.256:1", "10.1:1", "a b:1", "a..b:1"] {
            assert!(parse(bad, hosts).unwrap_err().contains("HOST:PORT"), "{bad}");
        }
        assert_eq!(parse("[::1]:80", hosts), Ok((Ipv6Addr::LOCALHOST, 80).into()));
    }
}
