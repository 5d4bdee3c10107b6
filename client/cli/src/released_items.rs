//! The public Rust items of the first release, a712bdc. The tests do not compile if one of them is removed or renamed.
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

mod proto_codec {
    use dfs_proto::codec::{CodecError, decode, decode_large, encode};
}

mod proto_error {
    use dfs_proto::error::{ErrorKind, WireError};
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
        COMMIT_EXTENTS_MAX, COMMIT_FILES_MAX, CONTROL_FRAME_MAX, DIGEST_SHARDS, FILE_MAX, FRAME_MAX, GATHER_PIECES_MAX,
        GATHER_SOURCES_MAX, GROUPS_MAX, ITEM_BYTES_MAX, ITEM_FRAMES_MAX, LINK_MAX, LOCAL_TICKET_S, LOCATE_EXTENTS_MAX,
        LOCK_WAIT_MAX_MS, LOCKS_PER_INODE_MAX, LOCKS_PER_SESSION_MAX, NAME_MAX, NAMENODES_MAX, NODE_NAME_MAX,
        NOTE_RANGES_MAX, NOTED_RANGES_MAX, OPEN_AHEAD_MAX, OPENED_EXTENTS_MAX, OPENS_PAGE_MAX, OPENS_PER_SESSION_MAX,
        ORDERS_MAX, PAST_FORGOTTEN_MAX, PATH_MAX, RAFT_FRAME_MAX, RANGE_EXTENTS_MAX, READDIR_PAGE_MAX, READS_MAX,
        REPLICATION_MAX, RESERVE_MAX, RESERVE_SHARE, REVOKED_KEYS_MAX, REVOKED_MAX, SEQUENCE_MAX, SHARD_PAGE_MAX,
        SNAPSHOTS_MAX, TRASH_EMPTIED_MAX, TRASH_KEEP_MAX_S, XATTR_LIST_MAX, XATTR_NAME_MAX, XATTR_OVERHEAD,
        XATTR_VALUE_MAX, XATTRS_MAX,
    };
}

mod proto_msg_admin {
    use dfs_proto::msg::admin::{
        AdminReply, AdminRequest, Balance, BalanceStatus, ChunkHealth, ChunkInfo, ClientStatus, CompactionStatus,
        CopyStatus, Counts, DatanodeStatus, Drain, Duty, DutyChange, DutyPlan, FileInfo, FsckReport, Liveness, Member,
        NamenodeDisk, NamenodeStatus, Problem, ProblemKind, RepairStatus, SnapshotInfo, Snapshots, Status, Trash,
    };
}

mod proto_msg_data {
    use dfs_proto::msg::data::{
        AppendEvent, DataRequest, FRAME_HEADER_LEN, LocalChunk, LocalDoor, LocalHello, LocalOpen, LocalUse, Manage,
        ManageReply, ReadReply, ReplicaState, ReplicaStatus,
    };
}

mod proto_msg_data_append_item {
    use dfs_proto::msg::data::append_item::{FRAMES, RING, SYNC, announce, split};
}

