//! Keeps the `Deny` of a bucket's policy in force for the protocols other than S3.
//!
//! They see only the entry `user:UID:---` in the ACL of the bucket's directory. The gateway changes the policy before
//! the ACL, so it can remove the entry of a user whom the policy no longer denies.

use dfs_proto::{ErrorKind, InodeId, XattrKinds};
use serde_json::Value;

use crate::machine::reserved::{S3_POLICY, attribute};
use crate::machine::rules;
use crate::machine::tx::{Failure, refuse};
use crate::state::acl::{self, Which};
use crate::state::rows::InodeRow;
use crate::state::view::{Fault, View};

/// From these rules on, no change of permissions lifts a `Deny`.
const RULES: u32 = 10;

/// The users whom a bucket's policy denies and its permissions keep out, from before a change of those permissions.
pub(crate) struct Denials(Vec<u32>);

impl Denials {
    pub fn of(view: &dyn View, inode: InodeId, row: &InodeRow) -> Result<Denials, Fault> {
        let mut users = Vec::new();
        let kinds = XattrKinds::ACCESS_ACL.with(XattrKinds::OTHER);
        if row.is_directory()
            && row.xattrs.contains(kinds)
            && rules::hold(view, RULES)?
            && let Some(policy) = attribute(view, inode, S3_POLICY)?
        {
            for uid in denied_users(policy.as_bytes()) {
                users.extend(keeps_out(view, inode, row, uid)?.then_some(uid));
            }
        }
        Ok(Denials(users))
    }

    /// Refuses the change that has led to `row` if it lets one of the users in.
    pub fn require_kept(self, view: &dyn View, inode: InodeId, row: &InodeRow) -> Result<(), Failure> {
        for uid in self.0 {
            if !keeps_out(view, inode, row, uid)? {
                let text =
                    format!("this would let in user {uid}, whom the bucket's policy denies; change the policy first");
                return Err(refuse(ErrorKind::NotPermitted, text));
            }
        }
        Ok(())
    }
}

fn keeps_out(view: &dyn View, inode: InodeId, row: &InodeRow, uid: u32) -> Result<bool, Fault> {
    Ok(row.uid != uid
        && row.xattrs.contains(XattrKinds::ACCESS_ACL)
        && acl::stored(view, inode, Which::Access)?.excludes(uid))
}

/// The gateway has validated the policy, so each `Deny` names its users and covers the whole bucket.
fn denied_users(policy: &[u8]) -> Vec<u32> {
    let policy: Value = serde_json::from_slice(policy).unwrap_or_default();
    let denials = list(&policy["Statement"]).iter().filter(|statement| statement["Effect"] == "Deny");
    let names = denials.flat_map(|statement| list(&statement["Principal"]["AWS"])).filter_map(Value::as_str);
    names.filter_map(|name| name.trim_start_matches("arn:aws:iam::").trim_end_matches(":root").parse().ok()).collect()
}

/// A policy may have a single value in place of a list.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use dfs_proto::SetAttr;

    use super::*;
    use crate::testing::{Rig, acl, kind_of};

    const ACCESS: &str = "system.posix_acl_access";
    const REFUSED: Option<ErrorKind> = Some(ErrorKind::NotPermitted);

    /// A bucket whose policy denies user 6. The ACL also keeps out user 7.
    fn bucket(rig: &mut Rig) -> InodeId {
        let bucket = rig.mkdir(InodeId::ROOT, "bucket").inode;
        let policy = br#"{"Statement": {"Effect": "Deny", "Principal": {"AWS": "arn:aws:iam::6:root"}}}"#;
        rig.set_xattr(bucket, S3_POLICY, policy).unwrap();
        rig.set_xattr(bucket, ACCESS, &acl("u::rwx,u:6:,u:7:,g::rx,m::rx,o::rx")).unwrap();
        bucket
    }

    #[test]
    fn no_change_of_permissions_lets_a_denied_user_in() {
        let mut rig = Rig::new();
        let bucket = bucket(&mut rig);
        assert_eq!(kind_of(rig.chmod(bucket, 0o705)), REFUSED);
        for text in ["u::rwx,u:6:,g::rx,m::,o::x", "u::rwx,u:6:x,g::rx,m::rx,o::", "u::rwx,g::rx,o::rx", ""] {
            assert_eq!(kind_of(rig.set_xattr(bucket, ACCESS, &acl(text))), REFUSED, "{text}");
        }
        assert_eq!(kind_of(rig.remove_xattr(bucket, ACCESS)), REFUSED);
        assert_eq!(kind_of(rig.set_attr(bucket, SetAttr { uid: Some(6), ..SetAttr::default() })), REFUSED);
        assert_eq!(rig.attr(bucket).mode, 0o755);
        rig.chmod(bucket, 0o700).unwrap();
        assert_eq!(kind_of(rig.chmod(bucket, 0o701)), REFUSED);
        rig.set_xattr(bucket, ACCESS, &acl("u::rwx,u:6:,g::rwx,m::rwx,o::rwx")).unwrap();
        rig.remove_xattr(bucket, S3_POLICY).unwrap();
        rig.remove_xattr(bucket, ACCESS).unwrap();
    }

    #[test]
    fn older_rules_accept_the_change() {
        let mut rig = Rig::under_rules(RULES - 1);
        let bucket = bucket(&mut rig);
        assert_eq!(rig.chmod(bucket, 0o705).unwrap().mode, 0o705);
    }

    #[test]
    fn a_policy_can_name_its_users_in_lists() {
        let policy = br#"{"Statement": [{"Effect": "Allow", "Principal": {"AWS": "5"}},
            {"Effect": "Deny", "Principal": {"AWS": ["6", "arn:aws:iam::7:root"]}}]}"#;
        assert_eq!(denied_users(policy), [6, 7]);
        assert!(denied_users(b"[").is_empty());
    }
}
