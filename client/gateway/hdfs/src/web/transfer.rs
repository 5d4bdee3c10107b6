//! The operations of WebHDFS that read or write file data.
//!
//! Clients expect a redirect to a datanode first. The gateway redirects to itself. The first step changes nothing, and
//! reports the errors that it can foresee, because some clients ignore the status of the second.

use std::time::Duration;

use bytes::Bytes;
use dfs_client::{File, Leased, LeasedFile, OpenMode};
use http::header::{CONTENT_LENGTH, LOCATION};
use http::uri::Authority;
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::json;

use super::operations::{Call, Reply, boolean, object};
use super::request::{DATA, missing};
use super::{BINARY, empty, streamed};
use crate::checksum::{self, Scheme, hex};
use crate::exception::{At, Class, Exception, Result};
use crate::fs::{Creation, PIECE_BYTES, Pieces, READ, WRITE, Writer, lease_error, write_within_quota};
use crate::metrics::{READ_BYTES, WRITTEN_BYTES};
use crate::server::STREAM_DEADLINE;

/// A third of a lease's duration.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);

impl Call<'_> {
    pub(super) async fn open(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let (offset, wanted) = (self.request.number("offset")?.unwrap_or(0), self.request.number("length")?);
        let available = |size: u64| {
            let message = || format!("Offset={offset} out of the range [0, {size}); OPEN, path={path}");
            size.checked_sub(offset).ok_or_else(|| Class::EndOfFile.with(message()))
        };
        if !self.request.flag(DATA, false)? {
            available(fs.permitted_file(caller, path, READ).await?.size_bytes)?;
            return self.redirect().await;
        }
        let file = self.open_file().await?;
        let len = available(file.attr().size_bytes)?.min(wanted.unwrap_or(u64::MAX));
        let mut response = streamed(BINARY, futures::stream::try_unfold(Pieces::new(file, offset, len), next_piece));
        response.headers_mut().insert(CONTENT_LENGTH, len.into());
        Ok(response)
    }

    async fn open_file(&self) -> Result<File> {
        let Call { fs, caller, path, .. } = *self;
        fs.dfs.open(caller, fs.file(caller, path).await?.inode, OpenMode::READ).await.at(path)
    }

    pub(super) async fn checksum(&self) -> Reply {
        if self.request.flag("noredirect", false)? {
            return self.redirect().await;
        }
        let Call { fs, caller, .. } = *self;
        let file = self.open_file().await?;
        let (attr, mut md5s) = (file.attr(), Vec::new());
        let scheme = Scheme::recorded(&fs.dfs, attr.inode).await?;
        for span in fs.spans(caller, self.peer, &attr, 0, u64::MAX).await? {
            md5s.extend(checksum::md5_of_crcs(scheme, &file, span.offset, span.len).await?);
        }
        let (algorithm, bytes) = checksum::of_file(scheme, md5s, fs.config.block_bytes);
        object(json!({"FileChecksum": {"algorithm": algorithm, "bytes": hex(&bytes), "length": bytes.len()}}))
    }

    pub(super) async fn create(&self, body: Incoming) -> Reply {
        let Call { fs, caller, path, request, .. } = *self;
        if request.lists("createflag", "append") {
            return Err(Exception::unsupported("the append flag of CREATE; use APPEND"));
        }
        let how = Creation {
            mode: self.mode(0o644)?,
            overwrite: request.flag("overwrite", false)? || request.lists("createflag", "overwrite"),
            parents: request.flag("createparent", true)?,
            replication: request.number("replication")?,
        };
        if !request.flag(DATA, false)? {
            fs.check_create(caller, path, &how).await?;
            return self.redirect().await;
        }
        let holder = new_holder();
        let writer = Writer { caller, holder: &holder };
        self.upload(writer, fs.create(writer, path, &how).await?, body).await?;
        Ok(empty(StatusCode::CREATED))
    }

    pub(super) async fn append(&self, body: Incoming) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        if !self.request.flag(DATA, false)? {
            fs.permitted_file(caller, path, WRITE).await?;
            return self.redirect().await;
        }
        let holder = new_holder();
        let writer = Writer { caller, holder: &holder };
        self.upload(writer, fs.append(writer, path).await?, body).await?;
        Ok(empty(StatusCode::OK))
    }

    pub(super) async fn truncate(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let len = self.request.number("newlength")?.ok_or_else(|| missing("newlength"))?;
        fs.truncate(Writer { caller, holder: &new_holder() }, path, len, None).await?;
        boolean(true)
    }

    /// As in HDFS, a broken upload leaves a closed file with the data that had arrived.
    async fn upload(&self, writer: Writer<'_>, leased: Leased, body: Incoming) -> Result<()> {
        let (fs, inode) = (self.fs, leased.attr.inode);
        let renewing = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                // After a failure the lease stays valid until another writer takes it, which the next write reports.
                _ = fs.dfs.renew_leases(writer.caller, writer.holder).await;
            }
        };
        let copying = async {
            let file = fs.open_leased(writer.caller, inode, leased.epoch).await?;
            let copied = copy(body, &file, leased.attr.size_bytes).await;
            copied.and(file.flush().await.map_err(lease_error))
        };
        let copied = tokio::select! {
            copied = Box::pin(copying) => copied,
            never = renewing => never,
        };
        let released = fs.complete(writer, inode).await;
        copied.and(released.map(drop))
    }

    /// The address comes from the request, so that it also works behind a port mapping.
    pub(super) fn base_url(&self) -> Result<String> {
        let scheme = if self.fs.config.web_tls.is_some() { "https" } else { "http" };
        match (&self.fs.config.web_url, self.host) {
            (Some(url), _) => Ok(url.clone()),
            (None, Some(host)) if host.parse::<Authority>().is_ok() => Ok(format!("{scheme}://{host}")),
            _ => Err(bad_host()),
        }
    }

    async fn redirect(&self) -> Reply {
        let location = [self.base_url()?, self.request.redirected(), self.redirect_credential().await?].concat();
        if self.request.flag("noredirect", false)? {
            return object(json!({"Location": location}));
        }
        let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
        response.headers_mut().insert(LOCATION, HeaderValue::try_from(location).map_err(|_| bad_host())?);
        Ok(response)
    }
}

