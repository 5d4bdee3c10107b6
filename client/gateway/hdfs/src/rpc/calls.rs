//! The methods of Hadoop's ClientProtocol.

pub mod pipeline;
mod snapshots;
mod tokens;

use bytes::Bytes;
use dfs_client::proto::msg::hadoop::CallAttempt;
use dfs_client::proto::msg::meta::OpReply;
use dfs_client::{Attr, Caller, FileKind, InodeId};
use futures::future::BoxFuture;
use prost::Message;
use tracing::info;

use super::convert;
use crate::auth::Kerberos;
use crate::auth::login::Login;
use crate::checksum::{CHUNK_BYTES, Kind};
use crate::exception::{Class, Exception, Result};
use crate::fs::acl::Change;
use crate::fs::{Creation, Fs, Host, Limits, Mode, READ, Span, Writer, xattr_mode};
use crate::messages::{self as m, Flag, Number, Text};
use crate::path::Path;
use crate::server::{Peer, Shared};
use crate::token::Claims;

const CREATE_OVERWRITES: u32 = 0x02;
/// The size of a writer's packets, unless it is configured otherwise.
const PACKET_BYTES: u32 = 64 << 10;
const SAFE_MODE_GET: u64 = 3;
const HA_ACTIVE: u64 = 1;
/// The only storage policy: all replicas on disk.
const HOT: (u32, &str) = (7, "HOT");
/// As in HDFS, a page of a listing ends once it has this many blocks.
const LISTED_BLOCKS_MAX: usize = 1000;

pub struct Call<'a> {
    pub shared: &'a Shared,
    pub fs: &'a Fs,
    pub peer: &'a Peer,
    pub caller: &'a Caller,
    pub login: &'a Login,
    pub argument: Bytes,
}

/// An encoded message.
type Reply = Result<Vec<u8>>;

