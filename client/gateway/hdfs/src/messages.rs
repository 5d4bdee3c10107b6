//! The protobuf messages of Hadoop's protocols, with only the fields that the gateway uses.
//!
//! The schemas are proto2: Java rejects a message that lacks a required field, so those are sent even when zero.
//! Enumerations are plain numbers. Calls whose messages have the same fields share one type.

/// Declares messages, one field a line: number, label, wire type, name and Rust type.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $label:ident $wire:ident $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($wire, $label, tag = $tag)] pub $field: $type,)*
        }
    )*};
}

// The RPC envelope.
messages! {
    RequestHeader {
        1 optional uint32 kind: Option<u32>,
        3 required sint32 call_id: i32,
        4 required bytes client_id: Vec<u8>,
        5 optional sint32 retry_count: Option<i32>,
    }
    MethodHeader {
        1 required string method: String,
        2 required string protocol: String,
    }
    ResponseHeader {
        1 required uint32 call_id: u32,
        2 required uint32 status: u32,
        3 required uint32 version: u32,
        4 optional string class: Option<String>,
        5 optional string message: Option<String>,
        6 optional uint32 detail: Option<u32>,
        7 required bytes client_id: Vec<u8>,
        8 optional sint32 retry_count: Option<i32>,
    }
    ConnectionContext {
        2 required message user: UserInformation,
    }
    UserInformation {
        1 optional string effective: Option<String>,
        2 optional string real: Option<String>,
    }
    Sasl {
        2 required uint32 state: u32,
        3 optional bytes token: Option<Vec<u8>>,
        4 repeated message methods: Vec<SaslMethod>,
    }
    SaslMethod {
        1 required string method: String,
        2 required string mechanism: String,
        3 required string service: String,
        4 required string host: String,
        5 optional bytes challenge: Option<Vec<u8>>,
    }
}

// Files and blocks.
messages! {
    /// Any message whose only field is a path or a name.
    Text {
        1 required string text: String,
    }
    /// Any message whose only field is a number, a permission or an enumeration.
    Number {
        1 required uint64 value: u64,
    }
    Flag {
        1 required bool value: bool,
    }
    Token {
        1 required bytes identifier: Vec<u8>,
        2 required bytes password: Vec<u8>,
        3 required string kind: String,
        4 required string service: String,
    }
    /// `pool` names the inode, and `id` is the block's offset in the file.
    Block {
        1 required string pool: String,
        2 required uint64 id: u64,
        3 required uint64 generation: u64,
        4 required uint64 len: u64,
    }
    DatanodeId {
        1 required string ip: String,
        2 required string host: String,
        3 required string uuid: String,
        4 required uint32 data_port: u32,
        5 required uint32 info_port: u32,
        6 required uint32 ipc_port: u32,
    }
    Datanode {
        1 required message id: DatanodeId,
        8 optional string rack: Option<String>,
    }
    LocatedBlock {
        1 required message block: Block,
        2 required uint64 offset: u64,
        3 repeated message locations: Vec<Datanode>,
        4 required bool corrupt: bool,
        5 required message token: Token,
        6 repeated bool cached: Vec<bool>,
        7 repeated uint32 storage_types: Vec<u32>,
        8 repeated string storage_ids: Vec<String>,
    }
    LocatedBlocks {
        1 required uint64 file_len: u64,
        2 repeated message blocks: Vec<LocatedBlock>,
        3 required bool under_construction: bool,
        4 optional message last: Option<LocatedBlock>,
        5 required bool last_is_complete: bool,
    }
    FileStatus {
        1 required uint32 kind: u32,
        2 required string name: String,
        3 required uint64 len: u64,
        4 required message permission: Number,
        5 required string owner: String,
        6 required string group: String,
        7 required uint64 mtime_ms: u64,
        8 required uint64 atime_ms: u64,
        9 optional string symlink: Option<String>,
        10 required uint32 replication: u32,
        11 required uint64 block_bytes: u64,
        12 optional message locations: Option<LocatedBlocks>,
        13 required uint64 file_id: u64,
        18 required uint32 flags: u32,
    }
    AclEntry {
        1 required uint32 kind: u32,
        2 required uint32 scope: u32,
        3 required uint32 rights: u32,
        4 optional string name: Option<String>,
    }
    Xattr {
        1 required uint32 namespace: u32,
        2 required string name: String,
        3 optional bytes value: Option<Vec<u8>>,
    }
}

