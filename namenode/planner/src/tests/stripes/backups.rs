//! The spare replicas that stripes keep for older backups.

use dfs_meta::machine::backup;

use super::*;

impl World {
    fn replicas(&self) -> [usize; 2] {
        self.chunks.map(|chunk| self.row(chunk).unwrap().replicas.len())
    }

    fn retained(&self) -> u64 {
        backup::list(&self.rig.state).unwrap().retained_chunks
    }

    pub(super) fn take(&mut self, name: &str) {
        let (name, next_chunk) = (name.to_owned(), self.rig.totals().next_chunk);
        self.rig.apply(Command::Backup(BackupCommand::Pin { name: name.clone(), location: "here".into() })).unwrap();
        self.rig.apply(Command::Backup(BackupCommand::Complete { name, next_chunk })).unwrap();
    }

    fn coded_after_backup() -> World {
        let mut world = World::due();
        world.back_up();
        world.settle();
        world
    }
}

#[test]
fn a_backup_from_any_step_before_the_stripe_is_coded_keeps_a_spare_replica() {
    let mut backups = 0;
    for steps in 0.. {
        let mut world = World::due();
        for _ in 0..steps {
            world.step();
        }
        let is_coded = world.counts().coded == 1;
        world.back_up();
        world.settle();
        if is_coded {
            assert_eq!((world.replicas(), world.retained()), ([1, 1], 0));
            break;
        }
        assert_eq!((world.replicas(), world.retained(), world.counts().coded), ([2, 2], 2, 1));
        backups += 1;
    }
    // Before `Begin`, before the copy to a home, and before `Finish`.
    assert_eq!(backups, 3);
}

#[test]
fn spare_replicas_go_with_the_last_backup_that_does_not_know_the_stripe() {
    let mut world = World::coded_after_backup();
    world.take("later");
    world.rig.apply(Command::Backup(BackupCommand::Release { chunks: world.chunks.to_vec() })).unwrap();
    world.settle();
    assert_eq!(world.replicas(), [2, 2]);

    world.remove_backup();
    world.rig.recount();
    world.settle();
    for member in world.stripes()[0].1.data() {
        assert_eq!(world.row(member.chunk).unwrap().replicas, [member.home]);
        assert!(!has_spare(&world.rig.state, member.chunk).unwrap());
    }
    assert_eq!(world.retained(), 0);
}

#[test]
fn spare_replicas_do_not_count_as_places_of_the_stripe() {
    let world = World::coded_after_backup();
    let homes: Vec<NodeId> = world.stripes()[0].1.members.iter().map(|member| member.home).collect();
    let mut siblings = world.siblings(world.chunks[0]).unwrap();
    let place = Place::default();
    let neighbours = mains::Neighbours::of(&siblings.members, siblings.own, &|_| Some(&place));
    assert!(neighbours.is_apart && neighbours.nodes().eq(homes[1..].iter().copied()));
    assert_eq!(siblings.shared(&|_| Some(&place)), None);

    // Both replicas of the first chunk are beside the parity.
    siblings.members[0].good = homes[2..].to_vec();
    siblings.members[1].good = homes[1..3].to_vec();
    assert_eq!(siblings.shared(&|_| Some(&place)), Some(vec![homes[2], homes[1], homes[2], homes[3]]));
}

#[test]
fn a_chunk_that_had_one_replica_gets_no_spare() {
    let mut world = World::due();
    world.want(None);
    world.set_replication(0, 1);
    world.settle();
    world.back_up();
    world.want(Some(TWO_TWO));
    world.settle();
    assert_eq!(world.replicas(), [1, 2]);
}

#[test]
fn a_chunk_with_a_spare_replica_can_be_converted_back_and_deleted() {
    let mut world = World::coded_after_backup();
    world.want(None);
    assert_eq!(world.chunks.map(|chunk| world.row(chunk).unwrap().target), [2, 2]);
    world.settle();
    assert_eq!((world.replicas(), world.retained()), ([3, 3], 0));

    // The files are deleted before the backup is removed, and between its removal and the release.
    for is_unpinned in [false, true] {
        let mut world = World::coded_after_backup();
        if is_unpinned {
            let unpin = BackupCommand::Unpin { name: "backup".into(), only_incomplete: false };
            world.rig.apply(Command::Backup(unpin)).unwrap();
        }
        (0..2).for_each(|file| world.delete(file));
        world.rig.recount();
        assert_eq!(world.replicas(), [2, 2]);
        world.remove_backup();
        world.rig.recount();
        assert_eq!((world.counts(), world.rig.totals().counts.chunks), (StripeCounts::default(), 0));
    }
}