mod proto_msg_group {
    use dfs_proto::msg::group::{
        GroupMember, GroupReply, GroupRequest, GroupStatus, MemberRole, NamenodeAddr, StateCheck,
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

mod proto_name {
    use dfs_proto::name::{BadName, Name};
}

mod proto_note {
    use dfs_proto::note::{Note, NoteReader, Noted};
}

mod proto_trash {
    use dfs_proto::trash::{DIRECTORY, Removed};
}

mod proto_version {
    use dfs_proto::version::{CHUNK_FILE_VERSION, IDENTITY_VERSION, STATE_VERSION};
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
        Host, LocalListener, LocalStream, Moment, Network, OtherThread, PACKET_MAX, Pool, RecvStream, Ring, RpcError,
        SendStream, Target, Ticket, Tls, TlsFiles, VirtualTime, ask, call, call_large, framed, serve, since_1970,
        surroundings,
    };
}

mod rpc_buffers {
    use dfs_rpc::buffers::{Buffer, PAGE, filled};
}

mod rpc_cold {
    use dfs_rpc::cold::{COLD_MIN, read};
}

mod rpc_pki {
    use dfs_rpc::pki::{Authority, Issued, PkiError};
}

mod meta {
    use dfs_meta::{
        Applied, Body, Change, Command, Event, Fault, HolderChange, LocalTree, MemoryView, Outcome, Queued, Reply,
        Routed, TAKEN_APART_MAX, Table, View, apply, shortened,
    };
}

mod meta_command {
    use dfs_meta::command::{Applied, Body, Command, Event, HolderChange, Outcome, Reply};
}

mod meta_compaction {
    use dfs_meta::compaction::{Candidate, GatherPlan, candidates, choose, left, plan, room, with_reserves};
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

mod meta_locks {
    use dfs_meta::locks::{Change, Held, Holder, conflict, in_the_way, lock, unlock};
}

mod meta_past {
    use dfs_meta::past::{Swept, needless};
}

mod meta_placement {
    use dfs_meta::placement::{NodeView, Wanted, check, choose};
}

mod meta_private {
    use dfs_meta::private::{Touched, has_journal_of_another, in_the_way, shown};
}

mod meta_query {
    use dfs_meta::query::{
        Asker, answer, check_grants, check_session, file_info, is_kept, private_in_answer, sign_reply, stat_fs,
    };
}

mod meta_reconcile {
    use dfs_meta::reconcile::{Verdict, judge, missing};
}

mod meta_repair {
    use dfs_meta::repair::{
        Census, ChunkView, CopyPlan, CutPlan, DropPlan, Flight, Known, NodeView, Plan, Policy, Reason, Risk, Wait,
        candidates, census, check, plan,
    };
}

mod meta_repair_balance {
    use dfs_meta::repair::balance::{Cursor, Found, Share, bytes_to_move, candidates, full_nodes};
}

mod meta_rows {
    use dfs_meta::rows::{
        ALL_INODES, AttentionRow, BalanceRow, CapabilityKeys, ChunkFileRow, ChunkRow, ChunkState, CompactionRow,
        Config, Content, DatanodeRow, DentryRow, DirIndexRow, DutyRow, ExtentRow, FIRST_COOKIE, FileSpan, HolderRow,
        InodeRow, JournalRow, KeptRow, Key, LockRow, LostEndRow, NamenodeIdRow, NamenodeIds, NodeChunkRow,
        NodeDigestRow, OrphanRow, PastRow, RECLAIM_QUEUE, ReplyRow, RevokedRow, Row, RulesRow, SessionChunkRow,
        SessionInodesRow, SessionLocksRow, SessionRow, SnapshotRow, SnapshotsRow, Totals, TrashRow, UNDECIDED,
        XattrRow, attention, balance, capability_keys, chunk, chunk_files, chunks, compaction, compactions, config,
        datanode, datanodes, dentry, duties, duty, extents_back, extents_past, extents_touching, get, has_entries,
        has_reply, holders, inode, inodes, journal, journals, kept, kept_of, list_dir, locked_inodes, locks, lost_end,
        lost_ends, namenode_ids, node_chunks, node_chunks_of_shard, node_digests, orphans, replies_below, revoked,
        rules, session, session_chunks, session_inodes, session_locks, sessions, snapshot, snapshot_of, snapshots,
        snapshots_row, totals, trash, xattr, xattrs,
    };
}

mod meta_rules {
    use dfs_meta::rules::NEWEST;
}

mod meta_spread {
    use dfs_meta::spread::{Crowd, Place};
}

mod meta_trash {
    use dfs_meta::trash::{Reached, due, is_room_scarce};
}

mod meta_view {
    use dfs_meta::view::{Change, Fault, Mark, MemoryView, Overlay, Table, View};
}

mod namenode {
    use dfs_namenode::{Config, Left, Peer, Timers, look, recover, run};
}

mod datanode {
    use dfs_datanode::{Config, FileReport, NamenodeAddr, VerifyError, prepare, run, verify_file};
}

mod client {
    use dfs_client::{
        Chance, ClusterConfig, Dfs, Error, Fallocate, File, Made, MakeOptions, Mark, MountDir, NodeAddr, OpenMode,
        Options, Result, TakeBack, TlsFiles, Walk, WalkEntry,
    };
}

mod fuse {
    use dfs_fuse::{Identity, MountOptions, Squash, run};
}
