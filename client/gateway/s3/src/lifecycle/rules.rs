//! Which objects, versions and multipart uploads the lifecycle rules of a bucket expire.

use std::collections::HashSet;

use s3s::dto::{LifecycleRule, LifecycleRuleAndOperator, NoncurrentVersionExpiration, Timestamp, TimestampFormat};

use crate::error::Result;
use crate::record::format_time;
use crate::tags::{self, Tags};

/// S3's limits.
const RULES_MAX: usize = 1000;
const ID_MAX: usize = 255;
const DAY_S: i64 = 86_400;

#[derive(Debug)]
pub struct Rule {
    prefix: String,
    tags: Tags,
    larger_than: Option<i64>,
    smaller_than: Option<i64>,
    objects: Option<Expiry>,
    /// With the number of newest noncurrent versions that stay.
    noncurrent: Option<(Expiry, usize)>,
    /// Delete markers expire as soon as their key has no other version.
    markers: bool,
    uploads: Option<Expiry>,
}

#[derive(Clone, Copy, Debug)]
enum Expiry {
    AfterDays(i32),
    AtSecond(i64),
}

/// Validates all rules, and returns the enabled ones.
pub fn parse(rules: &[LifecycleRule]) -> Result<Vec<Rule>> {
    if !(1..=RULES_MAX).contains(&rules.len()) {
        return Err(refuse!(MalformedXML, "A lifecycle configuration must have from 1 to {RULES_MAX} rules."));
    }
    let (mut ids, mut enabled) = (HashSet::new(), Vec::new());
    for rule in rules {
        if rule.id.as_ref().is_some_and(|id| id.chars().count() > ID_MAX || !ids.insert(id)) {
            return Err(refuse!(
                InvalidArgument,
                "The ID of a rule must be unique and have at most {ID_MAX} characters."
            ));
        }
        match (rule.status.as_str(), Rule::parse(rule)?) {
            ("Enabled", rule) => enabled.push(rule),
            ("Disabled", _) => {}
            _ => return Err(refuse!(MalformedXML, "The status of a rule must be Enabled or Disabled.")),
        }
    }
    Ok(enabled)
}

/// The prefixes below which objects can expire. None of them begins with another.
pub fn prefixes(rules: &[Rule]) -> Vec<String> {
    let mut prefixes: Vec<_> = rules
        .iter()
        .filter(|rule| rule.objects.is_some() || rule.noncurrent.is_some() || rule.markers)
        .map(|rule| rule.prefix.clone())
        .collect();
    prefixes.sort();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
    prefixes
}

impl Rule {
    fn parse(rule: &LifecycleRule) -> Result<Rule> {
        if rule.transitions.is_some() || rule.noncurrent_version_transitions.is_some() {
            return Err(refuse!(
                NotImplemented,
                "Transitions are not supported; `dfs policy set` moves data between classes."
            ));
        }
        let objects = match rule.expiration.as_ref().map(|expiration| (expiration.days, &expiration.date)) {
            None | Some((None, None)) => None,
            Some((days, None)) => Some(Expiry::after(days)?),
            Some((None, Some(date))) => Some(Expiry::at(date)?),
            Some(_) => return Err(refuse!(MalformedXML, "An expiration cannot have both Days and Date.")),
        };
        let uploads = rule
            .abort_incomplete_multipart_upload
            .as_ref()
            .map(|abort| Expiry::after(abort.days_after_initiation))
            .transpose()?;
        let noncurrent = rule.noncurrent_version_expiration.as_ref().map(noncurrent).transpose()?;
        let markers =
            rule.expiration.as_ref().and_then(|expiration| expiration.expired_object_delete_marker) == Some(true);
        if rule.expiration.is_none() && uploads.is_none() && noncurrent.is_none() {
            return Err(refuse!(InvalidRequest, "A rule needs an action."));
        }
        let filter = filter(rule)?;
        let (larger_than, smaller_than) = (filter.object_size_greater_than, filter.object_size_less_than);
        let tags = tags::of_set(filter.tags.unwrap_or_default(), tags::PER_OBJECT_MAX)?;
        if (uploads.is_some() || markers) && (!tags.is_empty() || larger_than.or(smaller_than).is_some()) {
            return Err(refuse!(InvalidRequest, "A rule for uploads or delete markers can filter only by prefix."));
        }
        Ok(Rule {
            prefix: filter.prefix.unwrap_or_default(),
            tags,
            larger_than,
            smaller_than,
            objects,
            noncurrent,
            markers,
            uploads,
        })
    }

    pub fn selects(&self, key: &str, size: u64, tags: &Tags) -> bool {
        key.starts_with(&self.prefix)
            && self.tags.iter().all(|(name, value)| tags.get(name) == Some(value))
            && self.larger_than.is_none_or(|bound| size as i64 > bound)
            && self.smaller_than.is_none_or(|bound| (size as i64) < bound)
    }

    /// Whether the rule expires such an object at some age.
    pub fn may_expire(&self, key: &str, size: u64, tags: &Tags) -> bool {
        self.selects(key, size, tags) && self.objects.is_some()
    }

