//! What the other metadata groups copy from group 0. `consistency/groups.md`, sections 18.4 and 18.5.

use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{AdminState, AdminStatePlan};
use dfs_proto::msg::groups::{GroupEntry, SharedItem};
use dfs_proto::msg::keys::Renewal;
use dfs_proto::settings::Setting;
use dfs_proto::{NodeId, Timestamp};

/// Revoked IDs in one item.
const REVOKED_PER_ITEM: usize = 4096;

/// The shared state without the admin states. The list of groups is last, because it lets a new group serve clients.
pub fn shared_items(view: &dyn View, receiver: &GroupEntry) -> Result<Vec<SharedItem>, Fault> {
    let revoked = rows::revoked(view)?;
    let mut items: Vec<_> = revoked.chunks(REVOKED_PER_ITEM).map(|ids| SharedItem::Revoked(ids.to_vec())).collect();
    items.extend(rows::get(view, &rows::confirmation::key())?.map(SharedItem::ConfirmedKeys));
    let settings = Setting::ALL.iter().map(|setting| Ok((*setting, rows::setting(view, *setting)?)));
    items.push(SharedItem::Settings(settings.collect::<Result<_, Fault>>()?));
    items.push(SharedItem::Balance(rows::balance(view)?));
    let keys = rows::key_infos(view, NodeId(0), usize::MAX)?.into_iter();
    items.extend(keys.filter(|key| !key.scope.is_confined()).map(SharedItem::Key));
    // A client that uses only the receiver's group must also get its certificate during a rotation.
    let mut holders = rows::rotation::reissued(view)?;
    holders.extend(receiver.namenodes.iter().map(|contact| contact.node));
    for id in holders.into_iter().filter(|id| revoked.binary_search(id).is_err()) {
        if let Some(row) = rows::rotation::certificate(view, id)? {
            let expires = row.validity.expires.unwrap_or_default();
            items.push(SharedItem::Certificate(Renewal { id, expires, pem: row.pem }));
        }
    }
    items.extend(rows::trash(view)?.map(|row| SharedItem::Trash(row.wanted)));
    items.push(SharedItem::Groups(rows::groups::list(view)?));
    Ok(items)
}

pub fn admin_states(view: &dyn View) -> Result<SharedItem, Fault> {
    let with_address = |(node, admin_state)| Ok((node, rows::datanode(view, node)?.map(|row| row.addr), admin_state));
    Ok(SharedItem::AdminStates(rows::admin_states(view)?.into_iter().map(with_address).collect::<Result<_, Fault>>()?))
}

/// The next admin state of a datanode in a group that follows group 0, where its state is `wanted`. `is_empty` says that
/// the following group has no replica on it.
pub fn next_admin_state(own: AdminState, wanted: AdminState, is_empty: bool, now: Timestamp) -> Option<AdminState> {
    use AdminState::*;
    let wanted = if matches!(wanted, Maintenance { until } if until <= now) { Serving } else { wanted };
    let next = match (own, wanted) {
        (Removed { .. }, _) => own,
        (Serving | Maintenance { .. }, Decommissioned { since }) => Decommissioning { since, chunks: 0, bytes: 0 },
        (Serving | Maintenance { .. } | Decommissioning { .. }, Removed { since }) => {
            Removing { since, chunks: 0, bytes: 0 }
        }
        (Serving | Maintenance { .. }, _) | (Decommissioning { .. }, Removing { .. }) => wanted,
        (_, Serving | Maintenance { .. }) | (Removing { .. }, Decommissioning { .. } | Decommissioned { .. }) => {
            Serving
        }
        (Decommissioning { .. }, _) if is_empty => Decommissioned { since: now },
        (_, Removed { .. }) if is_empty => wanted,
        _ => own,
    };
    (next != own).then_some(next)
}

/// Adds what depends on a datanode in another group.
pub fn add_to_plan(plan: &mut AdminStatePlan, group: &GroupEntry, other: AdminStatePlan) {
    plan.chunks += other.chunks;
    plan.bytes += other.bytes;
    plan.open += other.open;
    plan.stuck += other.stuck;
    plan.lost += other.lost;
    plan.one_copy += other.one_copy;
    plan.lost_files.extend(other.lost_files.into_iter().map(|path| format!("{path} (group {})", group.group())));
}

#[cfg(test)]
mod tests {
    use dfs_meta::machine::admin_state::{check_step, leaves};

    use super::*;

    #[test]
    fn a_group_follows_every_admin_state_in_valid_steps_and_removes_no_datanode_before_group_0() {
        use AdminState::*;
        let (since, chunks, bytes) = (Timestamp::default(), 1, 1);
        let states = [
            Serving,
            Maintenance { until: Timestamp { secs: 9, nanos: 0 } },
            Decommissioning { since, chunks, bytes },
            Decommissioned { since },
            Removing { since, chunks, bytes },
            Removed { since },
        ];
        for (start, wanted) in states[..5].iter().flat_map(|start| states.map(|wanted| (*start, wanted))) {
            for is_empty in [false, true] {
                let next = |own: &AdminState| next_admin_state(*own, wanted, is_empty, since);
                let path: Vec<_> = std::iter::successors(Some(start), next).take(9).collect();
                assert!(path.len() <= 4, "{path:?}");
                path.windows(2).for_each(|step| check_step(NodeId(1), step[0], step[1]).unwrap());
                let end = path[path.len() - 1];
                assert!(end == wanted || (leaves(&end) && leaves(&wanted)), "{path:?}");
                assert_eq!(end == states[5], is_empty && wanted == states[5], "{path:?}");
            }
        }
    }
}
