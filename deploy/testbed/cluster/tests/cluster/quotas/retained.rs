//! Snapshots, the trash and moves neither escape a quota nor widen access. The cases are in `retained.sh`.

use crate::bed::{Bed, cases};
use crate::manual::shell;

macro_rules! scripted {
    ($($case:ident),* $(,)?) => {{
        $(fn $case(bed: &Bed) {
            run(bed, stringify!($case));
        })*
        cases![$($case),*]
    }};
}

#[test]
fn retained_data_stays_within_quotas_and_permissions() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    bed.run_all(scripted![
        snapshots_count,
        a_large_directory_is_counted_first,
        a_restore_returns_settings,
        the_trash_is_limited,
        the_trash_is_limited_for_each_user,
        the_trash_opens_no_closed_directory,
        a_new_key_has_no_history,
        users_and_groups_have_limits,
    ]);
    bed.cluster.run(["fsck"]).unwrap();
}

fn run(bed: &Bed, case: &str) {
    let (config, mount) = (bed.cluster.config(), bed.mount());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/quotas/retained.sh");
    shell(bed, bed.dir.path(), &format!("export DFS_CLUSTER={config:?} mnt={mount:?}; source {script:?}; {case}"));
}
