//! Bucket policies that map onto file permissions. The gateway refuses any other policy as a whole, so it never ignores
//! part of one.

use serde_json::{Map, Value};

use crate::error::{Error, Result};

/// S3's limit.
const POLICY_BYTES_MAX: usize = 20 << 10;

pub const BYPASS_GOVERNANCE: &str = "s3:bypassgovernanceretention";
pub const GET_LEGAL_HOLD: &str = "s3:getobjectlegalhold";
const GET_LOCK_CONFIGURATION: &str = "s3:getbucketobjectlockconfiguration";
pub const GET_RETENTION: &str = "s3:getobjectretention";
pub const PUT_LEGAL_HOLD: &str = "s3:putobjectlegalhold";
pub const PUT_RETENTION: &str = "s3:putobjectretention";

/// The actions that a policy can allow, in lower case.
const OBJECT_READS: [&str; 6] = [
    GET_LEGAL_HOLD,
    GET_RETENTION,
    "s3:getobject",
    "s3:getobjectattributes",
    "s3:getobjectversion",
    "s3:getobjectversionattributes",
];
const OBJECT_WRITES: [&str; 6] =
    [BYPASS_GOVERNANCE, PUT_LEGAL_HOLD, PUT_RETENTION, "s3:deleteobject", "s3:deleteobjectversion", "s3:putobject"];
const BUCKET_READS: [&str; 4] =
    [GET_LOCK_CONFIGURATION, "s3:getbucketlocation", "s3:listbucket", "s3:listbucketversions"];
/// Every user can already do these to their own uploads. Policies for writers usually list them.
const OWN_UPLOADS: [&str; 3] =
    ["s3:abortmultipartupload", "s3:listbucketmultipartuploads", "s3:listmultipartuploadparts"];

