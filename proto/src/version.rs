//! The versions of the formats that are sent and stored, each with the reason for it.
//!
//! A plane's version is part of its ALPN name (`identity::Plane`), so two programs without a common version fail at the
//! handshake with a clear error instead of misreading each other.

/// The version of this program, as nodes report it.
pub const PROGRAM: &str = env!("CARGO_PKG_VERSION");

/// The version of the rows in the namenode's state, which is stored beside them. A reader refuses a higher one.
///
/// The rows of each version are also valid rows of the next. An older program cannot apply the commands that came with
/// the versions 3, 4, 7, 8 and 10 to 13. Each version added the following:
///
/// 1. The first layout.
/// 2. The table of extended attributes, and their kinds in the bits above the mode.
/// 3. The table of datanodes' admin states, and the IDs of namenodes.
/// 4. The table of chunks that have lost their end.
/// 5. Delegated directories, and the table of inode numbers that sessions have reserved.
/// 6. Compacted chunks, and the table of their sources.
/// 7. The row with the balancing threshold.
/// 8. The table of journals.
/// 9. Delegations among the locks.
/// 10. Revoked keys, and the commands that revoke a key and that let one namenode continue alone.
/// 11. The row with the version of the rules.
/// 12. The row with the retention time of the trash.
/// 13. Snapshots, and the pre-images of rows.
/// 14. Rules 2, and the stored reply to a batch that commits data.
/// 15. Rules 3, with the table of content hashes and the counter of fencing tokens.
/// 16. Rules 4.
/// 17. Rules 5.
/// 18. Rules 6.
/// 19. Rules 7.
/// 20. Rules 8.
/// 21. Rules 9, with the supplementary groups of keys.
/// 22. Rules 10.
pub const STATE_VERSION: u32 = 22;

/// The state version of the previous release. A state and its backups keep it until the upgrade is finalized.
pub const PREVIOUS_STATE_VERSION: u32 = 21;

/// The version in a chunk file's header. `datanode/FORMAT.md` specifies the format.
///
/// Version 1 has two header slots, a frame index and a data region. Compressed replicas have version 2.
pub const CHUNK_FILE_VERSION: u16 = 1;

/// The version of the `IDENTITY` file in every data directory.
///
/// Version 1 has the cluster, the role, the node and the disk. Version 2 marks an encrypted directory
/// (`datanode/FORMAT.md`).
pub const IDENTITY_VERSION: u32 = 1;
