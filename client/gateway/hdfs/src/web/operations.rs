//! The operations of WebHDFS, except those that move file data.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dfs_client::{Attr, Caller};
use futures::future::BoxFuture;
use http::StatusCode;
use hyper::body::Incoming;
use serde_json::{Value, json};

use super::request::{Request, invalid, missing};
use super::{JSON, Response, empty, json as objects, streamed, with_json};
use crate::auth::Kerberos;
use crate::auth::login::Login;
use crate::checksum::{CHUNK_BYTES, Kind, hex};
use crate::exception::{Class, Exception, Result};
use crate::fs::acl::{Change, parse_rights};
use crate::fs::{Fs, Limits, Mode, Page, READ, Span, UNCHANGED, xattr_mode};
use crate::path::Path;
use crate::server::{Peer, Shared};

pub struct Call<'a> {
    pub shared: &'a Arc<Shared>,
    pub fs: &'a Fs,
    pub peer: &'a Peer,
    pub login: &'a Login,
    /// The caller's name.
    pub user: &'a str,
    pub caller: &'a Caller,
    pub path: &'a Path,
    pub request: &'a Request,
    /// The `Host` header.
    pub host: Option<&'a str>,
}

pub type Reply = Result<Response>;

impl Call<'_> {
    /// Fails if there is no such operation.
    pub fn run(&self, method: &str, body: Incoming) -> Result<BoxFuture<'_, Reply>> {
        let known = |value: Value| -> BoxFuture<'static, Reply> { Box::pin(std::future::ready(object(value))) };
        let running: BoxFuture<'_, Reply> = match (method, self.request.op.as_str()) {
            ("GET", "OPEN") => Box::pin(self.open()),
            ("GET", "GETFILECHECKSUM") => Box::pin(self.checksum()),
            ("PUT", "CREATE") => Box::pin(self.create(body)),
            ("POST", "APPEND") => Box::pin(self.append(body)),
            ("POST", "TRUNCATE") => Box::pin(self.truncate()),

            ("GET", "GETFILESTATUS") => Box::pin(self.status(true)),
            ("GET", "GETFILELINKSTATUS") => Box::pin(self.status(false)),
            ("GET", "GETLINKTARGET") => Box::pin(self.link_target()),
            ("GET", "LISTSTATUS") => Box::pin(self.list()),
            ("GET", "LISTSTATUS_BATCH") => Box::pin(self.list_batch()),
            ("GET", "GETCONTENTSUMMARY") => Box::pin(self.summary("ContentSummary")),
            ("GET", "GETQUOTAUSAGE") => Box::pin(self.summary("QuotaUsage")),
            ("GET", "GETFILEBLOCKLOCATIONS") => Box::pin(self.locations(|_, spans| objects::locations(spans))),
            ("GET", "GET_BLOCK_LOCATIONS") => Box::pin(self.locations(objects::located_blocks)),
            ("GET", "GETSTATUS") => Box::pin(self.space()),
            ("GET", "CHECKACCESS") => Box::pin(self.check_access()),

            ("PUT", "MKDIRS") => Box::pin(self.mkdirs()),
            ("PUT", "RENAME") => Box::pin(self.rename()),
            ("DELETE", "DELETE") => Box::pin(self.delete()),
            ("POST", "CONCAT") => Box::pin(self.concat()),

            ("PUT", "SETPERMISSION") => Box::pin(self.set_permission()),
            ("PUT", "SETOWNER") => Box::pin(self.set_owner()),
            ("PUT", "SETTIMES") => Box::pin(self.set_times()),
            ("PUT", "SETREPLICATION") => Box::pin(self.set_replication()),
            ("PUT", "SETQUOTA") => Box::pin(self.set_quota()),
            ("PUT", "SETXATTR") => Box::pin(self.set_xattr()),
            ("PUT", "REMOVEXATTR") => Box::pin(self.remove_xattr()),
            ("GET", "GETXATTRS") => Box::pin(self.xattrs()),
            ("GET", "LISTXATTRS") => Box::pin(self.xattr_names()),
            ("GET", "GETACLSTATUS") => Box::pin(self.acl()),
            ("PUT", "SETACL") => Box::pin(self.change_acl(Change::Set)),
            ("PUT", "MODIFYACLENTRIES") => Box::pin(self.change_acl(Change::Modify)),
            ("PUT", "REMOVEACLENTRIES") => Box::pin(self.change_acl(Change::RemoveEntries)),
            ("PUT", "REMOVEDEFAULTACL") => Box::pin(self.change_acl(Change::RemoveDefault)),
            ("PUT", "REMOVEACL") => Box::pin(self.change_acl(Change::RemoveAll)),

            ("PUT", "ALLOWSNAPSHOT") => Box::pin(self.allow_snapshots(true)),
            ("PUT", "DISALLOWSNAPSHOT") => Box::pin(self.allow_snapshots(false)),
            ("PUT", "CREATESNAPSHOT") => Box::pin(self.create_snapshot()),
            ("DELETE", "DELETESNAPSHOT") => Box::pin(self.delete_snapshot()),
            ("PUT", "RENAMESNAPSHOT") => Box::pin(self.rename_snapshot()),
            ("GET", "GETSNAPSHOTTABLEDIRECTORYLIST") => Box::pin(self.snapshottable_directories()),
            ("GET", "GETSNAPSHOTLIST") => Box::pin(self.snapshot_listing()),
            ("GET", "GETSNAPSHOTDIFF") => Box::pin(self.snapshot_diff()),
            ("GET", "GETSNAPSHOTDIFFLISTING") => Box::pin(self.snapshot_diff_listing()),

            ("GET", "GETDELEGATIONTOKEN") => Box::pin(self.issue_token()),
            ("PUT", "RENEWDELEGATIONTOKEN") => Box::pin(self.renew_token()),
            ("PUT", "CANCELDELEGATIONTOKEN") => Box::pin(self.cancel_token()),

            ("GET", "GETHOMEDIRECTORY") => known(json!({"Path": format!("/user/{}", self.user)})),
            ("GET", "GETTRASHROOT") => known(json!({"Path": format!("/user/{}/.Trash", self.user)})),
            ("GET", "GETSERVERDEFAULTS") => known(json!({"FsServerDefaults": {
                "blockSize": self.fs.config.block_bytes,
                "bytesPerChecksum": CHUNK_BYTES,
                "checksumType": Kind::Crc32c as u32,
                "writePacketSize": 65_536,
                "fileBufferSize": 4096,
                "replication": self.fs.config.replication,
                "encryptDataTransfer": self.fs.config.kerberos.as_ref().is_some_and(Kerberos::encrypts_data),
                "trashInterval": self.fs.config.trash_minutes,
                "keyProviderUri": "",
            }})),
            (_, op) => return Err(invalid("op", &format!("a {method:.20} operation that dfs supports, not {op:.50}"))),
        };
        Ok(running)
    }

    pub(super) fn mode(&self, default: u64) -> Result<Mode> {
        let masked = self.request.permission("permission")?.unwrap_or(default);
        Ok(Mode::new(masked, self.request.permission("unmaskedpermission")?))
    }

    async fn status(&self, follow: bool) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let status = fs.status(caller, path, follow).await?.ok_or_else(|| Exception::not_found(path))?;
        object(json!({"FileStatus": objects::status(&status)}))
    }

    async fn link_target(&self) -> Reply {
        object(json!({"Path": self.fs.link_target(self.caller, self.path).await?}))
    }

    /// Sends a page at a time, so that a large directory does not fill the gateway's memory.
    async fn list(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let first = page(fs, caller, path, "").await?;
        let pages = Pages { shared: self.shared.clone(), caller: caller.clone(), path: path.clone() };
        Ok(streamed(JSON, futures::stream::try_unfold((pages, Step::First(first)), Pages::next)))
    }

    async fn list_batch(&self) -> Reply {
        let page = page(self.fs, self.caller, self.path, self.request.text("startafter").unwrap_or_default()).await?;
        let statuses: Vec<Value> = page.entries.iter().map(objects::status).collect();
        let partial = json!({"FileStatuses": {"FileStatus": statuses}});
        object(json!({"DirectoryListing": {"partialListing": partial, "remainingEntries": u8::from(page.more)}}))
    }

    async fn summary(&self, key: &str) -> Reply {
        let (summary, limits) = self.fs.summary(self.caller, self.path).await?;
        object(json!({key: objects::summary(&summary, limits)}))
    }

    async fn locations(&self, describe: fn(&Attr, &[Span]) -> Value) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let (offset, len) = (self.request.number("offset")?, self.request.number("length")?);
        let file = fs.permitted_file(caller, path, READ).await?;
        let spans = fs.spans(caller, self.peer, &file, offset.unwrap_or(0), len.unwrap_or(u64::MAX)).await?;
        object(describe(&file, &spans))
    }

    async fn space(&self) -> Reply {
        let space = self.fs.dfs.statfs().await?;
        let used = space.total_bytes.saturating_sub(space.free_bytes);
        object(json!({"FsStatus": {"capacity": space.total_bytes, "used": used, "remaining": space.free_bytes}}))
    }

    async fn check_access(&self) -> Reply {
        let mask =
            parse_rights(self.request.required("fsaction")?).ok_or_else(|| invalid("fsaction", "rwx, r-- etc."))?;
        self.fs.check_access(self.caller, self.path, mask).await.map(done)
    }

    async fn mkdirs(&self) -> Reply {
        self.fs.mkdirs(self.caller, self.path, self.mode(0o755)?, true).await?;
        boolean(true)
    }

    async fn rename(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let to = Path::parse(self.request.required("destination")?)?;
        if self.request.text("renameoptions").is_none() {
            return boolean(fs.rename(caller, path, &to).await?);
        }
        fs.rename_exactly(caller, path, &to, self.request.lists("renameoptions", "overwrite")).await.map(done)
    }

    async fn delete(&self) -> Reply {
        boolean(self.fs.delete(self.caller, self.path, self.request.flag("recursive", false)?).await?)
    }

    async fn concat(&self) -> Reply {
        let sources = self.request.required("sources")?.split(',').map(Path::parse).collect::<Result<Vec<_>>>()?;
        self.fs.concat(self.caller, self.path, &sources).await.map(done)
    }

    async fn set_permission(&self) -> Reply {
        let permission = self.request.permission("permission")?.unwrap_or(0o755);
        self.fs.set_permission(self.caller, self.path, permission).await.map(done)
    }

    async fn set_owner(&self) -> Reply {
        let (user, group) = (self.request.text("owner"), self.request.text("group"));
        user.or(group).ok_or_else(|| missing("owner"))?;
        self.fs.set_owner(self.caller, self.path, user.unwrap_or_default(), group.unwrap_or_default()).await.map(done)
    }

    async fn set_times(&self) -> Reply {
        let (mtime_ms, atime_ms) = (self.request.number("modificationtime")?, self.request.number("accesstime")?);
        self.fs.set_times(self.caller, self.path, mtime_ms.unwrap_or(-1), atime_ms.unwrap_or(-1)).await.map(done)
    }

    async fn set_replication(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let wanted = self.request.number("replication")?.unwrap_or(u64::from(fs.config.replication));
        boolean(fs.set_replication(caller, path, wanted).await?)
    }

    async fn set_quota(&self) -> Reply {
        let names = self.request.number("namespacequota")?.unwrap_or(UNCHANGED);
        let space_bytes = self.request.number("storagespacequota")?.unwrap_or(UNCHANGED);
        self.fs.set_quota(self.caller, self.path, Limits { names, space_bytes }).await.map(done)
    }

    async fn set_xattr(&self) -> Reply {
        let Call { fs, caller, path, request, .. } = *self;
        let mode = xattr_mode(request.lists("flag", "create"), request.lists("flag", "replace"));
        fs.set_xattr(caller, path, request.required("xattr.name")?, request.xattr_value()?, mode).await.map(done)
    }

    async fn remove_xattr(&self) -> Reply {
        self.fs.remove_xattr(self.caller, self.path, self.request.required("xattr.name")?).await.map(done)
    }

    async fn xattrs(&self) -> Reply {
        let found = self.fs.xattrs(self.caller, self.path, self.request.all("xattr.name")).await?;
        let encode = |value: &[u8]| match self.request.text("encoding").map(str::to_ascii_lowercase).as_deref() {
            Some("hex") => format!("0x{}", hex(value)),
            Some("base64") => format!("0s{}", STANDARD.encode(value)),
            _ => format!("\"{}\"", String::from_utf8_lossy(value)),
        };
        let found: Vec<Value> =
            found.iter().map(|(name, value)| json!({"name": name, "value": encode(value)})).collect();
        object(json!({"XAttrs": found}))
    }

    /// The names are a JSON array inside a string.
    async fn xattr_names(&self) -> Reply {
        let names = Value::from(self.fs.xattr_names(self.caller, self.path).await?);
        object(json!({"XAttrNames": names.to_string()}))
    }

    async fn acl(&self) -> Reply {
        let (status, entries) = self.fs.acl(self.caller, self.path).await?;
        object(json!({"AclStatus": {
            "owner": status.owner,
            "group": status.group,
            "stickyBit": status.permission & 0o1000 != 0,
            "permission": format!("{:o}", status.permission),
            "entries": entries.iter().map(ToString::to_string).collect::<Vec<_>>(),
        }}))
    }

    async fn change_acl(&self, change: Change) -> Reply {
        let entries = match change {
            Change::RemoveDefault | Change::RemoveAll => Vec::new(),
            _ => self.request.acl(change != Change::RemoveEntries)?,
        };
        self.fs.change_acl(self.caller, self.path, change, &entries).await.map(done)
    }
}

