//! The choice between the real network and an in-memory one.

use crate::memory::Host;

/// The network that an endpoint uses. The caller that starts a node or a client can choose it, and the default is the
/// real one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Network {
    #[default]
    Udp,
    /// A machine on an in-memory network. See `Fabric`.
    Memory(Host),
}
