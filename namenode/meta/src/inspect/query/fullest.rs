//! Finds the directories that are nearest to their quotas, for monitoring.

use dfs_proto::InodeId;
use dfs_proto::msg::policy::QuotaDomain;

use crate::machine::domain::describe;
use crate::state::rows;
use crate::state::view::{Fault, View};

/// The larger of the shares that the tree uses of its two limits. A limit of 0 closes a directory on purpose, and does
/// not count.
fn fullness(QuotaDomain { quota, usage, .. }: &QuotaDomain) -> f64 {
    let share = |used: u64, limit: Option<u64>| {
        limit.filter(|limit| *limit > 0).map_or(0.0, |limit| used as f64 / limit as f64)
    };
    share(usage.bytes, quota.bytes).max(share(usage.files, quota.files))
}

/// The number of directories with a quota, and the `limit` fullest of them, fullest first.
pub fn fullest_quotas(view: &dyn View, limit: usize) -> Result<(u64, Vec<QuotaDomain>), Fault> {
    let (mut total, mut found) = (0, Vec::new());
    rows::domains_from(view, InodeId(0), &mut |directory, row| {
        if row.quota.is_set() {
            total += 1;
            let one = describe(view, directory, row)?;
            let place = found.partition_point(|other| fullness(other) >= fullness(&one));
            found.insert(place, one);
            found.truncate(limit);
        }
        Ok(true)
    })?;
    Ok((total, found))
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::policy::Quota;

    use super::*;
    use crate::machine::command::Command;
    use crate::machine::domain::DomainCommand;
    use crate::testing::Rig;

    #[test]
    fn only_the_fullest_quotas_are_listed_but_all_are_counted() {
        let mut rig = Rig::new();
        rig.apply(Command::Domain(DomainCommand::Enable)).unwrap();
        let directories = [8, 2, 0, 4, 1].map(|files| {
            let directory = rig.mkdir(InodeId::ROOT, &format!("limit {files}")).inode;
            let quota = Quota { bytes: Some(100), files: Some(files) };
            rig.apply(Command::Domain(DomainCommand::SetQuota { directory, quota })).unwrap();
            directory
        });
        let (total, found) = fullest_quotas(&rig.state, 3).unwrap();
        let found: Vec<_> = found.iter().map(|one| one.directory).collect();
        assert_eq!((total, found), (5, [4, 1, 3].map(|at| directories[at]).to_vec()));
    }
}
