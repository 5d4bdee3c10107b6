//! Determines when an object got its key. Other protocols move files and directories, and such a move must reset the
//! object's age, as a move through S3 does.
//!
//! The cluster does not record the time of a move. A move sets the change time of the moved inode and of its new
//! parent, so these times are upper bounds. A directory's change time also advances when its entries change, so the
//! first pass stores the bound.

use std::collections::HashMap;

use dfs_client::{Attr, Caller, FileKind, InodeId, Name, XattrMode};
use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::error::Result;
use crate::object_key::ObjectKey;
use crate::record::{Object, key_hash, to_xattr};
use crate::settings::Kind;
use crate::store::{Place, Store};

/// A change time this soon after a tagging request is attributed to that request. The margin covers clock skew.
const TAGGING_S: i64 = 60;

/// The attribute of a directory.
#[derive(Serialize, Deserialize)]
struct Arrival {
    parent: u64,
    name: String,
    since_s: i64,
}

/// For one page of a listing. It must not outlive the page, because its directories may be replaced later.
pub struct Arrivals<'a> {
    store: &'a Store,
    bucket: &'a str,
    /// The directories of the previous file, and their result.
    previous: (Vec<Name>, Option<i64>),
    directories: HashMap<InodeId, i64>,
}

impl<'a> Arrivals<'a> {
    pub fn new(store: &'a Store, bucket: &'a str) -> Arrivals<'a> {
        Arrivals { store, bucket, previous: (Vec::new(), Some(0)), directories: HashMap::new() }
    }

    /// The latest time at which a current object can have got its key. `None` if rules must leave it: its path is gone, or
    /// it is a directory that another protocol made.
    pub async fn of(&mut self, key: &str, object: &Object) -> Result<Option<i64>> {
        let (attr, record) = (&object.attr, &object.record);
        if record.key_hash == Some(key_hash(key)) {
            let was_tagged = record.tagged_s.is_some_and(|at| attr.ctime.secs <= at.saturating_add(TAGGING_S));
            return Ok(Some(if was_tagged { attr.crtime.secs } else { attr.ctime.secs }));
        }
        let key = ObjectKey::parse(key)?;
        if key.is_directory {
            let place = self.store.locate(&Caller::ROOT, self.bucket, &key.names).await?;
            return Ok(if place.xattr.is_some() { self.of_path(&place, &key.names).await } else { None });
        }
        if self.previous.0 != key.parents() {
            let place = self.store.locate(&Caller::ROOT, self.bucket, key.parents()).await?;
            self.previous = (key.parents().to_vec(), self.of_path(&place, key.parents()).await);
        }
        Ok(self.previous.1.map(|since_s| since_s.max(attr.ctime.secs)))
    }

    async fn of_path(&mut self, place: &Place, names: &[Name]) -> Option<i64> {
        if !place.complete || place.last().kind != FileKind::Directory {
            return None;
        }
        let mut latest_s = 0;
        for (pair, name) in place.attrs.windows(2).zip(names) {
            let since_s = match self.directories.get(&pair[1].inode) {
                Some(known) => *known,
                None => self.of_directory(&pair[0], name, &pair[1]).await,
            };
            self.directories.insert(pair[1].inode, since_s);
            latest_s = latest_s.max(since_s);
        }
        Some(latest_s)
    }

    /// A failure only makes the result later.
    async fn of_directory(&self, parent: &Attr, name: &Name, directory: &Attr) -> i64 {
        let (name, since_s) = (String::from_utf8_lossy(name.as_bytes()), directory.ctime.min(parent.ctime).secs);
        let recorded = async {
            let json = self.store.setting(directory, Kind::Arrival).await?;
            let stored = json.and_then(|json| serde_json::from_slice::<Arrival>(&json).ok());
            if let Some(stored) = stored.filter(|stored| stored.parent == parent.inode.0 && stored.name == name) {
                return Ok(stored.since_s);
            }
            let value = to_xattr(&Arrival { parent: parent.inode.0, name: name.to_string(), since_s })?;
            self.store
                .dfs
                .set_xattr(&Caller::ROOT, directory.inode, &Kind::Arrival.xattr(), value, XattrMode::Set)
                .await?;
            Ok(since_s)
        };
        let recorded: Result<i64> = recorded.await;
        recorded.inspect_err(|error| debug!(error = %error.0, "cannot record a directory's age")).unwrap_or(since_s)
    }
}
