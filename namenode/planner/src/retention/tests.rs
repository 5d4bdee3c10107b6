//! Stripes, backups, snapshots and the trash together.

use dfs_meta::inspect::fsck;
use dfs_meta::inspect::health::Known;
use dfs_meta::machine::backup::retention::*;
use dfs_meta::machine::backup::{self, BackupCommand, Restore};
use dfs_meta::machine::command::Command;
use dfs_meta::machine::domain::DomainCommand;
use dfs_meta::machine::rules;
use dfs_meta::machine::stripes::{self, StripeCommand};
use dfs_meta::state::rows::{self, ChunkRow, StripeRow};
use dfs_meta::state::view::MemoryView;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::admin::{AdminState, FsckReport, Liveness, ProblemKind, Trash};
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::policy::Policy;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, ErrorKind, InodeId, NodeId, SetAttr, Timestamp};

use super::dissolving::{self, Broken, Progress};
use super::loss::{Losses, Plan};
use super::purging::EarlyPurge;
use super::space::Space;
use crate::testing::{NODES, Rig, kind_of};

const ROOT: InodeId = InodeId::ROOT;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three files in a 3+1 stripe. Member `n` is on `NODES[n]`, and the parity is the last.
struct World {
    rig: Rig,
    files: [InodeId; 3],
    members: [ChunkId; 4],
}

impl World {
    fn coded(rules: u32) -> World {
        let (mut rig, scheme) = (Rig::under_rules(rules), Scheme { data: 3, parity: 1 });
        let files = NAMES.map(|name| rig.write_new(ROOT, name, 1000));
        let data = files.map(|file| rig.extents(file)[0].chunk);
        let stripe = rig.totals().next_chunk;
        rig.apply(Command::SetCoding { chunks: data.to_vec(), scheme: Some(scheme) }).unwrap();
        rig.apply(Command::Stripe(StripeCommand::Begin { scheme, data: data.to_vec(), homes: NODES.to_vec() }))
            .unwrap();
        rig.apply(Command::Stripe(StripeCommand::Finish { stripe, hashes: vec![7; 4] })).unwrap();
        World { rig, files, members: [data[0], data[1], data[2], stripe] }
    }

    fn row(&self, member: usize) -> Option<ChunkRow> {
        rows::chunk(&self.rig.state, self.members[member]).unwrap()
    }

    fn reasons(&self) -> [Option<Reason>; 4] {
        let reason = |at: usize| Some(need(&self.rig.state, self.members[at], &self.row(at)?).unwrap().reason);
        [0, 1, 2, 3].map(reason)
    }

    fn delete(&mut self, file: usize) {
        self.rig.unlink(ROOT, NAMES[file], None).unwrap();
    }

    /// Returns the rows of the backup.
    fn back_up(&mut self, name: &str) -> MemoryView {
        self.rig.apply(Command::Backup(BackupCommand::Pin { name: name.into(), location: "here".into() })).unwrap();
        let (rows, next_chunk) = (self.rig.state.clone(), self.rig.totals().next_chunk);
        self.rig.apply(Command::Backup(BackupCommand::Complete { name: name.into(), next_chunk })).unwrap();
        rows
    }

    fn remove_backup(&mut self, name: &str) {
        self.rig.apply(Command::Backup(BackupCommand::Unpin { name: name.into(), only_incomplete: false })).unwrap();
        let mut next = Some(ChunkId(0));
        while let Some(first) = next {
            let chunks;
            (chunks, next) = backup::releasable(&self.rig.state, first).unwrap();
            self.rig.apply(Command::Backup(BackupCommand::Release { chunks })).unwrap();
        }
        self.rig.recount();
    }

    /// Gives every member the replicas of its target.
    fn repair(&mut self) {
        for at in 0..4 {
            let Some(ChunkRow { epoch, len, target, replicas, .. }) = self.row(at) else { continue };
            let free = (1..4).map(|step| NODES[(at + step) % 4]).filter(|node| !replicas.contains(node));
            for node in free.take(usize::from(target).saturating_sub(replicas.len())) {
                self.rig.apply(Command::AddReplica { chunk: self.members[at], epoch, len, node }).unwrap();
            }
        }
    }

    fn want_replicas(&mut self) {
        self.rig.apply(Command::SetCoding { chunks: self.members[..3].to_vec(), scheme: None }).unwrap();
    }

    fn dissolve(&mut self) {
        self.rig.apply(Command::Stripe(StripeCommand::Dissolve { stripe: self.members[3] })).unwrap();
        self.rig.recount();
    }

    fn stripe(&self) -> Option<StripeRow> {
        rows::stripe(&self.rig.state, self.members[3]).unwrap()
    }

