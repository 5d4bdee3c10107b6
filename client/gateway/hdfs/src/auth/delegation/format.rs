//! Delegation tokens in Hadoop's `Writable` encoding.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::messages::Token;

const VERSION: u8 = 0;
/// A number above 127 begins with this byte minus the count of its big-endian bytes.
const LONG_NUMBER: u8 = 0x90;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Identifier {
    pub owner: String,
    pub renewer: String,
    pub proxy: String,
    pub issued_ms: u64,
    /// No renewal goes beyond this time.
    pub end_ms: u64,
    pub sequence: u64,
    pub secret_id: u64,
}

impl Identifier {
    pub fn encode(&self) -> Vec<u8> {
        let names = [&self.owner, &self.renewer, &self.proxy].map(|name| counted(name.as_bytes()));
        let numbers = [self.issued_ms, self.end_ms, self.sequence, self.secret_id].map(number);
        [vec![VERSION], names.concat(), numbers.concat()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Identifier> {
        let rest = &mut bytes.strip_prefix(&[VERSION])?;
        let identifier = Identifier {
            owner: take_text(rest)?,
            renewer: take_text(rest)?,
            proxy: take_text(rest)?,
            issued_ms: take_number(rest)?,
            end_ms: take_number(rest)?,
            sequence: take_number(rest)?,
            secret_id: take_number(rest)?,
        };
        rest.is_empty().then_some(identifier)
    }
}

impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "delegation token {} of {}", self.sequence, self.owner)
    }
}

/// The form of a token in WebHDFS.
pub fn to_url(token: &Token) -> String {
    let parts = [&token.identifier[..], &token.password, token.kind.as_bytes(), token.service.as_bytes()];
    URL_SAFE_NO_PAD.encode(parts.map(counted).concat())
}

pub fn from_url(text: &str) -> Option<Token> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
    let rest = &mut &bytes[..];
    Some(Token {
        identifier: take_counted(rest)?,
        password: take_counted(rest)?,
        kind: take_text(rest)?,
        service: take_text(rest)?,
    })
}

fn number(value: u64) -> Vec<u8> {
    let bytes = &value.to_be_bytes()[value.leading_zeros() as usize / 8..];
    if value < 0x80 { vec![value as u8] } else { [&[LONG_NUMBER - bytes.len() as u8], bytes].concat() }
}

fn counted(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len() as u64)[..], bytes].concat()
}

/// A token has no negative numbers.
fn take_number(rest: &mut &[u8]) -> Option<u64> {
    match *rest.split_off_first()? {
        small @ ..0x80 => Some(small.into()),
        first @ 0x88..LONG_NUMBER => {
            let bytes = rest.split_off(..usize::from(LONG_NUMBER - first))?;
            Some(bytes.iter().fold(0, |value, byte| (value << 8) | u64::from(*byte)))
        }
        _ => None,
    }
}

fn take_counted(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let len = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..len).map(<[u8]>::to_vec)
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    String::from_utf8(take_counted(rest)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identifier_keeps_its_encoding_and_must_be_complete() {
        let (owner, renewer) = ("a".to_owned(), "rm".to_owned());
        let fields = Identifier { owner, renewer, issued_ms: 127, end_ms: 128, sequence: 256, ..Identifier::default() };
        let bytes = b"\x00\x01a\x02rm\x00\x7f\x8f\x80\x8e\x01\x00\x00";
        assert_eq!((fields.encode(), Identifier::decode(bytes)), (bytes.to_vec(), Some(fields)));
        assert!((0..bytes.len()).all(|len| Identifier::decode(&bytes[..len]).is_none()));
        assert_eq!(Identifier::decode(b"\x00\x88\xff\xff\xff\xff\xff\xff\xff\xff"), None);
    }
}
