//! The public Rust items of versions 0.1.0 and 0.2.0. The tests do not compile if one of them is removed or renamed.
#![allow(deprecated, unused_imports)]

mod proto {
    use dfs_proto::{
        Access, Attr, Caller, Capability, CapabilityKey, ChunkId, ClusterId, Epoch, ErrorKind, Extent, FileKind,
        FrameHeader, Grant, InodeId, Name, NodeId, Note, Noted, PeerIdentity, Plane, Refusal, RequestId, Role,
        SessionId, SetAttr, SetTime, SnapshotId, Timestamp, WireError, XattrKinds, XattrMode, XattrName, XattrValue,
        frame_digest,
    };
}

mod proto_attr {
    use dfs_proto::attr::{ATIME_SECS, Attr, Caller, FileKind, SetAttr, SetTime, Timestamp};
}

mod proto_capability {
    use dfs_proto::capability::{Access, Capability, CapabilityKey, Grant, Refusal};
}

mod proto_chunk {
    use dfs_proto::chunk::{Extent, FrameHeader, digest_shard, frame_digest, replica_digest};
}

mod proto_class {
    use dfs_proto::class::Class;
}

mod proto_codec {
    use dfs_proto::codec::{CodecError, decode, decode_large, encode};
}

mod proto_content_hash {
    use dfs_proto::content_hash::{FileHashes, Span, Subtree, are_valid, coarsen, file_hash, spans};
}

mod proto_erasure {
    use dfs_proto::erasure::{BLOCK, Code, CodeError, Combination, Scheme};
}

mod proto_error {
    use dfs_proto::error::{ErrorKind, WireError};
}

mod proto_frame_slice {
    use dfs_proto::frame_slice::FrameSlice;
}

mod proto_identity {
    use dfs_proto::identity::{PeerIdentity, Plane, Role};
}

mod proto_ids {
    use dfs_proto::ids::{ClusterId, NotAClusterId, RequestId};
}

mod proto_limits {
    use dfs_proto::limits::{
        ACL_MAX, ALLOCATE_MAX, BALANCE_POINTS_MAX, CHUNK_FRAMES_MAX, CHUNK_MAX, CLIENTS_MAX, COMMIT_CHUNKS_MAX,
        COMMIT_EXTENTS_MAX, COMMIT_FILES_MAX, COMMIT_SUBTREES_MAX, CONCAT_EXTENTS_MAX, CONCAT_SOURCES_MAX,
        CONTROL_FRAME_MAX, DEFRAGMENT_REGION_BYTES, DELEGATED_MAX, DIGEST_SHARDS, FILE_MAX, FILE_PAGE_CHUNKS,
        FILE_PAGE_EXTENTS, FRAME_MAX, GATHER_PIECES_MAX, GATHER_SOURCES_MAX, GROUPS_MAX, HASH_BLOCK, ITEM_BYTES_MAX,
        ITEM_FRAMES_MAX, LEASE_HOLDER_MAX, LINK_MAX, LOCAL_TICKET_S, LOCATE_EXTENTS_MAX, LOCATE_SEQUENTIAL,
        LOCATIONS_MAX, LOCK_WAIT_MAX_MS, LOCKS_PER_INODE_MAX, LOCKS_PER_SESSION_MAX, NAME_MAX, NAME_PAGE_XATTR_BYTES,
        NAMENODES_MAX, NODE_NAME_MAX, NOTE_RANGES_MAX, NOTED_RANGES_MAX, OPEN_AHEAD_MAX, OPENED_EXTENTS_MAX,
        OPENS_PAGE_MAX, OPENS_PER_SESSION_MAX, ORDERS_MAX, PAST_FORGOTTEN_MAX, PATH_MAX, RAFT_FRAME_MAX,
        RANGE_EXTENTS_MAX, READ_RANGES_MAX, READDIR_PAGE_MAX, READS_MAX, REMOVALS_MAX, REPLICATION_MAX, RESERVE_MAX,
        RESERVE_SHARE, RESOLVE_NAMES_MAX, REVOKED_KEYS_MAX, REVOKED_MAX, SEQUENCE_MAX, SHARD_PAGE_MAX, SNAPSHOTS_MAX,
        STATUS_PAGE_BYTES, STATUS_PAGE_DATANODES, STATUS_WAITS_MAX, SUBTREES_MAX, SUBTREES_TARGET,
        SUMMARY_DIRECTORIES_MAX, SUMMARY_ENTRIES_MAX, TRASH_EMPTIED_MAX, TRASH_KEEP_MAX_S, WRITE_LEASE_MS,
        XATTR_LIST_MAX, XATTR_NAME_MAX, XATTR_OVERHEAD, XATTR_VALUE_MAX, XATTRS_MAX,
    };
}

