//! Features that change a finished plan. Each has its own random numbers, so the seeds without it keep their plans.

use dfs_cluster::Dice;

use super::{ClockJump, Disaster, Event, Feature, OPERATIONS, Operation, Planner, ROUNDS, Round, Step};

type Overlay = fn(&mut Planner, &mut [Round]);

const OVERLAYS: &[(Feature, Overlay)] = &[
    (Feature::Versioning, Planner::use_buckets),
    (Feature::AbsentDisks, |planner, rounds| planner.add_damage(rounds, Event::DetachDisk { returns: true })),
    (Feature::RetiredDisks, |planner, rounds| planner.add_damage(rounds, Event::DetachDisk { returns: false })),
    (Feature::Replacements, Planner::use_replacements),
    (Feature::Settings, Planner::draw_settings),
    (Feature::OwnerQuotas, Planner::draw_owners),
    (Feature::Setups, Planner::add_setups),
    (Feature::FullBackups, Planner::lose_site),
    // It takes one step in each round.
    (Feature::Rotation, |_, _| {}),
    // Their steps are the same in every round.
    (Feature::Mirrors, |_, _| {}),
    (Feature::RateLimits, |_, _| {}),
    (Feature::Compression, |_, _| {}),
    (Feature::History, |_, _| {}),
    (Feature::Locks, |_, _| {}),
    (Feature::HandOvers, |_, _| {}),
    (Feature::MovedDisks, |_, _| {}),
    (Feature::Duplicates, |_, _| {}),
    (Feature::Evictions, |_, _| {}),
    (Feature::RestrictedKeys, |_, _| {}),
    (Feature::CsiVolumes, Planner::add_volumes),
    (Feature::HadoopRetries, Planner::use_hadoop),
    (Feature::TimeJumps, Planner::jump_clocks),
    (Feature::Groups, |_, _| {}),
];

pub(super) fn is_overlay(feature: Feature) -> bool {
    OVERLAYS.iter().any(|(overlay, _)| *overlay == feature)
}

impl Event {
    /// Operations that create the state which this event puts at risk.
    fn setup(&self) -> &'static [Operation] {
        use Operation::*;
        match self {
            // Stripes whose conversion needs space, and trash whose purge frees none.
            Event::FillDisks => &[Encode, CreateOnEachClient, AwaitEncoding, BackUp, Remove],
            // A compaction of shared data, which competes with the moves.
            Event::Unbalance => &[CreateLarge, Clone, ShrinkLarge],
            _ => &[],
        }
    }
}

impl Disaster {
    fn setup(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            // A backup that has the existing stripes, and only the start of a new member.
            Disaster::DamageStripes => &[Encode, Create, BackUp, Append],
            // Two backups that need different members of a stripe that has ended.
            Disaster::ExpireBackup => &[Encode, CreateOnEachClient, AwaitEncoding, BackUp, Purge, BackUp, Replicate],
            // A full stripe without spare replicas.
            Disaster::LoseDatanodes => &[Encode, CreateOnEachClient],
            Disaster::LoseNamenodes | Disaster::LoseSite => &[],
        }
    }
}

impl Round {
    fn all_operations(&mut self) -> impl Iterator<Item = &mut Step<Operation>> {
        self.operations.iter_mut().chain(self.events.iter_mut().flat_map(|(_, operations)| operations))
    }
}

impl Planner {
    pub(super) fn apply_overlays(&mut self, seed: u64, without: &[Feature], rounds: &mut [Round]) {
        for (feature, overlay) in OVERLAYS {
            self.dice = Dice::apart(seed, &format!("{feature:?}"));
            if feature.is_drawn(&mut self.dice) && !without.contains(feature) {
                self.features.push(*feature);
                overlay(self, rounds);
            }
        }
    }

    /// Turns half of the simple operations on files into S3 requests, which thus also follow snapshots and backups.
    fn use_buckets(&mut self, rounds: &mut [Round]) {
        use Operation::*;
        for step in rounds.iter_mut().flat_map(Round::all_operations) {
            if matches!(step.kind, Create | Overwrite | Append | Truncate | Remove | Read) && self.dice.one_in(2) {
                step.kind = ChangeObject;
            }
        }
    }

