//! Versioning. The current version of a key is its file, and the others are in the bucket's history. `SPECIFICATION.md`
//! specifies the promises, the format and the steps of each change.

pub mod change;
mod commit;
pub mod directory;
pub mod entry;
mod guard;
pub mod history;
pub mod id;
pub mod listing;
pub mod lock;
mod lockable;
mod quota;
pub mod removal;
mod settle;
mod time;

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::files::version_names as names;
use dfs_client::proto::msg::meta::Op;
use dfs_client::{Caller, ErrorKind, InodeId, SetAttr, SetTime, Timestamp, XattrKinds, XattrMode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::id::VersionId;
use crate::error::Result;
use crate::record::{Object, XATTR, key_hash, to_xattr};
use crate::settings::{Kind, require_owner};
use crate::store::{Place, Store};

static ROOT: Caller = Caller::ROOT;

/// Users choose how many buckets there are. The cache starts again at this size.
const UNVERSIONED_MAX: usize = 65_536;

/// A restore or a mirror turns versioning on without touching the bucket's parent, which its key may not reach.
const UNVERSIONED_FOR: Duration = Duration::from_secs(1);

/// The setting of a bucket whose versioning is enabled or suspended.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioning {
    pub enabled: bool,
    since: Timestamp,
    /// Object lock is enabled. That is permanent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locks: bool,
}

/// The buckets that had no such setting, each with the change time that their parent had before the gateway asked, and
/// with the end of that answer's validity.
#[derive(Default)]
pub struct Unversioned(Mutex<HashMap<InodeId, (Timestamp, Instant)>>);

impl Unversioned {
    pub fn forget(&self, bucket: InodeId) {
        self.0.lock().remove(&bucket);
    }
}

impl Versioning {
    pub fn with_locks(self) -> Versioning {
        Versioning { enabled: true, locks: true, ..self }
    }

    /// Whether the history can have a copy of this current version, or an old version that reserves its ID.
    pub fn may_share_id(self, object: &Object) -> bool {
        self.locks || object.version_id() != VersionId::Null
    }

    /// Whether an upload to `key` can have replaced an old version `null` with this file.
    fn may_have_replaced_null(self, key: &str, object: &Object) -> bool {
        object.attr.crtime >= self.since && object.record.key_hash.is_none_or(|hash| hash == key_hash(key))
    }

    /// The ID of the version that is a key's file.
    pub fn id_of(self, object: &Object) -> VersionId {
        object.record.version_id.unwrap_or_else(|| match object.attr.crtime < self.since {
            true => VersionId::Null,
            false => VersionId::of_file(&object.attr, 0),
        })
    }
}

impl Store {
    /// The setting of the place's bucket. It is never older than the place.
    pub async fn versioning(&self, place: &Place) -> Result<Option<Versioning>> {
        let (bucket, now) = (&place.attrs[0], Instant::now());
        let is_valid = |(ctime, end): &(Timestamp, Instant)| *ctime == place.root.ctime && now < *end;
        if !bucket.xattrs.contains(XattrKinds::OTHER)
            || self.unversioned.0.lock().get(&bucket.inode).is_some_and(is_valid)
        {
            return Ok(None);
        }
        if let Some(json) = Box::pin(self.setting(bucket, Kind::Versioning)).await? {
            return serde_json::from_slice(&json)
                .map_err(|error| refuse!(InvalidBucketState, "The bucket's versioning setting is damaged: {error}."));
        }
        let mut unversioned = self.unversioned.0.lock();
        if unversioned.len() >= UNVERSIONED_MAX {
            unversioned.clear();
        }
        unversioned.insert(bucket.inode, (place.root.ctime, now + UNVERSIONED_FOR));
        Ok(None)
    }

    pub async fn set_versioning(&self, caller: &Caller, bucket: &str, enabled: bool) -> Result {
        self.edit_versioning(caller, bucket, |present| match present.locks && !enabled {
            true => Err(refuse!(InvalidBucketState, "A bucket with object lock cannot suspend versioning.")),
            false => Ok(Versioning { enabled, ..present }),
        })
        .await
    }

    /// Changes of the setting take turns, under the lock of the empty key.
    pub async fn edit_versioning(
        &self,
        caller: &Caller,
        bucket: &str,
        edit: impl FnOnce(Versioning) -> Result<Versioning>,
    ) -> Result {
        let history = self.ensure_history(self.own_bucket(caller, bucket).await?.inode).await?;
        let mut lock = lock::KeyLock::take(self, history, "").await?;
        let place = self.locate(caller, bucket, &[]).await?;
        require_owner(caller, place.last())?;
        let present = self.versioning(&place).await?;
        let wanted = edit(match present {
            Some(versioning) => versioning,
            None => Versioning { enabled: false, since: self.prepare_versioning(&place).await?, locks: false },
        })?;
        // The leader refuses any change once the bucket has locked versions.
        if present == Some(wanted) {
            return Ok(());
        }
        let (name, value) = (Kind::Versioning.xattr(), to_xattr(&wanted)?);
        Ok(lock.mutate(&ROOT, Op::SetXattr { inode: place.bucket(), name, value, mode: XattrMode::Set }).await?)
    }

    /// Makes all gateways read the bucket's setting for each request. Returns the time from which files are not `null`.
    async fn prepare_versioning(&self, place: &Place) -> Result<Timestamp> {
        // A copy of a versioned bucket has the files of its history without their entries, and they would occupy names.
        if !self.is_empty(&ROOT, self.ensure_history(place.bucket()).await?).await? {
            return Err(refuse!(
                InvalidBucketState,
                "The bucket has the history of another one, .s3-versions\\xff. Root must remove it first."
            ));
        }
        let (name, unset) = (Kind::Versioning.xattr(), to_xattr(&None::<Versioning>)?);
        match self.dfs.set_xattr(&ROOT, place.bucket(), &name, unset, XattrMode::Create).await {
            Err(error) if error.kind != ErrorKind::Exists => return Err(error.into()),
            _ => {}
        }
        let touch = SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() };
        Ok(self.dfs.setattr(&ROOT, place.root.inode, touch, None).await?.ctime)
    }

    /// A key's file with its whole record and its version ID. The leader gives the record only to a user who may read it.
    async fn identify(&self, versioning: Versioning, seen: &Object) -> dfs_client::Result<Object> {
        let mut object = match seen.lacks_record() {
            true => Object::new(seen.attr.clone(), self.xattr(&seen.attr, &XATTR).await?.as_ref()),
            false => seen.clone(),
        };
        object.record.version_id = Some(versioning.id_of(&object));
        Ok(object)
    }
}
