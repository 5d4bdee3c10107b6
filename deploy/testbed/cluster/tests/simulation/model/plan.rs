//! The features and steps of a seed. The plan does not depend on what the cluster does.

mod overlays;

use std::time::Duration;

use dfs_cluster::Dice;

use crate::faults::{SHAPES, Shape};

const ROUNDS: usize = 3;

macro_rules! features {
    ($($name:ident),*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Feature { $($name),* }

        pub const FEATURES: &[Feature] = &[$(Feature::$name),*];
    };
}

features! {
    Writes, Clones, Delegations, Contention, Quotas, Policies, Erasure, Classes, Compaction, Snapshots, Trash, Backups,
    Restores, Balancing, Decommissioning, FullDisks, Kills, Wipes, BitFlips, Partitions, Losses, Publishing, BatchedOpens,
    Versioning, AbsentDisks, RetiredDisks, Setups, History, FullBackups, Rotation, Mirrors, HandOvers, CsiVolumes,
    HadoopRetries, RestrictedKeys, TimeJumps, Replacements, Settings, Locks, OwnerQuotas, Compression, Groups,
    MovedDisks, Duplicates, Evictions, RateLimits
}

impl Feature {
    /// How many of eight seeds have it. Some features hide the faults of others: a snapshot prevents compaction.
    fn share(self) -> u64 {
        use Feature::*;
        match self {
            Writes | Locks | Groups | MovedDisks => 8,
            Erasure | Backups => 7,
            // These take the most processor time.
            Delegations | Contention | FullDisks | Kills | Partitions | Mirrors => 3,
            Versioning | Setups | History | Settings => 4,
            CsiVolumes | HadoopRetries | TimeJumps => 4,
            // These displace wipes and bit flips.
            AbsentDisks | RetiredDisks => 3,
            // A running backup pins all chunks during the events.
            FullBackups => 2,
            Rotation | RestrictedKeys => 3,
            _ => 6,
        }
    }

    fn is_drawn(self, dice: &mut Dice) -> bool {
        dice.between(1, 8) <= self.share()
    }
}

/// A request of a user or an administrator. It can run during any event.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Operation {
    Create,
    /// Gives chunks of equal length, which fill a stripe.
    CreateOnEachClient,
    /// Gives a chunk whose files have different policies.
    CreateInEachDirectory,
    CreateLarge,
    Overwrite,
    Replace,
    Append,
    Truncate,
    ShrinkLarge,
    Move,
    Remove,
    Purge,
    Read,
    ReadBatch,
    BeginDraft,
    Publish,
    ChangeObject,
    ChangeVolumes,
    HadoopMove,
    HadoopRemove,
    Pause,
    AwaitEncoding,
    Clone,
    Undelete,
    ProbeQuota,
    Replicate,
    ClearPolicy,
    Encode,
    SetClass,
    TakeSnapshot,
    RemoveSnapshot,
    BackUp,
    RemoveBackup,
}

/// Each operation with its feature and its weight. Only overlays plan those of weight 0.
const OPERATIONS: &[(Operation, Feature, usize)] = &[
    (Operation::Create, Feature::Writes, 3),
    (Operation::CreateOnEachClient, Feature::Writes, 3),
    (Operation::CreateInEachDirectory, Feature::Writes, 2),
    (Operation::Overwrite, Feature::Writes, 2),
    (Operation::Append, Feature::Writes, 3),
    (Operation::Truncate, Feature::Writes, 1),
    (Operation::Move, Feature::Writes, 2),
    (Operation::Remove, Feature::Writes, 4),
    (Operation::Purge, Feature::Writes, 2),
    (Operation::Read, Feature::Writes, 2),
    (Operation::Pause, Feature::Writes, 2),
    (Operation::ReadBatch, Feature::BatchedOpens, 2),
    (Operation::BeginDraft, Feature::Publishing, 2),
    (Operation::Publish, Feature::Publishing, 2),
    (Operation::CreateLarge, Feature::Compaction, 2),
    (Operation::ShrinkLarge, Feature::Compaction, 2),
    (Operation::Clone, Feature::Clones, 2),
    (Operation::Undelete, Feature::Trash, 1),
    (Operation::ProbeQuota, Feature::Quotas, 1),
    (Operation::Replicate, Feature::Policies, 2),
    (Operation::ClearPolicy, Feature::Policies, 1),
    (Operation::Encode, Feature::Erasure, 3),
    (Operation::SetClass, Feature::Classes, 2),
    (Operation::TakeSnapshot, Feature::Snapshots, 2),
    (Operation::RemoveSnapshot, Feature::Snapshots, 1),
    (Operation::BackUp, Feature::Backups, 3),
    (Operation::RemoveBackup, Feature::Backups, 1),
    (Operation::ChangeObject, Feature::Versioning, 0),
    (Operation::AwaitEncoding, Feature::Erasure, 0),
];