    /// Turns half of the overwrites, truncations and reads into replacements.
    fn use_replacements(&mut self, rounds: &mut [Round]) {
        use Operation::*;
        for step in rounds.iter_mut().flat_map(Round::all_operations) {
            if matches!(step.kind, Overwrite | Truncate | Read) && self.dice.one_in(2) {
                step.kind = Replace;
            }
        }
    }

    /// The first round has the settings of a new cluster.
    fn draw_settings(&mut self, rounds: &mut [Round]) {
        for round in &mut rounds[1..] {
            round.settings = Some(Dice::new(self.dice.throw()));
        }
    }

    fn draw_owners(&mut self, rounds: &mut [Round]) {
        for round in rounds {
            round.owners = Some(Dice::new(self.dice.throw()));
        }
    }

    /// A step on volumes comes first in each round and each event, where an outage strikes it.
    fn add_volumes(&mut self, rounds: &mut [Round]) {
        for Round { operations, events, .. } in rounds {
            for steps in events.iter_mut().map(|(_, operations)| operations).chain([operations]) {
                steps.insert(0, self.step(Operation::ChangeVolumes));
            }
        }
    }

    /// Turns two in three moves and removals into HDFS calls.
    fn use_hadoop(&mut self, rounds: &mut [Round]) {
        for step in rounds.iter_mut().flat_map(Round::all_operations) {
            step.kind = match step.kind {
                Operation::Move if !self.dice.one_in(3) => Operation::HadoopMove,
                Operation::Remove if !self.dice.one_in(3) => Operation::HadoopRemove,
                other => other,
            };
        }
    }

    /// The clocks are ahead in one round, behind in the next, and right in the remaining one.
    fn jump_clocks(&mut self, rounds: &mut [Round]) {
        let (mut peak_s, first) = (0, self.dice.between(0, 1) as usize);
        for (round, sign) in rounds.iter_mut().zip([0, 1, -1].into_iter().cycle().skip(first)) {
            peak_s += *self.dice.pick(&[2, 72, 216]) * 3600_i64;
            round.jump = Some(ClockJump { peak_s, lasting_s: sign * peak_s });
        }
    }

    /// The event replaces any other damage of its round.
    fn add_damage(&mut self, rounds: &mut [Round], event: Event) {
        let events = &mut rounds[self.dice.throw() as usize % ROUNDS].events;
        let is_damage = |event: &Event| matches!(event, Event::Wipe | Event::FlipBits | Event::DetachDisk { .. });
        match events.iter_mut().find(|(step, _)| is_damage(&step.kind)) {
            Some((step, _)) => step.kind = event,
            None => events.insert(0, (self.step(event), self.operations(3))),
        }
    }

    /// After the last round, and in some seeds also earlier, so that a restored cluster is backed up again.
    fn lose_site(&mut self, rounds: &mut [Round]) {
        for (at, round) in rounds.iter_mut().enumerate() {
            if at == ROUNDS - 1 || self.dice.one_in(4) {
                round.disasters.push(self.step(Disaster::LoseSite));
            }
        }
    }

    fn add_setups(&mut self, rounds: &mut [Round]) {
        for round in rounds {
            for (event, _) in &mut round.events {
                event.setup = self.setup(event.kind.setup());
            }
            for disaster in &mut round.disasters {
                disaster.setup = self.setup(disaster.kind.setup());
            }
        }
    }

    /// Leaves out one setup in three, and the operations of features that are off.
    fn setup(&mut self, operations: &[Operation]) -> Vec<Step<Operation>> {
        let mut kinds = if self.dice.one_in(3) { Vec::new() } else { operations.to_vec() };
        kinds.retain(|kind| OPERATIONS.iter().any(|(of, feature, _)| of == kind && self.features.contains(feature)));
        kinds.into_iter().map(|kind| self.step(kind)).collect()
    }
}
