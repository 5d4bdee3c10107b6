//! The public modules of versions 0.1.0 and 0.2.0. New items for the other crates go into `internal`.
#![allow(deprecated)]

pub mod audit {
    pub use crate::inspect::audit::{Act, Action, Link, Paths, acts, find_moved, links_above};
}

pub mod backup {
    pub use crate::machine::backup::{
        BackupCommand, Finding, Restore, first_releasable, judge, list, releasable, restore, time_floor,
    };
}

pub mod chunk_keys {
    pub use crate::machine::chunk_keys::{ChunkKeys, rotation_is_due};
}

pub mod classes {
    pub use crate::machine::classes::{BATCH_MAX, ClassCommand};
}

pub mod command {
    pub use crate::machine::command::{Applied, Body, Command, Event, HolderChange, Outcome, Pruned, Reply};
}

pub mod compaction {
    pub use crate::deprecated::compaction_candidates as candidates;
    pub use crate::machine::compactable::{Purpose, SMALL_BYTES};
    pub use crate::plan::compaction::{
        Backlog, Candidate, Conditions, Form, GatherPlan, Index, Source, busy, choose, left, plan, room, source,
        with_reserves,
    };

    pub mod defragment {
        pub use crate::plan::compaction::defragment::{Step, step};
    }
}

pub mod delegation {
    pub use crate::machine::delegation::select;
}

pub mod domain {
    pub use crate::inspect::query::domains::list;
    pub use crate::machine::domain::{DomainCommand, WALK_MAX, check_governable, policy_of};
}

pub mod duty {
    pub use crate::inspect::duty_change::{MAINTENANCE_MAX_MS, plan};
    pub use crate::machine::admin_state::{leaves, name, removed};
    pub use crate::plan::duty::{due, held, leaving, open_on};
}

pub mod extents {
    pub use crate::state::extents::ExtentSet;
}

pub mod fsck {
    pub use crate::inspect::fsck::check;
}

pub mod lifecycle {
    pub use crate::machine::lifecycle::{Batch, Form, Next, REVIEWS_MAX, Reviewed, review, seconds};
}

pub mod locks {
    pub use crate::state::locks::{Change, Held, Holder, conflict, in_the_way, lock, unlock};
}

pub mod past {
    pub use crate::machine::past::{Swept, needless};
}

pub mod placement {
    pub use crate::plan::placement::{Chooser, Comparison, NodeView, Trial, Wanted, check, choose, compare, hashed};
}

pub mod private {
    pub use crate::machine::private::{Touched, has_journal_of_another, held_by_another, in_the_way, reached, shown};
}

pub mod query {
    pub use crate::inspect::query::{
        Asker, answer, check_grants, check_session, file_info, file_info_page, inspect, is_kept, private_in_answer,
        sign_reply, stat_fs,
    };
}

pub mod reconcile {
    pub use crate::plan::reconcile::{Verdict, judge, missing, suspects};
}

pub mod removal {
    pub use crate::machine::removal::{Pass, STEP_MAX, delegations, delegations_above};
}

pub mod repair {
    pub use crate::deprecated::{Census, census, repair_candidates as candidates};
    pub use crate::plan::repair::{
        Changes, ChunkView, ClassJudge, CopyPlan, CutPlan, DropPlan, Examiner, Flight, Hardware, Known, NodeChunks,
        NodeView, Placing, Plan, Policy, Reason, Risk, Summary, Survey, Trouble, Wait, Window, check, forecast,
        held_by_several, plan,
    };

    pub mod balance {
        pub use crate::plan::repair::balance::{Cursor, Found, Share, bytes_to_move, candidates, full_nodes};
    }
}

pub mod risk {
    pub use crate::inspect::risk::{FilesCursor, exposed, files, paths};
}