    fn progress(&self, known: Known<'_>) -> Progress {
        let losses = Losses::new(&self.rig.state, known).unwrap();
        dissolving::progress(&losses, &self.stripe().unwrap(), &mut |chunk, row| Ok(known.good(chunk, row))).unwrap()
    }

    fn convert(&mut self) {
        self.want_replicas();
        self.dissolve();
        self.repair();
        self.rig.apply(Command::Stripe(StripeCommand::End { stripe: self.members[3] })).unwrap();
        self.repair();
        self.rig.recount();
    }

    /// Checks a restored backup against the replicas that exist now, without one datanode.
    fn restore(&self, rows: &MemoryView, name: &str, down: Option<NodeId>) -> FsckReport {
        let restored = restored(rows, name);
        // Safe mode finds a chunk wherever it is now.
        let is_gone = |chunk, _| {
            rows::chunk(&self.rig.state, chunk)
                .unwrap()
                .is_none_or(|row| row.replicas.iter().all(|at| Some(*at) == down))
        };
        fsck::check(&restored, ROOT, Known { live: &|_| true, bad: &is_gone }).unwrap()
    }

    /// Two backups, of which only the first has the files b and c. Then the data is converted to one replica.
    fn converted_after_two_backups(rules: u32) -> (World, MemoryView) {
        let mut world = World::coded(rules);
        for file in world.files {
            world.rig.set_attr(file, SetAttr { replication: Some(1), ..SetAttr::default() }).unwrap();
        }
        world.back_up("first");
        (1..3).for_each(|file| world.delete(file));
        let second = world.back_up("second");
        world.convert();
        (world, second)
    }
}

fn restored(rows: &MemoryView, name: &str) -> MemoryView {
    let now = Timestamp { secs: 1_800_000_000, nanos: 0 };
    let wanted = Restore { name, taken: now, now, namenodes: &[NodeId(1)], secret: [1; 32] };
    let mut restored = rows.clone();
    restored.write(backup::restore(rows, &wanted).unwrap());
    restored
}

fn is_corrupt(report: &FsckReport) -> bool {
    report.chunks.missing > 0 || report.problems.iter().any(|problem| problem.kind != ProblemKind::UnderReplicated)
}

#[test]
fn removing_an_older_backup_leaves_the_stripe_of_a_newer_one_whole() {
    let (mut world, second) = World::converted_after_two_backups(rules::NEWEST);
    let (used, backup, stripe) = (Some(Reason::Used), Some(Reason::Backup), Some(Reason::BackupStripe));
    assert_eq!(world.reasons(), [used, backup, backup, stripe]);
    world.remove_backup("first");
    assert_eq!(world.reasons(), [used, stripe, stripe, stripe]);
    assert_eq!([0, 1, 2, 3].map(|at| world.row(at).unwrap().replicas.len()), [1, 2, 2, 2]);
    for down in NODES {
        assert!(!is_corrupt(&world.restore(&second, "second", Some(down))), "without {down}");
    }
    world.back_up("third");
    world.remove_backup("second");
    assert_eq!(world.reasons(), [used, None, None, None]);
}

#[test]
fn a_backup_without_data_in_a_stripe_does_not_retain_it() {
    let mut world = World::coded(rules::NEWEST);
    world.back_up("first");
    world.want_replicas();
    (0..3).for_each(|file| world.delete(file));
    world.back_up("second");
    world.convert();
    world.remove_backup("first");
    assert_eq!(world.reasons(), [None; 4]);
}

#[test]
fn finalizing_protects_the_backups_whose_stripes_the_previous_release_dissolved() {
    let (mut world, second) = World::converted_after_two_backups(5);
    world.rig.apply(Command::SetRules(rules::NEWEST)).unwrap();
    world.back_up("third");
    world.remove_backup("first");
    assert!(!is_corrupt(&world.restore(&second, "second", Some(NODES[0]))));
    world.remove_backup("second");
    assert_eq!(world.reasons(), [Some(Reason::Used), None, None, None]);
}

#[test]
fn a_restore_that_lacks_only_deleted_members_is_degraded_and_not_corrupt() {
    let (mut world, second) = World::converted_after_two_backups(5);
    world.remove_backup("first");
    assert_eq!((world.row(1), world.row(2)), (None, None), "the previous rules delete them");
    let report = world.restore(&second, "second", None);
    assert!(!is_corrupt(&report) && report.chunks.under_replicated == 2, "{report:?}");
    assert!(is_corrupt(&world.restore(&second, "second", Some(NODES[0]))));
}

