use dfs_meta::machine::command::Command;
use dfs_meta::state::spread::Place;
use dfs_proto::InodeId;
use dfs_proto::msg::admin::Drain;

use super::*;
use crate::admin_state::{due, held, leaving, open_on};
use crate::testing::{NODES, Rig, Watched};

const NOW: Timestamp = Timestamp { secs: 5000, nanos: 600_000_000 };

fn nodes(rig: &Rig, dead: &[NodeId]) -> Vec<NodeView> {
    let admin_states = rows::admin_states(&rig.state).unwrap();
    let view = |node: &NodeId| NodeView {
        node: *node,
        liveness: if dead.contains(node) { Liveness::Dead } else { Liveness::Live },
        since_ms: 0,
        free_bytes: 1 << 30,
        total_bytes: 1 << 31,
        most_free_bytes: 1 << 30,
        writable: !admin_states.contains_key(node),
        excused: false,
        scanned: true,
        place: Place::default(),
    };
    NODES.iter().map(view).collect()
}

fn asked(rig: &Rig, change: AdminStateChange, dead: &[NodeId]) -> Result<AdminStatePlan, WireError> {
    plan(&rig.state, NODES[0], change, &nodes(rig, dead), &|_, _| false, NOW).unwrap()
}

fn take(rig: &mut Rig, plan: &AdminStatePlan) {
    rig.apply(Command::SetAdminState { node: NODES[0], before: plan.before, after: plan.after }).unwrap();
}

#[test]
fn a_plan_counts_what_hangs_on_the_node() {
    let mut rig = Rig::new();
    rig.write_new(InodeId::ROOT, "a", 100);
    rig.allocate(1);
    let plan = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    assert_eq!((plan.chunks, plan.bytes, plan.open, plan.stuck, plan.lost), (2, 100, 1, 0, 0));
    assert_eq!(plan.after, AdminState::Decommissioning { since: NOW, chunks: 2, bytes: 100 });
    assert_eq!(plan.space_bytes, 3 << 30);
    // With the fourth datanode dead, two are left for three replicas.
    assert_eq!(asked(&rig, AdminStateChange::Decommission, &NODES[3..]).unwrap().stuck, 2);
}

#[test]
fn what_would_be_lost_is_named() {
    let mut rig = Rig::new();
    rig.write_new(InodeId::ROOT, "precious", 100);
    let plan = asked(&rig, AdminStateChange::Remove, &NODES[..3]).unwrap();
    assert_eq!((plan.lost, plan.lost_files), (1, vec!["/precious".to_owned()]));
    assert_eq!(asked(&rig, AdminStateChange::Remove, &NODES[..2]).unwrap().one_copy, 1);
    assert_eq!(asked(&rig, AdminStateChange::Remove, &NODES[..1]).unwrap().lost, 0);
}

#[test]
fn only_a_node_that_is_empty_or_dead_may_be_removed() {
    let mut rig = Rig::new();
    assert_eq!(asked(&rig, AdminStateChange::Remove, &[]).unwrap_err().kind, ErrorKind::InvalidArgument);
    let leave = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    take(&mut rig, &leave);
    let mut bodies = due(&rig.state, NOW).unwrap();
    rig.apply(bodies.remove(0)).unwrap();
    let remove = asked(&rig, AdminStateChange::Remove, &[]).unwrap();
    assert_eq!(remove.after, AdminState::Removed { since: NOW });
    take(&mut rig, &remove);
    assert_eq!(asked(&rig, AdminStateChange::Recommission, &[]).unwrap_err().kind, ErrorKind::NotFound);
}

#[test]
fn asking_twice_does_not_begin_again_and_cancel_brings_back() {
    let mut rig = Rig::new();
    let leave = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    take(&mut rig, &leave);
    let again = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    assert_eq!((again.before, again.after), (leave.after, leave.after));
    let back = asked(&rig, AdminStateChange::Recommission, &[]).unwrap();
    take(&mut rig, &back);
    assert_eq!(rows::admin_state(&rig.state, NODES[0]).unwrap(), AdminState::Serving);
}

#[test]
fn a_maintenance_ends_by_itself_and_not_before_its_time() {
    let mut rig = Rig::new();
    for bad in [0, MAINTENANCE_MAX_MS + 1] {
        assert!(asked(&rig, AdminStateChange::Maintenance { for_ms: bad }, &[]).is_err());
    }
    let pause = asked(&rig, AdminStateChange::Maintenance { for_ms: 1500 }, &[]).unwrap();
    let until = Timestamp { secs: 5002, nanos: 100_000_000 };
    assert_eq!(pause.after, AdminState::Maintenance { until });
    take(&mut rig, &pause);
    assert!(due(&rig.state, NOW).unwrap().is_empty());
    let [Command::SetAdminState { after: AdminState::Serving, .. }] = due(&rig.state, until).unwrap()[..] else {
        panic!("not over");
    };
}

