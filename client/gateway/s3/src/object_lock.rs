//! Object lock: which users may protect a version or lift its protection. The leader enforces the locks, and
//! `versions/lockable.rs` keeps the files that have them.

pub mod terms;

use dfs_client::admin::Setting;
use dfs_client::api::history::protection::{FileChange, LEGAL_HOLD, ProtectionChange, RetentionEnd, RetentionMode};
use dfs_client::api::time::ClusterTime;
use dfs_client::files::reserved::{S3_EXPIRED, S3_RELEASED};
use dfs_client::proto::codec;
use dfs_client::{Caller, ErrorKind, InodeId, Timestamp, XattrName};

use self::terms::{DAY_S, DefaultRetention};
pub use self::terms::{State, Terms};
use crate::access::policy::{Action, BYPASS_GOVERNANCE, PUT_LEGAL_HOLD, PUT_RETENTION};
use crate::error::{Error, Result, is_gone};
use crate::object_key::ObjectKey;
use crate::record::to_xattr;
use crate::settings::{Kind, require_owner};
use crate::store::object::Found;
use crate::store::removal::{Check, Removed};
use crate::store::{Place, Store, TRIES, Target};
use crate::versions::Versioning;

const PROTECTED: &str = "The version is protected by object lock.";

/// A change to the protection of an existing version.
#[derive(Clone, Copy)]
pub enum Wanted {
    Retention { retention: Option<(RetentionMode, Timestamp)>, bypass: bool },
    LegalHold(bool),
}

pub fn protected() -> Error {
    refuse!(AccessDenied, "{PROTECTED}")
}

pub fn is_protected(error: &Error) -> bool {
    error.0.message() == Some(PROTECTED)
}

pub fn not_enabled() -> Error {
    refuse!(InvalidRequest, "The bucket has no object lock configuration.")
}

pub fn refusal(error: dfs_client::Error) -> Error {
    match error.kind {
        ErrorKind::InvalidArgument => refuse!(InvalidArgument, "{error}"),
        ErrorKind::Exists => Error::contended(),
        _ => error.into(),
    }
}

/// The change for the leader. If it weakens the protection, also the action that the caller needs for that.
fn decide(present: State, wanted: Wanted) -> Result<(FileChange, Option<&'static str>)> {
    let (retention, bypass) = match wanted {
        Wanted::LegalHold(true) => return Ok((FileChange::Hold(LEGAL_HOLD.into()), None)),
        Wanted::LegalHold(false) => {
            return Ok((FileChange::Release(LEGAL_HOLD.into()), present.has_legal_hold.then_some(PUT_LEGAL_HOLD)));
        }
        Wanted::Retention { retention, bypass } => (retention, bypass),
    };
    let change = |set: fn(RetentionMode, RetentionEnd) -> FileChange| {
        retention.map_or(FileChange::Unlock, |(mode, until)| set(mode, RetentionEnd::At(until)))
    };
    match present.retention.filter(|old| retention.is_none_or(|new| new.0 != old.0 || new.1 < old.1)) {
        None => Ok((change(FileChange::Lock), None)),
        Some((RetentionMode::Compliance, _)) => Err(refuse!(AccessDenied, "A compliance lock can only be extended.")),
        Some(_) if bypass => Ok((change(FileChange::Replace), Some(BYPASS_GOVERNANCE))),
        Some(_) => {
            Err(refuse!(AccessDenied, "Without x-amz-bypass-governance-retention, a lock can only be extended."))
        }
    }
}

impl Store {
    /// The leader repeats these checks, but only after an upload has been stored.
    pub async fn require_may_lock(&self, end: Option<RetentionEnd>) -> Result {
        let settings = Box::pin(self.dfs.admin().settings()).await?;
        if !settings.contains(&(Setting::S3ObjectLock, 1)) {
            return Err(refuse!(NotImplemented, "Object lock needs the cluster setting s3-object-lock."));
        }
        let period_s = match end {
            None => return Ok(()),
            Some(RetentionEnd::AfterSeconds(period_s)) => period_s,
            Some(RetentionEnd::At(until)) => {
                until.secs.saturating_sub(ClusterTime::read(&self.dfs).await?.agreed.secs).max(0) as u64
            }
        };
        match settings.iter().find(|(setting, _)| *setting == Setting::RetentionMaxDays) {
            _ if period_s == 0 => Err(refuse!(InvalidArgument, "The end of a lock must be in the future.")),
            Some((_, days)) if period_s > days * DAY_S => Err(refuse!(
                InvalidArgument,
                "The lock is longer than the cluster setting retention-max-days ({days})."
            )),
            _ => Ok(()),
        }
    }

