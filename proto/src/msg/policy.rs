//! Quotas and storage policies of directories.

use serde::{Deserialize, Serialize};

use crate::class::Class;
use crate::erasure::Scheme;
use crate::ids::InodeId;
use crate::limits::{REPLICATION_MAX, RESERVE_MAX};
use crate::tags::tagged;

/// The most data that a client buffers under a quota without asking the leader again. It exceeds the default write buffer,
/// so that a fast writer never has to drain the buffer.
pub const ALLOWANCE_BYTES_MAX: u64 = 320 << 20;

/// The most inodes that a client creates under a quota without asking the leader again.
pub const ALLOWANCE_FILES_MAX: u64 = RESERVE_MAX as u64;

/// How long a client uses an [`Allowance`].
pub const ALLOWANCE_MS: u64 = 1000;

/// The most directories with a quota or a policy.
pub const QUOTA_DOMAINS_MAX: u32 = 100_000;

/// The most directories in one reply.
pub const QUOTA_DOMAIN_PAGE_MAX: usize = 128;

/// The longest age in a policy: 100 years.
pub const AGE_MAX_S: u64 = 36_500 * 86_400;

/// Starts the message of a `QuotaExceeded` error about the number of files. HDFS has a separate exception for it.
pub const FILE_QUOTA_EXCEEDED: &str = "file quota exceeded";

/// The limits of a tree. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Quota {
    /// Limits [`Usage::bytes`].
    pub bytes: Option<u64>,
    /// Limits [`Usage::files`].
    pub files: Option<u64>,
}

impl Quota {
    pub fn is_set(&self) -> bool {
        *self != Quota::default()
    }
}

/// What a tree contains. A file with several names counts once.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Usage {
    /// File data before replication, without holes.
    pub bytes: u64,
    /// Inodes of all kinds, including the directory itself.
    pub files: u64,
    /// The directories among `files`.
    pub directories: u64,
    /// The sum of the sizes of the regular files.
    pub size_bytes: u64,
    /// The sum of each file's data times its replication.
    pub stored_bytes: u64,
}

/// How the files of a tree are stored. A part that is `None` is inherited.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Policy {
    pub replication: Option<u8>,
    pub coding: Option<Coding>,
    pub storage: Option<Storage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Coding {
    Replicated,
    /// Chunks are encoded when they have been unchanged for `after_s` seconds.
    Erasure {
        scheme: Scheme,
        after_s: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Storage {
    /// The class of young chunks. `None` is any disk.
    pub class: Option<Class>,
    /// The class of chunks that have been unchanged for so many seconds.
    pub then: Option<(Class, u64)>,
}

impl Policy {
    pub fn is_set(&self) -> bool {
        *self != Policy::default()
    }

    /// This policy, with the parts that it lacks taken from `inherited`.
    pub fn or(&self, inherited: &Policy) -> Policy {
        Policy {
            replication: self.replication.or(inherited.replication),
            coding: self.coding.or(inherited.coding),
            storage: self.storage.as_ref().or(inherited.storage.as_ref()).cloned(),
        }
    }

    /// The storage classes that the policy names.
    pub fn classes(&self) -> impl Iterator<Item = &Class> {
        self.storage.iter().flat_map(|storage| storage.class.iter().chain(storage.then.iter().map(|(class, _)| class)))
    }

    /// Checks that every value is within its limits.
    pub fn validate(&self) -> Result<(), String> {
        if self.replication.is_some_and(|copies| !(1..=REPLICATION_MAX).contains(&copies)) {
            return Err(format!("replication must be between 1 and {REPLICATION_MAX}"));
        }
        let mut age_s = self.storage.as_ref().and_then(|storage| storage.then.as_ref()).map_or(0, |(_, age_s)| *age_s);
        if let Some(Coding::Erasure { scheme, after_s }) = self.coding {
            if !scheme.is_valid() {
                return Err(format!("{scheme} is not a valid erasure coding scheme"));
            }
            age_s = age_s.max(after_s);
        }
        if age_s > AGE_MAX_S {
            return Err("an age can be at most 100 years".to_owned());
        }
        match self.classes().all(Class::is_valid) {
            true => Ok(()),
            false => Err("the name of a storage class is invalid".to_owned()),
        }
    }
}

/// A directory that has a quota or a policy of its own.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QuotaDomain {
    pub directory: InodeId,
    pub quota: Quota,
    pub policy: Policy,
    pub usage: Usage,
    /// The leader has not yet reached the whole tree, so `usage` is incomplete.
    pub counting: bool,
}

impl QuotaDomain {
    pub fn free_bytes(&self) -> Option<u64> {
        self.quota.bytes.map(|limit| limit.saturating_sub(self.usage.bytes))
    }

    pub fn free_files(&self) -> Option<u64> {
        self.quota.files.map(|limit| limit.saturating_sub(self.usage.files))
    }
}

/// The quotas and the policy that apply to an inode.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct EffectivePolicy {
    /// The governed directories at and above the inode, nearest first. At most [`QUOTA_DOMAIN_PAGE_MAX`].
    pub directories: Vec<QuotaDomain>,
    /// The policy, including its inherited parts.
    pub policy: Policy,
}

impl EffectivePolicy {
    /// The entry of this directory, if it has a quota or a policy of its own.
    pub fn own(&self, directory: InodeId) -> Option<&QuotaDomain> {
        self.directories.first().filter(|quota_domain| quota_domain.directory == directory)
    }
}

/// How much a client may add to a file or directory before the leader knows of it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Allowance {
    /// The nearest governed directory.
    pub directory: Option<InodeId>,
    /// The outermost directory with a limit on bytes, and the bytes that all limits leave, up to [`ALLOWANCE_BYTES_MAX`].
    pub bytes: Option<(InodeId, u64)>,
    /// The inodes that all limits leave, up to [`ALLOWANCE_FILES_MAX`].
    pub files: Option<u64>,
    /// The replication of new files, if a policy sets it.
    pub replication: Option<u8>,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicyRequest {
    /// Replaces the directory's quota. Answer: `AdminReply::Done`.
    SetQuota { directory: InodeId, quota: Quota } = 0,
    /// Replaces the directory's own policy. Answer: `AdminReply::Done`.
    SetPolicy { directory: InodeId, policy: Policy } = 1,
    /// Lists governed directories from this inode number on. Answer: `AdminReply::QuotaDomain`.
    List { from: InodeId } = 2,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QuotaDomainPage {
    /// Each with its path.
    pub directories: Vec<(Vec<u8>, QuotaDomain)>,
    pub next: Option<InodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_inherits_only_the_parts_that_it_lacks() {
        let coding = Some(Coding::Erasure { scheme: Scheme { data: 6, parity: 3 }, after_s: 5 });
        let outer = Policy { replication: Some(2), coding, storage: None };
        let inner = Policy { coding: Some(Coding::Replicated), ..Policy::default() };
        assert_eq!(inner.or(&outer), Policy { replication: Some(2), ..inner });
    }

    #[test]
    fn values_outside_the_limits_are_refused() {
        let coding = |data, after_s| Some(Coding::Erasure { scheme: Scheme { data, parity: 1 }, after_s });
        let cases = [(Some(0), None), (Some(9), None), (None, coding(1, 0)), (None, coding(2, u64::MAX))];
        for (replication, coding) in cases {
            assert!(Policy { replication, coding, storage: None }.validate().is_err());
        }
        assert_eq!(Policy { replication: Some(8), coding: coding(2, 0), storage: None }.validate(), Ok(()));
    }
}
