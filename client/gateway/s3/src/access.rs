//! Reading by a grant of a bucket's policy or of an S3 ACL.
//!
//! A granted request runs as [`GUEST`], so the namenode still checks every directory and file. A grant adds that user to
//! the POSIX ACL of the bucket's directory, and changes no other permission.

pub mod policy;

use std::sync::Arc;

use dfs_client::{Attr, Caller, File};
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use self::policy::Action;
use crate::error::{Error, Result};
use crate::query::header;
use crate::record::Object;
use crate::settings::{Kind, Settings, require_owner};
use crate::store::Store;

/// Stored in ACLs. It is not that of `nobody`, which other protocols use for unknown users.
const GUEST_ID: u32 = 4_294_967_290;
/// Also the caller of every request without a signature.
pub static GUEST: Caller = Caller { uid: GUEST_ID, gid: GUEST_ID, groups: Vec::new() };

pub fn is_guest(caller: &Caller) -> bool {
    caller.uid == GUEST_ID
}

/// Who may read an object, or list a bucket, by its S3 ACL.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Audience {
    #[default]
    Private,
    AuthenticatedRead,
    PublicRead,
}

impl Audience {
    pub fn of_headers(headers: &HeaderMap) -> Result<Audience> {
        match header(headers, "x-amz-acl").unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "private" | "bucket-owner-full-control" | "bucket-owner-read" => Ok(Audience::Private),
            "authenticated-read" => Ok(Audience::AuthenticatedRead),
            "public-read" => Ok(Audience::PublicRead),
            name @ ("public-read-write" | "aws-exec-read" | "log-delivery-write") => {
                Err(refuse!(NotImplemented, "The ACL {name} is not supported."))
            }
            name => Err(refuse!(InvalidArgument, "{name:?} is not the name of an ACL.")),
        }
    }

    pub fn of_stored(json: Option<Vec<u8>>) -> Audience {
        json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    pub fn to_stored(self) -> Option<Vec<u8>> {
        serde_json::to_vec(&self).ok().filter(|_| self != Audience::Private)
    }
}

impl Settings {
    fn grants(&self, caller: &Caller, action: Action<'_>) -> bool {
        self.policy.allows(caller.uid, action, self.block.restrict_public_buckets != Some(true))
            || (!matches!(action, Action::Get(_)) && self.acl_grants(caller, self.acl))
    }

    fn acl_grants(&self, caller: &Caller, acl: Audience) -> bool {
        let needed = if is_guest(caller) { Audience::PublicRead } else { Audience::AuthenticatedRead };
        acl >= needed && self.block.ignore_public_acls != Some(true)
    }

    fn require_acls_unblocked(&self) -> Result {
        match self.block.block_public_acls {
            Some(true) => Err(refuse!(AccessDenied, "The bucket blocks public ACLs.")),
            _ => Ok(()),
        }
    }
}

fn denied() -> Error {
    refuse!(AccessDenied, "Neither the permissions of the files nor a grant of the bucket allow this request.")
}

fn is_denied<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.code() == "AccessDenied")
}

impl Store {
    /// Runs `read` as the caller, or else as the guest if the bucket grants `action` to the caller.
    pub async fn as_reader<'a, T, F: Future<Output = Result<T>>>(
        &self,
        caller: &'a Caller,
        bucket: &str,
        action: Action<'_>,
        read: impl Fn(&'a Caller) -> F,
    ) -> Result<T> {
        if !is_guest(caller) {
            let result = read(caller).await;
            if !is_denied(&result) {
                return result;
            }
        }
        if self.existing_settings(bucket).await?.grants(caller, action) { read(&GUEST).await } else { Err(denied()) }
    }

    /// [`Store::read`] by the caller's own permissions, the bucket's policy or the object's ACL.
    pub async fn read_granted(
        &self,
        caller: &Caller,
        bucket: &str,
        key: &str,
        open: bool,
    ) -> Result<(Object, Option<File>)> {
        let result = self.as_reader(caller, bucket, Action::Get(key), |user| self.read(user, bucket, key, open)).await;
        if !is_denied(&result) {
            return result;
        }
        let settings = self.existing_settings(bucket).await?;
        if !settings.has_object_acls {
            return result;
        }
        let found = match self.read(&GUEST, bucket, key, open).await {
            // Only a caller who may list the bucket learns which keys exist.
            Err(error) if error.code() == "NoSuchKey" && !settings.grants(caller, Action::List(key)) => return result,
            Err(error) if error.code() == "AccessDenied" => return result,
            found => found?,
        };
        let acl = Audience::of_stored(self.setting(&found.0.attr, Kind::Acl).await?);
        if settings.acl_grants(caller, acl) { Ok(found) } else { result }
    }

    async fn existing_settings(&self, bucket: &str) -> Result<Arc<Settings>> {
        self.recent_settings(bucket).await?.ok_or_else(Error::no_such_bucket)
    }

    /// Lets the guest list and search a bucket's directory.
    pub async fn admit_guest(&self, caller: &Caller, directory: &Attr) -> Result {
        self.edit_acl(caller, directory, |acl| acl.with_user(GUEST_ID, 5)).await
    }

    pub async fn set_bucket_acl(&self, caller: &Caller, bucket: &str, acl: Audience) -> Result {
        let directory = self.own_bucket(caller, bucket).await?;
        if acl == Audience::Private {
            self.edit_acl(caller, &directory, |acl| acl.without_group_and_others()).await?;
        } else {
            self.read_settings(bucket, &directory).await?.require_acls_unblocked()?;
            self.admit_guest(caller, &directory).await?;
        }
        self.set_setting(bucket, directory.inode, Kind::Acl, acl.to_stored()).await
    }

    /// Prepares a bucket for an object with this ACL. Only the bucket's owner can share the first one.
    pub async fn allow_object_acl(&self, caller: &Caller, bucket: &str, acl: Audience) -> Result {
        if acl == Audience::Private {
            return Ok(());
        }
        let directory = self.locate(caller, bucket, &[]).await?.last().clone();
        let settings = self.read_settings(bucket, &directory).await?;
        settings.require_acls_unblocked()?;
        if settings.has_object_acls {
            return Ok(());
        }
        require_owner(caller, &directory)
            .map_err(|_| refuse!(AccessDenied, "Only the bucket's owner can share its first object by an ACL."))?;
        self.admit_guest(caller, &directory).await?;
        self.set_setting(bucket, directory.inode, Kind::ObjectAcls, Some(b"true".into())).await
    }

    pub async fn set_object_acl(&self, caller: &Caller, bucket: &str, file: &Attr, acl: Audience) -> Result {
        require_owner(caller, file)?;
        self.allow_object_acl(caller, bucket, acl).await?;
        self.set_setting(bucket, file.inode, Kind::Acl, acl.to_stored()).await
    }
}
