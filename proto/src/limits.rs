//! The limits on what a node accepts from the network or stores in its state, each with its reason.
//!
//! Most of them keep a message within a control frame, or bound the time that one command takes to apply.

/// The size of a control frame, which is one encoded request or reply. It is checked before allocating.
pub const CONTROL_FRAME_MAX: usize = 1 << 20;

/// A Raft message: one payload of log entries (1 MiB of them) plus its envelope.
pub const RAFT_FRAME_MAX: usize = 8 << 20;

/// A chunk's bytes. A power of two, so that a full chunk is a whole BLAKE3 subtree of its file.
pub const CHUNK_MAX: u32 = 64 << 20;

/// A datanode's reserve on a volume is at most the volume's size divided by this number.
pub const RESERVE_SHARE: u64 = 20;

/// A frame's bytes: the unit of verification. One 64 KiB hash costs about 14 us, one read of it 7 us.
pub const FRAME_MAX: u32 = 64 << 10;

/// Frames in one item of an append stream. Together they have at most `ITEM_BYTES_MAX` bytes, which a datanode receives
/// and forwards as one unit.
pub const ITEM_FRAMES_MAX: u32 = 256;
pub const ITEM_BYTES_MAX: u32 = 1 << 20;

/// Frames in one chunk, which is the capacity of a chunk file's index (see `datanode/FORMAT.md`). With 4 KiB appends, a
/// chunk reaches this limit and its size limit together.
pub const CHUNK_FRAMES_MAX: u32 = 16_384;

/// Ranges in one `DataRequest::ReadRanges`, over all its chunks: one mebibyte of scattered pages.
pub const READ_RANGES_MAX: usize = 256;

/// A name in a directory, in bytes (POSIX NAME_MAX).
pub const NAME_MAX: usize = 255;

/// A symlink's target and a path, in bytes (POSIX PATH_MAX).
pub const PATH_MAX: usize = 4096;

/// Hard links to one inode (ext4 has 65,000).
pub const LINK_MAX: u32 = 65_000;

/// A file's size: the largest signed offset.
pub const FILE_MAX: u64 = i64::MAX as u64;

/// Extents in one commit; with their envelope they stay well below `CONTROL_FRAME_MAX`.
pub const COMMIT_EXTENTS_MAX: usize = 4096;

/// Files in one commit: a pack of tiny files is committed together.
pub const COMMIT_FILES_MAX: usize = 1024;

/// Chunks in one commit.
pub const COMMIT_CHUNKS_MAX: usize = 256;

/// Entries in one directory page; with attributes about 400 bytes each at most.
pub const READDIR_PAGE_MAX: u32 = 1024;

/// Extents in one answer to `Locate`.
pub const LOCATE_EXTENTS_MAX: u32 = 2048;

/// Extents in the reply to an open for reading. This covers a small file, which then needs no further request, and
/// costs little if the client does not read.
pub const OPENED_EXTENTS_MAX: u32 = 8;

/// Files that are opened ahead together with a requested one. Their replies stay well below `CONTROL_FRAME_MAX` in
/// total.
pub const OPEN_AHEAD_MAX: usize = 64;

/// Extents of one file that one command removes or clones. Further commands handle the rest, because all other commands
/// wait while one is applied.
pub const RANGE_EXTENTS_MAX: usize = 2048;

/// Files in one `RecordReads`: about 100 bytes each.
pub const READS_MAX: usize = 1024;

/// The largest allowed difference in usage between datanodes, in percentage points. With more, balancing would never
/// move anything.
pub const BALANCE_POINTS_MAX: u8 = 50;

/// Seconds that removed files may be kept: ten years.
pub const TRASH_KEEP_MAX_S: u64 = 10 * 365 * 86_400;

/// Names that one command permanently deletes from the trash.
pub const TRASH_EMPTIED_MAX: usize = 256;

/// Snapshots that exist at one time. Their list must fit into one reply.
pub const SNAPSHOTS_MAX: u32 = 1024;

