//! The ACL type of the clients and gateways. It wraps the codec that `apply` uses.

use dfs_proto::{Caller, ErrorKind, WireError, XattrValue};

use super::{Acl, Entry, Who};

/// A valid access or default ACL, or the ACL that is equivalent to a mode. Setting an access ACL also sets the mode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PosixAcl(Acl);

/// A [`PosixAcl`] that is the access ACL of an inode.
pub type AccessAcl = PosixAcl;

impl Who {
    /// Whether the mask limits this entry.
    pub fn is_masked(self) -> bool {
        matches!(self, Who::User(_) | Who::OwningGroup | Who::Group(_))
    }

    /// Whether this is one of the three entries that a mode can express.
    pub fn is_base(self) -> bool {
        matches!(self, Who::Owner | Who::OwningGroup | Who::Others)
    }
}

impl PosixAcl {
    /// The access ACL of an inode with this mode and this stored attribute.
    pub fn new(mode: u16, stored: Option<&XattrValue>) -> Result<PosixAcl, WireError> {
        Ok(PosixAcl::parse(stored.map_or(&[], XattrValue::as_bytes))?.unwrap_or_else(|| PosixAcl::of_mode(mode)))
    }

    pub fn of_mode(mode: u16) -> PosixAcl {
        let entries = [Who::Owner, Who::OwningGroup, Who::Others].map(|who| Entry { who, rights: 0 }).to_vec();
        PosixAcl(Acl { entries }.with_mode(mode))
    }

    /// Reads the kernel's binary form. `None` if it has no entries.
    pub fn parse(bytes: &[u8]) -> Result<Option<PosixAcl>, WireError> {
        Ok(Acl::parse(bytes)?.map(PosixAcl))
    }

    /// The entries must be in the order of [`Who`], except among named users and among named groups.
    pub fn from_entries(entries: impl IntoIterator<Item = (Who, u8)>) -> Result<PosixAcl, WireError> {
        let entries = entries.into_iter().map(|(who, rights)| Entry { who, rights }).collect();
        let parsed = PosixAcl::parse(PosixAcl(Acl { entries }).encode()?.as_bytes())?;
        parsed.ok_or_else(|| WireError::new(ErrorKind::InvalidArgument, "invalid ACL"))
    }

    /// The entries with their rights: read 4, write 2, execute 1. If two name the same user, the first one decides.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (Who, u8)> + '_ {
        self.0.entries.iter().map(|entry| (entry.who, entry.rights))
    }

    /// Takes from each entry the rights that `allowed` does not return for it.
    #[must_use]
    pub fn limited(&self, allowed: impl Fn(Who) -> u8) -> PosixAcl {
        let entries = self.entries().map(|(who, rights)| Entry { who, rights: rights & allowed(who) });
        PosixAcl(Acl { entries: entries.collect() })
    }

    /// The nine permission bits. Those of the group are the mask, if there is one.
    pub fn mode(&self) -> u16 {
        self.0.mode()
    }

    /// The result of a `chmod`.
    #[must_use]
    pub fn with_mode(&self, mode: u16) -> PosixAcl {
        PosixAcl(self.0.with_mode(mode))
    }

    /// Whether it has entries that a mode cannot express.
    pub fn is_extended(&self) -> bool {
        !self.0.is_minimal()
    }

    pub fn encode(&self) -> Result<XattrValue, WireError> {
        self.0.encode().map_err(|fault| WireError::new(ErrorKind::TooBig, fault.0))
    }

    /// Whether this ACL has the entries of `other` and no others, each with at least the same rights.
    pub fn includes(&self, other: &PosixAcl) -> bool {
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

    /// The rights in the entry that names this user.
    pub fn user(&self, uid: u32) -> Option<u8> {
        self.0.entries.iter().find(|entry| entry.who == Who::User(uid)).map(|entry| entry.rights)
    }

    #[must_use]
    pub fn without_user(mut self, uid: u32) -> PosixAcl {
        self.0.entries.retain(|entry| entry.who != Who::User(uid));
        self
    }

    /// Gives a user these rights. Although the mask grows, no other entry gains a right.
    #[must_use]
    pub fn with_user(self, uid: u32, rights: u8) -> PosixAcl {
        let (mask, mut entries) = (self.0.group_class(), self.0.entries);
        entries.retain(|entry| ![Who::User(uid), Who::Mask].contains(&entry.who));
        for entry in entries.iter_mut().filter(|entry| !matches!(entry.who, Who::Owner | Who::Others)) {
            entry.rights &= mask;
        }
        let users = entries.iter().take_while(|entry| entry.who != Who::OwningGroup).count();
        entries.insert(users, Entry { who: Who::User(uid), rights });
        entries.insert(entries.len() - 1, Entry { who: Who::Mask, rights: mask | rights });
        PosixAcl(Acl { entries })
    }

    /// Takes all rights from the owning group and from others. Named users and groups keep theirs.
    #[must_use]
    pub fn without_group_and_others(mut self) -> PosixAcl {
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
        let shared = PosixAcl::new(0o750, None).unwrap().with_user(7, 7);
        let edited = PosixAcl(shared.0.with_mode(0o700)).with_user(8, 5);
        let stored = PosixAcl::new(0, Some(&edited.encode().unwrap())).unwrap();
        let may_read = |uid| stored.0.permits(1, &Caller::new(uid, 1, Vec::new()), 4);
        assert_eq!([6, 7, 8].map(may_read), [false, false, true]);
    }
}