impl Operation {
    /// Operations that disturb or capture what this one has just done. One of them follows it two times out of three.
    fn follow_ups(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            CreateOnEachClient => &[BackUp, Pause],
            CreateInEachDirectory => &[TakeSnapshot, Pause],
            CreateLarge => &[Clone, ShrinkLarge],
            Clone => &[ShrinkLarge, Overwrite],
            ShrinkLarge => &[Move, ClearPolicy, Pause],
            BeginDraft => &[Overwrite, Publish, BackUp],
            Purge => &[BackUp, BackUp, Replicate],
            TakeSnapshot => &[Purge, Purge, Overwrite],
            BackUp => &[Append, Append, Purge, Purge, Remove, Encode],
            _ => &[],
        }
    }
}

/// A fault that the cluster tolerates, or maintenance. It begins while background work is in progress.
#[derive(Clone, Debug)]
pub enum Event {
    Outages(Vec<(Shape, Duration)>),
    FillDisks,
    Unbalance,
    Decommission,
    Wipe,
    FlipBits,
    DetachDisk { returns: bool },
}

/// A round has at most one event of each group. Every policy tolerates damage on one datanode, but not all on two.
const EVENTS: &[&[(Event, Feature)]] = &[
    &[(Event::Wipe, Feature::Wipes), (Event::FlipBits, Feature::BitFlips)],
    &[(Event::Unbalance, Feature::Balancing), (Event::Decommission, Feature::Decommissioning)],
];

/// A step whose expected outcome depends on where the chunks are. It strikes a cluster at rest.
#[derive(Clone, Copy, Debug)]
pub enum Disaster {
    DamageStripes,
    ExpireBackup,
    LoseDatanodes,
    LoseNamenodes,
    LoseSite,
}

/// Each disaster with its feature, and the mean number of rounds between two of them.
const DISASTERS: &[(Disaster, Feature, u64)] = &[
    (Disaster::DamageStripes, Feature::BitFlips, 2),
    (Disaster::ExpireBackup, Feature::Backups, 2),
    (Disaster::LoseDatanodes, Feature::Losses, 4),
    (Disaster::LoseNamenodes, Feature::Restores, 8),
];

/// A step has its own random numbers, so that its outcome does not change those of later steps.
pub struct Step<T> {
    pub kind: T,
    pub dice: Dice,
    /// The operations that prepare an event or a disaster.
    pub setup: Vec<Step<Operation>>,
}

impl<T> Step<T> {
    pub fn new(kind: T, dice: &mut Dice) -> Step<T> {
        Step { kind, dice: Dice::new(dice.throw()), setup: Vec::new() }
    }
}

/// How far all wall clocks are ahead of the true time.
#[derive(Clone, Copy, Debug)]
pub struct ClockJump {
    /// For a few seconds. It is above all earlier offsets.
    pub peak_s: i64,
    /// Until the next round.
    pub lasting_s: i64,
}

pub struct Round {
    pub jump: Option<ClockJump>,
    /// Draws the cluster settings with which the round begins.
    pub settings: Option<Dice>,
    /// Draws the steps of users with limits.
    pub owners: Option<Dice>,
    pub operations: Vec<Step<Operation>>,
    /// Each with the operations that run during it.
    pub events: Vec<(Step<Event>, Vec<Step<Operation>>)>,
    pub disasters: Vec<Step<Disaster>>,
}

pub struct Plan {
    pub features: Vec<Feature>,
    pub rounds: Vec<Round>,
}

