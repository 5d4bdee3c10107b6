//! Access keys. Each is a `trusted.` extended attribute of the root directory, which only root can read or list.

use std::sync::Arc;

use dfs_client::{
    Caller, DISABLED_S3_KEY_PREFIX as DISABLED, Dfs, Error, ErrorKind, InodeId, Result, S3_KEY_PREFIX as ENABLED,
    Tolerate, XattrMode, XattrName,
};
use rand::RngExt;
use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};

use crate::accounts::GroupSource;
use crate::record::encode;
use crate::store::Store;

const ID_LEN: usize = 20;
const SECRET_LEN: usize = 40;

/// An access key and the user that it acts as.
#[derive(Clone, Serialize, Deserialize)]
pub struct AccessKey {
    pub id: String,
    /// Signature version 4 needs the secret itself, so it cannot be stored as a hash.
    pub secret: String,
    pub caller: Caller,
    /// Seconds since 1970.
    pub created_s: i64,
}

/// The attribute's value.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    key: AccessKey,
    #[serde(default)]
    groups_from: GroupSource,
}

/// Creates a key for `caller`.
pub async fn add(dfs: &Dfs, caller: Caller, groups_from: GroupSource) -> Result<AccessKey> {
    let stored = Stored { key: generate(caller), groups_from };
    store(dfs, ENABLED, &stored).await?;
    Ok(stored.key)
}

async fn store(dfs: &Dfs, prefix: &str, stored: &Stored) -> Result<()> {
    let (name, value) = (xattr(prefix, &stored.key.id)?, encode(stored)?);
    dfs.set_xattr(&Caller::ROOT, InodeId::ROOT, &name, value, XattrMode::Create).await.map(drop)
}

fn generate(caller: Caller) -> AccessKey {
    let mut random = rand::rng();
    let letters: String = (3..ID_LEN).map(|_| random.random_range('A'..='Z')).collect();
    let secret = Alphanumeric.sample_string(&mut random, SECRET_LEN);
    AccessKey { id: format!("DFS{letters}"), secret, caller, created_s: jiff::Timestamp::now().as_second() }
}

/// The key with this ID, if there is one, with the groups that its user has now.
pub async fn get(dfs: &Dfs, id: &str) -> Result<Option<AccessKey>> {
    read(dfs, ENABLED, id).await
}

async fn read(dfs: &Dfs, prefix: &str, id: &str) -> Result<Option<AccessKey>> {
    let Some(Stored { key, groups_from }) = read_stored(dfs, prefix, id).await? else { return Ok(None) };
    Ok(Some(AccessKey { caller: groups_from.refresh(key.caller).await?, ..key }))
}

async fn read_stored(dfs: &Dfs, prefix: &str, id: &str) -> Result<Option<Stored>> {
    let Ok(name) = xattr(prefix, id) else { return Ok(None) };
    let damaged = |_| Error::new(ErrorKind::Malformed, format!("the attribute {name} of / is not an access key"));
    let value = dfs.get_xattr(&Caller::ROOT, InodeId::ROOT, &name).await.tolerate(&[ErrorKind::NoAttribute])?;
    value.map(|value| serde_json::from_slice(value.as_bytes())).transpose().map_err(damaged)
}

/// All keys that gateways accept, oldest first.
pub async fn list(dfs: &Dfs) -> Result<Vec<AccessKey>> {
    read_all(dfs, ENABLED).await
}

async fn read_all(dfs: &Dfs, prefix: &str) -> Result<Vec<AccessKey>> {
    let mut keys = Vec::new();
    for name in dfs.list_xattrs(&Caller::ROOT, InodeId::ROOT).await? {
        if let Some(id) = name.as_bytes().strip_prefix(prefix.as_bytes()) {
            keys.extend(read(dfs, prefix, &String::from_utf8_lossy(id)).await?);
        }
    }
    keys.sort_by_key(|key| key.created_s);
    Ok(keys)
}

/// Removes a key. Fails with `NotFound` if it does not exist.
pub async fn remove(dfs: &Dfs, id: &str) -> Result<()> {
    let (was_disabled, was_enabled) = (discard(dfs, DISABLED, id).await?, discard(dfs, ENABLED, id).await?);
    if was_disabled || was_enabled { Ok(()) } else { Err(unknown(id)) }
}

/// Returns whether the attribute existed.
async fn discard(dfs: &Dfs, prefix: &str, id: &str) -> Result<bool> {
    let removed = dfs.remove_xattr(&Caller::ROOT, InodeId::ROOT, &xattr(prefix, id)?).await;
    Ok(removed.tolerate(&[ErrorKind::NoAttribute])?.is_some())
}

/// The keys that the restore of a backup has disabled, oldest first.
pub async fn list_disabled_keys(dfs: &Dfs) -> Result<Vec<AccessKey>> {
    read_all(dfs, DISABLED).await
}

/// Makes gateways accept a disabled key again. It can be repeated after a failure.
pub async fn confirm_key(dfs: &Dfs, id: &str) -> Result<()> {
    let Some(key) = read_stored(dfs, DISABLED, id).await? else {
        return get(dfs, id).await?.map(drop).ok_or_else(|| unknown(id));
    };
    match store(dfs, ENABLED, &key).await {
        Err(error) if error.kind != ErrorKind::Exists => Err(error),
        _ => discard(dfs, DISABLED, id).await.map(drop),
    }
}

fn xattr(prefix: &str, id: &str) -> Result<XattrName> {
    if id.len() != ID_LEN || !id.bytes().all(|byte| byte.is_ascii_uppercase()) {
        return Err(unknown(id));
    }
    Ok(XattrName::new(format!("{prefix}{id}"))?)
}

fn unknown(id: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("there is no access key `{id}`"))
        .with_hint("`dfs s3 key list` shows the keys")
}

impl Store {
    /// The key with this ID, as of at most a second ago.
    pub async fn require_key(&self, id: &str) -> crate::error::Result<Arc<AccessKey>> {
        let missing = || refuse!(InvalidAccessKeyId, "The access key does not exist, or a restore has disabled it.");
        self.keys.get(id, async { get(&self.dfs, id).await?.map(Arc::new).ok_or_else(missing) }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_ids_name_an_attribute() {
        let (one, other) = (generate(Caller::ROOT), generate(Caller::ROOT));
        assert!(xattr(ENABLED, &one.id).is_ok() && one.id != other.id && one.secret != other.secret);
        assert!(xattr(ENABLED, "").is_err() && xattr(ENABLED, &one.id.to_lowercase()).is_err());
    }
}
