//! Reads the feed of every metadata group from the instant of a snapshot.

use std::collections::BTreeSet;

use dfs_client::api::history::blame::{AuthoredChange, Blame, Meaning, Selector};
use dfs_client::api::time::ClusterTime;
use dfs_client::files::reserved::MOVE_IN_PROGRESS;
use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::blame::part_name;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::ChangeAction;
use dfs_proto::{Caller, ErrorKind, InodeId};

use super::Selection;
use super::copies::Copies;
use super::trail::{Authors, Trail};
use crate::pairing::Side;

/// Added to the measured difference between the groups' clocks, for its drift since the changes.
const DRIFT_MS: i64 = 2000;

/// A feed of this estimated size may have dropped records before their age. It is half of the namenodes' limit.
const NEARLY_FULL_BYTES: usize = 128 << 20;

struct Reader<'a> {
    selection: &'a Selection<'a>,
    trail: &'a mut Trail,
    /// `None` in a cluster with one group.
    copies: Option<Copies>,
    /// The group of the snapshot's directory.
    home: GroupId,
}

fn groups_of(dfs: &Dfs, side: &Side) -> BTreeSet<GroupId> {
    side.entries.values().map(|entry| dfs.local(entry.attr.inode).group_id()).collect()
}

/// Only the groups of the two trees must answer. The others can have had the source of a move.
pub(crate) async fn read(
    dfs: &Dfs,
    selection: &Selection<'_>,
    sides: &[Side; 2],
    trail: &mut Trail,
) -> Result<Option<Copies>> {
    let (since, all) = (selection.since, dfs.all_groups().await?);
    let (home, [now, mut exact]) =
        (dfs.at(since.directory).await?.group_id(), sides.each_ref().map(|it| groups_of(dfs, it)));
    exact.insert(home);
    let (mut answering, mut offsets_ms, begun) = (Vec::new(), BTreeSet::new(), tokio::time::Instant::now());
    for &group in &all {
        let is_needed = now.contains(&group.group_id()) || exact.contains(&group.group_id());
        let asking = Box::pin(ClusterTime::read(group));
        let Some(time) = (if is_needed { Some(asking.await?) } else { dfs.briefly(asking).await.ok() }) else {
            continue;
        };
        offsets_ms.insert(time.now.as_millis() - begun.elapsed().as_millis() as i64);
        answering.push(group);
    }
    let skew_ms = DRIFT_MS + offsets_ms.last().zip(offsets_ms.first()).map_or(0, |(most, least)| most - least);
    let mut is_complete = answering.len() == all.len();
    let mut reader = Reader { selection, trail, copies: (all.len() > 1).then(|| Copies::new(skew_ms)), home };
    for group in answering {
        let id = group.group_id();
        if all.len() > 1 && !now.contains(&id) {
            // A mount may still have the removal of a source in its queue.
            Box::pin(group.flush_mounts(&Caller::ROOT)).await?;
        }
        if !exact.contains(&id) {
            is_complete &= reader.read_by_time(group, skew_ms).await?;
        } else if !reader.read_from_record(group).await? {
            let whose = if id == home { String::new() } else { format!(" of metadata group {id}") };
            let text = format!("the change feed{whose} does not reach back to snapshot `{}`", since.name);
            return Err(Error::new(ErrorKind::InvalidArgument, text)
                .with_hint("choose a later snapshot, or undo all clients' changes with `dfs snapshot restore`"));
        }
    }
    if !reader.trail.has_selected {
        return Err(Error::new(
            ErrorKind::NotFound,
            format!("no change since snapshot `{}` has that author", since.name),
        )
        .with_hint("`dfs blame PATH` shows the authors, and `dfs snapshot list PATH` the earlier snapshots"));
    }
    reader.trail.settle_junctions();
    if let Some(copies) = &mut reader.copies {
        copies.is_complete = is_complete;
        copies.record_rewrites(sides);
    }
    Ok(reader.copies)
}

