//! The machines of the in-memory network, and the links between them.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::Plane;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::Instant;

use super::endpoint::Listener;
use crate::endpoint::Target;
use crate::error::RpcError;
use crate::network::Network;

/// The default one-way delay of a packet. Timers have a resolution of one millisecond, so a packet takes at least that.
const DELAY: Range<Duration> = Duration::ZERO..Duration::from_millis(2);

/// The delay of a retransmission after a link is restored. It simulates the backoff that has grown during the cut.
const AGAIN: Range<Duration> = Duration::from_millis(20)..Duration::from_millis(700);

/// Machines and the links between them. Clones share it.
#[derive(Clone)]
pub struct Fabric(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    dice: Mutex<StdRng>,
    /// Counts the cuts and repairs of links.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    listeners: HashMap<SocketAddr, Weak<Listener>>,
    /// The cut links, as source and destination.
    cut: HashSet<(IpAddr, IpAddr)>,
    delays: HashMap<(IpAddr, IpAddr), Range<Duration>>,
    interfaces: HashMap<IpAddr, Interface>,
    /// By the lower address and the higher one.
    messages: HashMap<(IpAddr, IpAddr), u64>,
    data_handshakes: HashMap<IpAddr, u64>,
    firewalls: HashMap<IpAddr, Firewall>,
    last_port: u16,
    disabled_guards: Vec<DeletionGuard>,
    simulated: Simulated,
}

struct Firewall {
    exempt: Vec<IpAddr>,
    /// The source and destination of its outgoing connections.
    dialled: HashSet<(SocketAddr, SocketAddr)>,
}

/// A machine's full-duplex connection to the network.
struct Interface {
    bits_per_s: f64,
    /// For sending and for receiving.
    busy_until: [Instant; 2],
}

/// A check that keeps one metadata group from deleting another's chunks. The switches are part of the simulated network,
/// so that no node on a real network can run without a guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeletionGuard {
    /// A datanode reports to each group only that group's replicas.
    Reports,
    /// A leader passes no verdict on another group's replica.
    Verdicts,
    /// A datanode refuses an order that names another group's chunk.
    Orders,
}

impl DeletionGuard {
    /// Disables these guards in a simulation, and enables the others.
    pub fn disable(fabric: &Fabric, guards: &[DeletionGuard]) {
        fabric.0.state.lock().disabled_guards = guards.to_vec();
    }

    pub fn is_on(self, network: &Network) -> bool {
        match network {
            Network::Udp => true,
            Network::Memory(host) => !host.fabric.0.state.lock().disabled_guards.contains(&self),
        }
    }
}

/// What a simulation adds to the work of nodes.
#[derive(Clone, Default)]
pub struct Simulated {
    /// The virtual time for each applied command. A namenode reads it when it starts.
    pub command_cost: Duration,
    /// The virtual time in which a disk reads or writes 1 MiB. A datanode reads it when it starts.
    pub disk_cost: Duration,
    /// Runs after each logged step of a transaction between metadata groups.
    pub after_step: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Simulated {
    pub fn install(self, fabric: &Fabric) {
        fabric.0.state.lock().simulated = self;
    }

    pub fn of(network: &Network) -> Simulated {
        match network {
            Network::Udp => Simulated::default(),
            Network::Memory(host) => host.fabric.0.state.lock().simulated.clone(),
        }
    }

    pub fn step_logged(network: &Network) {
        if let Some(after_step) = Simulated::of(network).after_step {
            after_step();
        }
    }
}

impl Fabric {
    /// A network whose random delays are determined by `seed`.
    pub fn new(seed: u64) -> Fabric {
        let state = Mutex::new(State { last_port: 40_000, ..State::default() });
        Fabric(Arc::new(Inner { state, dice: Mutex::new(StdRng::seed_from_u64(seed)), changes: watch::Sender::new(0) }))
    }

    /// The network as seen from the machine with this address.
    pub fn host(&self, ip: IpAddr) -> Network {
        Network::Memory(Host { fabric: self.clone(), ip })
    }

    /// Cuts the link from `from` to `to`. The opposite direction is a separate link.
    pub fn cut(&self, from: IpAddr, to: IpAddr) {
        self.change(|state| {
            state.cut.insert((from, to));
        });
    }

    pub fn mend(&self, from: IpAddr, to: IpAddr) {
        self.change(|state| {
            state.cut.remove(&(from, to));
        });
    }

    pub fn mend_all(&self) {
        self.change(|state| {
            state.cut.clear();
            state.firewalls.clear();
        });
    }

    /// Sets the delay of packets from `from` to `to`.
    pub fn delay(&self, from: IpAddr, to: IpAddr, time: Range<Duration>) {
        self.0.state.lock().delays.insert((from, to), time);
    }

    /// Restores the default delay of all links.
    pub fn delay_as_usual(&self) {
        self.0.state.lock().delays.clear();
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.0.state.lock());
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    pub(super) fn is_cut(&self, from: IpAddr, to: IpAddr) -> bool {
        self.0.state.lock().cut.contains(&(from, to))
    }

