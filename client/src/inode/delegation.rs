//! Decides when to ask for a file's delegation, and buffers appends and extensions under it. Does no I/O. See
//! `namenode/CONSISTENCY.md`, section 4.3.

use std::time::Duration;

use bytes::Bytes;
use dfs_proto::Timestamp;
use dfs_proto::limits::FILE_MAX;
use dfs_proto::ranges::RangeSet;
use tokio::time::Instant;

use crate::heat::Heat;
use crate::inode::dirty::Mark;
use crate::inode::state::Inner;

/// Calls in a short time after which the client asks: getting and returning a delegation costs two commits.
const CALLS_MIN: u32 = 3;

/// A client that had a useful delegation within this time asks again at the first call of its turn.
const RECENT: Duration = Duration::from_secs(3);

/// The backoff from short-lived delegations is forgotten after this time without another.
const BACKOFF_KEPT: Duration = Duration::from_secs(30);

/// The pause after a refusal, which usually means that the cluster's delegations are off.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// Ranges of zeros that are remembered. Only the latest matter: threads extend a file slightly out of order.
const ZERO_RANGES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Delegation {
    /// From the grant until the return begins.
    buffering: Option<Box<Buffering>>,
    heat: Heat<CALLS_MIN>,
    ended: Option<Instant>,
    refused: Option<Instant>,
    /// The last delegation saved many commits.
    was_useful: bool,
    /// `Inner::foreign_changes` at the last append.
    foreign_changes: u64,
    /// The last append that was buffered because the file was in a delegated directory.
    held_append: Option<Mark>,
}

struct Buffering {
    has_appends: bool,
    /// Ranges that were added by extensions and not written since.
    zeros: RangeSet,
    /// The offset and the write of the zero byte that holds the size.
    last_byte: Option<(u64, Mark)>,
}

impl Delegation {
    pub fn is_buffering(&self) -> bool {
        self.buffering.is_some()
    }

    /// Whether the client has buffered appends under it. It then outlasts `close`.
    pub fn has_appends(&self) -> bool {
        self.buffering.as_ref().is_some_and(|buffering| buffering.has_appends)
    }

    /// Counts a call that a delegation would speed up. Returns whether to ask for one now.
    pub fn is_wanted(&mut self, now: Instant) -> bool {
        if self.ended.take_if(|ended| now.duration_since(*ended) >= BACKOFF_KEPT).is_some() {
            self.heat = Heat::default();
        }
        self.heat.rises(now) && self.refused.is_none_or(|refused| now.duration_since(refused) >= REFUSED_PAUSE)
    }

    /// Whether to ask at the first call of a turn.
    pub fn is_wanted_again(&mut self, now: Instant) -> bool {
        std::mem::take(&mut self.was_useful) && self.ended.is_some_and(|ended| now.duration_since(ended) < RECENT)
    }

    /// Starts counting again if another client has changed the file since the last call.
    pub fn require_alone(&mut self, foreign_changes: u64) {
        if std::mem::replace(&mut self.foreign_changes, foreign_changes) != foreign_changes {
            self.heat.restart();
        }
    }

    pub fn granted(&mut self) {
        self.buffering = Some(Box::new(Buffering { has_appends: false, zeros: RangeSet::default(), last_byte: None }));
    }

    pub fn refused(&mut self, now: Instant) {
        self.refused = Some(now);
    }

    /// Stops buffering, after that has saved `uses` commits. Returns whether the client was buffering.
    pub fn end(&mut self, uses: u32, now: Instant) -> bool {
        if self.buffering.take().is_none() {
            return false;
        }
        self.heat.ended(uses);
        self.was_useful = uses >= 4 * CALLS_MIN;
        self.ended = Some(now);
        true
    }

    /// The application has written `[start, end)`.
    pub fn written(&mut self, start: u64, end: u64) {
        if let Some(buffering) = &mut self.buffering {
            buffering.zeros.remove(start, end);
            buffering.limit_zeros();
        }
    }
}

impl Buffering {
    fn limit_zeros(&mut self) {
        if let Some((start, end)) = self.zeros.first().filter(|_| self.zeros.len() > ZERO_RANGES_MAX) {
            self.zeros.remove(start, end);
        }
    }
}

impl Inner {
    /// Buffers `bytes` at the end of the file. Returns the bytes of buffer space that this frees, or `None` if the leader
    /// has to place them.
    pub fn append_delegated(&mut self, bytes: Bytes, time: Timestamp) -> Option<u64> {
        let size = self.size();
        let end = size.checked_add(bytes.len() as u64).filter(|end| *end <= FILE_MAX)?;
        self.delegation.buffering.as_mut()?.has_appends = true;
        self.delegation.written(size, end);
        Some(self.writes.write(size, bytes, time))
    }

    /// As `append_delegated`, for a file in a delegated directory.
    pub fn append_held(&mut self, bytes: Bytes, time: Timestamp) -> Option<u64> {
        let size = self.size();
        let end = size.checked_add(bytes.len() as u64).filter(|end| *end <= FILE_MAX)?;
        self.delegation.written(size, end);
        let freed = self.writes.write(size, bytes, time);
        self.delegation.held_append = Some(self.writes.mark());
        Some(freed)
    }

