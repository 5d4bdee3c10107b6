//! Items for the other crates of dfs. They are outside the compatibility promise, and can change in any release.

pub use crate::inspect::query::domains::with_paths;
pub use crate::inspect::query::fullest::fullest_quotas;
pub use crate::inspect::query::keys::walk;
pub use crate::inspect::query::{needs_grace, reserved_by};
pub use crate::inspect::tree_size::TreeSize;
pub use crate::local::follow_leader;
pub use crate::machine::added::AddedCommand;
pub use crate::machine::backup::credentials::{BLOCK_TOKEN_KEY, DISABLED_S3_KEY_PREFIX, S3_KEY_PREFIX};
pub use crate::machine::domain::redirect::QuotaRedirect;
pub use crate::machine::effects::{Effects, changed_parents, locked_file};
pub use crate::machine::grants::ended_rights;
pub use crate::machine::hadoop::for_hadoop;
pub use crate::machine::history::mounts::is_mount;
pub use crate::machine::ops::journal::leased_journal;
pub use crate::machine::reserved::NO_TRASH_XATTR;
pub use crate::machine::scope::claims::allowed_claim;
pub use crate::machine::scope::departed::departed_delegations;
pub use crate::machine::scope::screen::is_secret_xattr;
pub use crate::machine::scope::screen::{require_unreserved, screen};
pub use crate::state::acl::Who;
pub use crate::state::acl::access::{AccessAcl, PosixAcl};
pub use crate::state::acl::guest::S3_GUEST_ID;
pub use crate::state::rows::forming::forming;
pub use crate::state::rows::grown;
pub use crate::state::rows::heirs::heir;
pub use crate::state::rows::links::LinkRow;
pub use crate::state::rows::rates::rate_limits;
pub use crate::state::rows::truncations::{TruncationRow, truncations};

/// Full backups: their chunks, their runs and their restore.
pub mod full_backup {
    pub use crate::inspect::query::full_backup::{answer_offline, locate_chunk};
    pub use crate::machine::backup::confirmation::{CONFIRMATION_RULES, disable_keys};
    pub use crate::machine::backup::full::{Census, Homes, Stage, Stored, runs};
    pub use crate::state::rows::confirmation::confirmed_keys;
}

/// The restore counter.
pub mod restore_counter {
    pub use crate::machine::backup::counter::{advance, full_restore, lacking, predates, without_backups};
    pub use crate::machine::backup::traces::Traces;
}

/// The check of the whole state, in steps.
pub mod fsck {
    pub use crate::inspect::fsck::{STEPS, check_step, merge};
}

/// Confined keys in several metadata groups.
pub mod access {
    pub use crate::machine::scope::copies::AccessCommand;
    pub use crate::machine::scope::dependence::{Access, needs_ancestors};
    pub use crate::machine::scope::mapped_caller;
    pub use crate::plan::access::{AccessChanges, AccessReport, groups_in_scope, has_restricted_keys};
    pub use crate::state::rows::key_groups;
}

/// The secrets that only namenodes know.
pub mod secrets {
    pub use crate::machine::secrets::{due_separation, key_for, nodes_among};
}

/// Metadata groups.
pub mod groups {
    pub use crate::machine::admin_state::leaves;
    pub use crate::machine::groups::removal::may_remove;
    pub use crate::machine::groups::{GroupsCommand, formed_again, group_of, has_leases, may_revoke};
    pub use crate::plan::groups::{add_to_plan, admin_states, next_admin_state, shared_items};
    pub use crate::plan::reconcile::judge_own;
    pub use crate::state::rows::groups::{list, removed};
}

/// Junctions, and the snapshots that span them.
pub mod junctions {
    pub use crate::inspect::junctions::{containing, delegations, list, targets};
    pub use crate::machine::junctions::below;
    pub use crate::machine::junctions::spans::{Span, free_number};
    pub use crate::machine::junctions::stubs::{Action, JunctionChange, id_for};
    pub use crate::machine::junctions::targets::Prepare;
    pub use crate::machine::scope::of_key as scope_of;
    pub use crate::state::rows::junctions::SpanRow;
}

/// The two-phase commit between metadata groups.
pub mod transactions {
    pub use crate::machine::transactions::outcomes::{Inquiry, Outcomes};
    pub use crate::machine::transactions::{Decision, TransactionCommand, is_client_change, next_id};
    pub use crate::state::rows::junctions::{TransactionId, span, transactions as state};
}

