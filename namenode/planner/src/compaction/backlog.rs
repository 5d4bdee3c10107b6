//! The chunks that wait to be compacted or merged, as the leader remembers them.
//!
//! A backlog learns of chunks from the rows that change. It scans the [`Index`], page by page, only to catch up: when a
//! leader begins, and when changes did not fit into memory.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_meta::machine::compactable::Purpose;
use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::ChunkId;

use super::source::{Form, Source, source};
use super::{Candidate, CompactionPlan, Conditions, Index, choose, merge, plan, shared};

/// The most chunks in a backlog, at some 500 bytes each.
const ENTRIES_MAX: usize = if cfg!(test) { 100 } else { 16 << 10 };

/// Candidates that one step of a scan reads.
const PAGE: usize = if cfg!(test) { 10 } else { 4096 };

/// How often one search starts again because its choice was out of date.
const ATTEMPTS_MAX: usize = 8;

/// The search for chunks with shared bytes reads about this many rows at a time, and then pauses.
const SHARED_ROWS: usize = 2048;
const SHARED_ROWS_WHEN_URGENT: usize = 64 << 10;
const SHARED_PAUSE: Duration = Duration::from_secs(2);

/// All times are durations since a moment of the caller's choice.
pub struct Backlog {
    purpose: Purpose,
    /// Each with the time since which it is known.
    entries: BTreeMap<ChunkId, (Source, Duration)>,
    /// Where the current scan continues.
    cursor: Option<ChunkId>,
    /// Where another scan must start after it.
    missed: Option<ChunkId>,
    /// Where and when the search for chunks with shared bytes continues.
    shared: (ChunkId, Duration),
}

impl Backlog {
    /// An empty backlog that has yet to scan the whole index.
    pub fn new(purpose: Purpose) -> Backlog {
        Backlog {
            purpose,
            entries: BTreeMap::new(),
            cursor: None,
            missed: Some(ChunkId(0)),
            shared: Default::default(),
        }
    }

    /// Changes to unknown chunks were lost.
    pub fn rescan(&mut self) {
        self.missed = Some(ChunkId(0));
    }

    /// Whether a scan is due and there is room for what it finds.
    pub fn wants_scan(&self) -> bool {
        self.cursor.or(self.missed).is_some() && self.entries.len() + PAGE <= ENTRIES_MAX
    }

    /// If a scan is waiting for room, evicts the chunks that have been known since `before` or earlier. Otherwise chunks that
    /// cannot be compacted would keep all others out for good. The scan after this one finds them again.
    pub fn evict(&mut self, before: Duration) {
        if self.cursor.or(self.missed).is_none() || self.wants_scan() {
            return;
        }
        let evicted = self.entries.iter().find(|(_, (_, since))| *since <= before).map(|(chunk, _)| *chunk);
        let Some(first) = evicted else { return };
        self.entries.retain(|_, (_, since)| *since > before);
        self.cursor = self.cursor.or_else(|| self.missed.take());
        self.missed = Some(self.missed.map_or(first, |missed| missed.min(first)));
    }

    /// Reads the next page of a scan, if one is due.
    pub fn scan(&mut self, view: &dyn View, index: &Index, now: Duration) -> Result<(), Fault> {
        if !self.wants_scan() {
            return Ok(());
        }
        let Some(first) = self.cursor.or_else(|| self.missed.take()) else { return Ok(()) };
        let mut chunks = index.chunks_from(self.purpose, first);
        let page: Vec<ChunkId> = chunks.by_ref().take(PAGE).collect();
        self.cursor = chunks.next();
        for chunk in page {
            self.update(chunk, source(view, chunk)?, now);
        }
        Ok(())
    }

