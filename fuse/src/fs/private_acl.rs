//! The modes that a mount with `private_acl` shows. Its server runs as root and checks only modes, and the stored mode of an
//! inode with an ACL can grant more than the ACL does.

use dfs_client::files::acl::{PosixAcl, Who};
use dfs_proto::xattr::ACCESS_ACL;
use dfs_proto::{Attr, Caller, InodeId, XattrKinds, XattrName};
use futures::StreamExt;

use super::Fs;
use super::directory::Listed;
use super::errno::Errno;

const OWNER_EXECUTES: u16 = 0o100;
const GROUP: u16 = 0o070;
const OTHERS: u16 = 0o007;

/// The ACLs that one listing fetches at a time, so that it does not fill the leader's queue.
const FETCHES_MAX: usize = 16;

impl Fs {
    /// The attributes for the kernel. If the ACL cannot be read, they give only the owner permissions.
    pub async fn shown(&self, mut attr: Attr) -> Attr {
        if attr.xattrs.contains(XattrKinds::ACCESS_ACL) && self.options.private_acl {
            let safe = Box::pin(self.access_acl(&attr)).await.map_or(0, |acl| safe_bits(&acl, attr.uid, attr.gid));
            attr.mode &= safe | !(GROUP | OTHERS);
        }
        attr
    }

    pub async fn shown_entries(&self, entries: Vec<Listed>) -> Vec<Listed> {
        if !self.options.private_acl {
            return entries;
        }
        let shown = futures::stream::iter(entries).map(|mut entry| async move {
            if let Some(attr) = entry.attr.take() {
                entry.attr = Some(self.shown(attr).await);
            }
            entry
        });
        shown.buffered(FETCHES_MAX).collect().await
    }

    /// The mode to store for a `chmod`, whose caller may have computed `wanted` from the shown mode.
    pub(super) async fn mode_to_store(&self, inode: InodeId, wanted: u16) -> Result<u16, Errno> {
        let attr = self.dfs.getattr(&Caller::ROOT, inode).await?;
        let stored = attr.mode;
        Ok(with_hidden_bits(wanted, stored, self.shown(attr).await.mode))
    }

    async fn access_acl(&self, attr: &Attr) -> Option<PosixAcl> {
        let (caller, name) = (self.privileged_for(attr), XattrName::new(ACCESS_ACL).ok()?);
        let value = self.dfs.get_xattr(&caller, attr.inode, &name).await;
        let value = value.inspect_err(|error| tracing::debug!(inode = %attr.inode, %error, "cannot read the ACL"));
        PosixAcl::parse(value.ok()?.as_bytes()).ok()?
    }
}

/// The widest bits for the group and others that give no user more than the ACL does, whatever groups that user is in.
fn safe_bits(acl: &PosixAcl, uid: u32, gid: u32) -> u16 {
    let mask = (acl.mode() & GROUP) >> 3;
    if mask == 0 {
        // Linux and the leader then ignore the entries.
        return acl.mode() & OTHERS;
    }
    let (mut named_users, mut group, mut others) = (0o7, 0, acl.mode() & OTHERS);
    for (who, rights) in acl.entries() {
        let rights = u16::from(rights) & mask;
        match who {
            Who::User(id) if id != uid => named_users &= rights,
            Who::Group(id) if id != gid => others &= rights,
            // One entry must grant all of a request, so two entries do not add up.
            Who::OwningGroup | Who::Group(_) => group = group.max(rights & named_users),
            Who::Owner | Who::User(_) | Who::Mask | Who::Others => {}
        }
    }
    (group << 3) | (others & named_users)
}

/// Keeps the bits that the caller could not see, unless it takes all visible permissions from their class, or makes the file private.
fn with_hidden_bits(wanted: u16, stored: u16, shown: u16) -> u16 {
    // `chmod u+x` of a file that shows 600 arrives as 700.
    let only_adds_execute = wanted != shown && wanted == shown | OWNER_EXECUTES;
    if wanted & (GROUP | OTHERS) == 0 && !only_adds_execute {
        return wanted;
    }
    let closed = [GROUP, OTHERS].into_iter().filter(|class| shown & class != 0 && wanted & class == 0);
    wanted | closed.fold(stored & !shown, |hidden, class| hidden & !class)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    proptest! {
        #[test]
        fn the_shown_mode_is_the_widest_that_gives_no_user_more_than_the_acl(rights in proptest::array::uniform8(0..8u8)) {
            let all = [Who::Owner, Who::User(1), Who::User(2), Who::OwningGroup, Who::Group(1), Who::Group(2), Who::Mask, Who::Others];
            let acl = PosixAcl::from_entries(all.into_iter().zip(rights)).unwrap();
            let widest = |gid| {
                let users = [(2, 2), (2, 3), (3, 2), (3, 3)].map(|(uid, other)| Caller::new(uid, gid, vec![other]));
                (0..8u8).rfind(|rights| users.iter().all(|user| acl.permits((1, 1), user, *rights))).unwrap()
            };
            let [.., mask, others] = rights;
            let expected = if mask == 0 { others } else { 8 * widest(1) + widest(3) };
            assert_eq!(safe_bits(&acl, 1, 1), u16::from(expected));
        }
    }

    #[test]
    fn chmod_keeps_hidden_bits_unless_it_closes_their_class() {
        for (shown, wanted, stored) in
            [(0o600, 0o700, 0o764), (0o644, 0o640, 0o660), (0o644, 0o604, 0o604), (0o640, 0o600, 0o600)]
        {
            assert_eq!(with_hidden_bits(wanted, 0o664, shown), stored);
        }
    }

    #[test]
    fn a_private_mode_is_stored_as_given() {
        for (shown, wanted) in [(0o600, 0o600), (0o400, 0o600), (0o600, 0o400), (0o700, 0o700), (0o640, 0o700)] {
            assert_eq!(with_hidden_bits(wanted, shown | 0o064, shown), wanted);
        }
    }
}
