//! The state in the names of a directory's snapshots, and the decisions that follow from it. See MIRROR.md, section 2.

use dfs_client::files::reserved::MIRROR_PREFIX;
use dfs_client::{Error, Result};
use dfs_proto::msg::history::Snapshot;
use dfs_proto::{ErrorKind, InodeId, Timestamp};

use super::Mode;

pub(super) const RESET_HINT: &str =
    "`dfs mirror reset` saves the target in a snapshot and makes it a copy of the source";

/// The purpose of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The source of a pass.
    Sent,
    /// The result of a pass.
    Copy,
    /// Marks a pass that began with a copy.
    Updating,
    /// Marks a pass that began with an empty directory.
    Filling,
    /// Marks a rollback.
    Resetting,
    /// The tree before a rollback.
    Saved,
    /// Ends the role of a target.
    Promoted,
}

const KINDS: [(Kind, &str); 7] = [
    (Kind::Sent, "sent"),
    (Kind::Copy, "copy"),
    (Kind::Updating, "updating"),
    (Kind::Filling, "filling"),
    (Kind::Resetting, "resetting"),
    (Kind::Saved, "saved"),
    (Kind::Promoted, "promoted"),
];

/// Identifies one state of the source in both clusters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pass {
    /// When the pass began, in seconds since 1970 on the clock of the target's cluster.
    pub time_s: i64,
    pub(super) link: u32,
    random: u32,
}

impl Pass {
    pub(super) fn new(time_s: i64, link: u32) -> Pass {
        Pass { time_s, link, random: rand::random() }
    }

    pub(super) fn name(self, kind: Kind) -> String {
        let (_, word) = KINDS.iter().find(|(known, _)| *known == kind).expect("every kind has a word");
        format!("{MIRROR_PREFIX}{word}-{}-{:08x}-{:08x}", self.time_s, self.link, self.random)
    }
}

/// A snapshot that a mirror took.
#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    /// Its purpose.
    pub kind: Kind,
    /// The pass that it belongs to.
    pub pass: Pass,
    /// The snapshot.
    pub snapshot: Snapshot,
}

impl Record {
    /// `None` unless a mirror took the snapshot.
    pub fn parse(snapshot: Snapshot) -> Option<Record> {
        let name = std::str::from_utf8(snapshot.name.as_bytes()).ok()?;
        let fields: Vec<_> = name.strip_prefix(MIRROR_PREFIX)?.split('-').collect();
        let [word, time, link, random, ..] = fields[..] else { return None };
        let (kind, _) = *KINDS.iter().find(|(_, known)| *known == word)?;
        let hex = |text| u32::from_str_radix(text, 16).ok();
        let pass = Pass { time_s: time.parse().ok()?, link: hex(link)?, random: hex(random)? };
        let rest = name.strip_prefix(&pass.name(kind))?;
        let is_valid = rest.is_empty() || rest.strip_prefix('-')?.parse::<u32>().is_ok();
        is_valid.then_some(Record { kind, pass, snapshot })
    }

    /// When its pass began. Version 0.3.0 took that time from the mirror's machine, whose clock may have been ahead.
    pub fn began(&self) -> Timestamp {
        self.snapshot.taken.min(Timestamp { secs: self.pass.time_s, nanos: 0 })
    }

    pub(super) fn root(&self) -> InodeId {
        self.snapshot.root()
    }

    fn is_marker(&self) -> bool {
        matches!(self.kind, Kind::Updating | Kind::Filling | Kind::Resetting)
    }
}

/// What a directory is to mirrors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// No mirror uses it.
    Unused,
    /// A mirror reads it.
    Source,
    /// A mirror writes it.
    Target,
    /// It was a target.
    Promoted,
}

/// The records of one directory, oldest first.
pub struct Records(Vec<Record>);

impl Records {
    pub(super) fn new(snapshots: Vec<Snapshot>) -> Records {
        Records(snapshots.into_iter().filter_map(Record::parse).collect())
    }

    /// The directory's role.
    pub fn role(&self) -> Role {
        match self.0.iter().rfind(|it| !matches!(it.kind, Kind::Sent | Kind::Saved)) {
            Some(newest) if newest.kind == Kind::Promoted => {
                let reverses =
                    |sent: &Record| sent.pass.link == newest.pass.link && sent.snapshot.id > newest.snapshot.id;
                if self.of_kind(Kind::Sent).any(reverses) { Role::Source } else { Role::Promoted }
            }
            Some(_) => Role::Target,
            None if self.of_kind(Kind::Sent).next().is_some() => Role::Source,
            None => Role::Unused,
        }
    }

    /// The result of the last complete pass.
    pub fn newest_copy(&self) -> Option<&Record> {
        self.committed().iter().rfind(|it| it.kind == Kind::Copy)
    }

