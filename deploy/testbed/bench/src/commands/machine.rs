//! A further network namespace on the bridge of a cluster, whose link can have a delay.
//!
//! Not every kernel has netem, so threads of this process carry the frames of a delayed link between two TAP devices.

use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use dfs_cluster::Cluster;
use rustix::ioctl::{IntegerSetter, Opcode, Updater, ioctl, opcode};
use serde_json::Value;

use crate::run::output;
use crate::servers::enter;

/// More than a batch of 64 KiB with its headers.
const FRAME_BYTES_MAX: usize = 1 << 17;

/// The frames in flight in each direction. At a round trip of 20 ms, even single frames of 1,500 bytes reach 2 GB/s.
const FRAMES_MAX: usize = 1 << 14;

/// When this is dropped, it removes the namespace and its link.
pub struct Machine {
    /// The name of the namespace, and of the device at the bridge.
    name: String,
    pub addr: Ipv4Addr,
}

impl Machine {
    /// The cluster must have been started with `--netns`. `host` is the last byte of the new address.
    pub fn attach(cluster: &Cluster, host: u8, round_trip: Duration) -> Result<Machine> {
        let Some(IpAddr::V4(node)) = cluster.addresses()?.first().map(|addr| addr.ip()) else {
            bail!("the cluster has no IPv4 address");
        };
        let route: Value = serde_json::from_str(&ip(&format!("-json route get {node}"))?)?;
        let bridge = route[0]["dev"].as_str().context("the cluster has no bridge")?;
        let ([a, b, c, _], name) = (node.octets(), format!("b{}-{host}", std::process::id()));
        ip(&format!("netns add {name}"))?;
        let machine = Machine { name, addr: Ipv4Addr::new(a, b, c, host) };
        let (name, inner) = (&machine.name, format!("{}i", machine.name));
        if round_trip.is_zero() {
            ip(&format!("link add {name} type veth peer name {inner}"))?;
        } else {
            let (outside, inside) = (open_tap(name)?, open_tap(&inner)?);
            relay(outside.try_clone()?, inside.try_clone()?, round_trip / 2);
            relay(inside, outside, round_trip / 2);
        }
        ip(&format!("link set {inner} netns {name}"))?;
        ip(&format!("link set {name} master {bridge} up"))?;
        ip(&format!("-n {name} addr add {}/24 dev {inner}", machine.addr))?;
        ip(&format!("-n {name} link set {inner} up"))?;
        ip(&format!("-n {name} link set lo up"))?;
        Ok(machine)
    }

    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        enter(&self.name, program)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Attempt each step even if the other fails.
        let _ = ip(&format!("link delete {}", self.name));
        let _ = ip(&format!("netns delete {}", self.name));
    }
}

fn ip(arguments: &str) -> Result<String> {
    output(Command::new("ip").args(arguments.split(' ')))
}

/// Passes each frame on after `delay`, until the device `from` is removed.
fn relay(mut from: impl Read + Send + 'static, mut to: impl Write + Send + 'static, delay: Duration) {
    let (sender, in_flight) = sync_channel(FRAMES_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, frame) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // A device that is down loses the frame.
            let _ = to.write_all(&frame);
        }
    });
}

/// Creates a TAP device that keeps the batches of segmentation offload together, as a veth device does.
#[expect(unsafe_code, reason = "rustix does not wrap these requests")]
fn open_tap(name: &str) -> Result<File> {
    // The constants are those of linux/if_tun.h.
    const TUNSETIFF: Opcode = opcode::write::<c_int>(b'T', 202);
    const TUNSETOFFLOAD: Opcode = opcode::write::<c_uint>(b'T', 208);
    const TAP_NO_PI_VNET_HDR: u16 = 0x0002 | 0x1000 | 0x4000;
    const CSUM_TSO4: usize = 0x01 | 0x02;
    const USO4_USO6: usize = 0x20 | 0x40;

    let tap = File::options().read(true).write(true).open("/dev/net/tun").context("a delay needs /dev/net/tun")?;
    // A `struct ifreq`: a name of 16 bytes, and then the flags.
    let mut request = [0_u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&TAP_NO_PI_VNET_HDR.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `struct ifreq`, which has at most 40 bytes.
    unsafe { ioctl(&tap, Updater::<TUNSETIFF, [u8; 40]>::new(&mut request)) }.context("create a TAP device")?;
    // SAFETY: the request takes its flags by value, and touches no memory.
    let offload = |flags| unsafe { ioctl(&tap, IntegerSetter::<TUNSETOFFLOAD>::new_usize(flags)) };
    // Kernels before 6.2 pass the datagrams of a UDP batch one by one.
    offload(CSUM_TSO4 | USO4_USO6).or_else(|_| offload(CSUM_TSO4)).context("turn on segmentation offload")?;
    Ok(tap)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_relay_delivers_everything_in_order_and_never_early() {
        let ((mut near, from), (to, mut far)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
        let (delay, start, mut arrived) = (Duration::from_millis(30), Instant::now(), String::new());
        relay(from, to, delay);
        for frame in ["a", "b", "c"] {
            near.write_all(frame.as_bytes()).unwrap();
        }
        drop(near);
        far.read_to_string(&mut arrived).unwrap();
        assert_eq!(arrived, "abc");
        assert!(start.elapsed() >= delay);
    }
}
