//! Erasure-coded stripes, and the chunks that wait for one.

use dfs_proto::erasure::Scheme;
use dfs_proto::msg::stripes::{StripeCounts, StripeState};
use dfs_proto::{ChunkId, NodeId};
use serde::{Deserialize, Serialize};

use super::{Key, Row, collect_from, collect_range, count, get, number_at, prefix_end, row};
use crate::state::view::{Fault, Table, View};

/// The first byte of a key in `Table::Stripes`. The values of [`StripeList`] follow these.
const STRIPE: u8 = 0;
const DUE: u8 = 1;

/// A chunk that is in a stripe or is to be in one.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CodingRow {
    /// `None` for parity, and for data that is to be replicated again.
    pub wanted: Option<Scheme>,
    pub stripe: Option<ChunkId>,
    /// The stripe stands in for all replicas but one.
    pub coded: bool,
    /// The target that the chunk would have without erasure coding.
    pub replication: u8,
    /// The lowest target. Between two stripes it lets the chunk survive as many losses as its scheme promises. For a
    /// coded chunk it is 2 while a backup needs a spare replica, and then 1 until that replica is dropped.
    pub floor: u8,
}

row!(CodingRow in Codings, key(chunk: ChunkId) = [chunk]);

impl CodingRow {
    /// The chunk's `ChunkRow::target`.
    pub fn target(&self) -> u8 {
        self.floor.max(if self.coded { 1 } else { self.replication })
    }

    /// Whether the chunk is coded and has a replica besides its main one, for backups that do not know its stripe.
    pub fn has_spare(&self) -> bool {
        self.coded && self.floor > 0
    }

    /// The scheme for which the chunk waits.
    pub fn due(&self) -> Option<Scheme> {
        self.wanted.filter(|_| self.stripe.is_none())
    }
}

/// A stripe's ID is that of its first parity chunk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeRow {
    pub scheme: Scheme,
    pub state: StripeState,
    /// 1 to `scheme.data` data members, then `scheme.parity` parity members.
    pub members: Vec<StripeMember>,
    /// The lengths of the data members that no file, snapshot or backup needs.
    pub dead_bytes: u64,
    pub list: Option<StripeList>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeMember {
    pub chunk: ChunkId,
    pub len: u32,
    /// The datanode whose replica stays when encoding ends. Afterwards only the chunk's row says where it is,
    /// and the planner only prefers this datanode as the place of the main replica.
    pub home: NodeId,
    /// The first eight bytes of the BLAKE3 hash of its bytes, little-endian; 0 while encoding.
    pub hash: u64,
}

row!(StripeRow in Stripes, key(stripe: ChunkId) = [STRIPE, stripe]);

impl StripeRow {
    pub fn data(&self) -> &[StripeMember] {
        &self.members[..self.members.len().saturating_sub(self.scheme.parity.into())]
    }

    pub fn parity(&self) -> &[StripeMember] {
        &self.members[self.data().len()..]
    }

    pub fn data_bytes(&self) -> u64 {
        self.data().iter().map(|member| u64::from(member.len)).sum()
    }

    pub fn parity_bytes(&self) -> u64 {
        self.parity().iter().map(|member| u64::from(member.len)).sum()
    }
}

/// The stripes that the leader looks at. A stripe is in at most one list.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StripeList {
    /// Encoding or dissolving.
    Active,
    /// To be dissolved: a member wants another scheme or none, or too much of the data is deleted.
    Outdated,
    /// It has too few data members, or their lengths differ much.
    Loose,
}

impl StripeList {
    pub const ALL: [StripeList; 3] = [StripeList::Active, StripeList::Outdated, StripeList::Loose];

