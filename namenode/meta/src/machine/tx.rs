//! The transaction in which one batch of commands is applied: typed rows over an overlay, the totals, the events, and
//! rollback.

use std::collections::BTreeMap;

use dfs_proto::{ErrorKind, InodeId, NodeId, SessionId, SnapshotId, Timestamp, WireError};

use crate::machine::command::Event;
use crate::machine::domain::Pending;
use crate::machine::feed;
use crate::machine::pre_images::{self, Named};
use crate::state::rows::links::LinkIndexRow;
use crate::state::rows::{self, Config, InodeRow, Key, PreImageRow, Row, ScopedRow, SnapshotsRow, Totals, TrashRow};
use crate::state::view::{Change, Fault, Overlay, Table, View};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The state is unreadable: applying stops.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The command is refused, and its changes so far are rolled back.
    #[error(transparent)]
    Refused(#[from] WireError),
}

/// A refusal as an error, for `ok_or_else` and `Err(..)?`.
pub fn refuse(kind: ErrorKind, message: impl Into<String>) -> Failure {
    Failure::Refused(WireError::new(kind, message))
}

pub struct Tx<'v> {
    rows: Overlay<'v>,
    /// `None` until genesis.
    pub config: Option<Config>,
    pub trash: Option<TrashRow>,
    pub totals: Totals,
    /// `None` until one is taken.
    pub snapshots: Option<SnapshotsRow>,
    /// Whether the cluster has ever had a restricted key.
    pub scoped: bool,
    /// Whether the cluster has ever had a quota or a policy.
    pub has_domains: bool,
    /// What `domain::settle` has yet to handle. Empty unless `has_domains`.
    pub(crate) pending: Vec<Pending>,
    /// Whether commands maintain the link index.
    pub has_links: bool,
    /// Whether the change feed is on.
    pub has_feed: bool,
    /// Whether a file may have a lock or a hold.
    pub has_locked_files: bool,
    /// Whether the group has taken part in a transaction, and so may have junctions.
    pub has_transactions: bool,
    /// False if no transaction watches for clients' changes.
    pub may_be_paused: bool,
    /// What the other groups have prepared for the snapshot that the command takes.
    pub span: Option<super::junctions::spans::Span>,
    /// What `feed::settle` has yet to handle.
    pub(crate) notes: Vec<feed::Note>,
    /// The leader's time of the current command.
    pub now: Timestamp,
    /// The current command is a Hadoop client's, and gets the ownership rules of HDFS.
    pub for_hadoop: bool,
    /// The user whose operation or step is being performed. It is 0 during any other command.
    pub uid: u32,
    /// The session whose operation or step is being performed, for the change feed.
    pub session: Option<SessionId>,
    /// The user for whom that session's caller acts, if it is not the caller itself.
    pub author: Option<u32>,
    /// The key that requested a change without a session, for the change feed.
    pub requester: Option<NodeId>,
    /// The files that the operation writes for any user of that session, each with that user if it is known.
    pub writers: BTreeMap<InodeId, Option<u32>>,
    /// The totals and the summary of snapshots as they are stored in the rows.
    stored: (Totals, Option<SnapshotsRow>),
    /// Caches the last result of `was_named` within one command.
    was_named: Option<(InodeId, bool)>,
    events: Vec<Event>,
    /// The session and the first number of the reserved range that was used last. It is only a hint for where to look
    /// first.
    pub taken_from: Option<(SessionId, InodeId)>,
}