impl Plan {
    pub fn of(seed: u64, without: &[Feature]) -> Plan {
        let mut dice = Dice::apart(seed, "plan");
        let is_chosen = |feature: &Feature| !overlays::is_overlay(*feature) && feature.is_drawn(&mut dice);
        let features =
            FEATURES.iter().copied().filter(is_chosen).filter(|feature| !without.contains(feature)).collect();
        let mut planner = Planner { features, dice };
        // These two events take the most time, so a seed has each of them once.
        let [outages, full] = [0, 1].map(|first| planner.dice.between(first, ROUNDS as u64 - 1) as usize);
        let mut rounds: Vec<_> =
            (0..ROUNDS).map(|at| planner.round(at == outages, at == full, at == ROUNDS - 1)).collect();
        planner.apply_overlays(seed, without, &mut rounds);
        Plan { features: planner.features, rounds }
    }

    pub fn shapes(&self) -> Vec<Shape> {
        let outages = self.rounds.iter().flat_map(|round| &round.events).flat_map(|(event, _)| match &event.kind {
            Event::Outages(outages) => outages.as_slice(),
            _ => &[],
        });
        outages.map(|(shape, _)| *shape).collect()
    }
}

pub fn feature_of(shape: Shape) -> Feature {
    if shape.stops_nodes() { Feature::Kills } else { Feature::Partitions }
}

struct Planner {
    features: Vec<Feature>,
    dice: Dice,
}

impl Planner {
    fn round(&mut self, has_outages: bool, fills_disks: bool, is_last: bool) -> Round {
        let mut events = Vec::new();
        for group in EVENTS {
            let (event, feature) = self.dice.pick(group);
            events.extend(self.features.contains(feature).then(|| (event.clone(), 6)));
        }
        if has_outages {
            events.push((self.outages(), 20));
        }
        if fills_disks && self.features.contains(&Feature::FullDisks) {
            events.push((Event::FillDisks, 6));
        }
        self.dice.shuffle(&mut events);
        let events = events.into_iter().map(|(event, count)| (self.step(event), self.operations(count))).collect();
        let mut disasters = Vec::new();
        for (disaster, feature, rounds) in DISASTERS {
            // Only a restore shows whether the backups that are left equal the model.
            let is_due = is_last && *feature == Feature::Restores && self.features.contains(&Feature::Backups);
            if is_due || self.features.contains(feature) && self.dice.one_in(*rounds) {
                disasters.push(self.step(*disaster));
            }
        }
        Round { jump: None, settings: None, owners: None, operations: self.operations(16), events, disasters }
    }

    fn outages(&mut self) -> Event {
        let mut shapes: Vec<_> =
            SHAPES.into_iter().filter(|shape| self.features.contains(&feature_of(*shape))).collect();
        self.dice.shuffle(&mut shapes);
        // Longer than a client's deadline, longer than a lease or a datanode's silence, or about as long as an election.
        let mut hold_ms = || match self.dice.between(0, 15) {
            0 => self.dice.between(40_000, 90_000),
            1..=6 => self.dice.between(8_000, 25_000),
            _ => self.dice.between(300, 8_000),
        };
        Event::Outages(shapes.into_iter().take(6).map(|shape| (shape, Duration::from_millis(hold_ms()))).collect())
    }

    fn operations(&mut self, count: usize) -> Vec<Step<Operation>> {
        let chosen = OPERATIONS.iter().filter(|(_, feature, _)| self.features.contains(feature));
        let weighted: Vec<_> = chosen.flat_map(|(operation, _, weight)| vec![*operation; *weight]).collect();
        let mut kinds: Vec<Operation> = Vec::new();
        for _ in 0..count {
            let mut next = kinds.last().map_or(Vec::new(), |last| last.follow_ups().to_vec());
            next.retain(|operation| weighted.contains(operation));
            let is_free = next.is_empty() || self.dice.one_in(3);
            kinds.push(*self.dice.pick(if is_free { &weighted } else { &next }));
        }
        kinds.into_iter().map(|kind| self.step(kind)).collect()
    }

    fn step<T>(&mut self, kind: T) -> Step<T> {
        Step::new(kind, &mut self.dice)
    }
}