mod proto_msg_activity {
    use dfs_proto::msg::activity::{
        Activity, CLIENTS_MAX, ClientActivity, DATANODES_MAX, DIRECTORIES_MAX, DatanodeActivity, DatanodeReport,
        DirectoryActivity, Load, READ_REPORT_MAX, ReadReport, VERSION_MAX,
    };
}

mod proto_msg_admin {
    use dfs_proto::msg::admin::{
        AdminReply, AdminRequest, Balance, BalanceStatus, ChunkHealth, ChunkInfo, ClientStatus, CompactionStatus,
        CopyStatus, Counts, DatanodeStatus, Drain, Duty, DutyChange, DutyPlan, FileInfo, FsckReport, Liveness, Member,
        NamenodeDisk, NamenodeStatus, Problem, ProblemKind, RepairStatus, SnapshotInfo, Snapshots, Status, Trash,
    };
}

mod proto_msg_backup {
    use dfs_proto::msg::backup::{
        BACKUP_PAGE_BYTES, BACKUP_TEXT_MAX, BACKUPS_MAX, BackupCursor, BackupInfo, BackupManifest, BackupPage,
        BackupReply, BackupRequest, Backups, SafeMode,
    };
}

mod proto_msg_console {
    use dfs_proto::msg::console::{ConsoleReply, ConsoleRequest};
}

mod proto_msg_data {
    use dfs_proto::msg::data::{
        AppendEvent, ChunkRanges, DataRequest, FRAME_HEADER_LEN, LocalChunk, LocalDoor, LocalHello, LocalOpen,
        LocalUse, Manage, ManageReply, ReadReply, ReplicaState, ReplicaStatus,
    };
}

mod proto_msg_delegation {
    use dfs_proto::msg::delegation::{DelegatedDirectory, DelegatedEntry, Delegation, DelegationRequest, EarlierFiles};
}

mod proto_msg_diagnose {
    use dfs_proto::msg::diagnose::{
        Amount, CHUNKS_MAX, DiagnoseReply, DiagnoseRequest, DiskProbe, ExposedChunk, FAILED_MAX, Forecast, INODES_MAX,
        PATHS_BYTES_MAX, Probe, SocketBuffers,
    };
}

mod proto_msg_gateway {
    use dfs_proto::msg::gateway::{
        Condition, Lease, LeaseChange, NamePage, NamedEntry, NewFile, RangeLocation, ReplicaLocation, Resolved,
        Summary, SummaryPart, Unvisited,
    };
}

mod proto_msg_group {
    use dfs_proto::msg::group::{
        GroupMember, GroupReply, GroupRequest, GroupStatus, MemberRole, NamenodeAddr, StateCheck,
    };
}

mod proto_msg_keys {
    use dfs_proto::msg::keys::{
        CERTIFICATE_MAX, EXPIRY_WARNING_S, Expiring, KEY_NAME_MAX, KEY_PAGE_MAX, KeyInfo, KeyReply, KeyRequest, NOBODY,
        RESTRICTED_IDS, Renewal, Scope, Users, expires_soon, is_restricted,
    };
}

mod proto_msg_meta {
    use dfs_proto::msg::meta::{
        Answer, ChunkCommit, ChunkLocation, DirEntry, DirPage, FileCommit, FileMap, FileRead, LockClaim, LockMode,
        LockOwner, LockRange, LockSpace, MetaReply, MetaRequest, NewNode, Op, OpReply, OpenedFile, Query, RenameMode,
        ReplicaAt, Revocation, RevocationDone, SessionGrant, StatFs, Step, Told,
    };
}