#[test]
fn parity_that_outlives_its_stripe_is_rebuilt_and_copied_before_the_stripe_ends() {
    let mut world = World::coded(rules::NEWEST);
    let parity = world.members[3];
    world.want_replicas();
    world.dissolve();
    world.repair();
    let damaged = Known { live: &|_| true, bad: &|chunk, _| chunk == parity };
    assert_eq!(world.progress(damaged), Progress::default(), "without a backup the parity is deleted");

    world.back_up("late");
    assert_eq!(
        kind_of(world.rig.apply(Command::Stripe(StripeCommand::End { stripe: parity }))),
        Some(ErrorKind::Stale)
    );
    assert!(world.progress(Known::ALL_WELL).needs_targets);
    world.dissolve();
    let in_maintenance = Known { live: &|node| node != NODES[3], bad: &|_, _| false };
    assert_eq!((world.progress(damaged).lost, world.progress(in_maintenance).lost), (1, 1));
    assert_eq!(world.progress(Known::ALL_WELL), Progress { awaited: 1, ..Progress::default() });
    world.repair();
    assert_eq!(world.progress(Known::ALL_WELL), Progress::default());
}

#[test]
fn a_stripe_does_not_wait_for_deleted_members_that_nothing_can_rebuild() {
    let mut world = World::coded(rules::NEWEST);
    world.delete(1);
    world.back_up("backup");
    world.dissolve();
    let lost = [1, 3].map(|at| world.members[at]);
    for at in [0, 2] {
        for node in [NODES[1], NODES[3]] {
            let ChunkRow { epoch, len, .. } = world.row(at).unwrap();
            world.rig.apply(Command::AddReplica { chunk: world.members[at], epoch, len, node }).unwrap();
        }
    }
    assert_eq!(world.progress(Known { live: &|_| true, bad: &|chunk, _| lost.contains(&chunk) }), Progress::default());
    world.rig.apply(Command::Stripe(StripeCommand::End { stripe: world.members[3] })).unwrap();
    world.rig.recount();
}

#[test]
fn the_loss_of_parity_that_only_a_backup_has_is_no_loss_of_data() {
    let mut world = World::coded(rules::NEWEST);
    world.back_up("backup");
    world.convert();
    let parity = world.members[3];
    let report =
        fsck::check(&world.rig.state, ROOT, Known { live: &|_| true, bad: &|chunk, _| chunk == parity }).unwrap();
    assert!(!is_corrupt(&report) && report.chunks.under_replicated == 1, "{report:?}");
}

/// Ways to keep the bytes of a file after its deletion.
const KEEPERS: [fn(&mut World); 3] = [
    |world| _ = world.back_up("backup"),
    |world| _ = world.rig.snapshot_root("before"),
    |world| {
        let policy = Policy { replication: Some(3), ..Policy::default() };
        world.rig.apply(Command::Domain(DomainCommand::SetPolicy { directory: ROOT, policy })).unwrap();
        world.rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    },
];

/// The datanodes of the file a and of the parity are down.
const TWO_DOWN: Known<'static> = Known { live: &|node| node != NODES[0] && node != NODES[3], bad: &|_, _| false };

#[test]
fn deleting_the_lost_files_of_a_broken_stripe_gets_the_survivors_replicated() {
    for keep in KEEPERS {
        let mut world = World::coded(rules::NEWEST);
        keep(&mut world);
        let broken = |world: &World, known| {
            dissolving::broken(&Losses::new(&world.rig.state, known).unwrap(), &world.stripe().unwrap()).unwrap()
        };
        assert_eq!((broken(&world, Known::ALL_WELL), broken(&world, TWO_DOWN)), (None, Some(Broken::ForNow)));
        world.delete(0);
        assert!(stripes::is_needed(&world.rig.state, world.members[0]).unwrap());
        assert_eq!(broken(&world, TWO_DOWN), Some(Broken::ForGood));
    }
}

/// The original names of the trash entries that a shortage of space would purge if they were to be kept for `keep_s`.
fn purged_early(rig: &Rig, keep_s: u64) -> (Vec<String>, u64) {
    let (now, mut early) = (rig.now(), EarlyPurge::default());
    let due = dfs_meta::inspect::purge::due(&rig.state, now, 0, &mut Default::default()).unwrap();
    let selected = early.select(&rig.state, now, keep_s, due).unwrap();
    let name = |(_, name)| dfs_proto::trash::Removed::parse(&name).unwrap().name.to_string();
    (selected.into_iter().map(name).collect(), early.held)
}