    pub fn expires_object(&self, key: &str, size: u64, tags: &Tags, written_s: i64, now_s: i64) -> bool {
        self.selects(key, size, tags) && self.objects.is_some_and(|expiry| expiry.is_due(written_s, now_s))
    }

    /// For a selected version that has `newer` noncurrent versions above it.
    pub fn expires_noncurrent(&self, newer: usize, replaced_s: i64, now_s: i64) -> bool {
        self.noncurrent.is_some_and(|(expiry, kept)| newer >= kept && expiry.is_due(replaced_s, now_s))
    }

    /// For a delete marker that is the only version of its key.
    pub fn expires_marker(&self, key: &str, written_s: i64, now_s: i64) -> bool {
        (self.markers && key.starts_with(&self.prefix)) || self.expires_object(key, 0, &Tags::new(), written_s, now_s)
    }

    pub fn expires_upload(&self, key: &str, started_s: i64, now_s: i64) -> bool {
        key.starts_with(&self.prefix) && self.uploads.is_some_and(|expiry| expiry.is_due(started_s, now_s))
    }
}

fn noncurrent(action: &NoncurrentVersionExpiration) -> Result<(Expiry, usize)> {
    let kept = usize::try_from(action.newer_noncurrent_versions.unwrap_or(0))
        .map_err(|_| refuse!(InvalidArgument, "NewerNoncurrentVersions cannot be negative."))?;
    Ok((Expiry::after(action.noncurrent_days)?, kept))
}

/// The conditions of a rule, in whichever of S3's three forms it has them.
fn filter(rule: &LifecycleRule) -> Result<LifecycleRuleAndOperator> {
    let filter = rule.filter.clone().unwrap_or_default();
    let direct = LifecycleRuleAndOperator {
        object_size_greater_than: filter.object_size_greater_than,
        object_size_less_than: filter.object_size_less_than,
        prefix: filter.prefix.filter(|prefix| !prefix.is_empty()),
        tags: filter.tag.map(|tag| vec![tag]),
    };
    let legacy = LifecycleRuleAndOperator {
        prefix: rule.prefix.clone().filter(|prefix| !prefix.is_empty()),
        ..Default::default()
    };
    let mut forms = [direct, legacy].into_iter().chain(filter.and).filter(|form| *form != Default::default());
    match (forms.next(), forms.next()) {
        (form, None) => Ok(form.unwrap_or_default()),
        _ => Err(refuse!(MalformedXML, "A rule with several conditions must have all of them in Filter and And.")),
    }
}

impl Expiry {
    fn after(days: Option<i32>) -> Result<Expiry> {
        days.filter(|days| *days > 0)
            .map(Expiry::AfterDays)
            .ok_or_else(|| refuse!(InvalidArgument, "The number of days must be positive."))
    }

    fn at(date: &Timestamp) -> Result<Expiry> {
        let second = format_time(date, TimestampFormat::EpochSeconds).ok().and_then(|text| text.parse::<i64>().ok());
        second
            .filter(|second| second % DAY_S == 0)
            .map(Expiry::AtSecond)
            .ok_or_else(|| refuse!(InvalidArgument, "The date must be at midnight UTC."))
    }

    fn is_due(self, since_s: i64, now_s: i64) -> bool {
        match self {
            // S3 rounds up to the next midnight UTC.
            Expiry::AfterDays(days) => now_s.div_euclid(DAY_S) > since_s.div_euclid(DAY_S) + i64::from(days),
            Expiry::AtSecond(second) => now_s >= second,
        }
    }
}

#[cfg(test)]
mod tests {
    use s3s::dto::BucketLifecycleConfiguration;

    use super::*;

    fn rule(content: &str) -> Result<Rule> {
        let xml =
            format!("<LifecycleConfiguration><Rule><Status>Enabled</Status>{content}</Rule></LifecycleConfiguration>");
        Ok(parse(&crate::xml::decode::<BucketLifecycleConfiguration>(xml.as_bytes())?.rules)?.remove(0))
    }

    #[test]
    fn days_end_at_the_following_midnight() {
        let abort = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
        let rule = rule(&format!("<Prefix>a/</Prefix><Expiration><Days>2</Days></Expiration>{abort}")).unwrap();
        let expired =
            |key, now_s| (rule.expires_upload(key, 100, now_s), rule.expires_object(key, 0, &Tags::new(), 100, now_s));
        assert_eq!(expired("a/k", 2 * DAY_S - 1), (false, false));
        assert_eq!(expired("a/k", 3 * DAY_S - 1), (true, false));
        assert_eq!(expired("a/k", 3 * DAY_S), (true, true));
        assert_eq!(expired("b/k", 3 * DAY_S), (false, false));
    }

    #[test]
    fn a_filter_that_is_not_understood_does_not_select_everything() {
        for filter in [
            "<Filter><Suffix>.tmp</Suffix></Filter>",
            "<Filter><And><Suffix>.tmp</Suffix></And></Filter>",
            "<filter><Prefix>a</Prefix></filter>",
            "<Prefix>a</Prefix><Filter><Prefix>b</Prefix></Filter>",
        ] {
            assert_eq!(
                rule(&format!("{filter}<Expiration><Days>1</Days></Expiration>")).unwrap_err().code(),
                "MalformedXML"
            );
        }
    }
}
