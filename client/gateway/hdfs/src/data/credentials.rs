//! The credentials that a client with Kerberos presents to the data port: block tokens and data encryption keys.
//! AUTHENTICATION.md, section 2.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;

use crate::auth::secret::{Purpose, Secret};
use crate::messages::{BlockIdentifier, EncryptionKey, Token};
use crate::token::{Claims, LIFETIME};

const LIFETIME_MS: u64 = LIFETIME.as_millis() as u64;

pub fn block_token(secret: &Secret, claims: Claims, now_ms: u64) -> Token {
    let identifier = BlockIdentifier { expiry_ms: now_ms + LIFETIME_MS, claims }.encode_to_vec();
    let password = secret.password(Purpose::Block, &identifier);
    Token { identifier, password, kind: "HDFS_BLOCK_TOKEN".to_owned(), service: String::new() }
}

pub fn verify_block_token(secret: &Secret, token: &Token, now_ms: u64) -> Option<Claims> {
    unexpired(&token.identifier, now_ms).filter(|_| secret.verify(Purpose::Block, &token.identifier, &token.password))
}

fn unexpired(identifier: &[u8], now_ms: u64) -> Option<Claims> {
    BlockIdentifier::decode(identifier).ok().filter(|fields| now_ms < fields.expiry_ms).map(|fields| fields.claims)
}

pub fn encryption_key(secret: &Secret, now_ms: u64) -> EncryptionKey {
    let expiry_ms = now_ms + LIFETIME_MS;
    let nonce = [&expiry_ms.to_be_bytes()[..], &rand::random::<[u8; 16]>()].concat();
    let key = secret.password(Purpose::Encryption, &nonce);
    EncryptionKey { id: secret.id(), pool: "dfs".to_owned(), nonce, key, expiry_ms, cipher: "rc4".to_owned() }
}

/// The nonce, if the user name of a handshake is that of a data encryption key: `ID POOL NONCE`.
pub fn key_nonce(user: &str) -> Option<&str> {
    user.rsplit_once(' ').map(|(_, nonce)| nonce)
}

/// The password for the user name of a handshake, unless that is malformed or has expired.
pub fn password(secret: &Secret, user: &str, now_ms: u64) -> Option<Vec<u8>> {
    let identifier = STANDARD.decode(key_nonce(user).unwrap_or(user)).ok()?;
    let (purpose, is_current) = match key_nonce(user) {
        Some(_) => (Purpose::Encryption, now_ms < u64::from_be_bytes(*identifier.first_chunk()?)),
        None => (Purpose::Block, unexpired(&identifier, now_ms).is_some()),
    };
    is_current.then(|| secret.password(purpose, &identifier))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_tokens_and_keys_expire_and_cannot_be_changed() {
        let (secret, claims) = (Secret::new(b"one"), Claims { inode: 9, ..Claims::default() });
        let (token, key) = (block_token(&secret, claims.clone(), 0), encryption_key(&secret, 0));
        assert_eq!(verify_block_token(&secret, &token, LIFETIME_MS - 1), Some(claims));
        assert_eq!(verify_block_token(&secret, &token, LIFETIME_MS), None);
        for at in 0..token.identifier.len() {
            let mut changed = token.clone();
            changed.identifier[at] ^= 1;
            assert_eq!(verify_block_token(&secret, &changed, 0), None);
        }
        let users = [STANDARD.encode(token.identifier), format!("1 dfs {}", STANDARD.encode(key.nonce))];
        for (user, expected) in users.iter().zip([token.password, key.key]) {
            assert_eq!(password(&secret, user, LIFETIME_MS - 1), Some(expected));
            assert_eq!(password(&secret, user, LIFETIME_MS), None);
        }
    }
}