    /// Whether bytes from `append_held` are uncommitted.
    pub fn has_held_appends(&self) -> bool {
        self.delegation.held_append.is_some_and(|mark| !self.writes.is_done(mark))
    }

    /// Whether `fallocate` of `[start, end)` would change only the size and the times. With `zero`, it also clears the
    /// range.
    pub fn only_extends(&self, start: u64, end: u64, zero: bool) -> bool {
        let inside = (if zero { start } else { end - 1 }, end.min(self.size()));
        inside.0 >= inside.1
            || self.delegation.buffering.as_ref().is_some_and(|buffering| buffering.zeros.covers(inside.0, inside.1))
    }

    /// Buffers an extension as a write of the range's last byte, so that commits and journals carry the size. Returns as
    /// `append_delegated` does.
    pub fn extend_delegated(&mut self, (start, end): (u64, u64), zero: bool, time: Timestamp) -> Option<u64> {
        let size = self.size();
        if !self.only_extends(start, end, zero) {
            return None;
        }
        let buffering = self.delegation.buffering.as_mut()?;
        buffering.zeros.insert(size, end);
        buffering.limit_zeros();
        let earlier = buffering.last_byte.take_if(|_| end > size);
        let mut freed = earlier.map_or(0, |(offset, write)| self.writes.retract_byte(offset, write));
        freed += self.writes.write(end - 1, Bytes::from_static(&[0]), time);
        if end > size {
            buffering.last_byte = Some((end - 1, self.writes.mark()));
        }
        Some(freed)
    }

    pub fn size(&self) -> u64 {
        self.attr.size_bytes.max(self.writes.end())
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Attr, InodeId};

    use super::*;
    use crate::inode::state::FileState;
    use crate::inode::test_attr;

    fn delegated(size_bytes: u64) -> Inner {
        let mut inner = FileState::new(Attr { size_bytes, ..test_attr(InodeId(9)) }).inner.into_inner();
        inner.delegation.granted();
        inner
    }

    fn append(inner: &mut Inner) -> bool {
        inner.append_delegated(Bytes::from_static(b"line"), Timestamp::default()).is_some()
    }

    fn extend(inner: &mut Inner, range: (u64, u64), zero: bool) -> bool {
        inner.extend_delegated(range, zero, Timestamp::default()).is_some()
    }

    fn calls_until_wanted(delegation: &mut Delegation, now: Instant) -> Option<u32> {
        (1..100).find(|_| delegation.is_wanted(now))
    }

    #[test]
    fn appends_are_buffered_only_under_the_delegation_and_within_the_size_limit() {
        let mut inner = delegated(10);
        assert!(append(&mut inner) && append(&mut inner));
        assert_eq!(inner.writes.ranges(0, 99), [(10, 18)]);
        assert!(inner.delegation.end(0, Instant::now()) && !append(&mut inner));
        assert!(!append(&mut delegated(FILE_MAX - 3)));
    }

    #[test]
    fn consecutive_extensions_buffer_one_byte_unless_a_flush_waits_for_it() {
        let mut inner = delegated(10);
        assert!(extend(&mut inner, (10, 100), true) && extend(&mut inner, (0, 200), false));
        assert_eq!(inner.writes.ranges(0, 999), [(199, 200)]);
        inner.writes.force();
        assert!(extend(&mut inner, (200, 300), false));
        assert_eq!(inner.writes.ranges(0, 999), [(199, 200), (299, 300)]);
    }

    #[test]
    fn an_extension_never_replaces_or_drops_written_data() {
        let mut inner = delegated(10);
        assert!(!extend(&mut inner, (5, 100), true) && !extend(&mut inner, (0, 10), false));
        assert!(extend(&mut inner, (200, 300), true) && extend(&mut inner, (100, 200), true));
        inner.delegation.written(299, 300);
        inner.writes.write(299, Bytes::from_static(b"x"), Timestamp::default());
        assert!(!extend(&mut inner, (250, 300), false) && !extend(&mut inner, (250, 400), true));
        assert!(extend(&mut inner, (300, 400), true));
        assert_eq!(inner.writes.overlay(299, 300), [(299, Bytes::from_static(b"x"))]);
    }

    #[test]
    fn a_file_that_another_client_keeps_changing_is_not_requested() {
        let (mut delegation, now) = (Delegation::default(), Instant::now());
        for call in 0..100 {
            delegation.require_alone(call / 2);
            assert!(!delegation.is_wanted(now));
        }
    }

    #[test]
    fn short_lived_delegations_and_refusals_delay_the_next_request_for_a_while() {
        let (mut delegation, now) = (Delegation::default(), Instant::now());
        assert_eq!(calls_until_wanted(&mut delegation, now), Some(CALLS_MIN));
        delegation.granted();
        delegation.end(0, now);
        assert_eq!(calls_until_wanted(&mut delegation, now), Some(2 * CALLS_MIN));
        let later = now + BACKOFF_KEPT;
        assert_eq!(calls_until_wanted(&mut delegation, later), Some(CALLS_MIN));
        delegation.refused(later);
        assert_eq!(calls_until_wanted(&mut delegation, later), None);
        assert_eq!(calls_until_wanted(&mut delegation, later + REFUSED_PAUSE), Some(CALLS_MIN));
    }
}
