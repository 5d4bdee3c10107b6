//! POSIX ACLs: the entries that `setfacl` takes, and the rules by which it applies them.

use std::collections::BTreeMap;

use dfs_client::files::acl::{PosixAcl, Who};
use dfs_client::files::keep::Access;
use dfs_proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_proto::{Attr, ErrorKind, XattrMode, XattrName};

use crate::error::{Failure, Result};
use crate::remote::Remote;
use crate::{text_file, users};

const BASE: [Who; 3] = [Who::Owner, Who::OwningGroup, Who::Others];

/// Permissions by tag: read 4, write 2, execute 1. Empty for a default ACL that does not exist.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Acl(pub BTreeMap<Who, u8>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acls {
    pub access: Acl,
    pub default: Acl,
}

/// One entry on the command line, such as `d:u:ana:rwX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    pub default: bool,
    tag: Who,
    /// `None` removes the entry.
    permissions: Option<u8>,
    /// `X`: execute permission for a directory, or for a file that already has it in some entry.
    search: bool,
}

/// What one `setfacl` does to each file, in the order of the fields.
#[derive(Default, Debug)]
pub struct Change {
    pub remove_extended: bool,
    pub remove_default: bool,
    /// Replaces the ACLs that it has entries for.
    pub set: Vec<Entry>,
    pub edits: Vec<Entry>,
    /// Whether to recalculate the mask; by default, unless an entry names it.
    pub recalculate: Option<bool>,
}

impl Acl {
    /// Of two entries for one user, the first one decides.
    fn of(acl: &PosixAcl) -> Acl {
        Acl(acl.entries().rev().collect())
    }

    /// Whether it has entries that a mode cannot express.
    pub fn is_extended(&self) -> bool {
        self.0.keys().any(|tag| !tag.is_base())
    }

    /// `fallback` supplies the base entries that a default ACL lacks.
    fn edit(&mut self, change: &Change, fallback: Option<&Acl>, is_directory: bool) -> Result {
        let is_ours = |entry: &&Entry| entry.default == fallback.is_some();
        if change.set.iter().any(|entry| is_ours(&entry)) {
            self.0.clear();
        }
        let entries: Vec<_> = change.set.iter().chain(&change.edits).filter(is_ours).collect();
        for entry in &entries {
            let execute = entry.search && (is_directory || self.0.values().any(|permissions| permissions & 1 != 0));
            match entry.permissions {
                Some(permissions) => self.0.insert(entry.tag, permissions | u8::from(execute)),
                None => self.0.remove(&entry.tag),
            };
        }
        if entries.is_empty() || self.0.is_empty() && fallback.is_some() {
            return Ok(());
        }
        for tag in BASE {
            let permissions = self.0.get(&tag).or_else(|| fallback?.0.get(&tag)).copied();
            let missing = || invalid("an ACL needs the entries `user::`, `group::` and `other::`");
            self.0.insert(tag, permissions.ok_or_else(missing)?);
        }
        if !self.is_extended() {
            return Ok(());
        }
        let names_mask = entries.iter().any(|entry| entry.tag == Who::Mask);
        if change.recalculate.unwrap_or(!names_mask) {
            let union = self.0.iter().filter(|(tag, _)| tag.is_masked()).fold(0_u8, |union, (_, bits)| union | bits);
            self.0.insert(Who::Mask, union);
        } else if !self.0.contains_key(&Who::Mask) {
            if names_mask {
                return Err(invalid("an ACL with named users or groups needs a mask"));
            }
            self.0.insert(Who::Mask, self.0[&Who::OwningGroup]);
        }
        Ok(())
    }
}

impl Acls {
    pub async fn load(remote: &Remote, attr: &Attr) -> Result<Acls> {
        let Access { acl, default, .. } = Access::read(&remote.dfs, &remote.caller, attr).await?;
        Ok(Acls { access: Acl::of(&acl), default: default.as_ref().map(Acl::of).unwrap_or_default() })
    }

    /// Writes the ACLs that differ from `old`.
    pub async fn store(&self, remote: &Remote, attr: &Attr, old: &Acls) -> Result {
        for (name, new, old) in [(ACCESS_ACL, &self.access, &old.access), (DEFAULT_ACL, &self.default, &old.default)] {
            let name = XattrName::new(name).map_err(invalid)?;
            if new != old && new.0.is_empty() {
                remote.dfs.remove_xattr(&remote.caller, attr.inode, &name).await?;
            } else if new != old {
                let value = PosixAcl::from_entries(new.0.clone()).and_then(|acl| acl.encode());
                let value = value.map_err(dfs_client::Error::from)?;
                remote.dfs.set_xattr(&remote.caller, attr.inode, &name, value, XattrMode::Set).await?;
            }
        }
        Ok(())
    }