    pub(super) fn note_handshake(&self, from: SocketAddr, to: &Target) {
        let mut state = self.0.state.lock();
        *state.data_handshakes.entry(from.ip()).or_default() += u64::from(to.plane == Plane::Data);
        state.firewalls.entry(from.ip()).and_modify(|firewall| _ = firewall.dialled.insert((from, to.addr)));
    }

    pub(super) fn admits(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.0
            .state
            .lock()
            .firewalls
            .get(&to.ip())
            .is_none_or(|it| it.exempt.contains(&from.ip()) || it.dialled.contains(&(to, from)))
    }

    pub(super) fn count_message(&self, from: IpAddr, to: IpAddr) {
        *self.0.state.lock().messages.entry((from.min(to), from.max(to))).or_default() += 1;
    }

    /// Queues bytes at both interfaces, and returns when the last of them has passed.
    pub(super) fn transmit(&self, from: IpAddr, to: IpAddr, bytes: usize) -> Instant {
        let (mut state, now) = (self.0.state.lock(), Instant::now());
        let mut pass = |machine, direction: usize| {
            let Some(Interface { bits_per_s, busy_until }) = state.interfaces.get_mut(&machine) else { return now };
            busy_until[direction] =
                busy_until[direction].max(now) + Duration::from_secs_f64(8.0 * bytes as f64 / *bits_per_s);
            busy_until[direction]
        };
        pass(from, 0).max(pass(to, 1))
    }

    /// How long the next packet takes.
    pub(super) fn draw_delay(&self, from: IpAddr, to: IpAddr) -> Duration {
        let range = self.0.state.lock().delays.get(&(from, to)).cloned().unwrap_or(DELAY);
        self.draw(range)
    }

    fn draw(&self, range: Range<Duration>) -> Duration {
        if range.is_empty() { range.start } else { self.0.dice.lock().random_range(range) }
    }

    /// Waits until a packet from `from` can reach `to`: at once, or some time after the link is restored.
    pub(super) async fn arrives(&self, from: IpAddr, to: IpAddr) {
        let mut changes = self.0.changes.subscribe();
        while self.is_cut(from, to) {
            if changes.changed().await.is_err() {
                return;
            }
            if !self.is_cut(from, to) {
                tokio::time::sleep(self.draw(AGAIN)).await;
            }
        }
    }

    pub(super) fn listener(&self, addr: SocketAddr) -> Option<Arc<Listener>> {
        self.0.state.lock().listeners.get(&addr).and_then(Weak::upgrade)
    }

    pub(super) fn listen(&self, addr: SocketAddr, listener: &Arc<Listener>) -> Result<(), RpcError> {
        let mut state = self.0.state.lock();
        if state.listeners.get(&addr).is_some_and(|other| other.strong_count() > 0) {
            return Err(RpcError::Io { what: format!("cannot bind {addr}"), reason: "address in use".into() });
        }
        state.listeners.insert(addr, Arc::downgrade(listener));
        Ok(())
    }

    pub(super) fn unlisten(&self, addr: SocketAddr, listener: &Arc<Listener>) {
        let mut state = self.0.state.lock();
        if state.listeners.get(&addr).is_some_and(|known| known.as_ptr() == Arc::as_ptr(listener)) {
            state.listeners.remove(&addr);
        }
    }

    pub(super) fn free_port(&self) -> u16 {
        let mut state = self.0.state.lock();
        state.last_port = state.last_port.checked_add(1).unwrap_or(40_001);
        state.last_port
    }

    /// Limits what a machine sends, and what it receives, to this rate.
    pub fn limit_rate(&self, machine: IpAddr, bits_per_s: f64) {
        self.0.state.lock().interfaces.insert(machine, Interface { bits_per_s, busy_until: [Instant::now(); 2] });
    }

    /// How many messages two machines have sent to each other.
    pub fn messages(&self, a: IpAddr, b: IpAddr) -> u64 {
        self.0.state.lock().messages.get(&(a.min(b), a.max(b))).copied().unwrap_or(0)
    }

    /// How many connections a machine has tried to open to datanodes.
    pub fn data_handshakes(&self, machine: IpAddr) -> u64 {
        self.0.state.lock().data_handshakes.get(&machine).copied().unwrap_or(0)
    }

    /// Gives a machine a firewall, until `mend_all`. A port then accepts connections only from the addresses that it has dialled,
    /// and from the `exempt` machines.
    pub fn admit_only_replies(&self, machine: IpAddr, exempt: &[IpAddr]) {
        self.0
            .state
            .lock()
            .firewalls
            .insert(machine, Firewall { exempt: [exempt, &[machine]].concat(), dialled: HashSet::new() });
    }
}

/// A machine on an in-memory network.
#[derive(Clone)]
pub struct Host {
    pub(super) fabric: Fabric,
    pub(super) ip: IpAddr,
}

impl PartialEq for Host {
    fn eq(&self, other: &Host) -> bool {
        self.ip == other.ip && Arc::ptr_eq(&self.fabric.0, &other.fabric.0)
    }
}

impl Eq for Host {}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Host({})", self.ip)
    }
}