    /// One copy of each complete pass, newest first. A rollback makes a second copy of a pass.
    pub fn copies(&self) -> Vec<&Record> {
        let mut copies: Vec<&Record> = Vec::new();
        for copy in self.committed().iter().rev().filter(|it| it.kind == Kind::Copy) {
            if copies.iter().all(|newer| newer.pass != copy.pass) {
                copies.push(copy);
            }
        }
        copies
    }

    /// The last promotion, if the directory was the target of this link.
    pub(super) fn promotion(&self, link: u32) -> Option<&Record> {
        self.of_kind(Kind::Promoted).last().filter(|it| it.pass.link == link)
    }

    /// The markers of work that is running or was interrupted.
    pub fn markers(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(|it| it.is_marker())
    }

    /// All records of one kind.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(move |it| it.kind == kind)
    }

    fn committed(&self) -> &[Record] {
        &self.0[..self.0.iter().position(Record::is_marker).unwrap_or(self.0.len())]
    }

    /// The copies that may not have been verified.
    pub(super) fn uncommitted(&self) -> impl Iterator<Item = &Record> {
        self.0[self.committed().len()..].iter().filter(|it| it.kind == Kind::Copy)
    }

    /// The snapshots that have exactly the tree of their pass.
    fn trees(&self) -> impl DoubleEndedIterator<Item = &Record> {
        self.committed().iter().filter(|it| matches!(it.kind, Kind::Sent | Kind::Copy))
    }

    /// The source's snapshot of a pass. The newest has the inodes of the present tree.
    pub(super) fn require(&self, pass: Pass) -> Result<&Record> {
        self.trees().rfind(|it| it.pass == pass).ok_or_else(|| {
            let name = pass.name(Kind::Sent);
            refusal(&format!(
                "the source lacks the snapshot `{name}`: it is another directory, the snapshot was removed, or a \
                 cluster was restored from a backup"
            ))
            .with_hint(format!("the target may have the newer data; if it does not, {RESET_HINT}"))
        })
    }

    /// The snapshots that the source took for passes which the target does not need.
    pub(super) fn abandoned(&self, link: u32, base: Option<Pass>) -> impl Iterator<Item = &Record> {
        self.of_kind(Kind::Sent).filter(move |it| it.pass.link == link && Some(it.pass) != base)
    }

    /// A promoted directory keeps its copies for a failback, also while it is the source of a third directory.
    /// After a failback, each new copy at the `target` takes the place of the oldest one here.
    pub(super) fn obsolete_at_source(&self, pass: Pass, target: &Records, keep: usize) -> Vec<&Record> {
        let mut obsolete = Vec::new();
        if let Some(promotion) = self.promotion(pass.link) {
            let newer = target.copies().iter().take_while(|copy| copy.pass != promotion.pass).count();
            obsolete.extend(self.surplus(keep.saturating_sub(newer)));
            obsolete.extend(self.of_kind(Kind::Promoted).filter(|_| newer >= keep));
        }
        obsolete.extend(self.abandoned(pass.link, Some(pass)));
        obsolete
    }

    pub(super) fn obsolete_at_target(&self, link: u32, keep: usize) -> Vec<&Record> {
        self.abandoned(link, None).chain(self.of_kind(Kind::Promoted)).chain(self.surplus(keep.max(1))).collect()
    }

    fn surplus(&self, keep: usize) -> impl Iterator<Item = &Record> {
        let mut kept = self.copies();
        kept.truncate(keep);
        self.of_kind(Kind::Copy).filter(move |copy| !kept.contains(copy))
    }
}

/// How a command begins.
#[derive(PartialEq, Debug)]
pub(super) enum Start<'a> {
    Fill,
    Update,
    Resume,
    /// To this snapshot of the target, or to an empty directory.
    RollBack(Option<&'a Record>),
}

pub(crate) fn start<'a>(mode: Mode, source: &Records, target: &'a Records) -> Result<Start<'a>> {
    if source.role() == Role::Target {
        return Err(refusal("the source is the target of a mirror")
            .with_hint("check the direction; to reverse it, first run `dfs mirror promote` on the source"));
    }
    let common = target.trees().rfind(|it| source.require(it.pass).is_ok());
    let marker = target.markers().last().map(|marker| marker.kind);
    let is_resetting = marker == Some(Kind::Resetting);
    match (mode, target.role()) {
        (Mode::Reset, _) => Ok(Start::RollBack(common)),
        (_, Role::Target) if !is_resetting => match (marker, target.newest_copy()) {
            (None, Some(copy)) => source.require(copy.pass).map(|_| Start::Update),
            _ => Ok(Start::Resume),
        },
        (Mode::Failback, _) if source.role() != Role::Promoted => {
            Err(refusal("the source of a failback must be a promoted directory").with_hint("check the direction"))
        }
        (Mode::Failback, _) if common.is_some() => Ok(Start::RollBack(common)),
        (Mode::Failback, _) => Err(refusal("the directories have no snapshot in common").with_hint(RESET_HINT)),
        (Mode::Run, Role::Unused) => Ok(Start::Fill),
        (Mode::Run, Role::Target) => {
            Err(refusal("a promotion, failback or reset of the target was interrupted")
                .with_hint("repeat that command"))
        }
        (Mode::Run, Role::Promoted) => Err(refusal("the target has been promoted")
            .with_hint(format!("`dfs mirror failback` reverses the mirror; {RESET_HINT}"))),
        (Mode::Run, Role::Source) => Err(refusal("the target is the source of a mirror")
            .with_hint("check the direction; `dfs mirror failback` reverses a mirror")),
    }
}