mod proto_msg_node {
    use dfs_proto::msg::node::{
        GatherSource, Heartbeat, HeartbeatReply, NodeReply, NodeRequest, Order, Outcome, Pace, Piece, ReplicaReport,
        ScrubStatus, Skew, VolumeStatus,
    };
}

mod proto_msg_pages {
    use dfs_proto::msg::pages::StatusCursor;
}

mod proto_msg_placement {
    use dfs_proto::msg::placement::{
        ChunkPlacement, ClassState, ClassStatus, EXPLAINED_MAX, PlacementReply, PlacementRequest, VolumeLabel,
    };
}

mod proto_msg_policy {
    use dfs_proto::msg::policy::{
        AGE_MAX_S, ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, ALLOWANCE_MS, Allowance, Coding, FILE_QUOTA_EXCEEDED,
        GOVERNED_MAX, GOVERNED_PAGE_MAX, Governance, Governed, GovernedPage, Policy, PolicyRequest, Quota, Storage,
        Usage,
    };
}

mod proto_msg_stripes {
    use dfs_proto::msg::stripes::{
        MemberAt, STORED_FILES_MAX, STRIPE_CHUNKS_MAX, Share, StripeCounts, StripeInfo, StripeLayout, StripeReply,
        StripeRequest, StripeState, StripeStatus, StripeTicket,
    };
}

mod proto_msg_upgrade {
    use dfs_proto::msg::upgrade::{
        Process, ProcessKind, Program, ProgramCount, UPGRADE_LIST_MAX, UpgradeRequest, UpgradeStatus,
    };
}

mod proto_name {
    use dfs_proto::name::{BadName, Name};
}

mod proto_note {
    use dfs_proto::note::{Note, NoteReader, Noted};
}

mod proto_placement {
    use dfs_proto::placement::Rule;
}

mod proto_release {
    use dfs_proto::release::{NewVariant, PREVIOUS_COMMIT, PREVIOUS_ENUMS, Release, new_variant, previous_variants};
}

mod proto_repair_limit {
    use dfs_proto::repair_limit::RepairLimit;
}

mod proto_settings {
    use dfs_proto::settings::Setting;
}

mod proto_stuck {
    use dfs_proto::stuck::Stuck;
}

mod proto_trash {
    use dfs_proto::trash::{DIRECTORY, Removed};
}

mod proto_version {
    use dfs_proto::version::{CHUNK_FILE_VERSION, IDENTITY_VERSION, PREVIOUS_STATE_VERSION, PROGRAM, STATE_VERSION};
}

mod proto_xattr {
    use dfs_proto::xattr::{
        ACCESS_ACL, BadXattr, CAPABILITY, DEFAULT_ACL, XattrKinds, XattrMode, XattrName, XattrValue, pack_mode,
        unpack_mode,
    };
}

mod rpc {
    use dfs_rpc::{
        BulkIncoming, BulkLine, BulkListener, BulkStreams, Connection, Endpoint, Fabric, Handler, Home, HomeError,
        Host, LocalListener, LocalStream, Moment, Network, OtherThread, Outage, OutageReport, PACKET_MAX, Pool,
        RecvStream, Ring, RpcError, SendStream, Target, Ticket, Tls, TlsFiles, VirtualTime, ask, call, call_large,
        framed, https_config, serve, since_1970, surroundings,
    };
}

mod rpc_address {
    use dfs_rpc::address::{deserialize, deserialize_optional, require_resolved, serialize, text};
}

mod rpc_buffers {
    use dfs_rpc::buffers::{Buffer, PAGE, filled};
}

mod rpc_cold {
    use dfs_rpc::cold::{COLD_MIN, read};
}

mod rpc_config_file {
    use dfs_rpc::config_file::{parse, parse_split, parse_split_except, quote_units, read};
}

mod rpc_pki {
    use dfs_rpc::pki::{
        Authority, DEFAULT_LIFETIME, Described, Issued, LIFETIME_MAX, PkiError, describe, replace_certificate,
    };
}