#[test]
fn writers_on_a_leaving_node_are_found_through_their_sessions() {
    let mut rig = Rig::new();
    let chunk = rig.allocate(1)[0];
    assert!(open_on(&rig.state, &leaving(&rows::admin_states(&rig.state).unwrap()), 9).unwrap().is_empty());
    let leave = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    take(&mut rig, &leave);
    let found = open_on(&rig.state, &leaving(&rows::admin_states(&rig.state).unwrap()), 9).unwrap();
    assert_eq!(found.iter().map(|(node, chunk, _)| (*node, *chunk)).collect::<Vec<_>>(), [(NODES[0], chunk)]);
}

#[test]
fn no_session_is_read_for_a_node_that_has_been_emptied() {
    let mut rig = Rig::new();
    let leave = asked(&rig, AdminStateChange::Decommission, &[]).unwrap();
    take(&mut rig, &leave);
    let rows_read = |rig: &Rig| {
        let view = Watched::new(&rig.state);
        open_on(&view, &leaving(&rows::admin_states(&rig.state).unwrap()), 9).unwrap();
        view.rows.get()
    };
    assert!(rows_read(&rig) > 0);
    let done = due(&rig.state, NOW).unwrap().remove(0);
    rig.apply(done).unwrap();
    assert_eq!(rows_read(&rig), 0);
    let remove = asked(&rig, AdminStateChange::Remove, &[]).unwrap();
    take(&mut rig, &remove);
    assert_eq!(rows_read(&rig), 0);
}

#[test]
fn nothing_is_left_on_a_node_only_when_there_is_nothing_now() {
    let mut rig = Rig::new();
    let counted = Drain { chunks: 5, bytes: 50, open: 0 };
    assert_eq!(held(&rig.state, NODES[0], counted).unwrap(), Drain::default());
    rig.write_new(InodeId::ROOT, "a", 100);
    assert_eq!(held(&rig.state, NODES[0], counted).unwrap(), counted);
    assert_eq!(held(&rig.state, NODES[0], Drain::default()).unwrap().chunks, 1);
}

#[test]
fn what_a_node_has_is_told_as_quickly_with_many_chunks_as_with_few() {
    let visited = |chunks| {
        let mut rig = Rig::new();
        for number in 0..chunks {
            rig.write_new(InodeId::ROOT, &format!("f{number}"), 100);
        }
        let view = Watched::new(&rig.state);
        held(&view, NODES[0], Drain::default()).unwrap();
        view.rows.get()
    };
    assert_eq!(visited(100), visited(1));
}

#[test]
fn the_search_for_the_paths_of_lost_files_is_bounded() {
    // These rules have no link index.
    let mut rig = Rig::under_rules(5);
    let names: Vec<_> =
        (0..2 * NAMES_MAX).map(|number| crate::testing::mkdir(InodeId::ROOT, &number.to_string())).collect();
    let bodies = names.into_iter().map(|op| rig.client(op, Vec::new())).collect();
    rig.apply_batch(bodies);
    let file = rig.write_new(InodeId::ROOT, "last", 100);
    let view = Watched::new(&rig.state);
    let plan = plan(&view, NODES[0], AdminStateChange::Remove, &nodes(&rig, &NODES[..3]), &|_, _| false, NOW);
    assert_eq!(plan.unwrap().unwrap().lost_files, [format!("inode {file}")]);
    assert!(view.rows.get() <= NAMES_MAX + 17, "{} rows", view.rows.get());
}

#[test]
fn a_journal_counts_as_lost_if_the_remaining_replicas_may_lack_its_records() {
    let mut rig = Rig::new();
    let inode = rig.write_new(InodeId::ROOT, "log", 100);
    let (chunk, grant) = (rig.allocate(1)[0], rig.grant(inode));
    rig.op(dfs_proto::msg::meta::Op::BeginJournal { inode, grant, chunk: Some(chunk) }).unwrap();
    assert_eq!(asked(&rig, AdminStateChange::Remove, &NODES[..1]).unwrap().lost, 0);
    let plan = asked(&rig, AdminStateChange::Remove, &NODES[..2]).unwrap();
    assert_eq!((plan.lost, plan.lost_files), (1, vec!["/log".to_owned()]));
}