pub mod rows {
    pub use crate::state::rows::{
        ALL_INODES, AttentionRow, BackupsRow, BalanceRow, CapabilityKeys, Charge, ChunkFileRow, ChunkKeysRow, ChunkRow,
        ChunkState, ClassCountRow, ClassRow, CodingRow, CompactionRow, Config, Content, DatanodeRow, DefaultsRow,
        DelegationRow, DentryRow, DirIndexRow, DomainRow, DueCodingRow, DueRow, DutyRow, ExtentRow, FIRST_COOKIE,
        FencingRow, FileSpan, GovernedRow, HashesRow, HeldLease, HolderRow, IndexedFromRow, IndexedRow, InodeRow,
        JournalRow, KeptRow, Key, KeyRow, LabelsRow, LastPlaceRow, LeaseHolderRow, LeaseRow, LifecycleRow,
        ListedStripeRow, LockRow, LostEndRow, MemberRow, NamenodeIdRow, NamenodeIds, NodeChunkRow, NodeDigestRow,
        OrphanRow, Overdraft, ParentRow, PastIndexRow, PastRow, PendingRow, Pin, RECLAIM_QUEUE, RemovalRow,
        RemovalsRow, RemovedSnapshotRow, RenewalRow, ReplyRow, RetainedRow, ReviewRow, RevokedRow, Row, RuleHistoryRow,
        RulesRow, SafeModeRow, ScopedRow, SessionChunkRow, SessionDelegationRow, SessionInodesRow, SessionLocksRow,
        SessionRow, SettingRow, SnapshotRow, SnapshotsRow, StripeCountsRow, StripeList, StripeMember, StripeRow,
        Totals, TrashRow, UNDECIDED, WalkRow, XattrRow, all_entries, attention, attention_from, backups, balance,
        capability_keys, chunk, chunk_class, chunk_files, chunk_files_from, chunks, chunks_from, class_counts, coding,
        compaction, compactions, config, datanode, datanodes, delegation, delegations, delegations_enabled, dentry,
        domain, domains_from, due_chunks, due_schemes, duties, duty, extents_back, extents_past, extents_touching, get,
        governed, has_entries, has_reply, holders, inode, inodes, journal, journals, kept, kept_of, key_info,
        key_infos, labels, list_dir, list_names, listed_stripes, locked_inodes, locks, lost_end, lost_ends, member,
        min_copies_of, namenode_ids, node_chunks, node_chunks_of_shard, node_digests, node_under_review, orphans,
        parents, pending_chunks, placement_rule, removals, removed_snapshots, renewal, replies_below, retained_from,
        reviews_from, revoked, rules, safe_mode, session, session_chunks, session_delegations, session_inodes,
        session_locks, sessions, setting, snapshot, snapshot_of, snapshots, snapshots_row, stripe, stripe_counts,
        stripes_from, totals, trash, walks_from, written_digest, xattr, xattrs,
    };
}

pub mod rules {
    pub use crate::machine::rules::{NEWEST, PREVIOUS, change_to, hold, set_by, state_is_comparable, tables};
}

pub mod scope {
    pub use crate::machine::scope::{check_inode, of_key, require_supported, unindexed};
}

pub mod spread {
    pub use crate::state::spread::{Crowd, Place};
}

pub mod stripes {
    pub use crate::machine::stripes::{
        SET_CODING_MAX, StripeCommand, as_replicated, has_spare, is_member, is_needed, of_chunk, replicas_to_leave,
        replication, too_small, wanted,
    };
    pub use crate::plan::erasure::{DueCursor, Siblings, exposure, layout, margin, margin_of, readable, stored_share};

    pub mod form {
        pub use crate::machine::stripes::is_tight;
        pub use crate::plan::erasure::form::{Groups, Pick, Piece, better_home, groups, homes, share_machine};
    }

    pub mod mains {
        pub use crate::plan::erasure::mains::{Holders, Neighbours, Site, mains};
    }
}

pub mod top_level {
    pub use crate::inspect::top_level::{Link, SNAPSHOTS, TopLevel, UNKNOWN, links_above, names};
}

pub mod trash {
    pub use crate::plan::trash::{Reached, due, is_room_scarce};
}

pub mod view {
    pub use crate::state::view::{Change, Fault, Mark, MemoryView, Overlay, Table, View};
}