/// Pre-images (previous values of rows, kept for snapshots) that one command deletes. Each may free a chunk.
pub const PRE_IMAGES_FORGOTTEN_MAX: usize = 2048;

/// Extents, and the chunks that they refer to, in one page about a file. An extent takes 24 bytes, and a chunk with
/// eight replicas takes 200.
pub const FILE_PAGE_EXTENTS: usize = 16_384;
pub const FILE_PAGE_CHUNKS: usize = 1024;

/// Encoded bytes of the lists in one page of a status: half of `CONTROL_FRAME_MAX`.
pub const STATUS_PAGE_BYTES: usize = 512 << 10;

/// Datanodes in one page of a status. The leader reads the digests of each, so this bounds the latency of a page.
pub const STATUS_PAGE_DATANODES: usize = 256;

/// Reasons why chunks wait in one page of a status: the most frequent ones.
pub const STATUS_WAITS_MAX: usize = 256;

/// Sessions in one answer about clients: 300 bytes each at most, below `CONTROL_FRAME_MAX`.
pub const CLIENTS_MAX: usize = 3072;

/// Revoked certificates. Their list is one row.
pub const REVOKED_KEYS_MAX: usize = 65_536;

/// Replicas of a chunk.
pub const REPLICATION_MAX: u8 = 8;

/// Supplementary groups of a caller. Linux allows 65,536, but the FUSE protocol passes only a few.
pub const GROUPS_MAX: usize = 256;

/// The shards of the chunk ID space, each of which has its own digest. A chunk's shard is its ID modulo this number.
pub const DIGEST_SHARDS: usize = 256;

/// Replicas in one page of a shard report: 40 bytes each, well below `CONTROL_FRAME_MAX`.
pub const SHARD_PAGE_MAX: usize = 8192;

/// Orders in one heartbeat reply.
pub const ORDERS_MAX: usize = 512;

/// Chunks allocated by one request. A writer asks for the next chunk before it needs it.
pub const ALLOCATE_MAX: u8 = 8;

/// Inodes in one cache invalidation.
pub const REVOKED_MAX: usize = 4096;

/// Locked ranges of one file. Every lock request examines all of them.
pub const LOCKS_PER_INODE_MAX: usize = 4096;

/// Locked ranges of one session. The command that ends the session releases all of them.
pub const LOCKS_PER_SESSION_MAX: u64 = 65_536;

/// Files that one session may have open. The leader tracks each in about 100 bytes.
pub const OPENS_PER_SESSION_MAX: usize = 262_144;

/// Inodes in one message about open files: 8 bytes each, well below `CONTROL_FRAME_MAX`.
pub const OPENS_PAGE_MAX: usize = 16_384;

/// How long one request may wait for a lock. It is shorter than the deadline of `dfs_client` for one reply.
pub const LOCK_WAIT_MAX_MS: u64 = 2000;

/// Name of an extended attribute with its namespace, in bytes (Linux's XATTR_NAME_MAX).
pub const XATTR_NAME_MAX: usize = 255;

/// Value of an extended attribute, in bytes (Linux's XATTR_SIZE_MAX).
pub const XATTR_VALUE_MAX: usize = 65_536;

/// The total length of an inode's attribute names, each with a terminating byte. This is Linux's XATTR_LIST_MAX, beyond
/// which no program could list them.
pub const XATTR_LIST_MAX: usize = 65_536;

/// The total size of an inode's extended attributes: names, values, and `XATTR_OVERHEAD` for each. Setting one
/// attribute adds up all of them, so this also bounds that work.
pub const XATTRS_MAX: usize = 256 << 10;

/// The bytes that an extended attribute counts in addition to its name and value. This is roughly its overhead in the
/// state.
pub const XATTR_OVERHEAD: usize = 64;

/// An access control list, in bytes. The kernel accepts one page, which is 511 entries.
pub const ACL_MAX: usize = 4096;

