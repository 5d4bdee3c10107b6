//! The configuration of object lock, and the retention and legal hold of a version.

use s3s::{S3Response, dto};

use super::Reply;
use super::configuration::not_configured;
use crate::access::policy::{Action, GET_LEGAL_HOLD, GET_RETENTION};
use crate::call::Call;
use crate::error::{Error, Result};
use crate::object_lock::terms::{DefaultRetention, date, mode_name, parse_mode, parse_status, time};
use crate::object_lock::{State, Wanted};
use crate::store::Target;
use crate::versions::entry::SEARCH;

pub async fn get_object_lock_configuration(
    call: &Call,
    input: dto::GetObjectLockConfigurationInput,
) -> Reply<dto::GetObjectLockConfigurationOutput> {
    let Call { store, caller, .. } = call;
    let bucket = &input.bucket;
    let enter = |user| async move {
        let place = store.locate(user, bucket, &[]).await?;
        store.dfs.access(user, place.bucket(), SEARCH).await?;
        Ok(place)
    };
    let place = store.as_reader(caller, bucket, Action::LockConfiguration, enter).await?;
    if !store.versioning(&place).await?.is_some_and(|versioning| versioning.locks) {
        return Err(not_configured("ObjectLockConfigurationNotFoundError"));
    }
    let rule = store.default_retention(&place).await?.map(DefaultRetention::to_rule);
    let object_lock_enabled = Some(dto::ObjectLockEnabled::from_static("Enabled"));
    let object_lock_configuration = Some(dto::ObjectLockConfiguration { object_lock_enabled, rule });
    Ok(S3Response::new(dto::GetObjectLockConfigurationOutput { object_lock_configuration }))
}

pub async fn put_object_lock_configuration(call: &Call, input: dto::PutObjectLockConfigurationInput) -> Result {
    let wanted = input.object_lock_configuration.unwrap_or_default();
    if wanted.object_lock_enabled.is_none_or(|status| status.as_str() != "Enabled") {
        return Err(refuse!(MalformedXML, "ObjectLockEnabled must be Enabled."));
    }
    let default = wanted.rule.map(DefaultRetention::of_rule).transpose()?;
    call.store.configure_object_lock(&call.caller, &input.bucket, default).await
}

pub async fn get_object_retention(
    call: &Call,
    input: dto::GetObjectRetentionInput,
) -> Reply<dto::GetObjectRetentionOutput> {
    let (mode, until) = state(call, target!(input)?, GET_RETENTION).await?.retention.ok_or_else(unset)?;
    let retention =
        dto::ObjectLockRetention { mode: Some(mode_name(mode).into()), retain_until_date: Some(date(until)) };
    Ok(S3Response::new(dto::GetObjectRetentionOutput { retention: Some(retention) }))
}

pub async fn put_object_retention(call: &Call, input: dto::PutObjectRetentionInput) -> Result {
    let malformed =
        || refuse!(MalformedXML, "A retention has a date and the mode GOVERNANCE or COMPLIANCE, or is empty.");
    let asked = input.retention.as_ref().ok_or_else(malformed)?;
    let retention = match (&asked.mode, &asked.retain_until_date) {
        (None, None) => None,
        (Some(mode), Some(until)) => Some(parse_mode(mode.as_str()).zip(time(until)).ok_or_else(malformed)?),
        _ => return Err(malformed()),
    };
    let bypass = input.bypass_governance_retention == Some(true);
    call.store.protect(&call.caller, target!(input)?, Wanted::Retention { retention, bypass }).await
}

pub async fn get_object_legal_hold(
    call: &Call,
    input: dto::GetObjectLegalHoldInput,
) -> Reply<dto::GetObjectLegalHoldOutput> {
    let is_on = state(call, target!(input)?, GET_LEGAL_HOLD).await?.has_legal_hold;
    let status = Some(dto::ObjectLockLegalHoldStatus::from_static(if is_on { "ON" } else { "OFF" }));
    Ok(S3Response::new(dto::GetObjectLegalHoldOutput { legal_hold: Some(dto::ObjectLockLegalHold { status }) }))
}

pub async fn put_object_legal_hold(call: &Call, input: dto::PutObjectLegalHoldInput) -> Result {
    let is_on = input.legal_hold.as_ref().and_then(|hold| parse_status(hold.status.as_ref()?.as_str()));
    let is_on = is_on.ok_or_else(|| refuse!(MalformedXML, "The status of a legal hold must be ON or OFF."))?;
    call.store.protect(&call.caller, target!(input)?, Wanted::LegalHold(is_on)).await
}

async fn state(call: &Call, target: Target<'_>, action: &'static str) -> Result<State> {
    let Call { store, caller, .. } = call;
    store.bucket_with_locks(caller, target.bucket).await?;
    let action = Action::ObjectLock(action, target.key);
    let found = store.as_reader(caller, target.bucket, action, |user| store.read(user, target, false)).await?;
    store.reported_lock_state(found.lockable).await
}

fn unset() -> Error {
    Error::custom(http::StatusCode::NOT_FOUND, "NoSuchObjectLockConfiguration", "The version has no retention.")
}