pub(crate) fn refusal(text: &str) -> Error {
    Error::new(ErrorKind::InvalidArgument, text)
}

pub(crate) fn written_to(evidence: &str) -> Error {
    refusal(&format!("the target was written to: {evidence}")).with_hint(RESET_HINT)
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Name, SnapshotId};

    use super::*;

    fn named(names: impl IntoIterator<Item = String>) -> Records {
        let snapshot = |(id, name): (u64, String)| Snapshot {
            id: SnapshotId(id),
            directory: InodeId(2),
            path: Vec::new(),
            name: Name::new(name).unwrap(),
            taken: Timestamp { secs: 0, nanos: 0 },
            scheduled: false,
            late: 0,
            directory_removed: false,
        };
        Records::new((1..).zip(names).map(snapshot).collect())
    }

    /// From words such as `copy-1`, all of link 7.
    fn records(words: &str) -> Records {
        named(words.split_whitespace().map(|word| format!("mirror-{word}-00000007-0000abcd")))
    }

    fn ids<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<u64> {
        records.into_iter().map(|record| record.snapshot.id.0).collect()
    }

    #[test]
    fn only_exact_names_are_records() {
        let ends = ["1-00000007-0000abcd", "1-00000007-0000abcd-5", "2026-12-24", "1-00000007-0000abcd-mine", "1"];
        assert_eq!(ids(&named(ends.map(|end| format!("mirror-copy-{end}"))).0), [1, 2]);
    }

    #[test]
    fn the_records_decide_how_a_command_begins() {
        for (mode, source, target, expected) in [
            (Mode::Run, "", "", "Fill"),
            (Mode::Run, "sent-1", "filling-1 copy-1", "Resume"),
            (Mode::Run, "sent-1 sent-2", "copy-1", "Update"),
            (Mode::Run, "sent-1", "copy-1 copy-2", "lacks the snapshot"),
            (Mode::Run, "sent-1", "copy-1 promoted-1", "has been promoted"),
            (Mode::Run, "sent-1", "copy-1 saved-1 resetting-1", "interrupted"),
            (Mode::Run, "copy-1 promoted-1", "sent-1", "target is the source"),
            (Mode::Reset, "copy-1", "sent-1", "source is the target"),
            (Mode::Reset, "sent-1", "copy-1 copy-2", "time_s: 1"),
            (Mode::Reset, "sent-2", "copy-1 updating-2 copy-2", "RollBack(None)"),
            (Mode::Failback, "copy-1 promoted-1", "sent-1 sent-2", "time_s: 1"),
            (Mode::Failback, "sent-1", "copy-1 promoted-1", "must be a promoted"),
            (Mode::Failback, "copy-1 promoted-1", "", "no snapshot in common"),
            (Mode::Failback, "sent-2", "copy-2", "Update"),
            (Mode::Failback, "copy-1 promoted-1 sent-2", "copy-2 promoted-2", "must be a promoted"),
        ] {
            let found = format!("{:?}", start(mode, &records(source), &records(target)));
            assert!(found.contains(expected), "{mode:?} from `{source}` to `{target}`: {found}");
        }
    }

    #[test]
    fn pruning_spares_saved_trees_and_other_links() {
        let target = records("copy-1 copy-2 promoted-2 saved-2 copy-2 copy-3");
        assert_eq!(ids(target.obsolete_at_target(7, 2)), [3, 1, 2]);
        let source = records("copy-1 saved-1 promoted-1 sent-2 sent-3");
        let target = records("copy-0 copy-1 copy-2 copy-3");
        assert_eq!(ids(source.obsolete_at_source(source.0[4].pass, &target, 2)), [1, 3, 4]);
        assert_eq!(ids(source.obsolete_at_source(source.0[4].pass, &target, 3)), [4]);
        assert!(source.obsolete_at_source(Pass::new(4, 8), &target, 2).is_empty());
    }
}