impl Reader<'_> {
    /// Begins after the group's record of the snapshot. Returns whether the feed has that and all later ones.
    async fn read_from_record(&mut self, dfs: &Dfs) -> Result<bool> {
        let (mut feed, group, since, mut has_begun) = (Blame::new(dfs), dfs.group_id(), self.selection.since, false);
        while let Some((page, is_start)) = feed.next().await? {
            if is_start && has_begun {
                return Ok(false);
            }
            for change in page {
                if has_begun {
                    self.add(group, change, true);
                } else if change.is_continuous && matches!(change.action, ChangeAction::Snapshot(_)) {
                    has_begun = match group == self.home {
                        true => (change.inode, change.time) == (since.directory, since.taken),
                        false => {
                            Meaning::of(group, change.inode, &change.action) == Meaning::Part(&part_name(since.id))
                        }
                    };
                    if has_begun {
                        self.trail.begin(change.time, &change.place);
                    }
                }
            }
        }
        Ok(has_begun)
    }

    /// For a group that has no part of the old tree. Returns whether its feed has all changes since the snapshot.
    /// A new generation is no gap here, because a restore drops the changes together with their records.
    async fn read_by_time(&mut self, dfs: &Dfs, skew_ms: i64) -> Result<bool> {
        let (mut feed, taken) = (Blame::new(dfs), self.selection.since.taken);
        let (mut reaches_back, mut has_begun, mut has_gap, mut bytes) = (false, false, false, 0);
        self.trail.begin(taken, &[]);
        while let Some((page, is_start)) = feed.next().await? {
            if is_start && bytes > 0 {
                (reaches_back, has_gap) = (false, true);
            }
            for change in page {
                let levels = change.from.iter().flatten().chain(&change.place);
                bytes += 128 + levels.map(|(_, name)| 64 + name.as_bytes().len()).sum::<usize>();
                has_begun |= change.time >= taken;
                if has_begun || change.time.as_millis() >= taken.as_millis() - skew_ms {
                    self.add(dfs.group_id(), change, has_begun);
                } else {
                    reaches_back = true;
                }
            }
        }
        Ok(reaches_back || (!has_gap && bytes < NEARLY_FULL_BYTES))
    }

    fn add(&mut self, group: GroupId, mut change: AuthoredChange, is_after_snapshot: bool) {
        if matches!(change.action, ChangeAction::Snapshot(_)) {
            return;
        }
        let authors = Authors::of(&change, self.selection.by);
        let is_earlier_run = |by: &Selector| matches!(by, Selector::Undo(_)) && by.matches(&change) == Some(true);
        let is_own = self.selection.by.iter().any(is_earlier_run);
        if let Some(copies) = &mut self.copies {
            if let Meaning::Stub(junction) = Meaning::of(group, change.inode, &change.action)
                && let Some((_, name)) = change.from.as_ref().unwrap_or(&change.place).first()
                && name.as_bytes().starts_with(MOVE_IN_PROGRESS.as_bytes())
                && is_after_snapshot
            {
                self.trail.staged.insert(junction.target());
            }
            match Meaning::of(group, change.inode, &change.action) {
                // An undo moves nothing between groups.
                Meaning::Plain if is_own => {}
                // The file may be older than the snapshot, so it must not count as the selected clients' new work.
                Meaning::Plain if !is_after_snapshot && change.action == ChangeAction::Created => {}
                Meaning::Plain => copies.add(group, &change, authors),
                Meaning::Stub(junction) if change.from.is_some() => change.inode = junction.target(),
                Meaning::Stub(junction) if change.action == ChangeAction::Removed => {
                    self.trail.removed_junctions.push(junction.target());
                    return;
                }
                _ => return,
            }
            change.exchanged = change.exchanged.map(|it| dfs_proto::msg::junctions::target_of(it).unwrap_or(it));
            // Every group's root has the same number.
            for levels in change.from.iter_mut().chain([&mut change.place]) {
                levels.retain(|(directory, _)| group.is_first() || *directory != InodeId::ROOT);
            }
        }
        if is_after_snapshot {
            self.trail.add(&change, authors);
        }
    }
}