impl Call<'_> {
    /// Each method has its own boxed future, so that a call occupies only the memory that it needs.
    pub fn run(&self, method: &str) -> BoxFuture<'_, Reply> {
        match method {
            "getFileInfo" => Box::pin(self.file_info(true)),
            "getFileLinkInfo" => Box::pin(self.file_info(false)),
            "getLocatedFileInfo" => Box::pin(self.located_file_info()),
            "getLinkTarget" => Box::pin(self.link_target()),
            "getListing" => Box::pin(self.listing()),
            "getBlockLocations" => Box::pin(self.block_locations()),
            "getContentSummary" => Box::pin(self.content_summary()),
            "getQuotaUsage" => Box::pin(self.quota_usage()),
            "getFsStats" => Box::pin(self.fs_stats()),
            "setSafeMode" => Box::pin(self.safe_mode()),
            "checkAccess" => Box::pin(self.check_access()),

            "mkdirs" => Box::pin(self.mkdirs()),
            "rename" => Box::pin(self.rename()),
            "rename2" => Box::pin(self.rename_exactly()),
            "delete" => Box::pin(self.delete()),
            "concat" => Box::pin(self.concat()),

            "create" => Box::pin(self.create()),
            "append" => Box::pin(self.append()),
            "addBlock" => Box::pin(self.add_block()),
            "abandonBlock" => Box::pin(self.abandon_block()),
            "updateBlockForPipeline" => Box::pin(self.update_block()),
            "getAdditionalDatanode" => Box::pin(self.add_datanode()),
            "updatePipeline" => Box::pin(self.update_pipeline()),
            "fsync" => Box::pin(self.fsync()),
            "complete" => Box::pin(self.complete()),
            "truncate" => Box::pin(self.truncate(None)),
            "renewLease" => Box::pin(self.renew_lease()),
            "recoverLease" => Box::pin(self.recover_lease()),
            "isFileClosed" => Box::pin(self.is_closed()),

            "setPermission" => Box::pin(self.set_permission()),
            "setOwner" => Box::pin(self.set_owner()),
            "setTimes" => Box::pin(self.set_times()),
            "setReplication" => Box::pin(self.set_replication()),
            "setQuota" => Box::pin(self.set_quota()),
            "setXAttr" => Box::pin(self.set_xattr()),
            "removeXAttr" => Box::pin(self.remove_xattr()),
            "getXAttrs" => Box::pin(self.xattrs()),
            "listXAttrs" => Box::pin(self.xattr_names()),
            "getAclStatus" => Box::pin(self.acl()),
            "setAcl" => Box::pin(self.change_acl(Change::Set)),
            "modifyAclEntries" => Box::pin(self.change_acl(Change::Modify)),
            "removeAclEntries" => Box::pin(self.change_acl(Change::RemoveEntries)),
            "removeDefaultAcl" => Box::pin(self.change_acl(Change::RemoveDefault)),
            "removeAcl" => Box::pin(self.change_acl(Change::RemoveAll)),

            "allowSnapshot" => Box::pin(self.allow_snapshots(true)),
            "disallowSnapshot" => Box::pin(self.allow_snapshots(false)),
            "createSnapshot" => Box::pin(self.create_snapshot(None)),
            "deleteSnapshot" => Box::pin(self.delete_snapshot()),
            "renameSnapshot" => Box::pin(self.rename_snapshot()),
            "getSnapshottableDirListing" => Box::pin(self.snapshottable_directories()),
            "getSnapshotListing" => Box::pin(self.snapshot_listing()),
            "getSnapshotDiffReport" => Box::pin(self.snapshot_diff()),
            "getSnapshotDiffReportListing" => Box::pin(self.snapshot_diff_listing()),

            "getDelegationToken" => Box::pin(self.issue_token()),
            "renewDelegationToken" => Box::pin(self.renew_token()),
            "cancelDelegationToken" => Box::pin(self.cancel_token()),
            _ => Box::pin(std::future::ready(self.without_the_cluster(method))),
        }
    }

    /// Answers as the earlier attempt that made the change would have, or runs the call if there was none.
    pub async fn retry(&self, method: &str, attempt: CallAttempt) -> Reply {
        // The first field of every such call is a path.
        let path: Text = self.argument()?;
        match (method, Box::pin(self.fs.resume(attempt, &path.text)).await?) {
            (_, None) => self.run(method).await,
            ("create", Some(OpReply::Leased { attr, .. })) => self.created(&self.argument()?, attr).await,
            ("append", Some(OpReply::Leased { attr, .. })) => self.appended(attr).await,
            ("truncate", Some(OpReply::Leased { attr, .. })) => self.truncate(Some(attr.inode)).await,
            ("createSnapshot", Some(OpReply::Attr(root))) => self.create_snapshot(Some(root.inode)).await,
            ("rename" | "delete" | "truncate", Some(_)) => reply(Flag { value: true }),
            (_, Some(_)) => empty(),
        }
    }

    /// The calls whose answer follows from the gateway's configuration, or from a feature that dfs does not have.
    fn without_the_cluster(&self, method: &str) -> Reply {
        let config = &self.fs.config;
        match method {
            "getServerDefaults" => wrapped([m::ServerDefaults {
                block_bytes: config.block_bytes,
                chunk_bytes: CHUNK_BYTES as u32,
                packet_bytes: PACKET_BYTES,
                replication: config.replication.into(),
                buffer_bytes: 4096,
                encrypts_data: self.shared.fs.config.kerberos.as_ref().is_some_and(Kerberos::encrypts_data),
                trash_minutes: config.trash_minutes.into(),
                checksum: Kind::Crc32c as u32,
                storage_policy: HOT.0,
            }]),
            "getDataEncryptionKey" => self.encryption_key(),
            "getPreferredBlockSize" => reply(Number { value: config.block_bytes }),
            "getHAServiceState" => reply(Number { value: HA_ACTIVE }),
            "getEnclosingRoot" => reply(Text { text: "/".to_owned() }),
            "getDatanodeReport" => {
                let others = config.peers.iter().filter(|other| other.addr != self.peer.gateway.addr);
                let gateways = std::iter::once(&self.peer.gateway).chain(others);
                // 1 asks for all nodes and 2 for the live ones. A gateway is in no other state.
                let wanted = self.argument::<Number>()?.value <= 2;
                wrapped(gateways.filter(|_| wanted).map(|gateway| convert::datanode(Host::new(gateway, ""))))
            }
            "getStoragePolicy" | "getStoragePolicies" => {
                let storage_types = Number { value: convert::DISK.into() };
                wrapped([m::StoragePolicy { id: HOT.0, name: HOT.1.to_owned(), storage_types }])
            }
            "setStoragePolicy" => check_policy(&self.argument::<m::PathAndText>()?.text).and_then(|()| empty()),
            // Every read is current, and the client library itself reports bad replicas.
            "msync" | "reportBadBlocks" | "unsetStoragePolicy" => empty(),
            "listEncryptionZones" | "listCachePools" | "listCacheDirectives" => reply(m::EmptyPage { has_more: false }),
            // An empty reply means that there is none.
            "getEZForPath" | "getErasureCodingPolicy" | "getErasureCodingPolicies" => empty(),
            _ => {
                let method = format!("{method:.100}");
                info!(?method, "an HDFS client called an unsupported method");
                Err(Class::NoSuchMethod.with(format!("Unknown method {method}: dfs does not support it")))
            }
        }
    }

    fn argument<M: Message + Default>(&self) -> Result<M> {
        let decoded = M::decode_length_delimited(self.argument.clone());
        decoded.map_err(|error| Class::BadRpc.with(format!("malformed argument: {error}")))
    }

    /// For the calls whose first field is the path.
    fn path(&self) -> Result<Path> {
        Path::parse(&self.argument::<Text>()?.text)
    }

    fn writer<'a>(&'a self, holder: &'a str) -> Writer<'a> {
        Writer { caller: self.caller, holder }
    }

    async fn file_info(&self, follow: bool) -> Reply {
        wrapped(self.fs.status(self.caller, &self.path()?, follow).await?.map(convert::status))
    }

    async fn located_file_info(&self) -> Reply {
        let (path, with_token) = (self.path()?, self.argument::<m::PathAndFlag>()?.value);
        let Some(status) = self.fs.status(self.caller, &path, true).await? else { return empty() };
        let locations = match status.attr.kind {
            FileKind::File if with_token => Some(self.readable_blocks(&path, 0, u64::MAX).await?),
            FileKind::File => Some(self.blocks(&status.attr, 0, u64::MAX, m::Token::default()).await?),
            _ => None,
        };
        wrapped([m::FileStatus { locations, ..convert::status(status) }])
    }

    async fn link_target(&self) -> Reply {
        reply(Text { text: self.fs.link_target(self.caller, &self.path()?).await? })
    }

    async fn listing(&self) -> Reply {
        let request: m::GetListing = self.argument()?;
        let page = self.fs.list(self.caller, &Path::parse(&request.path)?, &request.after).await?;
        let Some(page) = page else { return empty() };
        // Clients only compare the remaining entries with zero.
        let (mut listing, mut blocks) = (m::Listing { entries: Vec::new(), remaining: page.more.into() }, 0);
        for status in page.entries {
            if blocks >= LISTED_BLOCKS_MAX {
                listing.remaining = 1;
                break;
            }
            let mut locations = None;
            if request.locations && status.attr.kind == FileKind::File {
                // Without a token: the caller may not be allowed to read the file.
                let located = self.blocks(&status.attr, 0, u64::MAX, m::Token::default()).await?;
                blocks += located.blocks.len();
                locations = Some(located);
            } else if request.locations && !matches!(status.attr.kind, FileKind::Directory | FileKind::Symlink) {
                locations = Some(m::LocatedBlocks { last_is_complete: true, ..m::LocatedBlocks::default() });
            }
            listing.entries.push(m::FileStatus { locations, ..convert::status(status) });
        }
        wrapped([listing])
    }

    async fn block_locations(&self) -> Reply {
        let request: m::Range = self.argument()?;
        wrapped([self.readable_blocks(&Path::parse(&request.path)?, request.offset, request.len).await?])
    }

    async fn readable_blocks(&self, path: &Path, offset: u64, len: u64) -> Result<m::LocatedBlocks> {
        let file = self.fs.permitted_file(self.caller, path, READ).await?;
        let claims = Claims { version: file.version, ..Claims::new(self.caller, file.inode) };
        let token = self.shared.block_token(claims).await?;
        self.blocks(&file, offset, len, token).await
    }

    /// The last block is always complete: otherwise Java asks a third protocol for its length.
    async fn blocks(&self, file: &Attr, offset: u64, len: u64, token: m::Token) -> Result<m::LocatedBlocks> {
        let spans = self.fs.spans(self.caller, self.peer, file, offset, len).await?;
        let locate = |span: Span| convert::block(file.inode, 1, span, token.clone());
        Ok(m::LocatedBlocks {
            file_len: file.size_bytes,
            blocks: spans.into_iter().map(&locate).collect(),
            under_construction: false,
            last: self.fs.last_span(self.peer, file).map(&locate),
            last_is_complete: true,
        })
    }

    async fn content_summary(&self) -> Reply {
        let (summary, limits) = self.fs.summary(self.caller, &self.path()?).await?;
        wrapped([m::ContentSummary {
            len: summary.size_bytes,
            files: summary.files + summary.others,
            directories: summary.directories,
            quota: limits.names,
            consumed: summary.stored_bytes,
            space_quota: limits.space_bytes,
        }])
    }

    async fn quota_usage(&self) -> Reply {
        let (summary, limits) = self.fs.summary(self.caller, &self.path()?).await?;
        let entries = summary.files + summary.others + summary.directories;
        wrapped([m::QuotaUsage {
            entries,
            quota: limits.names,
            consumed: summary.stored_bytes,
            space_quota: limits.space_bytes,
        }])
    }

    async fn set_quota(&self) -> Reply {
        let m::SetQuota { path, names, space_bytes, storage_type } = self.argument()?;
        if storage_type.is_some() {
            return Err(Exception::unsupported("quotas by storage type"));
        }
        self.fs.set_quota(self.caller, &Path::parse(&path)?, Limits { names, space_bytes }).await?;
        empty()
    }

    async fn fs_stats(&self) -> Reply {
        let space = self.fs.dfs.statfs().await?;
        let (capacity, remaining) = (space.total_bytes, space.free_bytes);
        reply(m::FsStats { capacity, used: capacity.saturating_sub(remaining), remaining, ..m::FsStats::default() })
    }

    async fn safe_mode(&self) -> Reply {
        if self.argument::<Number>()?.value != SAFE_MODE_GET {
            return Err(Exception::unsupported("entering or leaving safe mode with this call; see `dfs safe-mode`"));
        }
        reply(Flag { value: self.fs.dfs.admin().safe_mode().await?.is_some() })
    }

    async fn check_access(&self) -> Reply {
        let mask = (self.argument::<m::PathAndNumber>()?.value & 7) as u8;
        self.fs.check_access(self.caller, &self.path()?, mask).await?;
        empty()
    }

    async fn mkdirs(&self) -> Reply {
        let request: m::Mkdirs = self.argument()?;
        let mode = Mode::new(request.masked.value, request.unmasked.map(|mode| mode.value));
        self.fs.mkdirs(self.caller, &Path::parse(&request.path)?, mode, request.create_parent).await?;
        reply(Flag { value: true })
    }

    async fn rename(&self) -> Reply {
        let request: m::Rename = self.argument()?;
        let (from, to) = (Path::parse(&request.from)?, Path::parse(&request.to)?);
        reply(Flag { value: self.fs.rename(self.caller, &from, &to).await? })
    }

    async fn rename_exactly(&self) -> Reply {
        let request: m::Rename = self.argument()?;
        let (from, to) = (Path::parse(&request.from)?, Path::parse(&request.to)?);
        self.fs.rename_exactly(self.caller, &from, &to, request.overwrite).await?;
        empty()
    }

    async fn delete(&self) -> Reply {
        let recursive = self.argument::<m::PathAndFlag>()?.value;
        reply(Flag { value: self.fs.delete(self.caller, &self.path()?, recursive).await? })
    }

    async fn concat(&self) -> Reply {
        let request: m::Concat = self.argument()?;
        let sources = request.sources.iter().map(|source| Path::parse(source)).collect::<Result<Vec<_>>>()?;
        self.fs.concat(self.caller, &Path::parse(&request.target)?, &sources).await?;
        empty()
    }

    async fn create(&self) -> Reply {
        let request: m::Create = self.argument()?;
        if !matches!(request.erasure_coding.as_deref(), None | Some("" | "replication")) {
            return Err(Exception::unsupported("erasure coding"));
        }
        check_policy(request.storage_policy.as_deref().unwrap_or_default())?;
        let how = Creation {
            mode: Mode::new(request.masked.value, request.unmasked.as_ref().map(|mode| mode.value)),
            overwrite: request.flags & CREATE_OVERWRITES != 0,
            parents: request.create_parent,
            replication: Some(request.replication.into()),
        };
        let leased = self.fs.create(self.writer(&request.client), &Path::parse(&request.path)?, &how).await?;
        self.created(&request, leased.attr).await
    }

    async fn created(&self, request: &m::Create, file: Attr) -> Reply {
        self.shared.rpc.pipelines.record_created(request, file.inode);
        let mut status = convert::status(self.fs.describe(self.caller, file, String::new()).await);
        // The writer cuts its blocks at the size that it asked for. The file does not keep that size.
        if request.block_bytes > 0 {
            status.block_bytes = request.block_bytes;
        }
        wrapped([status])
    }

    /// The reply has no last block, so the client begins a new one, and never reopens a pipeline.
    async fn append(&self) -> Reply {
        let client = self.argument::<m::PathAndText>()?.text;
        let leased = self.fs.append(self.writer(&client), &self.path()?).await?;
        self.appended(leased.attr).await
    }

    async fn appended(&self, file: Attr) -> Reply {
        reply(m::Appended { status: convert::status(self.fs.describe(self.caller, file, String::new()).await) })
    }

    /// The gateway has no table of blocks from which to remove the block.
    async fn abandon_block(&self) -> Reply {
        let request: m::AbandonBlock = self.argument()?;
        self.confirm_lease(&request.path, request.file_id, &request.client).await
    }

    /// Acknowledged data is committed already.
    async fn fsync(&self) -> Reply {
        let request: m::Fsync = self.argument()?;
        self.confirm_lease(&request.path, request.file_id, &request.client).await
    }

    async fn confirm_lease(&self, path: &str, file_id: u64, client: &str) -> Reply {
        let inode = self.fs.written_file(self.caller, path, file_id).await?;
        self.fs.held(self.writer(client), inode).await?;
        empty()
    }

    async fn complete(&self) -> Reply {
        let request: m::Complete = self.argument()?;
        let inode = self.fs.written_file(self.caller, &request.path, request.file_id).await?;
        check_stored(&self.fs.complete(self.writer(&request.client), inode).await?, request.last.as_ref())?;
        reply(Flag { value: true })
    }

    async fn truncate(&self, begun: Option<InodeId>) -> Reply {
        let request: m::Truncate = self.argument()?;
        self.fs.truncate(self.writer(&request.client), &Path::parse(&request.path)?, request.len, begun).await?;
        reply(Flag { value: true })
    }

    async fn renew_lease(&self) -> Reply {
        self.fs.dfs.renew_leases(self.caller, &self.argument::<Text>()?.text).await?;
        empty()
    }

    async fn recover_lease(&self) -> Reply {
        self.fs.recover_lease(self.caller, &self.path()?).await?;
        reply(Flag { value: true })
    }

    async fn is_closed(&self) -> Reply {
        reply(Flag { value: self.fs.is_closed(self.caller, &self.path()?).await? })
    }

    async fn set_permission(&self) -> Reply {
        let request: m::SetPermission = self.argument()?;
        self.fs.set_permission(self.caller, &Path::parse(&request.path)?, request.permission.value).await?;
        empty()
    }

    async fn set_owner(&self) -> Reply {
        let request: m::SetOwner = self.argument()?;
        self.fs.set_owner(self.caller, &Path::parse(&request.path)?, &request.user, &request.group).await?;
        empty()
    }

    async fn set_times(&self) -> Reply {
        let request: m::SetTimes = self.argument()?;
        self.fs.set_times(self.caller, &Path::parse(&request.path)?, request.mtime_ms, request.atime_ms).await?;
        empty()
    }

    async fn set_replication(&self) -> Reply {
        let wanted = self.argument::<m::PathAndNumber>()?.value;
        reply(Flag { value: self.fs.set_replication(self.caller, &self.path()?, wanted).await? })
    }

    async fn set_xattr(&self) -> Reply {
        let m::ChangeXattr { path, xattr, flags } = self.argument()?;
        let (name, flags) = (convert::xattr_name(&xattr), flags.unwrap_or_default());
        let (value, mode) = (xattr.value.unwrap_or_default(), xattr_mode(flags & 1 != 0, flags & 2 != 0));
        self.fs.set_xattr(self.caller, &Path::parse(&path)?, &name, value, mode).await?;
        empty()
    }

    async fn remove_xattr(&self) -> Reply {
        let name = convert::xattr_name(&self.argument::<m::ChangeXattr>()?.xattr);
        self.fs.remove_xattr(self.caller, &self.path()?, &name).await?;
        empty()
    }

    async fn xattrs(&self) -> Reply {
        let names = self.argument::<m::GetXattrs>()?.xattrs.iter().map(convert::xattr_name).collect();
        let found = self.fs.xattrs(self.caller, &self.path()?, names).await?;
        wrapped(found.into_iter().map(|(name, value)| convert::xattr(&name, Some(value))))
    }

    /// The Go client expects values. A caller that may not read them gets only the names.
    async fn xattr_names(&self) -> Reply {
        let (path, mut listed) = (self.path()?, Vec::new());
        for name in self.fs.xattr_names(self.caller, &path).await? {
            let value = match self.fs.xattrs(self.caller, &path, vec![name.clone()]).await {
                Err(exception) if exception.class == Class::AccessControl => None,
                found => found?.pop().map(|(_, value)| value),
            };
            listed.push(convert::xattr(&name, value));
        }
        wrapped(listed)
    }

    async fn acl(&self) -> Reply {
        let (status, entries) = self.fs.acl(self.caller, &self.path()?).await?;
        wrapped([m::AclStatus {
            owner: status.owner,
            group: status.group,
            sticky: status.permission & 0o1000 != 0,
            entries: entries.into_iter().map(convert::acl_entry).collect(),
            permission: Number { value: status.permission.into() },
        }])
    }

    async fn change_acl(&self, change: Change) -> Reply {
        let request: m::ChangeAcl = self.argument()?;
        let entries = request.entries.into_iter().map(convert::parse_acl_entry).collect::<Result<Vec<_>>>()?;
        self.fs.change_acl(self.caller, &Path::parse(&request.path)?, change, &entries).await?;
        empty()
    }
}