    pub async fn bucket_with_locks(&self, caller: &Caller, bucket: &str) -> Result<(Place, Versioning)> {
        let place = self.locate(caller, bucket, &[]).await?;
        let versioning = self.versioning(&place).await?.filter(|versioning| versioning.locks);
        Ok((place, versioning.ok_or_else(not_enabled)?))
    }

    pub async fn configure_object_lock(
        &self,
        caller: &Caller,
        bucket: &str,
        default: Option<DefaultRetention>,
    ) -> Result {
        let place = self.locate(caller, bucket, &[]).await?;
        require_owner(caller, place.last())?;
        let versioning = self.versioning(&place).await?.filter(|versioning| versioning.enabled);
        let versioning =
            versioning.ok_or_else(|| refuse!(InvalidBucketState, "Object lock needs versioning to be enabled."))?;
        if default.is_some() || !versioning.locks {
            self.require_may_lock(default.map(|default| default.lock().1)).await?;
        }
        Box::pin(self.edit_versioning(caller, bucket, |present| Ok(present.with_locks()))).await?;
        let json = default.map(|default| to_xattr(&default)).transpose()?;
        self.set_setting(bucket, place.bucket(), Kind::Retention, json.map(Vec::from)).await
    }

    pub async fn default_retention(&self, place: &Place) -> Result<Option<DefaultRetention>> {
        let stored = self.setting(&place.attrs[0], Kind::Retention).await?.map(|json| serde_json::from_slice(&json));
        stored.transpose().map_err(|error| refuse!(InvalidBucketState, "The default retention is damaged: {error}."))
    }

    pub async fn with_default_retention(&self, place: &Place, mut terms: Terms) -> Result<Terms> {
        if terms.lock.is_none() {
            terms.lock = self.default_retention(place).await?.map(DefaultRetention::lock);
        }
        Ok(terms)
    }

    /// Checks the protection that an upload asks for. A caller who writes by a grant also needs a grant for that.
    pub async fn admit_terms(
        &self,
        (caller, writer): (&Caller, &Caller),
        bucket: &str,
        key: &str,
        terms: Terms,
    ) -> Result {
        self.bucket_with_locks(writer, bucket).await?;
        for (is_asked, action) in [(terms.lock.is_some(), PUT_RETENTION), (terms.has_legal_hold, PUT_LEGAL_HOLD)] {
            if is_asked && caller.uid != writer.uid {
                self.require_grant(caller, bucket, Action::ObjectLock(action, key)).await?;
            }
        }
        self.require_may_lock(terms.lock.map(|(_, end)| end)).await
    }

    pub async fn lock_state(&self, lockable: Option<InodeId>) -> Result<State> {
        let found = self.dfs.file_protections(&Caller::ROOT, lockable.as_slice()).await?;
        let found = found.into_values().next().unwrap_or_default();
        Ok(State {
            retention: found.state.lock.map(|(mode, _)| mode).zip(found.until),
            has_legal_hold: found.state.holds.iter().any(|name| name == LEGAL_HOLD),
            has_any_hold: !found.state.holds.is_empty(),
            had_legal_hold: false,
        })
    }

