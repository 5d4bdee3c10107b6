//! The model test: a seed mixes features and faults, and the cluster must agree with a model in memory.
//! `docs/testing.md` says what a seed fixes, and how a feature joins.
//!
//! * `plan`: the features and steps of a seed.
//! * `state`: the model.
//! * `user`, `gateway`, `buckets`, `admin`: operations, which change the cluster and the model alike.
//! * `events`, `volumes`, `disasters`: faults, and the operator's responses.
//! * `history`: a directory snapshot, a restore, diffs and the change feed.
//! * `clocks`: jumps of the wall clocks, a schedule, and `undo`.
//! * `locks`: locked and held snapshots, files and S3 versions, and a selective undo.
//! * `undo`: selective undos of work beside and above the tree, across a junction, and through an S3 grant.
//! * `full_backup`: backups with data, and the loss of every node.
//! * `rotation`: one step of a rotation of the certificate authority in each round.
//! * `groups`: a junction to a second metadata group, which exists during the events.
//! * `mirror`: a mirror to a second cluster.
//! * `csi`, `hadoop`, `hand_over`: the CSI controller's volumes, retried HDFS calls, and a client that replaces another.
//! * `rates`: a user with a rate limit.
//! * `compression`: compressed replicas.
//! * `crash`: a client that dies with a journal and a lock.
//! * `owners`: quotas of users and groups.
//! * `tenant`: a mount with a subtree key.
//! * `safeguards`: replacements through the copy module, and the settings that protect data and history.
//! * `traffic`: concurrent clients that run during outages and check their own histories.
//! * `layout`, `checks`: where the data is, and what must hold after each round.
//! * `coverage`, `runner`: the counts of features, and one process for each seed.

mod admin;
mod buckets;
mod checks;
mod clocks;
mod compression;
mod coverage;
mod crash;
mod csi;
mod disasters;
mod events;
mod eviction;
mod full_backup;
mod gateway;
mod groups;
mod hadoop;
mod hand_over;
mod history;
mod layout;
mod locks;
mod mirror;
mod owners;
mod plan;
mod rates;
mod rotation;
mod runner;
mod safeguards;
mod state;
mod tenant;
mod traffic;
mod undo;
mod user;
mod volumes;

use anyhow::{Context, Result};
use dfs_client::admin::Setting;
use dfs_client::{Caller, Name, NodeId};
use dfs_cluster::Dice;
use dfs_proto::placement::Rule;
use tracing::info;

use crate::bed::{Bed, Hardware};
use crate::history::replica::Follower;
use plan::{Feature, Plan, Round};
use user::User;

const ROOT: Caller = Caller::ROOT;

/// The cluster, the model, and what the current round has left to undo.
struct World {
    bed: Bed,
    user: User,
    offsite: full_backup::Offsite,
    features: Vec<Feature>,
    decommissioning: Option<NodeId>,
    /// The position of the datanode that the balancer is relieving.
    crowded: Option<usize>,
    detached: Option<volumes::Detached>,
    needs_scrub: bool,
    follower: Option<Follower>,
    junction: Option<groups::Junction>,
    second_site: Option<mirror::SecondSite>,
    /// The term, and the compactions and moves of its leader, at the last check.
    counted: (u64, u64, u64),
}

/// Returns the features that each round has exercised.
async fn run(seed: u64, without: Vec<Feature>) -> Result<Vec<Vec<Feature>>> {
    let Plan { features, rounds } = Plan::of(seed, &without);
    info!("features: {features:?}");
    let mut world = World::start(seed, features).await.context("start the cluster")?;
    let mut exercised = Vec::new();
    for (number, round) in (1..).zip(&rounds) {
        info!("round {number}");
        world.play(round).await.with_context(|| format!("round {number}"))?;
        exercised.push(std::mem::take(&mut world.user.exercised));
    }
    if let Some(site) = world.second_site.take() {
        site.bed.stop().await?;
    }
    info!("deleting everything");
    world.user.delete_everything().await.context("delete everything")?;
    checks::nothing_is_left(&world.bed).await?;
    Box::pin(world.remove_group()).await.context("remove group 1")?;
    world.user.disconnect().await?;
    world.bed.stop().await?;
    info!("passed");
    Ok(exercised)
}

