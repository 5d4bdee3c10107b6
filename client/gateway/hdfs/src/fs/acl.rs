//! HDFS's ACL operations, on the POSIX ACLs that mounts also see.

use std::collections::BTreeMap;
use std::fmt;

use dfs_client::files::acl::{PosixAcl, Who};
use dfs_client::files::keep::Access;
use dfs_client::proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_client::{Attr, Caller, FileKind, XattrMode, XattrName, XattrValue};

use super::{Fs, Status};
use crate::exception::{At, Class, Result};
use crate::path::Path;

/// The number of entries that fit into two stored ACLs.
const ENTRIES_MAX: usize = 1024;

/// The discriminants are the values on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    User = 0,
    Group = 1,
    Mask = 2,
    Other = 3,
}

pub const KINDS: [(Kind, &str); 4] =
    [(Kind::User, "user"), (Kind::Group, "group"), (Kind::Mask, "mask"), (Kind::Other, "other")];

/// An entry as clients write it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub default: bool,
    pub kind: Kind,
    pub name: Option<String>,
    pub rights: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Replaces the access list, the default list or both: those for which entries are given.
    Set,
    Modify,
    RemoveEntries,
    RemoveDefault,
    RemoveAll,
}

/// A list that is being edited, and need not be valid yet.
type List = BTreeMap<Who, u8>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Lists {
    access: List,
    default: List,
}

impl Fs {
    /// The entries that the permission bits do not show.
    pub async fn acl(&self, caller: &Caller, path: &Path) -> Result<(Status, Vec<Entry>)> {
        let attr = self.existing(caller, path).await?;
        let Lists { mut access, default } = self.lists(caller, &attr).await.at(path)?;
        let extended = access.contains_key(&Who::Mask);
        access.retain(|who, _| extended && who.is_masked());
        let mut entries = Vec::new();
        for (default, list) in [(false, access), (true, default)] {
            for (who, rights) in list {
                let (kind, name) = match who {
                    Who::Owner => (Kind::User, None),
                    Who::User(id) => (Kind::User, Some(self.users.user_name(id).await)),
                    Who::OwningGroup => (Kind::Group, None),
                    Who::Group(id) => (Kind::Group, Some(self.users.group_name(id).await)),
                    Who::Mask => (Kind::Mask, None),
                    Who::Others => (Kind::Other, None),
                };
                entries.push(Entry { default, kind, name, rights });
            }
        }
        Ok((self.describe(caller, attr, String::new()).await, entries))
    }

    pub async fn change_acl(&self, caller: &Caller, path: &Path, change: Change, entries: &[Entry]) -> Result<()> {
        if entries.len() > ENTRIES_MAX {
            return Err(Class::Acl.with(format!("Invalid ACL: it has more than {ENTRIES_MAX} entries.")));
        }
        let attr = self.owned(caller, path).await?;
        let mut given = Lists::default();
        for entry in entries {
            let key = match (entry.kind, entry.name.as_deref()) {
                (Kind::User, None) => Who::Owner,
                (Kind::User, Some(name)) => Who::User(self.users.uid(name).await?),
                (Kind::Group, None) => Who::OwningGroup,
                (Kind::Group, Some(name)) => Who::Group(self.users.gid(name).await?),
                (Kind::Mask, None) => Who::Mask,
                (Kind::Other, None) => Who::Others,
                _ => return Err(Class::Acl.with(format!("Invalid ACL: this entry type must not have a name: {entry}"))),
            };
            let list = if entry.default { &mut given.default } else { &mut given.access };
            list.insert(key, entry.rights);
        }
        let old = self.lists(caller, &attr).await.at(path)?;
        let new = apply(old.clone(), change, &given)?;
        if attr.kind != FileKind::Directory && !new.default.is_empty() {
            return Err(Class::Acl.with("Invalid ACL: only directories may have a default ACL."));
        }
        for (name, old, new) in [(ACCESS_ACL, old.access, new.access), (DEFAULT_ACL, old.default, new.default)] {
            if old != new {
                Box::pin(self.store_list(caller, &attr, name, &new)).await.at(path)?;
            }
        }
        Ok(())
    }

    /// The namenode updates the mode, and drops a list that is empty or says no more than the mode.
    async fn store_list(&self, caller: &Caller, attr: &Attr, name: &[u8], list: &List) -> dfs_client::Result<()> {
        let value = match list.is_empty() {
            true => XattrValue::new(Vec::new())?,
            false => PosixAcl::from_entries(list.clone())?.encode()?,
        };
        let name = XattrName::new(name)?;
        self.dfs.set_xattr(caller, attr.inode, &name, value, XattrMode::Set).await.map(drop)
    }

    async fn lists(&self, caller: &Caller, attr: &Attr) -> dfs_client::Result<Lists> {
        let Access { acl, default, .. } = Box::pin(Access::read(&self.dfs, caller, attr)).await?;
        Ok(Lists { access: list_of(&acl), default: default.as_ref().map(list_of).unwrap_or_default() })
    }
}

/// Of two entries for one user, the first one decides.
fn list_of(acl: &PosixAcl) -> List {
    acl.entries().rev().collect()
}