    fn code(self) -> u8 {
        DUE + 1 + self as u8
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ListedStripeRow;

impl Row for ListedStripeRow {
    const TABLE: Table = Table::Stripes;
}

impl ListedStripeRow {
    pub fn key(list: StripeList, stripe: ChunkId) -> Key<ListedStripeRow> {
        Key::new(prefixed(list.code(), stripe))
    }
}

/// A chunk that waits for a stripe. The keys of one scheme are ordered by length, the longest first.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DueCodingRow {
    pub scheme: Scheme,
    pub len: u32,
}

impl Row for DueCodingRow {
    const TABLE: Table = Table::Stripes;
}

impl DueCodingRow {
    pub fn key(&self, chunk: ChunkId) -> Key<DueCodingRow> {
        let scheme = [DUE, self.scheme.data, self.scheme.parity];
        Key::new([&scheme[..], &(!self.len).to_be_bytes()[..], &chunk.0.to_be_bytes()[..]].concat())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct StripeCountsRow(pub StripeCounts);

row!(StripeCountsRow in Counters, key() = [b"stripes"]);

pub fn coding(view: &dyn View, chunk: ChunkId) -> Result<Option<CodingRow>, Fault> {
    get(view, &CodingRow::key(chunk))
}

pub fn stripe(view: &dyn View, stripe: ChunkId) -> Result<Option<StripeRow>, Fault> {
    get(view, &StripeRow::key(stripe))
}

pub fn stripe_counts(view: &dyn View) -> Result<StripeCounts, Fault> {
    Ok(get(view, &StripeCountsRow::key())?.unwrap_or_default().0)
}

/// At most `limit` stripes, from the ID `first` on.
pub fn stripes_from(view: &dyn View, first: ChunkId, limit: usize) -> Result<Vec<(ChunkId, StripeRow)>, Fault> {
    collect_from(view, &[STRIPE], first.0, limit, |stripe, row| (ChunkId(stripe), row))
}

/// At most `limit` stripes of a list, from the ID `first` on.
pub fn listed_stripes(view: &dyn View, list: StripeList, first: ChunkId, limit: usize) -> Result<Vec<ChunkId>, Fault> {
    collect_from(view, &[list.code()], first.0, limit, |stripe, ListedStripeRow| ChunkId(stripe))
}

/// At most `limit` chunks that wait for a stripe of this scheme, the longest first.
pub fn due_chunks(view: &dyn View, scheme: Scheme, limit: usize) -> Result<Vec<(ChunkId, DueCodingRow)>, Fault> {
    let prefix = [DUE, scheme.data, scheme.parity];
    page(view, &prefix, &prefix, limit)
}

/// As [`due_chunks`], from the place of this chunk on.
pub fn due_chunks_from(
    view: &dyn View,
    chunk: ChunkId,
    due: DueCodingRow,
    limit: usize,
) -> Result<Vec<(ChunkId, DueCodingRow)>, Fault> {
    page(view, due.key(chunk).bytes(), &[DUE, due.scheme.data, due.scheme.parity], limit)
}

/// The schemes for which chunks wait.
pub fn due_schemes(view: &dyn View) -> Result<Vec<Scheme>, Fault> {
    let (mut schemes, mut start) = (Vec::new(), vec![DUE]);
    while let Some((_, DueCodingRow { scheme, .. })) = page::<DueCodingRow>(view, &start, &[DUE], 1)?.pop() {
        schemes.push(scheme);
        start = prefix_end(&[DUE, scheme.data, scheme.parity]);
    }
    Ok(schemes)
}

/// The number of chunks that wait for a stripe. Reads all their rows.
pub(crate) fn count_due(view: &dyn View) -> Result<u64, Fault> {
    count::<DueCodingRow>(view, &[DUE])
}

/// Rows with `prefix` from `start` on, each with the ID that ends its key.
fn page<R: Row>(view: &dyn View, start: &[u8], prefix: &[u8], limit: usize) -> Result<Vec<(ChunkId, R)>, Fault> {
    collect_range(view, start, &prefix_end(prefix), limit, |key, row| {
        Ok((ChunkId(number_at(R::TABLE, key, key.len().saturating_sub(8))?), row))
    })
}

fn prefixed(kind: u8, id: ChunkId) -> Vec<u8> {
    [&[kind][..], &id.0.to_be_bytes()[..]].concat()
}