/// Seconds for which a ticket to a datanode's local socket is valid.
pub const LOCAL_TICKET_S: u64 = 10;

/// Namenodes in one group. More would only slow down every write.
pub const NAMENODES_MAX: usize = 9;

/// A node's name, in bytes: it is shown in tables and becomes part of file names.
pub const NODE_NAME_MAX: usize = 64;

/// Inode numbers that a session may reserve in one request, and may hold in total.
pub const RESERVE_MAX: u32 = 8192;

/// Changes in one `Op::Batch` (a `Commit` may follow them), and directories and files in one `Op::Undelegate`.
pub const BATCH_STEPS_MAX: usize = 1024;

/// Entries and directories in the reply to one `Op::Delegate`, and files in one `Op::Return`.
pub const DELEGATED_MAX: usize = 2048;

/// Pieces from which one compaction builds a chunk. This is the number of live pieces in a chunk in which every second
/// frame is dead.
pub const COMPACTION_PIECES_MAX: usize = 8192;

/// The leader defragments the aligned region of this size around the offset of a `LocateLen::Sequential`.
pub const DEFRAGMENT_REGION_BYTES: u64 = CHUNK_MAX as u64;

/// Source chunks of one compaction.
pub const COMPACTION_SOURCES_MAX: usize = 64;

/// File ranges in one journal record, which covers what a program writes between two calls of `fsync`.
pub const RECORD_RANGES_MAX: usize = 64;

/// Ranges in all uncommitted journal records of a file. The next commit includes them. Without a commit they travel in
/// a heartbeat, at 12 bytes each and about 40 for each record.
pub const JOURNAL_RANGES_MAX: usize = 1024;

/// The smallest unit for which a writer records a BLAKE3 value. A power of two; part of the stored format.
pub const HASH_BLOCK: u64 = 256 << 10;

/// A file's recorded subtrees are merged down to this number, 49 bytes each.
pub const SUBTREES_TARGET: usize = 64;

/// Recorded subtrees of one file. Only a file with many gaps, which prevent merging, exceeds `SUBTREES_TARGET`.
pub const SUBTREES_MAX: usize = 1024;

/// Subtrees in one commit. With a full batch and a full commit they stay below `CONTROL_FRAME_MAX`.
pub const COMMIT_SUBTREES_MAX: usize = 4096;

/// Names in one `Query::Resolve`: the most that a path of `PATH_MAX` bytes has.
pub const RESOLVE_NAMES_MAX: usize = PATH_MAX / 2;

/// A page in name order ends when its extended attributes exceed this size. With a full page of names and attributes it
/// stays below `CONTROL_FRAME_MAX`.
pub const NAME_PAGE_XATTR_BYTES: usize = 256 << 10;

/// Entries that one `Query::Summarize` visits, and directories that it may be given.
pub const SUMMARY_ENTRIES_MAX: usize = 4096;
pub const SUMMARY_DIRECTORIES_MAX: usize = 256;

/// Extents in one answer to `Query::Locations`: each has up to `REPLICATION_MAX` addresses and rack names.
pub const LOCATIONS_MAX: usize = 256;

/// Sources of one `Op::Concat`, and their extents. The command is atomic, and all other commands wait for it.
pub const CONCAT_SOURCES_MAX: usize = 1024;
pub const CONCAT_EXTENTS_MAX: usize = 4096;

/// Trees that the leader is removing at one time: their list is one row.
pub const REMOVALS_MAX: usize = 1024;

/// The name of a write lease's holder, in bytes.
pub const LEASE_HOLDER_MAX: usize = 255;

/// A write lease can be taken over this long after its last renewal. HDFS clients renew every 30 s.
pub const WRITE_LEASE_MS: i64 = 60_000;

/// The supplementary groups of a request's caller. A step of a batch has at most `GROUPS_MAX`.
pub const REQUEST_GROUPS_MAX: usize = 1024;
