//! Access keys. Each is a `trusted.` extended attribute of the root directory, which only root can read or list.

use std::sync::Arc;

use dfs_client::{Caller, Dfs, Error, ErrorKind, InodeId, Result, XattrMode, XattrName, XattrValue};
use rand::Rng;
use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};

use crate::recent::Recent;

const XATTR_PREFIX: &str = "trusted.dfs.s3-key.";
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

/// Creates a key for `caller`.
pub async fn add(dfs: &Dfs, caller: Caller) -> Result<AccessKey> {
    let key = generate(caller);
    let json = serde_json::to_vec(&key).map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    let (name, value) = (xattr(&key.id)?, XattrValue::new(json)?);
    dfs.set_xattr(&Caller::ROOT, InodeId::ROOT, &name, value, XattrMode::Create).await?;
    Ok(key)
}

fn generate(caller: Caller) -> AccessKey {
    let mut random = rand::rng();
    let letters: String = (3..ID_LEN).map(|_| random.random_range('A'..='Z')).collect();
    let secret = Alphanumeric.sample_string(&mut random, SECRET_LEN);
    AccessKey { id: format!("DFS{letters}"), secret, caller, created_s: jiff::Timestamp::now().as_second() }
}

/// The key with this ID, if there is one.
pub async fn get(dfs: &Dfs, id: &str) -> Result<Option<AccessKey>> {
    let Ok(name) = xattr(id) else { return Ok(None) };
    let damaged = |_| Error::new(ErrorKind::Malformed, format!("the attribute {name} of / is not an access key"));
    match dfs.get_xattr(&Caller::ROOT, InodeId::ROOT, &name).await {
        Ok(value) => serde_json::from_slice(value.as_bytes()).map(Some).map_err(damaged),
        Err(error) if error.kind == ErrorKind::NoAttribute => Ok(None),
        Err(error) => Err(error),
    }
}

/// All keys, oldest first.
pub async fn list(dfs: &Dfs) -> Result<Vec<AccessKey>> {
    let mut keys = Vec::new();
    for name in dfs.list_xattrs(&Caller::ROOT, InodeId::ROOT).await? {
        if let Some(id) = name.as_bytes().strip_prefix(XATTR_PREFIX.as_bytes()) {
            keys.extend(get(dfs, &String::from_utf8_lossy(id)).await?);
        }
    }
    keys.sort_by_key(|key| key.created_s);
    Ok(keys)
}

/// Removes a key. Fails with `NotFound` if it does not exist.
pub async fn remove(dfs: &Dfs, id: &str) -> Result<()> {
    match dfs.remove_xattr(&Caller::ROOT, InodeId::ROOT, &xattr(id)?).await {
        Err(error) if error.kind == ErrorKind::NoAttribute => Err(unknown(id)),
        removed => removed.map(drop),
    }
}

fn xattr(id: &str) -> Result<XattrName> {
    if id.len() != ID_LEN || !id.bytes().all(|byte| byte.is_ascii_uppercase()) {
        return Err(unknown(id));
    }
    Ok(XattrName::new(format!("{XATTR_PREFIX}{id}"))?)
}

fn unknown(id: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("there is no access key `{id}`"))
        .with_hint("`dfs s3 key list` shows the keys")
}

/// The keys that were used recently.
pub(crate) struct Cache {
    dfs: Dfs,
    keys: Recent<Arc<AccessKey>>,
}

impl Cache {
    pub fn new(dfs: Dfs) -> Cache {
        Cache { dfs, keys: Recent::default() }
    }

    pub async fn require(&self, id: &str) -> crate::error::Result<Arc<AccessKey>> {
        let missing = || refuse!(InvalidAccessKeyId, "The access key does not exist.");
        self.keys.get(id, async { get(&self.dfs, id).await?.map(Arc::new).ok_or_else(missing) }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_ids_name_an_attribute() {
        let (one, other) = (generate(Caller::ROOT), generate(Caller::ROOT));
        assert!(xattr(&one.id).is_ok() && one.id != other.id && one.secret != other.secret);
        assert!(xattr("").is_err() && xattr(&one.id.to_lowercase()).is_err());
    }
}