fn apply(mut lists: Lists, change: Change, given: &Lists) -> Result<Lists> {
    if matches!(change, Change::RemoveDefault | Change::RemoveAll) {
        lists.default.clear();
        lists.access.retain(|who, _| change == Change::RemoveDefault || who.is_base());
        return Ok(lists);
    }
    change_list(&mut lists.access, change, &given.access, &List::new())?;
    change_list(&mut lists.default, change, &given.default, &lists.access)?;
    Ok(lists)
}

/// Takes missing base entries from `fallback`, and computes the mask unless one is given.
fn change_list(list: &mut List, change: Change, given: &List, fallback: &List) -> Result<()> {
    if given.is_empty() {
        return Ok(());
    }
    let (mask, removes) = (Who::Mask, change == Change::RemoveEntries);
    match change {
        Change::Set => list.clone_from(given),
        Change::Modify => list.extend(given),
        _ => list.retain(|key, _| !given.contains_key(key)),
    }
    if list.is_empty() && !fallback.is_empty() {
        return Ok(());
    }
    for (key, rights) in fallback.iter().filter(|(who, _)| who.is_base()) {
        list.entry(*key).or_insert(*rights);
    }
    if list.keys().filter(|who| who.is_base()).count() < 3 {
        return Err(Class::Acl.with("Invalid ACL: the user, group and other entries are required."));
    }
    let named = list.keys().any(|who| matches!(who, Who::User(_) | Who::Group(_)));
    if given.contains_key(&mask) {
        if removes && named {
            return Err(Class::Acl.with("Invalid ACL: mask is required and cannot be deleted."));
        }
    } else if named || list.contains_key(&mask) {
        let masked = list.iter().filter(|(who, _)| who.is_masked());
        let union = masked.fold(0, |union, (_, rights)| union | rights);
        list.insert(mask, union);
    }
    Ok(())
}

/// Parses `rwx`, with a dash for each missing right.
pub fn parse_rights(text: &str) -> Option<u8> {
    (0..8).find(|rights| rights_text(*rights) == text)
}

fn rights_text(rights: u8) -> String {
    [(4, 'r'), (2, 'w'), (1, 'x')].map(|(bit, letter)| if rights & bit == 0 { '-' } else { letter }).iter().collect()
}

impl Entry {
    /// Parses `[default:]KIND:[NAME]:RIGHTS`. An entry that is to be removed has no rights.
    pub fn parse(text: &str, with_rights: bool) -> Option<Entry> {
        let rest = text.strip_prefix("default:");
        let mut parts = rest.unwrap_or(text).split(':');
        let kind = parts.next()?;
        let (kind, _) = KINDS.into_iter().find(|(_, name)| name.eq_ignore_ascii_case(kind))?;
        let name = parts.next().filter(|name| !name.is_empty()).map(str::to_owned);
        let rights = parts.next();
        let rights = if with_rights { parse_rights(rights?)? } else { 0 };
        parts.next().is_none().then_some(Entry { default: rest.is_some(), kind, name, rights })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scope, name) = (if self.default { "default:" } else { "" }, self.name.as_deref().unwrap_or_default());
        write!(f, "{scope}{}:{name}:{}", KINDS[self.kind as usize].1, rights_text(self.rights))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain() -> Lists {
        Lists { access: list_of(&PosixAcl::of_mode(0o750)), default: List::new() }
    }

    fn access<const N: usize>(entries: [(Who, u8); N]) -> Lists {
        Lists { access: entries.into(), default: List::new() }
    }

    #[test]
    fn the_mask_follows_the_entries_unless_it_is_given() {
        let named = apply(plain(), Change::Modify, &access([(Who::User(7), 6)])).unwrap();
        assert_eq!(named.access[&Who::Mask], 7);
        assert_eq!(list_of(&PosixAcl::from_entries(named.access.clone()).unwrap()), named.access);
        let masked = apply(named.clone(), Change::Modify, &access([(Who::Mask, 4)])).unwrap();
        assert_eq!(masked.access[&Who::Mask], 4);
        let removed = apply(named.clone(), Change::RemoveEntries, &access([(Who::User(7), 0)])).unwrap();
        assert_eq!(removed.access[&Who::Mask], 5);
        assert!(apply(named, Change::RemoveEntries, &access([(Who::Mask, 0)])).is_err());
        assert_eq!(apply(masked, Change::RemoveAll, &Lists::default()).unwrap(), plain());
    }

    #[test]
    fn a_default_list_takes_its_base_from_the_access_list_which_must_be_complete() {
        let given = Lists { access: List::new(), default: [(Who::Group(9), 2)].into() };
        let set = apply(plain(), Change::Set, &given).unwrap();
        assert_eq!(set.default.values().copied().collect::<Vec<_>>(), [7, 5, 2, 7, 0]);
        assert_eq!(apply(set, Change::RemoveDefault, &Lists::default()).unwrap(), plain());
        assert!(apply(plain(), Change::Set, &access([(Who::User(7), 6)])).is_err());
    }

    #[test]
    fn entries_are_parsed_as_they_are_printed() {
        for text in ["user::rwx", "default:group:staff:r-x", "mask::---"] {
            assert_eq!(Entry::parse(text, true).unwrap().to_string(), text);
        }
        assert_eq!(Entry::parse("user:ann", false).unwrap().name.as_deref(), Some("ann"));
        for bad in ["", "user:ann", "owner::rwx", "user::rwz", "user::rwx:"] {
            assert_eq!(Entry::parse(bad, true), None, "{bad}");
        }
    }
}