/// An action with its object key, or with the prefix of a listing.
#[derive(Clone, Copy)]
pub enum Action<'a> {
    Delete(&'a str),
    DeleteVersion(&'a str),
    Get(&'a str),
    GetVersion(&'a str),
    List(&'a str),
    ListVersions(&'a str),
    Locate,
    LockConfiguration,
    /// An action of object lock, by its name.
    ObjectLock(&'static str, &'a str),
    Put(&'a str),
}

#[derive(Default, Debug)]
pub struct Policy(Vec<Statement>);

#[derive(Default, Debug)]
struct Statement {
    /// `None` stands for all callers, with or without a signature.
    users: Vec<Option<u32>>,
    /// The statement denies the users everything, and has no actions.
    is_denial: bool,
    /// Only the actions that apply to the statement's resources.
    actions: Vec<&'static str>,
    /// Patterns of keys.
    keys: Vec<String>,
    /// The prefix of a listing must match a value of each condition.
    conditions: Vec<PrefixCondition>,
}

#[derive(Debug)]
struct PrefixCondition {
    has_wildcards: bool,
    values: Vec<String>,
}

impl Policy {
    pub fn parse(bucket: &str, json: &[u8]) -> Result<Policy> {
        if json.len() > POLICY_BYTES_MAX {
            return Err(malformed("it is larger than 20 KiB"));
        }
        let document: Value = serde_json::from_slice(json).map_err(malformed)?;
        object(&document, &["Id", "Statement", "Version"])?;
        if document.get("Version").is_some_and(|version| version != "2012-10-17" && version != "2008-10-17") {
            return Err(malformed("Version must be 2012-10-17"));
        }
        list(&document, "Statement")?
            .iter()
            .map(|statement| Statement::parse(bucket, statement))
            .collect::<Result<_>>()
            .map(Policy)
    }

    pub fn is_public(&self) -> bool {
        self.0.iter().any(|statement| statement.users.contains(&None))
    }

    pub fn allows_anything(&self) -> bool {
        self.0.iter().any(|statement| !statement.is_denial)
    }

    /// Whether a statement allows the user anything. `is_public_allowed` is as in `allows`.
    pub fn admits(&self, uid: u32, is_public_allowed: bool) -> bool {
        let mut users = self.0.iter().filter(|statement| !statement.is_denial).flat_map(|statement| &statement.users);
        users.any(|user| user.map_or(is_public_allowed, |user| user == uid))
    }

    /// The users who may not use the bucket at all.
    pub fn denied_users(&self) -> Vec<u32> {
        self.0
            .iter()
            .filter(|statement| statement.is_denial)
            .flat_map(|statement| &statement.users)
            .flatten()
            .copied()
            .collect()
    }

    /// Without `is_public_allowed`, only the statements that name the user count.
    pub fn allows(&self, uid: u32, action: Action<'_>, is_public_allowed: bool) -> bool {
        let is_caller = |user: &Option<u32>| user.map_or(is_public_allowed, |user| user == uid);
        self.0.iter().any(|statement| statement.users.iter().any(is_caller) && statement.allows(action))
    }
}

impl Statement {
    fn parse(bucket: &str, json: &Value) -> Result<Statement> {
        if let Some(name) = ["NotAction", "NotPrincipal", "NotResource"].iter().find(|name| json.get(name).is_some()) {
            return Err(unsupported(name));
        }
        object(json, &["Action", "Condition", "Effect", "Principal", "Resource", "Sid"])?;
        let is_denial = match json["Effect"].as_str() {
            Some("Allow") => false,
            Some("Deny") => true,
            _ => return Err(malformed("Effect must be Allow or Deny")),
        };
        let (mut names_bucket, mut keys) = (false, Vec::new());
        for resource in strings(json, "Resource")? {
            match resource.strip_prefix("arn:aws:s3:::").and_then(|path| path.strip_prefix(bucket)) {
                Some("") => names_bucket = true,
                Some(rest) if rest.starts_with('/') => keys.push(rest[1..].to_owned()),
                _ => return Err(malformed(format!("the resource {resource:?} is not in this bucket"))),
            }
        }
        let (users, conditions, patterns) = (users(&json["Principal"])?, conditions(json)?, strings(json, "Action")?);
        if is_denial {
            let is_total = names_bucket
                && conditions.is_empty()
                && keys.iter().any(|key| key == "*")
                && patterns.iter().any(|action| action == "*" || action.eq_ignore_ascii_case("s3:*"));
            if !is_total || users.contains(&None) {
                return Err(refuse!(
                    NotImplemented,
                    "A Deny must name its users, and cover s3:* on the bucket and on all its keys without a condition. \
                     Use `dfs setfacl` or `dfs chmod` to deny less."
                ));
            }
            return Ok(Statement { users, is_denial, ..Statement::default() });
        }
        let mut actions = actions(&patterns)?;
        if users.contains(&None) && actions.iter().any(|action| OBJECT_WRITES.contains(action)) {
            return Err(refuse!(NotImplemented, "A policy can allow writing only to named users, not to `*`."));
        }
        actions.retain(|action| if action.contains("bucket") { names_bucket } else { !keys.is_empty() });
        if actions.is_empty() {
            return Err(malformed("no action of a statement applies to its resources"));
        }
        Ok(Statement { users, is_denial, actions, keys, conditions })
    }

    fn allows(&self, action: Action<'_>) -> bool {
        let may = |name| self.actions.contains(&name);
        let on_prefix = |name, prefix| may(name) && self.conditions.iter().all(|condition| condition.holds(prefix));
        let on_key = |name, key| may(name) && self.keys.iter().any(|pattern| matches(pattern, key));
        match action {
            Action::List(prefix) => on_prefix("s3:listbucket", prefix),
            Action::ListVersions(prefix) => on_prefix("s3:listbucketversions", prefix),
            // Only a listing has a prefix.
            _ if !self.conditions.is_empty() => false,
            Action::Delete(key) => on_key("s3:deleteobject", key),
            Action::DeleteVersion(key) => on_key("s3:deleteobjectversion", key),
            Action::Get(key) => on_key("s3:getobject", key),
            Action::GetVersion(key) => on_key("s3:getobjectversion", key),
            Action::Locate => may("s3:getbucketlocation"),
            Action::LockConfiguration => may(GET_LOCK_CONFIGURATION),
            Action::ObjectLock(name, key) => on_key(name, key),
            Action::Put(key) => on_key("s3:putobject", key),
        }
    }
}

/// The supported actions that the patterns match. Each pattern must match one.
fn actions(patterns: &[String]) -> Result<Vec<&'static str>> {
    let mut actions = Vec::new();
    for pattern in patterns {
        let mut matched = [&OBJECT_READS[..], &OBJECT_WRITES, &BUCKET_READS, &OWN_UPLOADS].concat();
        matched.retain(|action| matches(&pattern.to_ascii_lowercase(), action));
        if matched.is_empty() {
            return Err(unsupported(pattern));
        }
        actions.extend(matched);
    }
    actions.sort_unstable();
    actions.dedup();
    Ok(actions)
}

impl PrefixCondition {
    fn holds(&self, prefix: &str) -> bool {
        self.values.iter().any(|value| if self.has_wildcards { matches(value, prefix) } else { value == prefix })
    }
}

/// An account is a user ID.
fn users(principal: &Value) -> Result<Vec<Option<u32>>> {
    if principal == "*" {
        return Ok(vec![None]);
    }
    object(principal, &["AWS"])?;
    let user = |name: &String| {
        let account = name.strip_prefix("arn:aws:iam::").and_then(|rest| rest.strip_suffix(":root")).unwrap_or(name);
        let uid = (name != "*").then(|| account.parse()).transpose();
        uid.map_err(|_| malformed(format!("the principal {name:?} is not *, UID or arn:aws:iam::UID:root")))
    };
    strings(principal, "AWS")?.iter().map(user).collect()
}

fn conditions(statement: &Value) -> Result<Vec<PrefixCondition>> {
    let Some(operators) = statement.get("Condition") else { return Ok(Vec::new()) };
    let condition = |(operator, keys): (&String, &Value)| {
        if !["StringEquals", "StringLike"].contains(&operator.as_str()) || object(keys, &["s3:prefix"]).is_err() {
            return Err(unsupported(&format!("{operator} {keys}")));
        }
        Ok(PrefixCondition { has_wildcards: operator == "StringLike", values: strings(keys, "s3:prefix")? })
    };
    operators.as_object().ok_or_else(|| malformed("Condition must be an object"))?.iter().map(condition).collect()
}

fn object<'a>(json: &'a Value, names: &[&str]) -> Result<&'a Map<String, Value>> {
    let fields = json.as_object().filter(|fields| fields.keys().all(|name| names.contains(&name.as_str())));
    fields.ok_or_else(|| malformed(format!("expected an object with no other fields than {}", names.join(", "))))
}

/// A field that has one value or several.
fn list<'a>(json: &'a Value, name: &str) -> Result<&'a [Value]> {
    let values = json.get(name).map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
    values.filter(|values| !values.is_empty()).ok_or_else(|| malformed(format!("{name} is missing or empty")))
}

fn strings(json: &Value, name: &str) -> Result<Vec<String>> {
    let string = |value: &Value| match value.as_str() {
        Some(text) if text.contains("${") => Err(unsupported(text)),
        Some(text) => Ok(text.to_owned()),
        None => Err(malformed(format!("{name} must have strings"))),
    };
    list(json, name)?.iter().map(string).collect()
}

fn malformed(cause: impl std::fmt::Display) -> Error {
    refuse!(MalformedPolicy, "The policy is not valid: {cause}.")
}

fn unsupported(what: &str) -> Error {
    refuse!(
        NotImplemented,
        "A policy cannot use {what:?}. It can allow getting, putting, locking, deleting and listing objects and versions, the \
         last with a condition on s3:prefix. Use `dfs setfacl` for other rights."
    )
}

/// `*` is any text and `?` is one character. Only the last `*` is retried, so the time is at most quadratic.
fn matches(pattern: &str, text: &str) -> bool {
    if text.len() > dfs_client::proto::msg::listing::KEY_MAX {
        return false;
    }
    let (mut pattern, mut text, mut retry) = (pattern.chars(), text.chars(), None);
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            retry = Some((pattern.clone(), text.clone()));
            continue;
        }
        match (wanted, text.next(), &mut retry) {
            (_, None, _) => return wanted.is_none(),
            (Some(wanted), Some(found), _) if wanted == '?' || wanted == found => {}
            (_, _, Some((after_star, rest))) => {
                rest.next();
                (pattern, text) = (after_star.clone(), rest.clone());
            }
            (_, _, None) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_the_whole_text() {
        for (pattern, text) in [("*", ""), ("a/*", "a/b/c"), ("*.png", "a.png.png"), ("?x*y*", "éxzy")] {
            assert!(matches(pattern, text), "{pattern}");
        }
        for (pattern, text) in
            [("", "a"), ("a/*", "a"), ("*.png", "a.pngx"), ("?", ""), (&"*a".repeat(500), &"a".repeat(499))]
        {
            assert!(!matches(pattern, text), "{pattern}");
        }
    }

    #[test]
    fn no_part_of_a_policy_is_ignored() {
        let valid = r#"{"Statement":{"Sid":"","Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}}"#;
        assert!(Policy::parse("b", valid.as_bytes()).unwrap().allows(7, Action::Get("k"), true));
        for (from, to, code) in [
            ("Allow", "Deny", "NotImplemented"),
            ("GetObject", "*", "NotImplemented"),
            ("Principal", "NotPrincipal", "NotImplemented"),
            (r#""Sid":"""#, r#""Condition":{"IpAddress":{"aws:SourceIp":"10.0.0.0/8"}}"#, "NotImplemented"),
            ("b/*", "b/${aws:username}", "NotImplemented"),
            ("Sid", "Conditions", "MalformedPolicy"),
            ("b/*", "bb/*", "MalformedPolicy"),
            ("b/*", "b", "MalformedPolicy"),
            (r#""*""#, r#"{"AWS":"alice"}"#, "MalformedPolicy"),
            (r#""*""#, &"[".repeat(10_000), "MalformedPolicy"),
        ] {
            assert_eq!(Policy::parse("b", valid.replace(from, to).as_bytes()).unwrap_err().code(), code, "{to}");
        }
    }
}