    /// Like [`Store::lock_state`], with a retention that has run out and a legal hold that was lifted.
    pub async fn reported_lock_state(&self, lockable: Option<InodeId>) -> Result<State> {
        let mut state = self.lock_state(lockable).await?;
        let read = |name: &'static str, is_in_force: bool| async move {
            let Some(file) = lockable.filter(|_| !is_in_force) else { return Ok(None) };
            match self.dfs.get_xattr(&Caller::ROOT, file, &XattrName::new(name)?).await {
                Err(error) if error.kind == ErrorKind::NoAttribute || is_gone(&error) => Ok(None),
                value => value.map(Some),
            }
        };
        let (expired, released) =
            futures::try_join!(read(S3_EXPIRED, state.retention.is_some()), read(S3_RELEASED, state.has_legal_hold))?;
        state.retention = state.retention.or_else(|| codec::decode(expired?.as_bytes()).ok());
        Ok(State { had_legal_hold: released.is_some(), ..state })
    }

    pub async fn protect(&self, caller: &Caller, target: Target<'_>, wanted: Wanted) -> Result {
        let key = &ObjectKey::parse(target.key)?;
        let name = if matches!(wanted, Wanted::LegalHold(_)) { PUT_LEGAL_HOLD } else { PUT_RETENTION };
        let protect = |writer| async move {
            // The key's lock does not keep other protocols from changing the file while the gateway clones it.
            for _ in 0..TRIES {
                match Box::pin(self.protect_as((caller, &writer), target, key, wanted)).await {
                    Err(error) if error.is_contended() => {}
                    outcome => return outcome,
                }
            }
            Err(Error::contended())
        };
        self.as_writer(caller, (target.bucket, key), Action::ObjectLock(name, target.key), protect).await
    }

    async fn protect_as(
        &self,
        (caller, writer): (&Caller, &Caller),
        target: Target<'_>,
        key: &ObjectKey,
        wanted: Wanted,
    ) -> Result {
        let (place, versioning) = self.bucket_with_locks(writer, target.bucket).await?;
        // Before the key's lock too, so that a user who may not change the version cannot delay those who may.
        let seen = self.own_version(writer, &place, target).await?;
        // A mount may still buffer a part of a file that it has written.
        let may_be_partial =
            !key.is_directory && seen.entry.is_none() && seen.lockable.is_none() && seen.object.lacks_record();
        if may_be_partial && Box::pin(self.dfs.flush_writers(seen.object.attr.inode)).await? > 0 {
            return Err(refuse!(SlowDown, "A mount did not store its buffered writes in time. Try again."));
        }
        let mut change = self.begin_change(writer, (target.bucket, place.bucket()), key, versioning).await?;
        let found = self.own_version(writer, &place, target).await?;
        let (asked, needed) = decide(self.lock_state(found.lockable).await?, wanted)?;
        if let Some(action) = needed {
            self.require_may_weaken(caller, target, action).await?;
        }
        match asked {
            FileChange::Lock(_, end) | FileChange::Replace(_, end) => self.require_may_lock(Some(end)).await?,
            FileChange::Hold(_) => self.require_may_lock(None).await?,
            FileChange::Unlock | FileChange::Release(_) if needed.is_none() => return Ok(()),
            FileChange::Unlock | FileChange::Release(_) => {}
        }
        if found.object.is_directory() {
            Box::pin(change.archive_directory(found.object.clone())).await?;
        }
        let file = match found.lockable {
            Some(file) => file,
            None => Box::pin(change.make_lockable(found.object.version_id())).await.map_err(refusal)?,
        };
        self.change_protection(file, asked).await
    }

    async fn own_version(&self, caller: &Caller, bucket: &Place, target: Target<'_>) -> Result<Found> {
        let found = Box::pin(self.read(caller, target, false)).await?;
        require_owner(caller, &found.object.attr).or(require_owner(caller, bucket.last())).map(|()| found)
    }

    /// Deletes a version in spite of its governance lock.
    pub async fn remove_bypassing(
        &self,
        (caller, writer): (&Caller, &Caller),
        target: Target<'_>,
        check: Option<Check<'_>>,
    ) -> Result<Removed> {
        self.require_may_weaken(caller, target, BYPASS_GOVERNANCE).await?;
        let (place, versioning) = self.bucket_with_locks(writer, target.bucket).await?;
        self.remove_versioned(writer, target, (&place, versioning), check, true).await
    }

    async fn require_may_weaken(&self, caller: &Caller, target: Target<'_>, action: &'static str) -> Result {
        if require_owner(caller, self.locate(caller, target.bucket, &[]).await?.last()).is_ok() {
            return Ok(());
        }
        self.require_grant(caller, target.bucket, Action::ObjectLock(action, target.key)).await
    }

    async fn change_protection(&self, file: InodeId, change: FileChange) -> Result {
        self.dfs.change_protection(&Caller::ROOT, ProtectionChange::File { file, change }).await.map_err(refusal)
    }
}
