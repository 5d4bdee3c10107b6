//! Measurements of this machine, and a test for closed ports on others.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dfs_proto::msg::diagnose::{DiskProbe, Probe, SocketBuffers};
use dfs_proto::{Timestamp, version};
use rustix::net::sockopt::{socket_recv_buffer_size, socket_send_buffer_size};

use crate::transport::{self, RECEIVE_BUFFER, SEND_BUFFER};
use crate::{route, since_1970};

/// The socket buffers that an endpoint asks for.
pub const WANTED_BUFFERS: SocketBuffers =
    SocketBuffers { receive_bytes: RECEIVE_BUFFER as u64, send_bytes: SEND_BUFFER as u64 };

/// The most time that the disks take together.
pub const DISK_DEADLINE: Duration = Duration::from_secs(5);
const SYNCS: usize = 5;

/// The time between two probes of `is_port_closed`.
const PROBE_GAP: Duration = Duration::from_millis(20);

/// Measures this machine for a caller at `peer`, and the disks of `directories` in parallel.
pub async fn machine(peer: IpAddr, directories: Vec<PathBuf>) -> Probe {
    let deadline = tokio::time::Instant::now() + DISK_DEADLINE;
    let start = |directory: PathBuf| {
        (directory.display().to_string(), tokio::task::spawn_blocking(move || sync_latency(&directory)))
    };
    let mut disks = Vec::new();
    for (path, task) in directories.into_iter().map(start).collect::<Vec<_>>() {
        let (latency, error) = match tokio::time::timeout_at(deadline, task).await {
            Ok(Ok(Ok(latency))) => (latency, None),
            Ok(Ok(Err(error))) => (Duration::ZERO, Some(error.to_string())),
            Ok(Err(error)) => (Duration::ZERO, Some(error.to_string())),
            Err(_) => (DISK_DEADLINE, None),
        };
        disks.push(DiskProbe { path, sync_us: latency.as_micros() as u64, error });
    }
    let now = since_1970();
    Probe {
        version: version::PROGRAM.into(),
        now: Timestamp { secs: now.as_secs() as i64, nanos: now.subsec_nanos() },
        buffers: socket_buffers(),
        mtu: route_mtu(peer),
        disks,
    }
}

/// The buffers that the kernel grants an endpoint of this process.
pub fn socket_buffers() -> Option<SocketBuffers> {
    let socket = transport::bind((Ipv4Addr::UNSPECIFIED, 0).into()).ok()?;
    // The kernel reports twice the size that was set.
    let granted = |reported: rustix::io::Result<usize>| reported.ok().map(|bytes| bytes as u64 / 2);
    Some(SocketBuffers {
        receive_bytes: granted(socket_recv_buffer_size(&socket))?,
        send_bytes: granted(socket_send_buffer_size(&socket))?,
    })
}

/// The MTU of the kernel's route to `peer`; `None` without a route.
pub fn route_mtu(peer: IpAddr) -> Option<u32> {
    route::mtu(peer.to_canonical()).ok()
}

/// Asks a machine whether a process has a UDP port. Only its answer that none has (ICMP port unreachable) proves anything.
pub struct PortProbe(UdpSocket);

impl PortProbe {
    pub fn new(addr: SocketAddr) -> io::Result<PortProbe> {
        let socket = UdpSocket::bind((route::wildcard_for(addr.ip()), 0))?;
        socket.set_nonblocking(true)?;
        // Only a connected socket receives the error.
        socket.connect(addr)?;
        Ok(PortProbe(socket))
    }

    /// Sends one probe, and returns whether the port was reported closed since the last call or within `patience`.
    pub async fn is_closed(&self, patience: Duration) -> io::Result<bool> {
        // Shorter than any QUIC packet, so a node drops it.
        let mut error = self.0.send(&[0]).err();
        if error.is_none() {
            tokio::time::sleep(patience).await;
            error = self.0.take_error()?;
        }
        match error {
            None => Ok(false),
            Some(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(true),
            Some(error) => Err(error),
        }
    }
}

/// Probes a port several times, until its machine reports it closed or `patience` has passed.
pub async fn is_port_closed(addr: SocketAddr, patience: Duration) -> io::Result<bool> {
    let (probe, started) = (PortProbe::new(addr)?, Instant::now());
    while started.elapsed() < patience {
        if probe.is_closed(PROBE_GAP).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The median time of a 4 KiB append and its sync, in a file that is unlinked before the first write.
fn sync_latency(directory: &Path) -> io::Result<Duration> {
    let path = directory.join(format!("probe-{:016x}", rand::random::<u64>()));
    let file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    let (mut times, started) = (Vec::new(), Instant::now());
    while times.is_empty() || (times.len() < SYNCS && started.elapsed() < DISK_DEADLINE / 5) {
        let before = Instant::now();
        file.write_all_at(&[0x5a; 4096], times.len() as u64 * 4096)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_port_is_told_from_an_open_one() {
        let listens = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listens.local_addr().unwrap();
        assert!(!is_port_closed(addr, Duration::from_millis(200)).await.unwrap());
        drop(listens);
        assert!(is_port_closed(addr, Duration::from_secs(60)).await.unwrap());
    }

    #[tokio::test]
    async fn a_probe_leaves_no_file_and_reports_a_missing_directory() {
        let directory = tempfile::tempdir().unwrap();
        let directories = vec![directory.path().to_owned(), directory.path().join("missing")];
        let probe = machine(Ipv4Addr::LOCALHOST.into(), directories).await;
        assert_eq!(probe.disks.iter().map(|disk| disk.error.is_some()).collect::<Vec<_>>(), [false, true]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        assert!(probe.buffers.unwrap().receive_bytes <= WANTED_BUFFERS.receive_bytes);
        assert!(probe.mtu.unwrap() >= 1280);
    }
}
