//! The server's side of DIGEST-MD5 (RFC 2831), with which Hadoop's clients prove that they hold a token.

mod direction;

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

pub use self::direction::{Cipher, Direction};
use super::secret::WRONG_PASSWORD;
use super::{NOT_OFFERED, Protection, refusal};
use crate::checksum::hex;
use crate::exception::Result;

/// The limit of the RFC.
const RESPONSE_BYTES_MAX: usize = 4096;

fn qop(level: Protection) -> &'static str {
    match level {
        Protection::Authentication => "auth",
        Protection::Integrity => "auth-int",
        Protection::Privacy => "auth-conf",
    }
}

pub struct Challenge {
    realm: &'static str,
    nonce: String,
    levels: Vec<Protection>,
}

pub struct Verified {
    /// Proves to the client that the gateway knows the password too.
    pub reply: Vec<u8>,
    pub level: Protection,
    pub incoming: Direction,
    pub outgoing: Direction,
}

impl Challenge {
    pub fn new(realm: &'static str, allowed: &[Protection]) -> Challenge {
        let levels = Protection::STRONGEST_FIRST.into_iter().filter(|level| allowed.contains(level)).collect();
        Challenge { realm, nonce: STANDARD.encode(rand::random::<[u8; 30]>()), levels }
    }

    pub fn encode(&self) -> Vec<u8> {
        let Challenge { realm, nonce, levels } = self;
        let cipher = if levels.contains(&Protection::Privacy) { r#"cipher="3des,rc4","# } else { "" };
        let levels = levels.iter().copied().map(qop).collect::<Vec<_>>().join(",");
        format!(r#"realm="{realm}",nonce="{nonce}",qop="{levels}",charset=utf-8,{cipher}algorithm=md5-sess"#).into()
    }

    /// Hadoop uses a token's password in Base64.
    pub fn verify(self, response: &Response, password: &[u8]) -> Result<Verified> {
        self.verify_text(response, &STANDARD.encode(password))
    }

    fn verify_text(self, response: &Response, password: &str) -> Result<Verified> {
        let Challenge { realm, nonce, levels } = self;
        if response.get("nonce") != nonce {
            return Err(refusal("the DIGEST-MD5 response belongs to another challenge"));
        }
        let chosen = response.0.get("qop").map_or("auth", String::as_str);
        let level = levels.into_iter().find(|level| qop(*level) == chosen);
        let (level, cipher) = match (level, response.get("cipher")) {
            (Some(level @ Protection::Privacy), "3des") => (level, Cipher::TripleDes),
            (Some(level @ Protection::Privacy), "rc4") => (level, Cipher::Rc4),
            (Some(Protection::Privacy) | None, _) => return Err(refusal(NOT_OFFERED)),
            (Some(level), _) => (level, Cipher::None),
        };

        let (cnonce, uri) = (response.get("cnonce"), response.get("digest-uri"));
        let acts_as = response.0.get("authzid").map(|name| format!(":{name}")).unwrap_or_default();
        let login = Md5::digest(format!("{}:{realm}:{password}", response.user()));
        let session = md5_of_both(&login, &format!(":{nonce}:{cnonce}{acts_as}"));
        let body = if level == Protection::Authentication { "" } else { ":00000000000000000000000000000000" };
        let proof = |method: &str| {
            let request = hex(&Md5::digest(format!("{method}:{uri}{body}")));
            hex(&Md5::digest(format!("{}:{nonce}:00000001:{cnonce}:{chosen}:{request}", hex(&session))))
        };
        if !bool::from(proof("AUTHENTICATE").as_bytes().ct_eq(response.get("response").as_bytes())) {
            return Err(refusal(WRONG_PASSWORD));
        }
        let [incoming, outgoing] =
            ["client-to-server", "server-to-client"].map(|name| Direction::new(&session, name, cipher));
        Ok(Verified { reply: format!("rspauth={}", proof("")).into(), level, incoming, outgoing })
    }
}

fn md5_of_both(first: &[u8], second: &str) -> [u8; 16] {
    Md5::digest([first, second.as_bytes()].concat()).into()
}

/// The client's directives, by their names in lower case.
pub struct Response(HashMap<String, String>);

impl Response {
    pub fn parse(bytes: &[u8]) -> Result<Response> {
        let text = str::from_utf8(bytes).ok().filter(|text| text.len() <= RESPONSE_BYTES_MAX);
        text.and_then(directives).map(Response).ok_or_else(|| refusal("the DIGEST-MD5 response is malformed"))
    }

    pub fn user(&self) -> &str {
        self.get("username")
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

/// Parses `NAME=VALUE,NAME="VALUE"`. No name may be repeated.
fn directives(mut rest: &str) -> Option<HashMap<String, String>> {
    let mut found = HashMap::new();
    while !rest.trim().is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (mut chars, mut value, mut is_quoted) = (after.chars(), String::new(), false);
        while let Some(next) = chars.next().filter(|next| is_quoted || *next != ',') {
            match next {
                '"' => is_quoted = !is_quoted,
                '\\' if is_quoted => value.push(chars.next()?),
                _ if is_quoted || !next.is_ascii_whitespace() => value.push(next),
                _ => {}
            }
        }
        if is_quoted || found.insert(name.trim().to_ascii_lowercase(), value).is_some() {
            return None;
        }
        rest = chars.as_str();
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of the example in RFC 2831, section 4.
    #[test]
    fn a_response_holds_only_for_its_nonce_password_and_an_offered_level() {
        let text = br#"username="chris", nonce="OA6MG9tEQGm2hh",cnonce="OA6MHXh6VqTrRk",qop=auth,
            digest-uri="imap/elwood.innosoft.com",response=d388dad90d4bbd760a152321f2143af7"#;
        let verify = |nonce: &str, level, password| {
            let challenge = Challenge { realm: "elwood.innosoft.com", nonce: nonce.into(), levels: vec![level] };
            challenge.verify_text(&Response::parse(text).unwrap(), password).map(|verified| verified.reply)
        };
        let (nonce, level) = ("OA6MG9tEQGm2hh", Protection::Authentication);
        assert_eq!(verify(nonce, level, "secret").unwrap(), b"rspauth=ea40f60335c427b5527b84dbabcdfffd");
        assert!(verify("another", level, "secret").is_err() && verify(nonce, level, "guess").is_err());
        assert!(verify(nonce, Protection::Privacy, "secret").is_err());
    }

    #[test]
    fn directives_are_unquoted_and_unique() {
        assert_eq!(Response::parse(br#"a=1, UserName="x, \"y=""#).unwrap().user(), r#"x, "y="#);
        for bad in [&b"a=1,A=2"[..], b"a=\"1", b"a", b"a=\xff", &[b'='; 4097]] {
            assert!(Response::parse(bad).is_err());
        }
    }
}
