//! The signed policy of a form, which says what the form may upload.

use std::ops::RangeInclusive;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use s3s::post_policy::{PostPolicy, PostPolicyCondition};

use super::reader::Fields;
use crate::admission::unsigned;
use crate::error::Result;
use crate::transfer::BODY_BYTES_MAX;

/// The fields that need no condition.
const EXEMPT: [&str; 4] = ["awsaccesskeyid", "policy", "signature", "x-amz-signature"];

pub fn field<'a>(fields: &'a Fields, name: &str) -> Result<&'a str> {
    fields
        .get(name)
        .map(String::as_str)
        .ok_or_else(|| refuse!(InvalidArgument, "The form has no field {name:?} before its file."))
}

pub struct Signature<'a> {
    pub access_key: &'a str,
    /// `DATE/REGION/s3/aws4_request`, or `None` in version 2.
    scope: Option<&'a str>,
    policy: &'a str,
    value: &'a str,
}

impl Signature<'_> {
    pub fn of(fields: &Fields) -> Result<Signature<'_>> {
        if !EXEMPT.iter().any(|name| fields.contains_key(*name)) {
            return Err(unsigned());
        }
        let policy = field(fields, "policy")?;
        if let Some(access_key) = fields.get("awsaccesskeyid") {
            return Ok(Signature { access_key, scope: None, policy, value: field(fields, "signature")? });
        }
        let (access_key, scope) = field(fields, "x-amz-credential")?.split_once('/').unwrap_or_default();
        let is_for_s3 = matches!(scope.split('/').collect::<Vec<_>>()[..], [_, _, "s3", "aws4_request"]);
        if !is_for_s3 || field(fields, "x-amz-algorithm")? != "AWS4-HMAC-SHA256" {
            return Err(refuse!(InvalidArgument, "The form must be signed with AWS4-HMAC-SHA256 for the service s3."));
        }
        Ok(Signature { access_key, scope: Some(scope), policy, value: field(fields, "x-amz-signature")? })
    }

    pub fn verify(&self, secret: &str) -> Result {
        let (key, claimed) = match self.scope {
            None => (
                hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes()),
                STANDARD.decode(self.value).ok(),
            ),
            Some(scope) => {
                let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
                let derive = |outer: hmac::Key, word: &str| key(hmac::sign(&outer, word.as_bytes()).as_ref());
                let byte = |at: usize| u8::from_str_radix(self.value.get(at..at + 2)?, 16).ok();
                let claimed = (0..self.value.len()).step_by(2).map(byte).collect();
                (scope.split('/').fold(key(format!("AWS4{secret}").as_bytes()), derive), claimed)
            }
        };
        hmac::verify(&key, self.policy.as_bytes(), &claimed.unwrap_or_default())
            .map_err(|_| refuse!(SignatureDoesNotMatch, "The signature does not match the form's policy."))
    }
}

/// Checks the fields, which include the bucket, against the policy. Returns the sizes that the file may have.
pub fn check(fields: &Fields, now: SystemTime) -> Result<RangeInclusive<u64>> {
    let policy = PostPolicy::from_base64(field(fields, "policy")?);
    let policy = policy.map_err(|error| refuse!(InvalidPolicyDocument, "The form's policy is not valid: {error}."))?;
    if policy.expiration <= now.into() {
        return Err(refuse!(AccessDenied, "The form's policy has expired."));
    }
    let (mut sizes, mut covered) = (0..=BODY_BYTES_MAX, EXEMPT.to_vec());
    let actual = |name: &str| fields.get(name).map_or("", String::as_str);
    for condition in &policy.conditions {
        let (name, holds) = match condition {
            PostPolicyCondition::Eq { field, value } => (field, actual(field) == value),
            // A browser uses the last type of a list.
            PostPolicyCondition::StartsWith { field, prefix } if field == "content-type" => {
                (field, actual(field).split(',').all(|kind| kind.trim().starts_with(prefix)))
            }
            PostPolicyCondition::StartsWith { field, prefix } => (field, actual(field).starts_with(prefix)),
            PostPolicyCondition::ContentLengthRange { min, max } => {
                sizes = *sizes.start().max(min)..=*sizes.end().min(max);
                continue;
            }
        };
        if !holds {
            return Err(refuse!(AccessDenied, "The form's policy does not allow this value of {name:?}."));
        }
        covered.push(name);
    }
    match fields.keys().find(|name| !covered.contains(&name.as_str()) && !name.starts_with("x-ignore-")) {
        Some(name) => Err(refuse!(AccessDenied, "The form's policy has no condition for {name:?}.")),
        None => Ok(sizes),
    }
}
