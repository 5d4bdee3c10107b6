//! Versions of what is sent and stored, each with its reason.
//!
//! A plane's version is part of its ALPN name (`identity::Plane`), so two programs that share none
//! fail at the handshake with a clear error instead of misreading each other.

/// The version of this program, as nodes report it.
pub const PROGRAM: &str = env!("CARGO_PKG_VERSION");

/// Version of the rows in the namenode's state, stored beside them; a reader refuses a higher one.
///
/// 1: first layout. 2: the table of extended attributes, and their kinds above the bits of the mode. Rows of 1 are rows
/// of 2. 3: the table of datanodes' duties, and the numbers of namenodes. Rows of 2 are rows of 3; a program of before
/// cannot apply the commands. 4: the table of chunks whose end was cut off. Rows of 3 are rows of 4; a program of
/// before cannot apply the command. 5: directories that are private to a session, and the table of numbers that
/// sessions have reserved. Rows of 4 are rows of 5. 6: chunks that are gathered out of others, and the table of what
/// from. Rows of 5 are rows of 6. 7: the row that says how uneven datanodes may be. Rows of 6 are rows of 7; a program
/// of before cannot apply the command. 8: the table of journals. Rows of 7 are rows of 8; a program of before cannot apply
/// the commands. 9: delegations among the locks. Rows of 8 are rows of 9. 10: keys that were revoked. Rows of 9 are rows of
/// 10; a program of before cannot apply the commands that revoke a key and that have one namenode go on alone. 11: the
/// row that says by which rules commands are applied. Rows of 10 are rows of 11; a program of before cannot apply the command.
/// 12: the row that says how long what is removed is kept. Rows of 11 are rows of 12; a program of before cannot apply the
/// commands. 13: snapshots, and what rows were when they were taken. Rows of 12 are rows of 13; a program of before cannot
/// apply the commands. 14: rules 2, and the stored reply to a sequence that commits bytes. Rows of 13 are rows of 14.
/// 15: rules 3, with the table of content hashes and the counter of fencing tokens. Rows of 14 are rows of 15.
/// 16: rules 4. Rows of 15 are rows of 16.
/// 17: rules 5. Rows of 16 are rows of 17.
/// 18: rules 6. Rows of 17 are rows of 18.
/// 19: rules 7. Rows of 18 are rows of 19.
/// 20: rules 8. Rows of 19 are rows of 20.
/// 21: rules 9, with the supplementary groups of keys. Rows of 20 are rows of 21.
/// 22: rules 10. Rows of 21 are rows of 22.
pub const STATE_VERSION: u32 = 22;

/// The state version of the previous release. A state and its backups keep it until the upgrade is finalized.
pub const PREVIOUS_STATE_VERSION: u32 = 21;

/// Version of a chunk file, in its header; drawn in `datanode/FORMAT.md`.
///
/// 1: two header slots, frame index region, data region. Compressed replicas have the version 2.
pub const CHUNK_FILE_VERSION: u16 = 1;

/// Version of the `IDENTITY` file that every data folder holds.
///
/// 1: cluster, role, node, disk.
///
/// Version 2 marks an encrypted directory (`datanode/FORMAT.md`).
pub const IDENTITY_VERSION: u32 = 1;