impl<'v> Tx<'v> {
    pub fn open(view: &'v dyn View) -> Result<Tx<'v>, Fault> {
        let totals = rows::totals(view)?;
        let config = rows::config(view)?;
        let trash = rows::trash(view)?;
        let snapshots = rows::snapshots_row(view)?;
        let transactions = rows::junctions::transactions(view)?;
        Ok(Tx {
            rows: Overlay::new(view),
            config,
            trash,
            totals,
            snapshots,
            scoped: rows::get(view, &ScopedRow::key())?.is_some(),
            has_domains: rows::quota_domains(view)?.is_some(),
            pending: Vec::new(),
            has_links: rows::get(view, &LinkIndexRow::key())?.is_some(),
            has_feed: feed::is_on(view)?,
            has_locked_files: rows::protection::is_pinned(view, InodeId::ROOT)?,
            has_transactions: transactions.is_some(),
            may_be_paused: transactions.is_some_and(|row| row.paused.is_some()),
            span: None,
            notes: Vec::new(),
            now: Timestamp::default(),
            for_hadoop: false,
            uid: 0,
            session: None,
            author: None,
            requester: None,
            writers: BTreeMap::new(),
            stored: (totals, snapshots),
            was_named: None,
            events: Vec::new(),
            taken_from: None,
        })
    }

    pub fn view(&self) -> &dyn View {
        &self.rows
    }

    pub fn get<R: Row>(&self, key: &Key<R>) -> Result<Option<R>, Fault> {
        rows::get(&self.rows, key)
    }

    pub fn put<R: Row>(&mut self, key: Key<R>, row: &R) -> Result<(), Fault> {
        self.record_pre_image(&key)?;
        feed::record_row(self, R::TABLE, key.bytes())?;
        self.put_without_pre_image(key, row)
    }

    /// As `put`, but saves no pre-image, so snapshots see the new value. Use it only if the new value means the same as
    /// the old one.
    pub fn put_without_pre_image<R: Row>(&mut self, key: Key<R>, row: &R) -> Result<(), Fault> {
        let value = rows::encode(row)?;
        self.record_pending(&key, false);
        self.rows.put(R::TABLE, key.into_bytes(), value);
        Ok(())
    }

    /// Deletes a row of a table that snapshots do not cover.
    pub fn delete<R: Row>(&mut self, key: Key<R>) {
        const { assert!(R::TABLE.pre_image_code().is_none(), "`remove` notes for snapshots what it was") };
        self.record_pending(&key, true);
        self.rows.delete(R::TABLE, key.into_bytes());
    }

    /// Writes the row, or deletes it if there is none. Snapshots must not cover its table.
    pub fn put_or_delete<R: Row>(&mut self, key: Key<R>, row: Option<&R>) -> Result<(), Fault> {
        match row {
            Some(row) => self.put(key, row)?,
            None => self.delete(key),
        }
        Ok(())
    }

    /// As `delete`, but records no change if the row does not exist. Returns whether it existed.
    pub fn delete_if_present<R: Row>(&mut self, key: Key<R>) -> Result<bool, Fault> {
        let is_present = self.get(&key)?.is_some();
        if is_present {
            self.delete(key);
        }
        Ok(is_present)
    }

    /// Deletes a row of the tree.
    pub fn remove<R: Row>(&mut self, key: Key<R>) -> Result<(), Fault> {
        self.record_pre_image(&key)?;
        feed::record_row(self, R::TABLE, key.bytes())?;
        // A row that was created after the last snapshot and is removed again needs no record of its absence.
        if let Some(row) = self.snapshots.filter(|row| row.newest == row.last && R::TABLE.pre_image_code().is_some()) {
            let pre_image = PreImageRow::key(R::TABLE, key.bytes(), row.last);
            if self.get(&pre_image)? == Some(PreImageRow(None)) {
                pre_images::index::remove(self, pre_image.bytes())?;
                self.delete(pre_image);
            }
        }
        self.record_pending(&key, true);
        self.rows.delete(R::TABLE, key.into_bytes());
        Ok(())
    }

    fn record_pending<R: Row>(&mut self, key: &Key<R>, is_removed: bool) {
        if self.has_domains {
            self.pending.extend(Pending::of_row(R::TABLE, key.bytes(), is_removed));
        }
    }

    /// Call it before a row changes. On the first change since the last snapshot, it saves the row's pre-image. Returns
    /// whether it has saved an existing row, which only snapshots have from now on.
    pub fn record_pre_image<R: Row>(&mut self, key: &Key<R>) -> Result<bool, Fault> {
        let about = self.snapshots.filter(|row| row.count > 0 && R::TABLE.pre_image_code().is_some());
        let Some(SnapshotsRow { newest, last, .. }) = about else { return Ok(false) };
        // No snapshot has a path to the rows of an inode that had no name.
        if R::TABLE != Table::Inodes && !self.was_named((newest, last), rows::owner(R::TABLE, key.bytes())?)? {
            return Ok(false);
        }
        if pre_images::noted(&self.rows, R::TABLE, key.bytes(), (newest, last))?.is_some() {
            return Ok(false);
        }
        let row = self.rows.get(R::TABLE, key.bytes())?;
        let was = row.is_some();
        self.put_without_pre_image(PreImageRow::key(R::TABLE, key.bytes(), newest), &PreImageRow(row))?;
        pre_images::index::add(self, R::TABLE, key.bytes(), (newest, last))?;
        Ok(was)
    }

    /// Whether an inode had a name when the newest snapshot was taken, or existed then and had a name in an earlier
    /// snapshot that still exists.
    fn was_named(&mut self, (newest, last): (SnapshotId, SnapshotId), inode: InodeId) -> Result<bool, Fault> {
        if let Some((_, known)) = self.was_named.filter(|(of, _)| *of == inode) {
            return Ok(known);
        }
        let key = InodeRow::key(inode);
        let was_named = match pre_images::value_at(&self.rows, Table::Inodes, key.bytes(), (newest, last))? {
            None => false,
            Some(row) if pre_images::is_named(key.bytes(), &row)? => true,
            Some(_) => {
                let named = Named::of(&self.rows, inode)?;
                rows::snapshots(&self.rows)?.iter().any(|(snapshot, _)| named.at(*snapshot))
            }
        };
        self.was_named = Some((inode, was_named));
        Ok(was_named)
    }

    pub fn event(&mut self, event: Event) {
        self.events.push(event);
    }

    /// The configuration. Fails before genesis.
    pub fn config(&self) -> Result<Config, Failure> {
        self.config.ok_or_else(|| refuse(ErrorKind::Unavailable, "the cluster has not been initialised"))
    }

    /// Runs `work`, and rolls back its changes if it is refused.
    pub fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Tx<'v>) -> Result<T, Failure>,
    ) -> Result<Result<T, WireError>, Fault> {
        let (mark, events, notes) = (self.rows.mark(), self.events.len(), self.notes.len());
        let cached = (self.config, self.trash, self.totals, self.snapshots);
        let outcome = settle(work(self))?;
        if outcome.is_err() {
            self.rows.roll_back(mark);
            self.was_named = None;
            (self.config, self.trash, self.totals, self.snapshots) = cached;
            self.events.truncate(events);
            self.notes.truncate(notes);
        }
        Ok(outcome)
    }

