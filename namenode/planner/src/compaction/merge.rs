//! Chooses small chunks to merge.
//!
//! Only chunks of one size tier are merged, and only many at a time. The result is then much larger than its sources, so
//! a byte is copied a few times in all, however long a log grows.

use dfs_proto::limits::COMPACTION_SOURCES_MAX;

use super::Candidate;

/// The fewest chunks that are merged. Fewer than this remain in each tier.
pub(super) const SOURCES_MIN: usize = if cfg!(test) { 4 } else { 32 };

/// The lengths at which the second and third tier begin.
const TIERS: [u32; 2] = [8 << 10, 128 << 10];

/// The oldest candidates of the smallest tier that has enough of them. All have the same form.
pub(super) fn choose(mut candidates: Vec<Candidate>, space: &dyn Fn(u8) -> u32) -> Vec<Candidate> {
    let tier = |candidate: &Candidate| TIERS.partition_point(|start| *start <= candidate.len);
    candidates.sort_by_key(|candidate| (tier(candidate), candidate.chunk));
    let Some(group) = candidates.chunk_by(|a, b| tier(a) == tier(b)).find(|group| group.len() >= SOURCES_MIN) else {
        return Vec::new();
    };
    let (space, mut bytes) = (u64::from(space(group[0].target)), 0);
    let fitting = group.iter().take(COMPACTION_SOURCES_MAX).take_while(|candidate| {
        bytes += u64::from(candidate.live_bytes);
        bytes <= space
    });
    let chosen: Vec<Candidate> = fitting.copied().collect();
    if chosen.len() >= SOURCES_MIN { chosen } else { Vec::new() }
}
