//! The entries of a bucket's POSIX ACL that carry out its S3 policy, and that a copy or a restore must not loosen.

use dfs_meta::state::acl::guest::S3_GUEST_ID;

use super::acl::{PosixAcl, Who};

const SEARCH: u8 = 1;

/// Whether replacing `have` by `want` would lift a denial of a bucket's policy.
pub fn lifts_denial(want: &PosixAcl, have: &PosixAcl) -> bool {
    let is_lifted = |entry| matches!(entry, (Who::User(uid), 0) if uid != S3_GUEST_ID && want.user(uid) != Some(0));
    have.user(S3_GUEST_ID).is_some() && have.entries().any(is_lifted)
}

fn guest_rights(acl: &PosixAcl) -> u8 {
    acl.user(S3_GUEST_ID).map_or(acl.mode() as u8, |rights| rights & (acl.mode() >> 3) as u8) & 7
}

/// `want` with the denials of `have`, and with no more rights for the guest than both give.
pub fn limited(want: &PosixAcl, have: &PosixAcl) -> PosixAcl {
    if want == have {
        return have.clone();
    }
    let (mut acl, rights) = (want.clone(), guest_rights(want) & guest_rights(have));
    for entry in have.entries() {
        if let (Who::User(uid), 0) = entry
            && uid != S3_GUEST_ID
        {
            // Linux ignores an ACL with an empty mask, and the user would then have the rights of others.
            if acl.mode() & 0o070 == 0 && acl.mode() & 0o007 != 0 {
                acl = acl.with_user(uid, SEARCH);
            }
            acl = acl.with_user(uid, 0);
        }
    }
    acl = acl.with_user(S3_GUEST_ID, rights);
    // The order of the named users does not matter.
    let is_within = |one: &PosixAcl, other: &PosixAcl| one.entries().all(|entry| other.entries().any(|it| it == entry));
    if is_within(&acl, have) && is_within(have, &acl) { have.clone() } else { acl }
}