/// Moves of trees into junctions.
pub mod migration {
    pub use crate::machine::migration::{MigrationCommand, admission, copies, survey, switched_directories, writers};
    pub use crate::state::rows::migration::{Phase, copy_of, migrations, was_moved};
}

/// What snapshots, the trash and moves add to quotas.
pub mod quotas {
    pub use crate::inspect::moves::MoveCount;
    pub use crate::machine::domain::retained::snapshot_bytes;
    pub use crate::machine::domain::settings::{RestoreSettings, SettingsPlan};
    pub use crate::machine::domain::snapshots::retains_overwrites;
    pub use crate::machine::history::keys::{OrphanedKeys, RestoreKeys};
    pub use crate::plan::trash::owners::{beyond_owner_limits, trash_position};
    pub use crate::plan::trash::quotas::{BeyondQuota, beyond_quota};
    pub use crate::state::rows::retained::next_recount;
}

/// Quotas of users and groups.
pub mod owners {
    pub use crate::inspect::query::owners::{Selection, allowance, largest, path_of, report};
    pub use crate::machine::domain::owner_limits::overlapping;
}

/// How a mirror marks the files that it is writing.
pub mod mirror {
    pub use crate::machine::reserved::{MIRROR_CLAIMED, MIRROR_HOLDER, MIRROR_UNFINISHED, is_marked_by_mirror};
}

/// The reserved names that the leader protects.
pub mod reserved {
    pub use crate::machine::reserved::{
        HDFS_NAMES, HDFS_SNAPSHOTTABLE, HDFS_SNAPSHOTTABLE_MARK, HDFS_TOKENS, MIRROR_BYTE, MIRROR_KEPT, MIRROR_PREFIX,
        RESTORE_BYTE, S3_ACL, S3_ARRIVAL, S3_EXPIRED, S3_HISTORY, S3_RECORD, S3_RELEASED, S3_TIME, S3_UPDATE_FIELD,
        S3_UPLOADS, S3_VERSION, S3_VERSIONING, split_version,
    };
    pub use crate::machine::scope::screen::{is_bucket_xattr, is_secret_xattr};
}

/// The mounts that have lost changes, or may have.
pub mod losses {
    pub use crate::machine::losses::{LossCommand, LossList, MountSession, row_of_mount};
    pub use crate::state::rows::losses::losses;
}

/// The journals of sessions.
pub mod session_journals {
    pub use crate::machine::ops::sequence::TRUNCATED_BYTES_MAX;
    pub use crate::machine::ops::session_journal::{Record, ReplaySession};
    pub use crate::state::rows::session_journals::{open_journal, session_journals};
}

/// The files with unreadable data.
pub mod lost {
    pub use crate::inspect::lost::{Candidates, File, Report, find};
}

/// Rotation of the certificate authority.
pub mod rotation {
    pub use crate::machine::ops::rotation::RotationCommand;
    pub use crate::state::rows::rotation::{CertificateRow, RootsRow, certificate, report, reports, roots};
}

/// Which chunks must exist, and the decisions of the workers that follow from it.
pub mod retention {
    pub use crate::machine::stripes::may_resume;
    pub use crate::plan::retention::{dissolving, loss, purging, space};
}

/// Locks and holds on snapshots and files.
pub mod protection {
    pub use crate::inspect::history::protection::answer;
    pub use crate::machine::history::protection::files::{delegations, may_have_writers};
    pub use crate::machine::history::protection::{ENDED_MAX, Protect, TICK_MAX_MS};
    pub use crate::state::rows::protection::lock_clock;
}

/// Directory snapshots, schedules, the link index and the change feed.
pub mod history {
    pub use crate::inspect::history::answer;
    pub use crate::inspect::history::blame::blame;
    pub use crate::inspect::history::damage::{snapshot_paths, unreadable};
    pub use crate::inspect::history::lists::{of_mirrors, overview};
    pub use crate::machine::feed::needs_trim;
    pub use crate::machine::history::mounts::{Buffering, buffering};
    pub use crate::machine::history::schedules::{due, expiring, spanning};
    pub use crate::machine::history::{Flush, HistoryCommand};
    pub use crate::machine::links::complete_from;
    pub use crate::machine::ops::snapshot::of_whole_tree;
    pub use crate::machine::past::coverage::{reused_tag, tags_to_reuse};
    pub use crate::machine::past::sweep::Uncovered;
}
