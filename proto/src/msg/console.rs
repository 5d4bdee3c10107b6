//! The requests behind the web console. Any namenode answers them.

use std::net::SocketAddr;

use crate::tags::tagged;

#[tagged]
#[derive(Clone, Debug)]
pub enum ConsoleRequest {
    /// From an administrator: a token for one login to the console of this namenode. Answer: `Login`.
    Login = 0,
    /// From another namenode: what `/api/PAGE?QUERY` returns on this one. The sender has checked the login. Answer:
    /// `Json`, of up to `limits::RAFT_FRAME_MAX` bytes.
    Page { page: String, query: String, logged_in: bool } = 1,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum ConsoleReply {
    /// `addr` is the address that the console is bound to, and `host` its configured host name.
    Login {
        addr: SocketAddr,
        host: Option<String>,
        https: bool,
        token: String,
        valid_s: u64,
    } = 0,
    Json(String) = 1,
}