// The arguments of ClientProtocol's calls.
messages! {
    PathAndNumber {
        1 required string path: String,
        2 required uint64 value: u64,
    }
    PathAndFlag {
        1 required string path: String,
        2 required bool value: bool,
    }
    PathAndText {
        1 required string path: String,
        2 required string text: String,
    }
    Range {
        1 required string path: String,
        2 required uint64 offset: u64,
        3 required uint64 len: u64,
    }
    Create {
        1 required string path: String,
        2 required message masked: Number,
        3 required string client: String,
        4 required uint32 flags: u32,
        5 required bool create_parent: bool,
        6 required uint32 replication: u32,
        7 required uint64 block_bytes: u64,
        9 optional message unmasked: Option<Number>,
        10 optional string erasure_coding: Option<String>,
        11 optional string storage_policy: Option<String>,
    }
    AddBlock {
        1 required string path: String,
        2 required string client: String,
        3 optional message previous: Option<Block>,
        4 repeated message excluded: Vec<Datanode>,
        5 required uint64 file_id: u64,
    }
    AddDatanode {
        2 required message block: Block,
        3 repeated message existing: Vec<Datanode>,
        4 repeated message failed: Vec<Datanode>,
        5 required uint32 added: u32,
        6 required string client: String,
    }
    AbandonBlock {
        2 required string path: String,
        3 required string client: String,
        4 required uint64 file_id: u64,
    }
    UpdateBlock {
        1 required message block: Block,
        2 required string client: String,
    }
    UpdatePipeline {
        1 required string client: String,
        2 required message block: Block,
        3 required message new_block: Block,
    }
    Complete {
        1 required string path: String,
        2 required string client: String,
        3 optional message last: Option<Block>,
        4 required uint64 file_id: u64,
    }
    Fsync {
        1 required string path: String,
        2 required string client: String,
        4 required uint64 file_id: u64,
    }
    Concat {
        1 required string target: String,
        2 repeated string sources: Vec<String>,
    }
    Truncate {
        1 required string path: String,
        2 required uint64 len: u64,
        3 required string client: String,
    }
    Rename {
        1 required string from: String,
        2 required string to: String,
        3 required bool overwrite: bool,
    }
    Mkdirs {
        1 required string path: String,
        2 required message masked: Number,
        3 required bool create_parent: bool,
        4 optional message unmasked: Option<Number>,
    }
    GetListing {
        1 required string path: String,
        2 required bytes after: Vec<u8>,
        3 required bool locations: bool,
    }
    SetPermission {
        1 required string path: String,
        2 required message permission: Number,
    }
    SetOwner {
        1 required string path: String,
        2 required string user: String,
        3 required string group: String,
    }
    SetTimes {
        1 required string path: String,
        2 required int64 mtime_ms: i64,
        3 required int64 atime_ms: i64,
    }
    SetQuota {
        1 required string path: String,
        2 required int64 names: i64,
        3 required int64 space_bytes: i64,
        4 optional uint32 storage_type: Option<u32>,
    }
    ChangeAcl {
        1 required string path: String,
        2 repeated message entries: Vec<AclEntry>,
    }
    ChangeXattr {
        1 required string path: String,
        2 required message xattr: Xattr,
        3 optional uint32 flags: Option<u32>,
    }
    TokenRequest {
        1 required message token: Token,
    }
    GetXattrs {
        1 required string path: String,
        2 repeated message xattrs: Vec<Xattr>,
    }
}

// Their results. Most are wrapped in a message of one field, which `rpc::calls` adds.
messages! {
    Appended {
        2 required message status: FileStatus,
    }
    Listing {
        1 repeated message entries: Vec<FileStatus>,
        2 required uint32 remaining: u32,
    }
    EmptyPage {
        2 required bool has_more: bool,
    }
    ServerDefaults {
        1 required uint64 block_bytes: u64,
        2 required uint32 chunk_bytes: u32,
        3 required uint32 packet_bytes: u32,
        4 required uint32 replication: u32,
        5 required uint32 buffer_bytes: u32,
        6 required bool encrypts_data: bool,
        7 required uint64 trash_minutes: u64,
        8 required uint32 checksum: u32,
        10 required uint32 storage_policy: u32,
    }
    EncryptionKey {
        1 required uint32 id: u32,
        2 required string pool: String,
        3 required bytes nonce: Vec<u8>,
        4 required bytes key: Vec<u8>,
        5 required uint64 expiry_ms: u64,
        6 required string cipher: String,
    }
    FsStats {
        1 required uint64 capacity: u64,
        2 required uint64 used: u64,
        3 required uint64 remaining: u64,
        4 required uint64 under_replicated: u64,
        5 required uint64 corrupt: u64,
        6 required uint64 missing: u64,
    }
    ContentSummary {
        1 required uint64 len: u64,
        2 required uint64 files: u64,
        3 required uint64 directories: u64,
        4 required int64 quota: i64,
        5 required uint64 consumed: u64,
        6 required int64 space_quota: i64,
    }
    QuotaUsage {
        1 required uint64 entries: u64,
        2 required int64 quota: i64,
        3 required uint64 consumed: u64,
        4 required int64 space_quota: i64,
    }
    AclStatus {
        1 required string owner: String,
        2 required string group: String,
        3 required bool sticky: bool,
        4 repeated message entries: Vec<AclEntry>,
        5 required message permission: Number,
    }
    StoragePolicy {
        1 required uint32 id: u32,
        2 required string name: String,
        3 required message storage_types: Number,
    }
}

