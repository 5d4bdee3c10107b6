//! Block tokens: the proof, for a data port, that an RPC port has checked the path and the permissions.

use std::time::Duration;

use dfs_client::{BLOCK_TOKEN_KEY, Caller, Dfs, ErrorKind, InodeId, XattrMode, XattrName, XattrValue};
use prost::Message;
use ring::hmac;

use crate::auth::now_ms;
use crate::data::credentials;
use crate::exception::Result;
use crate::messages::Token;
use crate::server::Shared;

/// As in HDFS. A client asks for a new token when its own is refused.
pub const LIFETIME: Duration = Duration::from_secs(10 * 3600);
const TAG_BYTES: usize = 32;

#[derive(Clone, PartialEq, Message)]
pub struct Claims {
    #[prost(uint64, tag = 1)]
    pub inode: u64,
    /// Permits writing under this lease epoch, instead of reading.
    #[prost(uint64, optional, tag = 2)]
    pub epoch: Option<u64>,
    /// For a reader: the version of the file whose blocks it was given.
    #[prost(uint64, tag = 3)]
    pub version: u64,
    #[prost(uint32, tag = 4)]
    pub uid: u32,
    #[prost(uint32, tag = 5)]
    pub gid: u32,
    #[prost(uint64, tag = 6)]
    pub issued_s: u64,
}

impl Claims {
    pub fn new(caller: &Caller, inode: InodeId) -> Claims {
        Claims { inode: inode.0, epoch: None, version: 0, uid: caller.uid, gid: caller.gid, issued_s: now_s() }
    }
}

/// Signs block tokens while Kerberos is off.
pub struct Key(hmac::Key);

impl Key {
    pub fn new(secret: &[u8]) -> Key {
        Key(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Reads the cluster's key. The first gateway creates it.
    pub async fn load(dfs: &Dfs) -> dfs_client::Result<Key> {
        let name = XattrName::new(BLOCK_TOKEN_KEY)?;
        let secret = match dfs.get_xattr(&Caller::ROOT, InodeId::ROOT, &name).await {
            Err(error) if error.kind == ErrorKind::NoAttribute => {
                let new = XattrValue::new(rand::random::<[u8; 32]>())?;
                match dfs.set_xattr(&Caller::ROOT, InodeId::ROOT, &name, new, XattrMode::Create).await {
                    Err(error) if error.kind != ErrorKind::Exists => return Err(error),
                    _ => dfs.get_xattr(&Caller::ROOT, InodeId::ROOT, &name).await?,
                }
            }
            found => found?,
        };
        Ok(Key::new(secret.as_bytes()))
    }

    /// The identifier stays empty: clients take a token with one for a sign that the data port wants SASL.
    pub fn sign(&self, claims: &Claims) -> Token {
        let mut password = claims.encode_to_vec();
        let tag = hmac::sign(&self.0, &password);
        password.extend_from_slice(tag.as_ref());
        Token { password, ..Token::default() }
    }

    pub fn verify(&self, token: &Token) -> Option<Claims> {
        let (claims, tag) = token.password.split_last_chunk::<TAG_BYTES>()?;
        hmac::verify(&self.0, claims, tag).ok()?;
        Claims::decode(claims).ok().filter(|claims| now_s().saturating_sub(claims.issued_s) < LIFETIME.as_secs())
    }
}

impl Shared {
    /// Loads the key at its first use, so that a gateway starts without a leader.
    async fn block_key(&self) -> Result<&Key> {
        Ok(self.key.get_or_try_init(|| Box::pin(Key::load(&self.fs.dfs))).await?)
    }

    pub async fn block_token(&self, claims: Claims) -> Result<Token> {
        Ok(match &self.fs.config.kerberos {
            Some(kerberos) => credentials::block_token(&kerberos.secret, claims, now_ms()),
            None => self.block_key().await?.sign(&claims),
        })
    }

    pub async fn verify_block_token(&self, token: &Token) -> Result<Option<Claims>> {
        Ok(match &self.fs.config.kerberos {
            Some(kerberos) => credentials::verify_block_token(&kerberos.secret, token, now_ms()),
            None => self.block_key().await?.verify(token),
        })
    }
}

fn now_s() -> u64 {
    now_ms() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_only_unchanged_unexpired_and_under_its_key() {
        let (key, claims) = (Key::new(b"one"), Claims { epoch: Some(3), ..Claims::new(&Caller::ROOT, InodeId(9)) });
        let token = key.sign(&claims);
        assert_eq!(key.verify(&token), Some(claims.clone()));
        assert_eq!(Key::new(b"two").verify(&token), None);
        assert_eq!(key.verify(&Token::default()), None);
        for at in 0..token.password.len() {
            let mut changed = token.clone();
            changed.password[at] ^= 1;
            assert_eq!(key.verify(&changed), None);
        }
        assert_eq!(key.verify(&key.sign(&Claims { issued_s: claims.issued_s - LIFETIME.as_secs(), ..claims })), None);
    }
}
