//! Encodes a caller's author before its groups, and its writers after them, as IDs that no real group has.

use std::borrow::Cow;
use std::{fmt, iter};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The upper halves of two IDs whose lower halves are the author's ID. That ID itself would grant a real group's rights.
/// They descend, and the groups of a process ascend.
const AUTHOR_TAGS: [u32; 2] = [0xfffe, 0xfffd];

/// Begins the list of writers, and stands for an unknown user in that list.
const NO_ID: u32 = u32::MAX;

/// The audit log also prints a caller in this form.
#[derive(Serialize, Deserialize, Debug)]
struct Caller<'a> {
    uid: u32,
    gid: u32,
    groups: Cow<'a, [u32]>,
}

impl crate::Caller {
    /// The groups with the IDs that encode the author and the writers. The limits on groups apply to this list.
    pub fn encoded_groups(&self) -> Cow<'_, [u32]> {
        if self.author.is_none() && self.writers.is_none() {
            return Cow::Borrowed(&self.groups);
        }
        let author =
            self.author.map(|uid| [(AUTHOR_TAGS[0] << 16) | (uid >> 16), (AUTHOR_TAGS[1] << 16) | (uid & 0xffff)]);
        let writers =
            self.writers.iter().flat_map(|list| iter::once(&None).chain(list)).map(|uid| uid.unwrap_or(NO_ID));
        author.into_iter().flatten().chain(self.groups.iter().copied()).chain(writers).collect()
    }

    /// The inverse of [`Self::encoded_groups`].
    pub(crate) fn with_encoded_groups(uid: u32, gid: u32, encoded: &[u32]) -> Self {
        let (author, rest) = match encoded {
            [high, low, rest @ ..] if [high >> 16, low >> 16] == AUTHOR_TAGS => {
                (Some((high << 16) | (low & 0xffff)), rest)
            }
            all => (None, all),
        };
        let mut lists = rest.splitn(2, |id| *id == NO_ID);
        let groups = lists.next().unwrap_or_default().to_vec();
        let writers = lists.next().map(|list| list.iter().map(|uid| (*uid != NO_ID).then_some(*uid)).collect());
        Self { uid, gid, groups, author, writers }
    }

    fn encoded(&self) -> Caller<'_> {
        Caller { uid: self.uid, gid: self.gid, groups: self.encoded_groups() }
    }
}

impl Serialize for crate::Caller {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for crate::Caller {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Caller { uid, gid, groups } = Caller::deserialize(deserializer)?;
        Ok(Self::with_encoded_groups(uid, gid, &groups))
    }
}

impl fmt::Debug for crate::Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.encoded(), f)
    }
}

#[cfg(test)]
mod tests {
    use crate::Caller;
    use crate::compat::tests::assert_encoded_as;

    #[test]
    fn the_author_and_the_writers_are_encoded_as_groups() {
        const NO_ID: u32 = 4_294_967_295;
        for (author, writers, encoded) in [
            (None, None, vec![9]),
            (Some(0x1_0002), None, vec![0xfffe_0001, 0xfffd_0002, 9]),
            (None, Some(vec![Some(5), None, Some(0)]), vec![9, NO_ID, 5, NO_ID, 0]),
            (Some(0), Some(Vec::new()), vec![0xfffe_0000, 0xfffd_0000, 9, NO_ID]),
        ] {
            assert_encoded_as(Caller { author, writers, ..Caller::new(7, 8, vec![9]) }, (7u32, 8u32, encoded));
        }
    }
}