/// Whether a method leaves the file system as it is.
pub fn only_reads(method: &str) -> bool {
    method.starts_with("get")
        || method.starts_with("list")
        || ["checkAccess", "isFileClosed", "msync", "reportBadBlocks", "setSafeMode"].contains(&method)
}

fn reply(message: impl Message) -> Reply {
    Ok(message.encode_to_vec())
}

fn empty() -> Reply {
    Ok(Vec::new())
}

/// A reply whose field 1 holds the given messages: none, one or many.
fn wrapped(messages: impl IntoIterator<Item = impl Message>) -> Reply {
    /// Field 1, length-delimited.
    const KEY: u8 = 0x0a;
    let mut bytes = Vec::new();
    for message in messages {
        bytes.push(KEY);
        message.encode_length_delimited(&mut bytes).expect("a vector grows");
    }
    Ok(bytes)
}

fn check_policy(name: &str) -> Result<()> {
    if name.is_empty() || name.eq_ignore_ascii_case(HOT.1) {
        return Ok(());
    }
    Err(Exception::unsupported(format!("storage policies other than {}", HOT.1)))
}

/// Fails if the file lacks part of the writer's last block, which happens when a mount has truncated it.
fn check_stored(file: &Attr, block: Option<&m::Block>) -> Result<()> {
    let (written, size) = (block.map_or(0, |block| block.id.saturating_add(block.len)), file.size_bytes);
    if written > size {
        return Err(Class::Io.with(format!("the client has written {written} bytes, but the file has only {size}")));
    }
    Ok(())
}
