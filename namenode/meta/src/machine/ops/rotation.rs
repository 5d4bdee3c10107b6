//! Records the steps of a rotation of the certificate authority. The leader has verified the signatures.

use dfs_proto::msg::rotation::Generations;
use dfs_proto::{ErrorKind, NodeId};
use serde::{Deserialize, Serialize};

use super::keys;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::rotation::{self, CertificateRow, ReportRow, RootsRow};

/// No command replaces a row with an older one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RotationCommand {
    Roots(RootsRow),
    Certificate(NodeId, CertificateRow),
    Report(NodeId, Generations),
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &RotationCommand) -> Result<(), Failure> {
    tx.config()?;
    match command {
        RotationCommand::Roots(new) => {
            if rotation::roots(tx.view())?.is_some_and(|old| old.span >= new.span && old.bundle.pem != new.bundle.pem) {
                return Err(refuse(ErrorKind::Exists, "the cluster has other or newer root certificates"));
            }
            tx.put(RootsRow::key(), new)?;
        }
        RotationCommand::Certificate(id, new) => {
            keys::check_certificate(tx, *id, &new.pem)?;
            if rotation::certificate(tx.view(), *id)?.is_none_or(|old| new.validity.outranks(old.validity)) {
                tx.put(CertificateRow::key(*id), new)?;
                new.validity.expires.map_or(Ok(()), |end| keys::extend(tx, *id, end))?;
            }
        }
        RotationCommand::Report(id, generations) => {
            let highest = rotation::report(tx.view(), *id)?.max(*generations);
            tx.put(ReportRow::key(*id), &ReportRow(*id, highest))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::Timestamp;
    use dfs_proto::msg::rotation::{RootBundle, Validity};

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::Rig;

    #[test]
    fn roots_are_replaced_only_by_newer_ones() {
        let mut rig = Rig::new();
        for (span, pem, is_accepted) in [
            ((1, 2), "ab", true),
            ((1, 2), "ab", true),
            ((1, 2), "ac", false),
            ((2, 2), "b", true),
            ((1, 2), "ab", false),
        ] {
            let row = RootsRow { span, bundle: RootBundle { pem: pem.into(), signature: Vec::new() } };
            assert_eq!(rig.apply(Command::Rotation(RotationCommand::Roots(row))).is_ok(), is_accepted, "{pem}");
        }
    }

    #[test]
    fn the_generation_of_a_certificate_counts_before_its_end_and_a_revoked_key_gets_none() {
        let (mut rig, key) = (Rig::new(), NodeId(7));
        let publish = |issuer, end: Option<i64>, pem: &str| {
            let validity = Validity { issuer, expires: end.map(|secs| Timestamp { secs, nanos: 0 }) };
            Command::Rotation(RotationCommand::Certificate(key, CertificateRow { validity, pem: pem.into() }))
        };
        for (issuer, end, pem, kept) in
            [(2, None, "a", "a"), (3, Some(5), "b", "b"), (2, Some(9), "c", "b"), (3, Some(6), "d", "d")]
        {
            rig.apply(publish(issuer, end, pem)).unwrap();
            assert_eq!(rotation::certificate(&rig.state, key).unwrap().unwrap().pem, kept);
        }
        rig.apply(Command::RevokeKey { client: key }).unwrap();
        assert_eq!(rig.apply(publish(4, None, "e")).unwrap_err().kind, ErrorKind::NotPermitted);
    }
}