fn bad_host() -> Exception {
    Class::IllegalArgument.with("the request needs a valid Host header")
}

/// Each request is a writer of its own.
fn new_holder() -> String {
    format!("WebHDFS-{:032x}", rand::random::<u128>())
}

async fn next_piece(mut pieces: Pieces) -> Result<Option<(Bytes, Pieces)>> {
    let Some(piece) = Box::pin(pieces.next()).await? else { return Ok(None) };
    READ_BYTES.increment(piece.len() as u64);
    Ok(Some((piece, pieces)))
}

/// Collects the body in whole pieces, since it can arrive in fragments of any size.
async fn copy(mut body: Incoming, file: &LeasedFile, mut offset: u64) -> Result<()> {
    let mut piece = Vec::new();
    let ended = loop {
        let mut data = match tokio::time::timeout(STREAM_DEADLINE, body.frame()).await {
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(None) => break Ok(()),
            Ok(Some(Err(error))) => break Err(Class::IllegalArgument.with(format!("the upload broke off: {error}"))),
            Err(_) => break Err(Class::IllegalArgument.with("the client stopped sending data")),
        };
        while !data.is_empty() {
            piece.reserve_exact(PIECE_BYTES - piece.len());
            piece.extend_from_slice(&data.split_to(data.len().min(PIECE_BYTES - piece.len())));
            if piece.len() == PIECE_BYTES {
                write(file, &mut offset, std::mem::take(&mut piece)).await?;
            }
        }
    };
    if !piece.is_empty() {
        piece.shrink_to_fit();
        write(file, &mut offset, piece).await?;
    }
    ended
}

async fn write(file: &LeasedFile, offset: &mut u64, piece: Vec<u8>) -> Result<()> {
    let len = piece.len() as u64;
    write_within_quota(file, *offset, piece.into()).await.map_err(lease_error)?;
    WRITTEN_BYTES.increment(len);
    *offset += len;
    Ok(())
}
