//! Lets other machines read a backup without its secret key, which also opens the certificate authority's key.

use std::collections::BTreeSet;

use dfs_client::{Error, ErrorKind, Result};

use crate::crypto::{Identity, ObjectKey};
use crate::format::KEYS;
use crate::repository::Repository;

/// Answers the questions of an [`Identity::remote`].
pub struct KeyService {
    identity: Identity,
    /// Of the copies of the cluster's directory. A machine could lie about an object's name, but not about its key.
    withheld: BTreeSet<ObjectKey>,
}

impl KeyService {
    pub async fn new(repository: &Repository, identity: Identity) -> Result<KeyService> {
        let mut withheld = BTreeSet::new();
        // This includes damaged copies, parts of which may be readable.
        for key in repository.store.list(KEYS).await?.keys() {
            let stored = repository.store.get(key).await?.unwrap_or_default();
            withheld.extend(identity.object_key(&stored).ok());
        }
        Ok(KeyService { identity, withheld })
    }

    /// The key of the object that begins with `header`.
    pub fn object_key(&self, header: &[u8]) -> Result<ObjectKey> {
        let key = self.identity.object_key(header)?;
        if self.withheld.contains(&key) {
            return Err(Error::new(ErrorKind::AccessDenied, "a machine asked for the saved keys of the cluster"));
        }
        Ok(key)
    }
}