    /// Default entries are ignored unless `is_directory`.
    pub fn changed(&self, change: &Change, is_directory: bool) -> Result<Acls> {
        let Acls { mut access, mut default } = self.clone();
        if change.remove_extended {
            let mask = access.0.get(&Who::Mask).copied().unwrap_or(7);
            access.0.retain(|tag, _| tag.is_base());
            access.0.entry(Who::OwningGroup).and_modify(|permissions| *permissions &= mask);
        }
        if change.remove_extended || change.remove_default {
            default.0.clear();
        }
        access.edit(change, None, is_directory)?;
        if is_directory {
            default.edit(change, Some(&access), true)?;
        }
        Ok(Acls { access, default })
    }
}

fn invalid(message: impl ToString) -> Failure {
    Failure::of(ErrorKind::InvalidArgument, message.to_string())
}

/// Reads entries that are separated by commas or lines. `#` starts a comment.
pub fn parse_entries(text: &str, removes: bool) -> Result<Vec<Entry>> {
    let lines = text_file::lines(text).map(|line| line.split('#').next().unwrap_or_default());
    let entries = lines.flat_map(|line| line.split(',')).map(str::trim).filter(|entry| !entry.is_empty());
    entries.map(|entry| parse_entry(entry, removes)).collect()
}

fn parse_entry(text: &str, removes: bool) -> Result<Entry> {
    let wrong = |cause: &str| {
        Failure::usage(format!("`{text}` is not an ACL entry: {cause}")).hint(if removes {
            "examples: u:ana, g:staff, d:u:ana"
        } else {
            "examples: u:ana:rw, g::r, d:o::-"
        })
    };
    let fields: Vec<_> = text.split(':').map(str::trim).collect();
    let (default, fields) = match &fields[..] {
        ["d" | "default", rest @ ..] if !rest.is_empty() => (true, rest),
        all => (false, all),
    };
    let (tag, rest) = match fields {
        ["u" | "user", "", rest @ ..] | ["", rest @ ..] => (Who::Owner, rest),
        ["g" | "group", "", rest @ ..] => (Who::OwningGroup, rest),
        ["g" | "group", name, rest @ ..] => (Who::Group(users::group_id(name)?), rest),
        ["m" | "mask", "", rest @ ..] | ["m" | "mask", rest @ ..] => (Who::Mask, rest),
        ["o" | "other", "", rest @ ..] | ["o" | "other", rest @ ..] => (Who::Others, rest),
        ["u" | "user", name, rest @ ..] | [name, rest @ ..] => (Who::User(users::user_id(name)?), rest),
        [] => return Err(wrong("it is empty")),
    };
    let letters = match (rest, removes) {
        ([] | [""], true) => return Ok(Entry { default, tag, permissions: None, search: false }),
        (_, true) => return Err(wrong("an entry to remove takes no permissions")),
        ([] | [""], false) => return Err(wrong("the permissions are missing")),
        ([letters], false) => *letters,
        _ => return Err(wrong("it has too many fields")),
    };
    let bit = |letter: char| match letter {
        'r' => Some(4),
        'w' => Some(2),
        'x' => Some(1),
        'X' | '-' => Some(0),
        _ => None,
    };
    let octal = letters.parse::<u8>().ok().filter(|digit| *digit < 8);
    let permissions = octal.or_else(|| letters.chars().try_fold(0_u8, |sum, letter| Some(sum | bit(letter)?)));
    let permissions = permissions.ok_or_else(|| wrong("permissions are r, w, x, X and -, or one octal digit"))?;
    Ok(Entry { default, tag, permissions: Some(permissions), search: letters.contains('X') })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acl_survives_its_binary_format() {
        let change = Change { edits: parse_entries("u:7:rw,g:8:5", false).unwrap(), ..Change::default() };
        let acl = Acls { access: Acl::of(&PosixAcl::of_mode(0o640)), default: Acl::default() }
            .changed(&change, false)
            .unwrap()
            .access;
        assert_eq!(acl.0[&Who::Mask], 7);
        assert_eq!(Acl::of(&PosixAcl::from_entries(acl.0.clone()).unwrap()), acl);
    }

    #[test]
    fn a_wrong_entry_is_refused_with_its_cause() {
        for (text, cause) in
            [("u:7", "missing"), ("u:7:rz", "octal"), ("o::r:w", "too many"), ("u:no-one:r", "no user")]
        {
            assert!(parse_entries(text, false).unwrap_err().message().contains(cause), "{text}");
        }
        assert!(parse_entries("u:7:r", true).is_err());
    }
}
