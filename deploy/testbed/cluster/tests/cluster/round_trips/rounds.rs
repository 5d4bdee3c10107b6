//! Counts the round trips that a command makes to the namenode one after another.
//!
//! A relay holds the command's datagrams until neither side has anything left to do, and then releases them as one round.
//! A process that waits for a core is not idle, so the count hardly depends on the machine's load.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::bed::{Bed, DEADLINE};

const POLL: Duration = Duration::from_millis(2);

/// Both sides must be idle at this many polls in a row, because their threads cannot be examined at one instant.
const IDLE_POLLS: usize = 3;

/// The relay releases datagrams after this time even if a process stays busy, so that no request times out. That is no round.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// Runs `dfs` with the words of `line` on a cluster with one namenode. Returns the rounds and the output, or `None` if
/// the command needs more than `limit` rounds.
pub fn count_rounds(bed: &Bed, line: &str, limit: usize) -> Option<(usize, String)> {
    let namenode = bed.cluster.addresses().unwrap()[0];
    let front = socket();
    let (config, output) = (bed.cluster.config().with_file_name("relayed.toml"), bed.dir.path().join("output"));
    let text = fs::read_to_string(bed.cluster.config()).unwrap();
    fs::write(&config, text.replace(&format!("\"{namenode}\""), &format!("\"{}\"", front.local_addr().unwrap())))
        .unwrap();
    forget_namenodes(bed, &text);
    let mut command = bed.cluster.dfs([]);
    command.args(line.split(' ')).env("DFS_CLUSTER", &config).stdout(File::create(&output).unwrap());
    let mut child = command.spawn().unwrap();
    let pid = |node: &String| bed.cluster.pid(node).unwrap().as_raw_nonzero().get().cast_unsigned();
    let processes = Vec::from_iter(bed.cluster.nodes().iter().map(pid).chain([child.id()]));

    // A socket to the namenode for each socket of the command.
    let mut backs = BTreeMap::<SocketAddr, UdpSocket>::new();
    let (mut held, mut bytes) = (Vec::new(), vec![0; 65_536]);
    let (mut rounds, mut idle_polls, began) = (0, 0, Instant::now());
    let (mut releases, mut held_since) = (0, began);
    while rounds <= limit && child.try_wait().unwrap().is_none() && began.elapsed() < DEADLINE {
        std::thread::sleep(POLL);
        idle_polls = if processes.iter().copied().any(is_busy) { 0 } else { idle_polls + 1 };
        if held.is_empty() {
            held_since = Instant::now();
        }
        while let Ok((len, client)) = front.recv_from(&mut bytes) {
            held.push((client, bytes[..len].to_vec()));
            idle_polls = 0;
        }
        for (client, back) in &backs {
            while let Ok(len) = back.recv(&mut bytes) {
                // QUIC retransmits any datagram that is lost here.
                let _ = front.send_to(&bytes[..len], client);
                idle_polls = 0;
            }
        }
        if !held.is_empty() && (idle_polls >= IDLE_POLLS || held_since.elapsed() > HOLD_MAX) {
            for (client, datagram) in held.drain(..) {
                let _ = backs.entry(client).or_insert_with(socket).send_to(&datagram, namenode);
            }
            rounds += usize::from(idle_polls >= IDLE_POLLS);
            (releases, idle_polls, held_since) = (releases + 1, 0, Instant::now());
        }
    }
    child.kill().unwrap();
    let status = child.wait().unwrap();
    assert!(rounds > limit || status.success(), "{line}: {status}");
    assert!(releases > 3, "{line} has bypassed the relay");
    (rounds <= limit).then(|| (rounds, fs::read_to_string(&output).unwrap()))
}

/// Clients keep the namenode's own address beside their certificate, and would use it instead of the relay.
fn forget_namenodes(bed: &Bed, config: &str) {
    let certificate = config.lines().find(|line| line.starts_with("cert")).and_then(|line| line.split('"').nth(1));
    let certificate = bed.cluster.config().with_file_name(certificate.unwrap());
    for entry in fs::read_dir(certificate.parent().unwrap()).unwrap().flatten() {
        if entry.file_name().to_string_lossy().starts_with("namenodes-") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

fn socket() -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Whether a thread of the process runs, or waits for a core or a disk.
fn is_busy(pid: u32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
    })
}