mod rpc_probe {
    use dfs_rpc::probe::{DISK_DEADLINE, WANTED_BUFFERS, is_port_closed, machine, route_mtu, socket_buffers};
}

mod rpc_quantity {
    use dfs_rpc::quantity::{CAPITAL_M, has_capital_m, parse_duration, parse_size, reads_m_as_months};
}

mod rpc_trace {
    use dfs_rpc::trace::{TraceId, current, field, inherit, scope};
}

mod metrics {
    use dfs_metrics::{
        Counter, Family, Gauge, Histogram, Listen, Listener, Operation, Probe, Router, Sample, Server, Settings,
        counter, default_addr, gauge, histogram, install, on_scrape, routes, set_slow_threshold,
    };
}

mod meta {
    use dfs_meta::{
        Applied, Body, Change, Command, Event, Fault, HolderChange, LocalTree, MemoryView, Missing, Outcome, Queued,
        Reply, Routed, TAKEN_APART_MAX, Table, View, apply, mode_allows_search, shortened,
    };
}

mod meta_audit {
    use dfs_meta::audit::{Act, Action, Link, Paths, acts, find_moved, links_above};
}

mod meta_backup {
    use dfs_meta::backup::{
        BackupCommand, Finding, Restore, first_releasable, judge, list, releasable, restore, time_floor,
    };
}

mod meta_chunk_keys {
    use dfs_meta::chunk_keys::{ChunkKeys, rotation_is_due};
}

mod meta_classes {
    use dfs_meta::classes::{BATCH_MAX, ClassCommand};
}

mod meta_command {
    use dfs_meta::command::{Applied, Body, Command, Event, HolderChange, Outcome, Pruned, Reply};
}

mod meta_compaction {
    use dfs_meta::compaction::{
        Backlog, Candidate, Conditions, Form, GatherPlan, Index, Purpose, SMALL_BYTES, Source, busy, candidates,
        choose, left, plan, room, source, with_reserves,
    };
}

mod meta_compaction_defragment {
    use dfs_meta::compaction::defragment::{Step, step};
}

mod meta_delegation {
    use dfs_meta::delegation::select;
}

mod meta_domain {
    use dfs_meta::domain::{DomainCommand, WALK_MAX, check_governable, list, policy_of};
}

mod meta_duty {
    use dfs_meta::duty::{MAINTENANCE_MAX_MS, due, held, leaves, leaving, name, open_on, plan, removed};
}

mod meta_extents {
    use dfs_meta::extents::ExtentSet;
}

mod meta_fsck {
    use dfs_meta::fsck::check;
}

mod meta_lifecycle {
    use dfs_meta::lifecycle::{Batch, Form, Next, REVIEWS_MAX, Reviewed, review, seconds};
}

mod meta_locks {
    use dfs_meta::locks::{Change, Held, Holder, conflict, in_the_way, lock, unlock};
}

mod meta_past {
    use dfs_meta::past::{Swept, needless};
}

mod meta_placement {
    use dfs_meta::placement::{Chooser, Comparison, NodeView, Trial, Wanted, check, choose, compare, hashed};
}

mod meta_private {
    use dfs_meta::private::{Touched, has_journal_of_another, held_by_another, in_the_way, reached, shown};
}

mod meta_query {
    use dfs_meta::query::{
        Asker, answer, check_grants, check_session, file_info, file_info_page, inspect, is_kept, private_in_answer,
        sign_reply, stat_fs,
    };
}

mod meta_reconcile {
    use dfs_meta::reconcile::{Verdict, judge, missing, suspects};
}

mod meta_removal {
    use dfs_meta::removal::{Pass, STEP_MAX, delegations, delegations_above};
}

mod meta_repair {
    use dfs_meta::repair::{
        Census, Changes, ChunkView, ClassJudge, CopyPlan, CutPlan, DropPlan, Examiner, Flight, Hardware, Known,
        NodeChunks, NodeView, Placing, Plan, Policy, Reason, Risk, Summary, Survey, Trouble, Wait, Window, candidates,
        census, check, forecast, held_by_several, plan,
    };
}

