//! The restore of a full backup, which has no parity and no deleted members.

use dfs_meta::machine::backup::Restore;
use dfs_meta::machine::backup::full::{self, Census, Homes, Stage};

use super::*;

impl World {
    /// Checks that the restored rows expect exactly the backup's chunks, on the datanodes that restore them.
    fn restore_onto(&mut self, datanodes: &[NodeId]) {
        self.back_up();
        let (mut census, now) = (Census::default(), self.rig.now());
        let stored: Vec<_> =
            self.rig.state.rows().filter_map(|(table, key, row)| census.add(table, key, row).unwrap()).collect();
        let homes = Homes { datanodes: datanodes.to_vec(), epoch: census.epoch(now) };
        let wanted = Restore { name: "backup", taken: now, now, namenodes: &[NodeId(1)], secret: [1; 32] };
        let mut next = Some(Stage::FIRST);
        while let Some(stage) = next {
            let changes;
            (changes, next) = stage.run(&self.rig.state, &wanted, &homes).unwrap();
            self.rig.state.write(changes);
        }
        self.rig.recount();
        for it in &stored {
            let row = self.row(it.chunk).unwrap();
            assert_eq!((row.len, row.epoch, row.replicas), (it.len, homes.epoch, vec![homes.of(it.chunk, it.home)]));
        }
        assert_eq!(self.rig.totals().counts.chunks, stored.len() as u64 + 2 * self.counts().coded);
        assert_eq!(rows::datanodes(&self.rig.state).unwrap().len(), datanodes.len());
        assert_eq!(rows::backups(&self.rig.state).unwrap().pins, []);
    }
}

#[test]
fn a_full_backup_from_any_step_of_a_conversion_can_be_restored() {
    for steps in 0..12 {
        for (has_older_backup, deletes) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut world = World::due();
            if has_older_backup {
                world.take("older");
            }
            for _ in 0..steps {
                if !world.step() {
                    world.want(None);
                }
            }
            if deletes {
                world.delete(0);
            }
            world.restore_onto(&NODES);
            world.settle();
            assert!(world.survives(2));
        }
    }
}

#[test]
fn a_stripe_stays_coded_only_if_its_members_stay_apart() {
    for (datanodes, coded) in [(4, 1), (3, 0), (1, 0)] {
        let mut world = World::coded();
        world.restore_onto(&NODES[..datanodes]);
        assert_eq!((world.counts().coded, world.counts().due_chunks), (coded, 2 - 2 * coded));
    }
}

#[test]
fn failed_runs_do_not_displace_the_last_complete_one() {
    let mut world = World::due();
    for number in 0..130 {
        let name = number.to_string();
        let record = Command::Backup(BackupCommand::RecordRun { name: name.clone(), complete: number == 0 });
        assert_eq!(kind_of(world.rig.apply(record.clone())), Some(ErrorKind::Stale));
        world.take(&name);
        world.rig.apply(record).unwrap();
    }
    let runs = full::runs(&world.rig.state).unwrap();
    assert_eq!((runs.len(), &*runs[0].name, &*runs[1].name), (129, "0", "2"));
}