async fn page(fs: &Fs, caller: &Caller, path: &Path, after: &str) -> Result<Page> {
    let page = Box::pin(fs.list(caller, path, after.as_bytes())).await?;
    page.ok_or_else(|| Class::FileNotFound.with(format!("File {path} does not exist.")))
}

/// A listing that is being sent.
struct Pages {
    shared: Arc<Shared>,
    caller: Caller,
    path: Path,
}

enum Step {
    First(Page),
    After(String),
    End,
}

impl Pages {
    async fn next((pages, step): (Pages, Step)) -> Result<Option<(Bytes, (Pages, Step))>> {
        let (page, mut text, mut separator) = match step {
            Step::First(page) => (page, r#"{"FileStatuses":{"FileStatus":["#.to_owned(), ""),
            Step::After(name) => (page(&pages.shared.fs, &pages.caller, &pages.path, &name).await?, String::new(), ","),
            Step::End => return Ok(None),
        };
        for status in &page.entries {
            text += std::mem::replace(&mut separator, ",");
            text += &objects::status(status).to_string();
        }
        let step = match page.entries.last() {
            Some(last) if page.more => Step::After(last.name.clone()),
            _ => {
                text += "]}}";
                Step::End
            }
        };
        Ok(Some((text.into(), (pages, step))))
    }
}

pub(super) fn object(value: Value) -> Reply {
    Ok(with_json(&value))
}

pub(super) fn boolean(value: bool) -> Reply {
    object(json!({"boolean": value}))
}

pub(super) fn done((): ()) -> Response {
    empty(StatusCode::OK)
}
