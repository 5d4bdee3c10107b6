//! Users and groups of this machine: the caller's identity, and names looked up through NSS.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::sync::OnceLock;

use dfs_client::Caller;
pub use dfs_client::discovery::caller;
use dfs_proto::limits::GROUPS_MAX;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use parking_lot::Mutex;

use crate::error::{Failure, Result};

/// Permission bits that new files of this process do not get.
pub fn umask() -> u16 {
    // The mask can only be read by setting it, so the first call must come before other threads create files.
    static MASK: OnceLock<u16> = OnceLock::new();
    *MASK.get_or_init(|| {
        let mask = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        rustix::process::umask(mask);
        (mask.as_raw_mode() & 0o777) as u16
    })
}

/// `OWNER`, `OWNER:GROUP`, `:GROUP`, `OWNER:`; names or numbers.
pub fn parse_owner(text: &str) -> Result<(Option<u32>, Option<u32>)> {
    let (owner, group) = text.split_once(':').unwrap_or((text, ""));
    let uid = if owner.is_empty() { None } else { Some(user_id(owner)?) };
    let gid = if group.is_empty() { None } else { Some(group_id(group)?) };
    if uid.is_none() && gid.is_none() {
        return Err(Failure::usage(format!("`{text}` names neither a user nor a group")));
    }
    Ok((uid, gid))
}

/// `USER` or `USER:GROUP`, with the groups that the user has on this machine.
pub fn identity(text: &str) -> Result<Caller> {
    let (uid, gid) = parse_owner(text)?;
    let uid = uid.ok_or_else(|| Failure::usage(format!("`{text}` names no user")))?;
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    let gid = gid.or(user.as_ref().map(|user| user.gid.as_raw())).ok_or_else(|| {
        Failure::usage(format!("user {uid} has no group on this machine")).hint(format!("name one, as in {uid}:{uid}"))
    })?;
    let groups = user.and_then(|user| getgrouplist(&CString::new(user.name).ok()?, user.gid).ok());
    Ok(Caller::new(uid, gid, groups.into_iter().flatten().map(|group| group.as_raw()).collect()))
}

/// The user of a new key. The groups that `--groups` has named replace its supplementary groups.
pub fn with_key_groups(mut user: Caller, named: Option<&[String]>) -> Result<Caller> {
    if let Some(named) = named {
        user.groups = named.iter().map(|group| group_id(group)).collect::<Result<_>>()?;
    }
    if user.groups.len() > GROUPS_MAX {
        return Err(Failure::usage(format!("a key can have at most {GROUPS_MAX} groups"))
            .hint("name those that it needs with --groups"));
    }
    Ok(user)
}

/// The user's name, or the number if it has none.
pub fn user_name(uid: u32) -> String {
    static NAMES: Names = Mutex::new(BTreeMap::new());
    name_of(&NAMES, uid, || Some(User::from_uid(Uid::from_raw(uid)).ok()??.name))
}

/// The group's name, or the number if it has none.
pub fn group_name(gid: u32) -> String {
    static NAMES: Names = Mutex::new(BTreeMap::new());
    name_of(&NAMES, gid, || Some(Group::from_gid(Gid::from_raw(gid)).ok()??.name))
}

/// The ID of a user given by name or number.
pub fn user_id(text: &str) -> Result<u32> {
    id_of(User::from_name(text).ok().flatten().map(|user| user.uid.as_raw()), text, "user")
}

/// The ID of a group given by name or number.
pub fn group_id(text: &str) -> Result<u32> {
    id_of(Group::from_name(text).ok().flatten().map(|group| group.gid.as_raw()), text, "group")
}

/// A listing asks for the same few IDs many times, and each lookup may go to a directory server.
type Names = Mutex<BTreeMap<u32, String>>;
const NAMES_MAX: usize = 65_536;

fn name_of(cache: &Names, id: u32, look_up: impl FnOnce() -> Option<String>) -> String {
    let mut cache = cache.lock();
    if cache.len() >= NAMES_MAX {
        cache.clear();
    }
    cache.entry(id).or_insert_with(|| look_up().unwrap_or_else(|| id.to_string())).clone()
}

fn id_of(named: Option<u32>, text: &str, what: &str) -> Result<u32> {
    named.or_else(|| text.parse().ok()).ok_or_else(|| {
        Failure::usage(format!("there is no {what} `{text}` on this machine")).hint("you can also give a numeric ID")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_names_or_numbers() {
        assert_eq!(parse_owner("0:7").unwrap(), (Some(0), Some(7)));
        assert_eq!(parse_owner("root:root").unwrap(), (Some(0), Some(0)));
        assert_eq!(parse_owner("12").unwrap(), (Some(12), None));
        assert_eq!(parse_owner(":12").unwrap(), (None, Some(12)));
        assert_eq!(parse_owner("12:").unwrap(), (Some(12), None));
        assert!(parse_owner("no-such-user-here").is_err());
        assert!(parse_owner(":").is_err());
    }

    #[test]
    fn a_user_without_an_account_needs_a_group() {
        assert_eq!(identity("3999999:7").unwrap(), Caller::new(3_999_999, 7, Vec::new()));
        assert!(identity("3999999").is_err() && identity(":7").is_err());
        assert_eq!(identity("root").unwrap().gid, 0);
    }

    #[test]
    fn an_id_without_a_name_is_shown_as_a_number() {
        assert_eq!([user_name(0), group_name(0), user_name(3_999_999)], ["root", "root", "3999999"]);
    }
}