#[test]
fn a_shortage_of_space_purges_only_the_trash_that_frees_some() {
    let mut world = World::coded(rules::NEWEST);
    world.rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    world.back_up("backup");
    world.rig.write_new(ROOT, "later", 1000);
    world.rig.mkdir(ROOT, "directory");
    world.delete(0);
    world.rig.unlink(ROOT, "later", None).unwrap();
    world.rig.rmdir(ROOT, "directory").unwrap();
    assert_eq!(purged_early(&world.rig, 1000), (vec!["later".to_owned()], 1));
    assert_eq!(purged_early(&world.rig, 0).0, ["a", "later", "directory"]);
}

#[test]
fn a_shortage_of_space_purges_the_trash_that_snapshots_contain() {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let file = rig.write_new(ROOT, "file", 1000);
    rig.snapshot_root("before the truncation");
    rig.set_attr(file, SetAttr { size_bytes: Some(900), ..SetAttr::default() }).unwrap();
    rig.unlink(ROOT, "file", None).unwrap();
    rig.snapshot_root("after the removal");
    assert_eq!(purged_early(&rig, 1000), (vec!["file".to_owned()], 0));
}

#[test]
fn a_clone_in_the_trash_is_purged_early_only_if_its_original_is_there_too() {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let (source, inode) = (rig.write_new(ROOT, "original", 1000), rig.create(ROOT, "clone").inode);
    let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
    rig.op(Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len: 1000 }).unwrap();
    rig.unlink(ROOT, "clone", None).unwrap();
    assert_eq!(purged_early(&rig, 1000), (Vec::new(), 0));
    rig.unlink(ROOT, "original", None).unwrap();
    assert_eq!(purged_early(&rig, 1000).0, ["original"]);
}

/// Whether the stripe may be dissolved if each datanode has `free_bytes` of 100,000 bytes free.
fn fits(world: &World, free_bytes: u64) -> bool {
    let view = |node| crate::placement::NodeView {
        node,
        liveness: Liveness::Live,
        free_bytes,
        total_bytes: 100_000,
        most_free_bytes: free_bytes,
        writable: true,
        load: 0,
        place: Default::default(),
    };
    Space::of(&NODES.map(view)).admit(&world.rig.state, &world.stripe().unwrap()).unwrap()
}

#[test]
fn a_conversion_leaves_free_space_but_reclaiming_a_stripe_may_use_it() {
    let mut world = World::coded(rules::NEWEST);
    world.want_replicas();
    assert_eq!([12_000, 11_000].map(|free| fits(&world, free)), [true, false]);

    let mut world = World::coded(rules::NEWEST);
    world.delete(0);
    assert_eq!([1000, 999].map(|free| fits(&world, free)), [true, false]);

    let mut world = World::coded(rules::NEWEST);
    for file in world.files {
        world.rig.set_attr(file, SetAttr { replication: Some(1), ..SetAttr::default() }).unwrap();
    }
    world.want_replicas();
    assert!(fits(&world, 0));
}

#[test]
fn a_dissolving_stripe_becomes_coded_again_when_its_scheme_is_set_again() {
    for has_backup in [false, true] {
        let mut world = World::coded(rules::NEWEST);
        if has_backup {
            world.back_up("backup");
        }
        world.want_replicas();
        world.dissolve();
        world.repair();
        let resume = Command::Stripe(StripeCommand::Resume { stripe: world.members[3] });
        assert_eq!(kind_of(world.rig.apply(resume.clone())), Some(ErrorKind::Stale));
        let scheme = Some(world.stripe().unwrap().scheme);
        world.rig.apply(Command::SetCoding { chunks: world.members[..3].to_vec(), scheme }).unwrap();
        world.rig.apply(resume).unwrap();
        world.rig.recount();
        let targets = |world: &World| [0, 1, 2, 3].map(|at| world.row(at).unwrap().target);
        assert_eq!(targets(&world), if has_backup { [2, 2, 2, 1] } else { [1; 4] });
        world.remove_backup("backup");
        assert_eq!((targets(&world), world.stripe().unwrap().state), ([1; 4], StripeState::Coded));
    }
}

#[test]
fn safe_mode_counts_the_replicas_on_a_datanode_that_was_decommissioned_in_the_backup() {
    let (mut world, node, since) = (World::coded(rules::NEWEST), NodeId(99), Timestamp::default());
    world.rig.apply(Command::PutDatanode { node, addr: "127.0.0.1:7099".parse().unwrap() }).unwrap();
    let leaving = AdminState::Decommissioning { since, chunks: 0, bytes: 0 };
    for (before, after) in [(AdminState::Serving, leaving), (leaving, AdminState::Decommissioned { since })] {
        world.rig.apply(Command::SetAdminState { node, before, after }).unwrap();
    }
    let ChunkRow { epoch, len, .. } = world.row(0).unwrap();
    let found = Command::AddReplica { chunk: world.members[0], epoch, len, node };
    assert_eq!(kind_of(world.rig.apply(found.clone())), Some(ErrorKind::NotPermitted));
    world.rig.state = restored(&world.back_up("backup"), "backup");
    world.rig.apply(found).unwrap();
    world.rig.recount();
    assert!(matches!(rows::admin_state(&world.rig.state, node), Ok(AdminState::Decommissioning { .. })));
}