impl World {
    async fn start(seed: u64, features: Vec<Feature>) -> Result<World> {
        let mut hardware = Hardware { datanodes: 6, disks: |_| &["hdd"], raft_slowdown: 3 };
        if features.contains(&Feature::Classes) {
            // The first datanode has to send chunks to the others, which can move them between their own disks.
            hardware.disks = |number| if number == 1 { &["hdd"] } else { &["hdd", "ssd"] };
        }
        let mut bed = Bed::start_on(hardware, seed).await?;
        if features.contains(&Feature::Groups) {
            Box::pin(bed.add_group(1)).await?;
        }
        let rule = *Dice::apart(seed, "placement").pick(&Rule::ALL);
        info!("placement: {rule}");
        bed.observer.admin().set_setting(Setting::Placement, rule as u64).await?;
        if features.contains(&Feature::RateLimits) {
            rates::set_limit(&bed.observer).await?;
        }
        if features.contains(&Feature::Compression) {
            bed.observer.admin().set_setting(Setting::CompressAfter, 1).await?;
        }
        let user = User::start(&bed, features.contains(&Feature::Trash)).await?;
        let mut world = World {
            bed,
            user,
            offsite: full_backup::Offsite::new().await?,
            features,
            decommissioning: None,
            crowded: None,
            detached: None,
            needs_scrub: false,
            follower: None,
            junction: None,
            second_site: None,
            counted: (0, 0, 0),
        };
        world.label_disks().await?;
        if world.features.contains(&Feature::Erasure) {
            // Stripes then exist from the first round on.
            let mut dice = Dice::apart(seed, "schemes");
            for directory in 1..state::DIRECTORIES {
                world.user.encode(directory, &mut dice).await?;
            }
        }
        world.follow_changes().await?;
        if world.features.contains(&Feature::Mirrors) {
            world.second_site = Some(mirror::SecondSite::start(seed).await?);
        }
        Ok(world)
    }

    async fn play(&mut self, round: &Round) -> Result<()> {
        if let Some(dice) = &round.settings {
            Box::pin(self.change_settings(&mut dice.clone())).await.context("check `settings`")?;
        }
        self.user.perform_all(&round.operations).await?;
        if self.features.contains(&Feature::History) {
            Box::pin(self.user.damage_and_restore()).await.context("restore a directory")?;
            Box::pin(self.undo_by_author()).await.context("check `undo`")?;
        }
        let protected = match self.features.contains(&Feature::Locks) {
            true => Some(Box::pin(self.lock_and_damage()).await.context("check `locks`")?),
            false => None,
        };
        if let Some(jump) = round.jump {
            Box::pin(self.jump_clocks(jump)).await.context("check `clocks`")?;
        }
        if let Some(protected) = protected {
            Box::pin(self.recover_locked(protected)).await.context("check `locks`")?;
        }
        Box::pin(self.rotate()).await.context("rotate the authority")?;
        Box::pin(self.add_junction()).await.context("add a junction")?;
        Box::pin(self.begin_full_backup()).await?;
        for (event, operations) in &round.events {
            self.user.set_up(&event.setup).await?;
            info!("{:?}", event.kind);
            self.inject(event, operations).await.with_context(|| format!("{:?}", event.kind))?;
            Box::pin(self.change_junction()).await.context("check `groups`")?;
        }
        Box::pin(self.finish_full_backup()).await?;
        if self.features.contains(&Feature::HandOvers) {
            Box::pin(self.hand_client_over()).await.context("check `hand-over`")?;
            Box::pin(self.crash_client()).await.context("check `crash`")?;
        }
        if self.features.contains(&Feature::Evictions) {
            Box::pin(self.evict_client()).await.context("check `eviction`")?;
        }
        if self.features.contains(&Feature::Duplicates) {
            Box::pin(self.bed.expect_refused_copy()).await.context("check `duplicates`")?;
            self.user.exercised.push(Feature::Duplicates);
        }
        if self.features.contains(&Feature::RestrictedKeys) {
            Box::pin(self.serve_tenant()).await.context("check `scope`")?;
        }
        if let Some(dice) = &round.owners {
            Box::pin(self.share_directory(&mut dice.clone())).await.context("check `owners`")?;
        }
        self.finish_events().await?;
        Box::pin(self.mirror_junction()).await.context("check `mirror` with the junction")?;
        Box::pin(self.check_junction()).await.context("check `groups`")?;
        self.check().await?;
        for disaster in &round.disasters {
            if !disaster.setup.is_empty() {
                self.user.set_up(&disaster.setup).await?;
                self.await_rest().await.with_context(|| format!("before {:?}", disaster.kind))?;
            }
            if !self.can_strike(disaster.kind) {
                continue;
            }
            info!("{:?}", disaster.kind);
            self.survive(disaster).await.with_context(|| format!("{:?}", disaster.kind))?;
            self.check().await.with_context(|| format!("after {:?}", disaster.kind))?;
        }
        Ok(())
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}
