//! The entry by which a bucket's ACL admits the requests that an S3 policy or S3 ACL grants.

use super::{Acl, Who};

/// The user as whom such requests run. It is not `nobody`, which other protocols use.
pub const S3_GUEST_ID: u32 = 4_294_967_290;

impl Acl {
    pub fn names_s3_guest(&self) -> bool {
        self.entries.iter().any(|entry| entry.who == Who::User(S3_GUEST_ID))
    }

    /// This ACL as the successor of `old`. The guest loses the rights that the old mask had disabled, unless its entry
    /// changes. `chmod` and `setfacl` raise the mask for other users, and must not make a closed bucket public.
    #[must_use]
    pub fn without_revived_guest(mut self, old: &Acl) -> Acl {
        let guest = Who::User(S3_GUEST_ID);
        for entry in self.entries.iter_mut().filter(|entry| entry.who == guest && entry.rights == old.of(guest)) {
            entry.rights &= old.group_class();
        }
        self
    }
}
