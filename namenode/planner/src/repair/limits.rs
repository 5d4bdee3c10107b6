//! Derives the planner's limits from the cluster settings and the hardware.

use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::repair_limit::RepairLimit;
use dfs_proto::settings::Setting;

use super::Policy;
use super::balance::Share;

/// Drops per pass and core of the leader.
const DROPS_PER_CORE: u64 = 512;
/// Chunks with one replica left may use this many times the ordinary limit.
const URGENT_FACTOR: u32 = 4;

/// What the automatic limits follow.
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// The median number of working volumes of a datanode.
    pub volumes: usize,
    pub leader_cores: usize,
}

impl Policy {
    pub fn read(view: &dyn View, hardware: Hardware) -> Result<Policy, Fault> {
        let limit = |limit: RepairLimit, auto: u64| {
            let value = rows::setting(view, Setting::Repair(limit))?;
            Ok::<_, Fault>(if value == 0 { auto.min(limit.max()) } else { value } as u32)
        };
        let least = Policy::default();
        // A datanode runs one copy fewer. The last waits in its queue, so that its disks stay busy until the next plan.
        let copies = limit(RepairLimit::Copies, (hardware.volumes as u64).max(least.copies_per_node.into()) + 1)?;
        let balance = rows::balance(view)?;
        Ok(Policy {
            copies_per_node: copies,
            urgent_copies_per_node: URGENT_FACTOR * copies,
            moves_per_node: limit(RepairLimit::Moves, (copies / 4).max(least.moves_per_node).into())?,
            uneven_above: balance.on.then(|| Share::from_points(balance.points)),
            drops_per_pass: limit(RepairLimit::Drops, DROPS_PER_CORE * hardware.leader_cores as u64)?,
            leaving_grace_ms: 1000 * u64::from(limit(RepairLimit::GraceSeconds, least.leaving_grace_ms / 1000)?),
            min_copies: rows::config(view)?.map_or(1, |config| config.min_copies),
            rule: rows::placement_rule(view)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::machine::command::Command;

    use super::*;
    use crate::testing::Rig;

    #[test]
    fn the_limits_follow_the_hardware_unless_they_are_set() {
        let mut rig = Rig::new();
        let limits = |rig: &Rig, volumes, leader_cores| {
            let policy = Policy::read(&rig.state, Hardware { volumes, leader_cores }).unwrap();
            let copies = (policy.copies_per_node, policy.urgent_copies_per_node, policy.moves_per_node);
            (copies, policy.drops_per_pass, policy.leaving_grace_ms)
        };
        assert_eq!(limits(&rig, 1, 2), ((3, 12, 1), 1024, 300_000));
        assert_eq!(limits(&rig, 60, 64), ((16, 64, 4), 4096, 300_000));
        for (limit, value) in [(RepairLimit::Copies, 1), (RepairLimit::Drops, 10), (RepairLimit::GraceSeconds, 900)] {
            rig.apply(Command::SetSetting { setting: Setting::Repair(limit), value }).unwrap();
        }
        assert_eq!(limits(&rig, 60, 64), ((1, 4, 1), 10, 900_000));
        assert!(rig.apply(Command::SetSetting { setting: Setting::Repair(RepairLimit::Copies), value: 17 }).is_err());
    }
}