mod meta_repair_balance {
    use dfs_meta::repair::balance::{Cursor, Found, Share, bytes_to_move, candidates, full_nodes};
}

mod meta_risk {
    use dfs_meta::risk::{FilesCursor, exposed, files, paths};
}

mod meta_rows {
    use dfs_meta::rows::{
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

mod meta_rules {
    use dfs_meta::rules::{NEWEST, PREVIOUS, change_to, hold, set_by, state_is_comparable, tables};
}

mod meta_scope {
    use dfs_meta::scope::{check_inode, of_key, require_supported, unindexed};
}

mod meta_spread {
    use dfs_meta::spread::{Crowd, Place};
}

mod meta_stripes {
    use dfs_meta::stripes::{
        DueCursor, SET_CODING_MAX, Siblings, StripeCommand, as_replicated, exposure, has_spare, is_member, is_needed,
        layout, margin, margin_of, of_chunk, readable, replicas_to_leave, replication, stored_share, too_small, wanted,
    };
}

mod meta_stripes_form {
    use dfs_meta::stripes::form::{Groups, Pick, Piece, better_home, groups, homes, is_tight, share_machine};
}

mod meta_stripes_mains {
    use dfs_meta::stripes::mains::{Holders, Neighbours, Site, mains};
}

mod meta_top_level {
    use dfs_meta::top_level::{Link, SNAPSHOTS, TopLevel, UNKNOWN, links_above, names};
}

mod meta_trash {
    use dfs_meta::trash::{Reached, due, is_room_scarce};
}

mod meta_view {
    use dfs_meta::view::{Change, Fault, Mark, MemoryView, Overlay, Table, View};
}

mod console {
    use dfs_console::{
        Console, Content, Count, Datanode, Found, HealthInput, HealthRules, Lead, Namenode, Observation, Reason, Site,
        Source, Tally, Transfer,
    };
}

mod namenode {
    use dfs_namenode::{Config, Left, Peer, StoreSettings, Timers, look, recover, run, run_monitored, uses_https};
}

mod namenode_backup {
    use dfs_namenode::backup::{BackupError, Writer, restore, verify};
}

mod datanode {
    use dfs_datanode::{
        Config, FileReport, NamenodeAddr, VerifyError, VolumeClasses, directories, prepare, run, run_monitored,
        verify_file,
    };
}

mod client {
    use dfs_client::{
        Attr, BadName, BadXattr, Bytes, Caller, Chance, ChunkId, ClusterConfig, ClusterId, Condition, Dfs, DirEntry,
        DirPage, Error, ErrorKind, Extent, Fabric, Fallocate, File, FileKind, FileStream, Host, InodeId, Lease, Leased,
        LeasedFile, LockClaim, LockMode, LockOwner, LockRange, LockSpace, Made, MakeOptions, Mark, MountDir, Name,
        NamePage, NamedEntry, Network, NewFile, NewNode, NodeAddr, NodeId, OpenMode, Options, RangeLocation,
        RemoveOptions, RenameMode, ReplicaLocation, Resolved, Result, RpcError, SessionId, SetAttr, SetTime, Space,
        StatFs, Summary, TakeBack, Timestamp, TlsFiles, Walk, WalkEntry, WireError, XattrKinds, XattrMode, XattrName,
        XattrValue, errno, proto,
    };
}

mod fuse {
    use dfs_fuse::{Identity, MountOptions, Squash, fusermount, mountinfo, run};
}

mod fuse_origin {
    use dfs_fuse::origin::{NAME, publish};
}

mod s3 {
    use dfs_s3::{Config, Server, Tls};
}

mod s3_keys {
    use dfs_s3::keys::{AccessKey, add, get, list, remove};
}

mod hdfs {
    use dfs_hdfs::{Config, DATA_PORT, Endpoint, Gateway, IpNet, parse_network};
}

mod proto_msg_data_append_item {
    use dfs_proto::msg::data::append_item::{FRAMES, RING, SYNC, announce, split};
}
