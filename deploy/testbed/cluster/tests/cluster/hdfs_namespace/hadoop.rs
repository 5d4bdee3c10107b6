//! A gateway process, and the few calls of Hadoop's RPC that the test needs. `cargo xtask compat` uses the real client.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Child;
use std::time::Duration;

use dfs_cluster::fault::poll_until;
use dfs_cluster::{Cluster, ReservedPort};

use crate::bed::DEADLINE;

pub const SUPERUSER: &str = "hdfs";
const PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";
const HOLDER: &[u8] = b"test";

pub struct Gateway {
    process: Child,
    ports: [ReservedPort; 2],
}

impl Gateway {
    pub fn start(cluster: &Cluster) -> Gateway {
        let ports = [(); 2].map(|()| ReservedPort::reserve().unwrap());
        let [addr, data] = ports.each_ref().map(|port| port.addr);
        let mut command = cluster.dfs(["gateway", "--hdfs-superuser", SUPERUSER]);
        let process = command.args([format!("--hdfs={addr}"), format!("--hdfs-data={data}")]).spawn().unwrap();
        let gateway = Gateway { process, ports };
        poll_until(DEADLINE, "the gateway listens", || Ok(TcpStream::connect(addr).is_ok())).unwrap();
        gateway
    }

    pub fn connect(&self, user: &str) -> Client {
        let mut client = Client(TcpStream::connect(self.ports[0].addr).unwrap(), 0);
        client.0.set_nodelay(true).unwrap();
        client.0.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client.0.write_all(b"hrpc\x09\0\0").unwrap();
        // The call ID -3, in zigzag encoding, marks the connection's context.
        client.send(5, &[bytes(2, &bytes(1, user.as_bytes()))]);
        client
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The error is the simple name of the exception's class.
pub type Reply<T> = Result<T, String>;

pub struct Client(TcpStream, u64);

impl Client {
    /// Marks the following calls as retries.
    pub fn retrying(self) -> Client {
        Client(self.0, self.1 + 1)
    }

    /// Creates and closes an empty file.
    pub fn create(&mut self, path: &str, overwrite: bool) -> Reply<()> {
        let (path, flags) = (bytes(1, path.as_bytes()), if overwrite { 3 } else { 1 });
        let how = [bytes(2, &number(1, 0o644)), bytes(3, HOLDER), number(4, flags), number(5, 1), number(6, 3)];
        let created = self.call("create", &[path.clone(), how.concat()])?;
        let id = field(field(&created, 1).unwrap().1, 13).unwrap().0;
        self.call("complete", &[path, bytes(2, HOLDER), number(4, id)]).map(drop)
    }

    /// The length of the file, if it exists.
    pub fn stat(&mut self, path: &str) -> Reply<Option<u64>> {
        let reply = self.call("getFileInfo", &[bytes(1, path.as_bytes())])?;
        Ok(field(&reply, 1).map(|(_, status)| field(status, 3).unwrap().0))
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Reply<bool> {
        self.call("rename", &[bytes(1, from.as_bytes()), bytes(2, to.as_bytes())]).map(|reply| is_true(&reply))
    }

    pub fn delete(&mut self, path: &str, recursive: bool) -> Reply<bool> {
        self.call("delete", &[bytes(1, path.as_bytes()), number(2, recursive.into())]).map(|reply| is_true(&reply))
    }

    pub fn chmod(&mut self, path: &str, mode: u64) -> Reply<()> {
        self.call("setPermission", &[bytes(1, path.as_bytes()), bytes(2, &number(1, mode))]).map(drop)
    }

    fn call(&mut self, method: &str, fields: &[Vec<u8>]) -> Reply<Vec<u8>> {
        self.send(0, &[[bytes(1, method.as_bytes()), bytes(2, PROTOCOL.as_bytes())].concat(), fields.concat()]);
        let mut len = [0; 4];
        self.0.read_exact(&mut len).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut frame).unwrap();
        let mut rest = &frame[..];
        match field(take_delimited(&mut rest), 4) {
            Some((_, class)) => Err(String::from_utf8_lossy(class).rsplit('.').next().unwrap().to_owned()),
            None => Ok(take_delimited(&mut rest).to_vec()),
        }
    }

    fn send(&mut self, call_id: u64, messages: &[Vec<u8>]) {
        let mut frame =
            delimited(&[number(1, 2), number(3, call_id), bytes(4, &[1; 16]), number(5, 2 * self.1)].concat());
        frame.extend(messages.iter().flat_map(|message| delimited(message)));
        self.0.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame[..]].concat()).unwrap();
    }
}

fn is_true(reply: &[u8]) -> bool {
    field(reply, 1).unwrap().0 == 1
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    while value >= 0x80 {
        encoded.push(value as u8 | 0x80);
        value >>= 7;
    }
    encoded.push(value as u8);
    encoded
}

fn delimited(value: &[u8]) -> Vec<u8> {
    [varint(value.len() as u64), value.to_vec()].concat()
}

fn number(tag: u64, value: u64) -> Vec<u8> {
    [varint(tag << 3), varint(value)].concat()
}

fn bytes(tag: u64, value: &[u8]) -> Vec<u8> {
    [varint((tag << 3) | 2), delimited(value)].concat()
}

fn take_varint(input: &mut &[u8]) -> u64 {
    let len = input.iter().position(|byte| *byte < 0x80).unwrap() + 1;
    input.split_off(..len).unwrap().iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f))
}

fn take_delimited<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let len = take_varint(input) as usize;
    input.split_off(..len).unwrap()
}

/// A field of a protobuf message, as a number or as bytes.
fn field(mut message: &[u8], tag: u64) -> Option<(u64, &[u8])> {
    while !message.is_empty() {
        let key = take_varint(&mut message);
        let value = match key & 7 {
            0 => (take_varint(&mut message), &[][..]),
            _ => (0, take_delimited(&mut message)),
        };
        if key >> 3 == tag {
            return Some(value);
        }
    }
    None
}
