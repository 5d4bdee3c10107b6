//! The Identity service, which the controller and the node plugin both serve.
//!
//! Its probe does not depend on the cluster, because a restart would not help while that is unreachable.

use std::str::FromStr;

use crate::grpc::Server;
use crate::messages::{Capabilities, Capability, Empty, Enumerated, PluginInfo};

const CONTROLLER_SERVICE: i32 = 1;
const ONLINE_EXPANSION: i32 = 1;

/// The name by which StorageClasses and PersistentVolumes select the driver.
#[derive(Clone, Debug)]
pub struct DriverName(pub(crate) String);

impl FromStr for DriverName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<DriverName, Self::Err> {
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_valid = text.len() <= 63
            && text.starts_with(is_plain)
            && text.ends_with(is_plain)
            && text.chars().all(|c| is_plain(c) || c == '-' || c == '.');
        is_valid
            .then(|| DriverName(text.to_owned()))
            .ok_or("use at most 63 lower-case letters and digits, with `-` and `.` between them")
    }
}

pub fn server(name: &DriverName) -> Server {
    let mut server = Server::default();
    let info = PluginInfo { name: name.0.clone(), vendor_version: env!("CARGO_PKG_VERSION").to_owned() };
    server.constant("Identity/GetPluginInfo", info);
    let mut all = Capabilities::of(&[CONTROLLER_SERVICE]);
    all.capabilities.push(Capability { service: None, expansion: Some(Enumerated { value: ONLINE_EXPANSION }) });
    server.constant("Identity/GetPluginCapabilities", all);
    // A failed probe asks for a restart, which does not help while the cluster is unreachable.
    server.constant("Identity/Probe", Empty {});
    server
}