// The data transfer protocol.
messages! {
    DataSasl {
        1 required uint32 status: u32,
        2 required bytes payload: Vec<u8>,
        3 optional string message: Option<String>,
        4 repeated message ciphers: Vec<CipherOption>,
        6 optional bool is_bad_token: Option<bool>,
    }
    /// The directions are those of the gateway.
    CipherOption {
        1 required uint32 suite: u32,
        2 required bytes in_key: Vec<u8>,
        3 required bytes in_iv: Vec<u8>,
        4 required bytes out_key: Vec<u8>,
        5 required bytes out_iv: Vec<u8>,
    }
    /// Clients decode a block token's identifier, and skip the field that HDFS does not have.
    BlockIdentifier {
        1 required uint64 expiry_ms: u64,
        15 required message claims: crate::token::Claims,
    }
    BlockHeader {
        1 required message block: Block,
        2 required message token: Token,
    }
    ClientHeader {
        1 required message base: BlockHeader,
    }
    ChecksumScheme {
        1 required uint32 kind: u32,
        2 required uint32 chunk_bytes: u32,
    }
    ReadBlock {
        1 required message header: ClientHeader,
        2 required uint64 offset: u64,
        3 required uint64 len: u64,
    }
    WriteBlock {
        1 required message header: ClientHeader,
        2 repeated message targets: Vec<Datanode>,
        4 required uint32 stage: u32,
        6 required uint64 acknowledged: u64,
        9 required message checksum: ChecksumScheme,
    }
    TransferBlock {
        1 required message header: ClientHeader,
    }
    ChecksumBlock {
        1 required message header: BlockHeader,
        2 optional message kind: Option<Number>,
    }
    BlockResponse {
        1 required uint32 status: u32,
        2 optional string first_bad_link: Option<String>,
        3 optional message checksum: Option<BlockChecksum>,
        4 optional message read: Option<ReadInfo>,
        5 optional string message: Option<String>,
    }
    ReadInfo {
        1 required message checksum: ChecksumScheme,
        2 required uint64 offset: u64,
    }
    BlockChecksum {
        1 required uint32 chunk_bytes: u32,
        2 required uint64 chunks: u64,
        3 required bytes checksum: Vec<u8>,
        4 required uint32 crc: u32,
        5 required message kind: Number,
    }
    PacketHeader {
        1 required sfixed64 offset: i64,
        2 required sfixed64 sequence: i64,
        3 required bool last: bool,
        4 required sfixed32 data_len: i32,
    }
    /// Has only the status of the first location, because the others receive nothing.
    Ack {
        1 required sint64 sequence: i64,
        2 required uint32 status: u32,
    }
}

// Snapshots.
messages! {
    /// The argument of a rename or a diff.
    TwoSnapshots {
        1 required string path: String,
        2 required string from: String,
        3 required string to: String,
        4 optional message cursor: Option<DiffCursor>,
    }
    Snapshottable {
        1 required message status: FileStatus,
        2 required uint32 quota: u32,
        3 required uint32 snapshots: u32,
        4 required string parent: String,
    }
    Snapshottables {
        1 repeated message list: Vec<Snapshottable>,
    }
    Snapshot {
        1 required message status: FileStatus,
        2 required uint32 id: u32,
        3 required string directory: String,
        4 required bool is_deleted: bool,
    }
    Snapshots {
        1 repeated message list: Vec<Snapshot>,
    }
    DiffEntry {
        1 required string path: String,
        2 required string label: String,
        3 optional string target: Option<String>,
    }
    DiffReport {
        1 required string path: String,
        2 required string from: String,
        3 required string to: String,
        4 repeated message entries: Vec<DiffEntry>,
    }
    DiffCursor {
        1 required bytes path: Vec<u8>,
        2 required int32 index: i32,
    }
    ListedDiff {
        1 required string path: String,
        2 required uint64 directory_id: u64,
        3 required bool is_reference: bool,
        4 optional string target: Option<String>,
        5 required uint64 id: u64,
    }
    DiffListing {
        1 repeated message modified: Vec<ListedDiff>,
        2 repeated message created: Vec<ListedDiff>,
        3 repeated message deleted: Vec<ListedDiff>,
        4 required bool is_forward: bool,
        5 required message cursor: DiffCursor,
    }
}