    /// Continues a slow walk over all chunks, which finds those that have enough dead bytes if the bytes that clones and
    /// snapshots share count once. Their rows do not show that. The index and the hints leave out the candidates for
    /// `ReclaimUrgently`, which can be most chunks, so for that purpose the walk finds all.
    pub fn find_shared(&mut self, view: &dyn View, now: Duration) -> Result<(), Fault> {
        if now < self.shared.1 {
            return Ok(());
        }
        let ((page, mut next), mut read) = (rows::chunks_from(view, self.shared.0, SHARED_ROWS)?, 0);
        let is_urgent = self.purpose == Purpose::ReclaimUrgently;
        let rows_max = if is_urgent { SHARED_ROWS_WHEN_URGENT } else { SHARED_ROWS };
        for (chunk, row) in page {
            if read >= rows_max {
                next = Some(chunk);
                break;
            }
            if (is_urgent && self.purpose.selects(&row))
                || shared::few_live_bytes(view, chunk, &row, self.purpose, &mut read)?.is_some()
            {
                self.update(chunk, shared::source(view, chunk, self.purpose)?, now);
            }
        }
        self.shared = (next.unwrap_or_default(), now + SHARED_PAUSE);
        Ok(())
    }

    /// Records a chunk's current state, as [`source`] returns it.
    pub fn update(&mut self, chunk: ChunkId, source: Option<Source>, now: Duration) {
        let since = self.entries.remove(&chunk).map_or(now, |(_, since)| since);
        let Some(source) = source.filter(|source| source.suits(self.purpose)) else { return };
        if self.entries.len() < ENTRIES_MAX {
            self.entries.insert(chunk, (source, since));
        } else if self.cursor.is_none_or(|cursor| chunk < cursor) {
            self.missed = Some(self.missed.map_or(chunk, |missed| missed.min(chunk)));
        }
    }

    /// Plans the next compaction, if one is worthwhile. It reads only the rows of the chunks that it chooses.
    pub fn plan(
        &mut self,
        view: &dyn View,
        conditions: &Conditions<'_>,
        now: Duration,
    ) -> Result<Option<CompactionPlan>, Fault> {
        for _ in 0..ATTEMPTS_MAX {
            let chosen = self.choose(conditions, now);
            if chosen.is_empty() {
                break;
            }
            if !self.verify(view, &chosen, now)? {
                continue;
            }
            // A merge of one chunk would repeat for ever. This one has too many extents to go with another.
            let sources_min = if self.purpose == Purpose::Merge { 2 } else { 1 };
            match plan(view, &chosen)?.filter(|plan| plan.sources.len() >= sources_min) {
                Some(plan) => return Ok(Some(plan)),
                None => self.update(chosen[0].chunk, None, now),
            }
        }
        Ok(None)
    }

    fn choose(&self, conditions: &Conditions<'_>, now: Duration) -> Vec<Candidate> {
        let mut by_form: BTreeMap<&Form, Vec<Candidate>> = BTreeMap::new();
        for (source, since) in self.entries.values() {
            if let Some(candidate) = conditions.admit(source, self.purpose, now.saturating_sub(*since)) {
                by_form.entry(&source.form).or_default().push(candidate);
            }
        }
        let groups = by_form.into_values();
        let best = match self.purpose {
            Purpose::Merge => groups.map(|group| merge::choose(group, conditions.space)).max_by_key(Vec::len),
            _ => groups
                .map(|group| choose(group, conditions.space))
                .max_by_key(|chosen| chosen.iter().map(Candidate::dead_bytes).sum::<u64>()),
        };
        best.unwrap_or_default()
    }

    /// Reads the chosen chunks again, and returns whether all were as remembered.
    fn verify(&mut self, view: &dyn View, chosen: &[Candidate], now: Duration) -> Result<bool, Fault> {
        let mut unchanged = true;
        for Candidate { chunk, .. } in chosen {
            let current = if self.purpose.frees_space() {
                shared::source(view, *chunk, self.purpose)?
            } else {
                source(view, *chunk)?
            };
            unchanged &= current.as_ref() == self.entries.get(chunk).map(|(source, _)| source);
            self.update(*chunk, current, now);
        }
        Ok(unchanged)
    }

    #[cfg(test)]
    pub(super) fn sources(&self) -> impl Iterator<Item = &Source> {
        self.entries.values().map(|(source, _)| source)
    }
}

#[cfg(test)]
mod tests;
