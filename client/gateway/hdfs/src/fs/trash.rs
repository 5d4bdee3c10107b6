//! Empties Hadoop's trash, as the NameNode does.
//!
//! Clients move deleted files into `/user/NAME/.Trash/Current`. In each period, one gateway renames that directory to a
//! *checkpoint*, whose name is the end of the period in local time. The other gateways find that name taken.

use std::time::Duration;

use dfs_client::{Attr, Caller, FileKind, InodeId, Name, NamedEntry, RenameMode, Result};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use tracing::warn;

use super::Fs;
use super::own::{next_entries, unless_raced};
use crate::exception::{self, At, Class};
use crate::path::Path;

const DIRECTORY: &str = ".Trash";
const PERIOD_MAX_S: i64 = 3600;
/// The largest difference between two time zones.
const ZONES_APART_S: i64 = 26 * 3600;

/// The decisions of one pass over all users.
struct Pass {
    zone: TimeZone,
    now_s: i64,
    keep_s: i64,
}

impl Pass {
    fn period_end_s(&self) -> i64 {
        let period_s = self.keep_s.min(PERIOD_MAX_S);
        (self.now_s / period_s + 1) * period_s
    }

    fn checkpoint(&self) -> String {
        let end = Timestamp::from_second(self.period_end_s()).unwrap_or(Timestamp::MAX);
        // Hadoop's names have no century.
        self.zone.to_datetime(end).strftime("%Y%m%d%H%M%S").to_string().split_off(2)
    }

    /// `hadoop fs -expunge` makes checkpoints too, and adds `-N` to a name that is taken. Other entries stay.
    /// A name from another time zone can seem too old, so the checkpoint's change time corrects it.
    fn has_expired(&self, name: &str, changed_s: i64) -> bool {
        let digits = name.split('-').next().filter(|text| text.len() == 12 && text.bytes().all(|b| b.is_ascii_digit()));
        let local = digits.and_then(|digits| DateTime::strptime("%Y%m%d%H%M%S", format!("20{digits}")).ok());
        let made = local.and_then(|local| self.zone.to_ambiguous_timestamp(local).later().ok());
        let made_s = made.map(|made| changed_s.clamp(made.as_second(), made.as_second() + ZONES_APART_S));
        made_s.is_some_and(|made_s| made_s + self.keep_s <= self.now_s)
    }
}

impl Fs {
    /// A move into the trash needs the permissions of a deletion, or its checkpoint would stay. The path decides, because
    /// the older rename cannot mark such a move.
    pub(super) async fn check_move_to_trash(
        &self,
        caller: &Caller,
        moved: &Attr,
        from: &Path,
        to: &Path,
    ) -> exception::Result<()> {
        let is_in_trash = |path: &Path| path.names().iter().any(|name| name.as_bytes() == DIRECTORY.as_bytes());
        if moved.kind != FileKind::Directory || !is_in_trash(to) || is_in_trash(from) {
            return Ok(());
        }
        self.require_no_junction(moved, from).await?;
        if caller.uid != 0 {
            unless_raced(Box::pin(self.dfs.check_tree_removal(caller, moved.inode)).await).at(from)?;
        }
        Ok(())
    }

    /// Runs until it is dropped, unless the trash is off.
    pub async fn keep_emptying_trash(&self) {
        if self.config.trash_minutes == 0 {
            return;
        }
        loop {
            if let Err(error) = self.empty_all_trashes().await {
                warn!(%error, "cannot list the users whose Hadoop trash the gateway empties");
            }
            let pass = self.trash_pass();
            tokio::time::sleep(Duration::from_secs(pass.period_end_s().abs_diff(pass.now_s))).await;
        }
    }

    fn trash_pass(&self) -> Pass {
        let keep_s = i64::from(self.config.trash_minutes) * 60;
        Pass { zone: TimeZone::system(), now_s: Timestamp::now().as_second(), keep_s }
    }

    async fn empty_all_trashes(&self) -> Result<()> {
        let Some(homes) = unless_raced(self.dfs.resolve(&Caller::ROOT, "/user").await)? else { return Ok(()) };
        let mut after = Some(Vec::new());
        while after.is_some() {
            for home in next_entries(&self.dfs, homes.inode, FileKind::Directory, &mut after).await? {
                if let Err(exception) = Box::pin(self.empty_trash(&home)).await {
                    warn!(user = ?home.name.to_string(), error = ?exception.message, "cannot empty a user's Hadoop trash");
                }
            }
        }
        Ok(())
    }

    /// Acts as the user, because a mount or a symlink can move directories here that the user may not empty.
    async fn empty_trash(&self, home: &NamedEntry) -> exception::Result<()> {
        let found =
            self.dfs.lookup(&Caller::ROOT, home.attr.inode, &Name::new(DIRECTORY).expect("the name is valid")).await;
        let Some(trash) = unless_raced(found)?.filter(|attr| attr.kind == FileKind::Directory) else { return Ok(()) };
        let user = self.users.with_id(if home.attr.uid == 0 { trash.uid } else { home.attr.uid }).await?;
        let mut after = Some(Vec::new());
        while after.is_some() {
            let entries = next_entries(&self.dfs, trash.inode, FileKind::Directory, &mut after).await;
            for entry in unless_raced(entries)?.unwrap_or_default() {
                if let Err(exception) = Box::pin(self.age_checkpoint(&user, trash.inode, &entry)).await {
                    let (user, name, error) = (home.name.to_string(), entry.name.to_string(), exception.message);
                    warn!(?user, ?name, ?error, "a directory stays in a user's Hadoop trash");
                }
            }
        }
        Ok(())
    }

    /// Makes a checkpoint of `Current`, or deletes one that has expired.
    async fn age_checkpoint(&self, user: &Caller, trash: InodeId, entry: &NamedEntry) -> exception::Result<()> {
        let (NamedEntry { name, attr, .. }, pass) = (entry, self.trash_pass());
        if name.as_bytes() == b"Current" {
            let checkpoint = Name::new(pass.checkpoint()).expect("the name has only digits");
            unless_raced(self.dfs.rename(user, trash, name, trash, &checkpoint, RenameMode::NoReplace).await)?;
        } else if pass.has_expired(&String::from_utf8_lossy(name.as_bytes()), attr.ctime.secs) {
            if self.has_snapshots_below(attr, name).await? {
                return Err(Class::Snapshot.with("it contains a snapshottable directory that has snapshots"));
            }
            unless_raced(self.dfs.remove_tree(user, trash, name).await)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_expires_a_whole_interval_after_its_period() {
        let at = |time: &str| Pass {
            zone: TimeZone::fixed(jiff::tz::offset(2)),
            now_s: time.parse::<Timestamp>().unwrap().as_second(),
            keep_s: 86_400,
        };
        assert_eq!(at("2026-03-04T10:20:30Z").checkpoint(), "260304130000");
        assert!(!at("2026-03-05T10:59:59Z").has_expired("260304130000", 0));
        let later = at("2026-03-05T11:00:00Z");
        assert!(later.has_expired("260304130000", 0) && later.has_expired("260304130000-1", 0));
        assert!(!later.has_expired("260304030000", later.now_s - 86_399), "a name from a zone in the west");
        assert!(later.has_expired("200101000000", later.now_s));
        assert!(!["Current", "2020", "201399000000", "200101000000x"].iter().any(|name| later.has_expired(name, 0)));
    }
}