impl World {
    fn remove_datanode(&mut self, node: NodeId) {
        let after = AdminState::Removing { since: Timestamp::default(), chunks: 1, bytes: 1 };
        self.rig.apply(Command::SetAdminState { node, before: AdminState::Serving, after }).unwrap();
    }

    fn losses(&self, known: Known<'_>) -> Plan {
        Losses::new(&self.rig.state, known).unwrap().plan(self.members).unwrap()
    }

    /// Carries out plans until one is empty.
    fn accept_losses(&mut self, known: Known<'_>) {
        loop {
            let Plan { without_data, with_data, drops, .. } = self.losses(known);
            let write_offs = without_data
                .into_iter()
                .map(|(_, command)| command)
                .chain(with_data.into_iter().map(|(_, command)| command));
            let Some(command) = write_offs.chain(drops).next() else { return };
            self.rig.apply(command).unwrap();
            self.rig.recount();
        }
    }
}

#[test]
fn a_loss_can_be_accepted_whatever_still_has_the_lost_file() {
    for (keep, is_deleted) in KEEPERS.into_iter().flat_map(|keep| [(keep, false), (keep, true)]) {
        let mut world = World::coded(rules::NEWEST);
        keep(&mut world);
        if is_deleted {
            world.delete(0);
        }
        world.remove_datanode(NODES[0]);
        let early = world.losses(TWO_DOWN);
        assert_eq!((early.with_data.len(), early.may_return), (0, 1), "the parity may return");

        world.remove_datanode(NODES[3]);
        world.accept_losses(TWO_DOWN);
        assert_eq!(
            crate::admin_state::due(&world.rig.state, Timestamp::default()).unwrap().len(),
            2,
            "both datanodes are empty"
        );
        assert_eq!([1, 2].map(|at| world.row(at).unwrap().target), [3, 3]);
        assert!(!rows::attention(&world.rig.state, 9).unwrap().contains(&world.members[0]));
        let report = fsck::check(&world.rig.state, ROOT, TWO_DOWN).unwrap();
        assert_eq!((report.chunks.missing, report.chunks.lost_ends), (0, 0));
        let has_file = !rows::chunk_files_from(&world.rig.state, world.members[0], InodeId(0), 1).unwrap().is_empty();
        assert_eq!(is_corrupt(&report), has_file, "fsck names the files that are left: {report:?}");
        if !is_deleted {
            world.delete(0);
            world.rig.recount();
        }
    }
}

#[test]
fn a_damaged_chunk_is_written_off_only_after_its_files_are_deleted() {
    let mut world = World::coded(rules::NEWEST);
    world.rig.snapshot_root("before");
    let [a, b, ..] = world.members;
    assert!(
        world.losses(Known { live: &|_| true, bad: &|chunk, _| chunk == a }).with_data.is_empty(),
        "it can be decoded"
    );
    let damaged = Known { live: &|_| true, bad: &|chunk, _| chunk == a || chunk == b };
    world.delete(0);
    let plan = world.losses(damaged);
    assert_eq!((plan.with_data.len(), plan.in_files), (0, 2), "the file b may need intact ranges of both");
    world.delete(1);
    world.accept_losses(damaged);
    assert!(!is_corrupt(&fsck::check(&world.rig.state, ROOT, damaged).unwrap()));
    assert_eq!([0, 1, 2].map(|at| world.row(at).unwrap().is_written_off()), [true, true, false]);
}

#[test]
fn a_write_off_is_refused_if_the_chunk_has_got_a_replica_and_before_finalizing() {
    for (rules, refusal) in [(rules::NEWEST, ErrorKind::Stale), (5, ErrorKind::NotSupported)] {
        let mut world = World::coded(rules);
        let (chunk, ChunkRow { epoch, len, replicas, .. }) = (world.members[0], world.row(0).unwrap());
        world.rig.apply(Command::AddReplica { chunk, epoch, len, node: NODES[1] }).unwrap();
        assert_eq!(kind_of(world.rig.apply(Command::WriteOff { chunk, epoch, replicas })), Some(refusal));
    }
}
