//! An HTTP client that can send anything, and the server's limits.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::wait_until;
use crate::bed::DEADLINE;

/// The limit that proto/PROTOCOL.md states.
const CONNECTIONS_MAX: usize = 256;

fn send(addr: SocketAddr, request: &[u8]) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    // The server may refuse and close before it has read everything.
    let _ = stream.write_all(request);
    Ok(stream)
}

/// What the server sends until it closes the connection.
fn response(mut stream: TcpStream) -> io::Result<String> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

fn status(response: &str) -> Option<u16> {
    response.split(' ').nth(1)?.parse().ok()
}

/// The status and the body.
pub fn get(addr: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    let response = response(send(addr, format!("GET {path} HTTP/1.0\r\nHost: {addr}\r\n\r\n").as_bytes())?)?;
    let parts = status(&response).zip(response.split_once("\r\n\r\n"));
    parts.map(|(status, (_, body))| (status, body.to_owned())).ok_or_else(|| io::Error::other(response.clone()))
}

pub fn bad_requests_are_refused(addr: SocketAddr) {
    let idle: Vec<_> = (0..CONNECTIONS_MAX + 20).map(|_| send(addr, b"").unwrap()).collect();
    assert_eq!(get(addr, "/metrics").unwrap().0, 200, "idle connections keep no scrape out");
    idle.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let is_open = |stream: &&TcpStream| stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    wait_until("the oldest connections are closed", || idle.iter().filter(is_open).count() <= CONNECTIONS_MAX);
    drop(idle);

    let head = |method: &str, header: &str| format!("{method} /healthz HTTP/1.1\r\nHost: {addr}\r\n{header}\r\n\r\n");
    let large = "x".repeat(17 << 10);
    let cases = [
        ("nothing", String::new(), None),
        ("half a head", "GET /healthz HTTP/1.1\r\nHo".to_owned(), None),
        ("half a body", head("GET", "Content-Length: 10") + "12345", Some(408)),
        ("not HTTP", "\u{1}\u{2}hello\r\n\r\n".to_owned(), Some(400)),
        ("a negative length", head("GET", "Content-Length: -1"), Some(400)),
        ("a large header", head("GET", &format!("X: {large}")), Some(431)),
        ("a large body", head("GET", "Content-Length: 1000000000000"), Some(413)),
        ("a large chunk", head("GET", "Transfer-Encoding: chunked") + &format!("4400\r\n{large}\r\n"), Some(413)),
        ("another method", head("DELETE", "Connection: close"), Some(405)),
    ];
    // All at once, so that their deadlines run together.
    let sent = cases.map(|(what, request, expected)| (what, send(addr, request.as_bytes()).unwrap(), expected));
    assert_eq!(get(addr, "/healthz").unwrap().0, 200);
    for (what, stream, expected) in sent {
        let response = response(stream).unwrap_or_else(|error| panic!("{what}: the connection stays open: {error}"));
        assert_eq!(status(&response), expected, "{what}: {response}");
    }
}
