//! The text that an administrator carries to a machine: `JOIN.md`, section 1.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_cli::error::{Failure, Result};
use dfs_rpc::pinned::RootsHash;

const PREFIX: &str = "dfs1";
const CHECKSUM_BYTES: usize = 4;

pub type Secret = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token {
    pub secret: Secret,
    pub roots: RootsHash,
    /// Only explains why the server is gone. The server's own timer decides.
    pub expires_s: u32,
    pub addr: SocketAddr,
}

impl Token {
    /// The error does not repeat the text, which may be almost all of a secret.
    pub fn parse(text: &str) -> Result<Token> {
        Token::decode(text.trim_start_matches('\u{feff}').trim()).ok_or_else(|| {
            Failure::usage("the token is incomplete or was altered")
                .hint(format!("copy the whole word that begins with `{PREFIX}` from `dfs cluster invite`"))
        })
    }

    fn decode(text: &str) -> Option<Token> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (secret, rest) = body.split_first_chunk()?;
        let (roots, rest) = rest.split_first_chunk()?;
        let (expires, rest) = rest.split_first_chunk()?;
        let (port, ip) = rest.split_first_chunk()?;
        let ip = <[u8; 4]>::try_from(ip).map(IpAddr::from).or(<[u8; 16]>::try_from(ip).map(IpAddr::from)).ok()?;
        let (expires_s, addr) = (u32::from_le_bytes(*expires), SocketAddr::new(ip, u16::from_le_bytes(*port)));
        let token = Token { secret: *secret, roots: *roots, expires_s, addr };
        blake3::hash(body).as_bytes().starts_with(checksum).then_some(token)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [self.secret, self.roots].concat();
        bytes.extend(self.expires_s.to_le_bytes());
        bytes.extend(self.addr.port().to_le_bytes());
        match self.addr.ip() {
            IpAddr::V4(ip) => bytes.extend(ip.octets()),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
        let checksum = blake3::hash(&bytes);
        bytes.extend(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_refused_if_any_character_is_changed_or_cut_off() {
        for addr in ["10.0.0.9:9892", "[fd00::9]:1"] {
            let token = Token { secret: [1; 16], roots: [2; 16], expires_s: 3, addr: addr.parse().unwrap() };
            let text = token.to_string();
            assert!(Token::parse(&format!(" {text}\n")) == Ok(token));
            for at in 0..text.len() {
                let other = if &text[at..=at] == "A" { "B" } else { "A" };
                assert!(Token::parse(&[&text[..at], other, &text[at + 1..]].concat()).is_err(), "{at}");
                assert!(Token::parse(&text[..at]).is_err(), "{at}");
            }
        }
    }
}
