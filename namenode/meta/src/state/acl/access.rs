//! Edits the permissions of an inode as one ACL, for the S3 gateway.

use dfs_proto::{Caller, ErrorKind, WireError, XattrValue};

use super::{Acl, Entry, Who};

/// An inode's access ACL, or the ACL that is equivalent to its mode. Setting it also sets the mode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessAcl(Acl);

impl AccessAcl {
    pub fn new(mode: u16, stored: Option<&XattrValue>) -> Result<AccessAcl, WireError> {
        let entries = [Who::Owner, Who::OwningGroup, Who::Others].map(|who| Entry { who, rights: 0 }).to_vec();
        let stored = Acl::parse(stored.map_or(&[], XattrValue::as_bytes))?;
        Ok(AccessAcl(stored.unwrap_or_else(|| Acl { entries }.with_mode(mode))))
    }

    pub fn encode(&self) -> Result<XattrValue, WireError> {
        self.0.encode().map_err(|fault| WireError::new(ErrorKind::TooBig, fault.0))
    }

    /// Whether this ACL has the entries of `other` and no others, each with at least the same rights.
    pub fn includes(&self, other: &AccessAcl) -> bool {
        let includes = |(own, other): (&Entry, &Entry)| own.who == other.who && other.rights & !own.rights == 0;
        self.0.entries.len() == other.0.entries.len() && self.0.entries.iter().zip(&other.0.entries).all(includes)
    }

    /// Whether the caller has `rights` to an inode with this owner and group. Root has all.
    pub fn permits(&self, (uid, gid): (u32, u32), caller: &Caller, rights: u8) -> bool {
        caller.uid == 0
            || if caller.uid == uid {
                self.0.of(Who::Owner) & rights == rights
            } else {
                self.0.permits(gid, caller, rights)
            }
    }

    /// Whether every user has `rights`.
    pub fn permits_all(&self, rights: u8) -> bool {
        self.0.entries.iter().all(|entry| entry.rights & rights == rights)
    }

    /// Whether both name the same users and groups, and give `rights` to the same of them and of the owning group.
    pub fn has_group_class_of(&self, other: &AccessAcl, rights: u8) -> bool {
        let class = |AccessAcl(acl): &AccessAcl| -> Vec<_> {
            let entries = acl.entries.iter().filter(|entry| !matches!(entry.who, Who::Owner | Who::Mask | Who::Others));
            entries.map(|entry| (entry.who, entry.rights & acl.group_class() & rights)).collect()
        };
        class(self) == class(other)
    }

    /// The rights in the entry that names this user.
    pub fn user(&self, uid: u32) -> Option<u8> {
        self.0.entries.iter().find(|entry| entry.who == Who::User(uid)).map(|entry| entry.rights)
    }

    #[must_use]
    pub fn without_user(mut self, uid: u32) -> AccessAcl {
        self.0.entries.retain(|entry| entry.who != Who::User(uid));
        self
    }

    /// Gives a user these rights. Although the mask grows, no other entry gains a right.
    #[must_use]
    pub fn with_user(self, uid: u32, rights: u8) -> AccessAcl {
        let (mask, mut entries) = (self.0.group_class(), self.0.entries);
        entries.retain(|entry| ![Who::User(uid), Who::Mask].contains(&entry.who));
        for entry in entries.iter_mut().filter(|entry| !matches!(entry.who, Who::Owner | Who::Others)) {
            entry.rights &= mask;
        }
        let users = entries.iter().take_while(|entry| entry.who != Who::OwningGroup).count();
        entries.insert(users, Entry { who: Who::User(uid), rights });
        entries.insert(entries.len() - 1, Entry { who: Who::Mask, rights: mask | rights });
        AccessAcl(Acl { entries })
    }

    /// Takes all rights from the owning group and from others. Named users and groups keep theirs.
    #[must_use]
    pub fn without_group_and_others(mut self) -> AccessAcl {
        for entry in self.0.entries.iter_mut().filter(|entry| matches!(entry.who, Who::OwningGroup | Who::Others)) {
            entry.rights = 0;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_a_user_does_not_revive_the_entries_that_the_mask_had_disabled() {
        let shared = AccessAcl::new(0o750, None).unwrap().with_user(7, 7);
        let edited = AccessAcl(shared.0.with_mode(0o700)).with_user(8, 5);
        let stored = AccessAcl::new(0, Some(&edited.encode().unwrap())).unwrap();
        let may_read = |uid| stored.0.permits(1, &Caller { uid, gid: 1, groups: Vec::new() }, 4);
        assert_eq!([6, 7, 8].map(may_read), [false, false, true]);
    }
}