    /// Makes the command's changes final, so that they cannot be rolled back. Returns the inodes whose rows it wrote.
    pub fn keep(&mut self) -> Vec<InodeId> {
        let mut changed: Vec<_> = self.rows.written(Table::Inodes).filter_map(InodeRow::inode_of_key).collect();
        changed.sort_unstable();
        changed.dedup();
        self.was_named = None;
        self.pending.clear();
        self.notes.clear();
        self.rows.forget_undo();
        changed
    }

    pub fn finish(mut self) -> Result<(Vec<Change>, Vec<Event>), Fault> {
        let (totals, snapshots) = (self.totals, self.snapshots);
        if totals != self.stored.0 {
            self.put(Totals::key(), &totals)?;
        }
        if let Some(row) = snapshots.filter(|_| snapshots != self.stored.1) {
            self.put(SnapshotsRow::key(), &row)?;
        }
        Ok((self.rows.into_changes(), self.events))
    }
}

/// Separates a refusal, which the caller gets, from a fault, which stops the namenode.
pub(crate) fn settle<T>(result: Result<T, Failure>) -> Result<Result<T, WireError>, Fault> {
    match result {
        Ok(done) => Ok(Ok(done)),
        Err(Failure::Refused(error)) => Ok(Err(error)),
        Err(Failure::Fault(fault)) => Err(fault),
    }
}
