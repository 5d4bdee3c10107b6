//! Conversions between the gateway's types and protobuf messages.

use dfs_client::{FileKind, InodeId};

use crate::config::Endpoint;
use crate::exception::{Class, Result};
use crate::fs::acl::{Entry, KINDS};
use crate::fs::{Host, Span, Status};
use crate::messages::{AclEntry, Block, Datanode, DatanodeId, FileStatus, LocatedBlock, Number, Token, Xattr};

pub const DISK: u32 = 1;
const SNAPSHOT_ENABLED: u32 = 8;
const POOL_PREFIX: &str = "dfs-inode-";
/// Indexed by their numbers on the wire.
const XATTR_NAMESPACES: [&str; 5] = ["user", "trusted", "security", "system", "raw"];

pub fn status(status: Status) -> FileStatus {
    FileStatus {
        kind: match status.attr.kind {
            FileKind::Directory => 1,
            FileKind::Symlink => 3,
            _ => 2,
        },
        name: status.name,
        len: status.len,
        permission: Number { value: status.permission.into() },
        owner: status.owner,
        group: status.group,
        mtime_ms: status.mtime_ms,
        atime_ms: status.atime_ms,
        symlink: status.symlink,
        replication: status.replication.into(),
        block_bytes: status.block_bytes,
        locations: None,
        file_id: status.attr.inode.0,
        flags: u32::from(status.has_acl) | if status.is_snapshottable { SNAPSHOT_ENABLED } else { 0 },
    }
}

/// The block's ID is its offset. Its pool names the file, because some calls bring nothing but the block.
pub fn block(inode: InodeId, generation: u64, span: Span, token: Token) -> LocatedBlock {
    LocatedBlock {
        block: Block { pool: format!("{POOL_PREFIX}{}", inode.0), id: span.offset, generation, len: span.len },
        offset: span.offset,
        corrupt: false,
        token,
        cached: vec![false; span.hosts.len()],
        storage_types: vec![DISK; span.hosts.len()],
        storage_ids: span.hosts.iter().map(|host| host.endpoint.addr.to_string()).collect(),
        locations: span.hosts.into_iter().map(datanode).collect(),
    }
}

pub fn inode_of(block: &Block) -> Result<InodeId> {
    let inode = block.pool.strip_prefix(POOL_PREFIX).and_then(|number| number.parse().ok());
    inode.map(InodeId).ok_or_else(|| Class::IllegalArgument.with("the block does not come from a dfs gateway"))
}

pub fn datanode(host: Host) -> Datanode {
    let addr = host.endpoint.addr;
    let id = DatanodeId {
        ip: addr.ip().to_string(),
        host: host.endpoint.host,
        uuid: addr.to_string(),
        data_port: addr.port().into(),
        info_port: 0,
        ipc_port: 0,
    };
    Datanode { id, rack: Some(host.rack) }
}

/// A gateway's UUID is its data address. A client takes `ADDRESS#ALIAS` for another node, so a gateway can be in a
/// pipeline twice, or return to one.
impl DatanodeId {
    pub fn is(&self, gateway: &Endpoint) -> bool {
        self.uuid.split('#').next().and_then(|addr| addr.parse().ok()) == Some(gateway.addr)
    }

    pub fn alias(&self) -> u64 {
        self.uuid.split_once('#').and_then(|(_, alias)| alias.parse::<u32>().ok()).map_or(0, u64::from)
    }

    pub fn set_alias(&mut self, alias: u64) {
        if alias > 0 {
            self.uuid = format!("{}#{alias}", self.uuid);
        }
    }
}

pub fn acl_entry(entry: Entry) -> AclEntry {
    AclEntry { kind: entry.kind as u32, scope: entry.default.into(), rights: entry.rights.into(), name: entry.name }
}

pub fn parse_acl_entry(entry: AclEntry) -> Result<Entry> {
    match KINDS.get(entry.kind as usize) {
        Some((kind, _)) if entry.scope <= 1 && entry.rights <= 7 => Ok(Entry {
            default: entry.scope == 1,
            kind: *kind,
            name: entry.name.filter(|name| !name.is_empty()),
            rights: entry.rights as u8,
        }),
        _ => Err(Class::Acl.with("Invalid ACL: an entry has an unknown type, scope or permission.")),
    }
}

pub fn xattr(name: &str, value: Option<Vec<u8>>) -> Xattr {
    let (namespace, name) = name.split_once('.').unwrap_or_default();
    let namespace = XATTR_NAMESPACES.iter().position(|known| *known == namespace).unwrap_or_default();
    Xattr { namespace: namespace as u32, name: name.to_owned(), value }
}

pub fn xattr_name(xattr: &Xattr) -> String {
    format!("{}.{}", XATTR_NAMESPACES.get(xattr.namespace as usize).unwrap_or(&"unknown"), xattr.name)
}
