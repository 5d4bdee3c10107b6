//! Fills a stopped node from a backup. The backup's secrets stay in memory.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use bytes::{Buf, Bytes};
use dfs_backup::{Config, Identity, Location, ObjectKey, Repository};
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::text::escape;
use dfs_cli::{role, units};
use dfs_namenode::backup::KeyPolicy;
use dfs_proto::{NodeId, PeerIdentity, Role};
use dfs_rpc::{DataDir, DataDirError};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::sync::{mpsc, oneshot};

use super::disks;
use crate::durable;
use crate::invitation::caller::{Caller, unexpected};
use crate::invitation::messages::{Reply, RepositoryAccess, Restore, Step};
use crate::local::scaffold::make_private_dir;
use crate::verbs::recovery::backup::{self, full};

/// Pieces of a metadata backup between the network and the store, or questions for the keys of objects.
const PIECES_MAX: usize = 8;

pub async fn fill(
    context: &Context,
    caller: &mut Caller,
    node: PeerIdentity,
    config: &Path,
    restore: &Restore,
    repository: Option<&RepositoryAccess>,
) -> Result {
    if node.role == Role::Namenode {
        set_aside(context, node, config)?;
        if !restore.seeds.contains(&node.id) {
            return Ok(());
        }
        context.out.note(format!("restoring the metadata of {}", escape(&restore.backup)));
    }
    let Some(access) = repository else { return download(caller, node.id, config, restore).await };
    // The backup's secret key stays with the administrator's command, which supplies the key of each object.
    let (sender, mut questions) = mpsc::channel(PIECES_MAX);
    let identity = Identity::remote(move |header| {
        let (reply, answer) = oneshot::channel::<ObjectKey>();
        sender.blocking_send((header.to_vec(), reply)).ok()?;
        answer.blocking_recv().ok()
    });
    let full = open(access, restore, identity).await?;
    let relay = async move {
        while let Some((header, reply)) = questions.recv().await {
            let Reply::ObjectKey(key) = caller.call(Step::OpenObject(header)).await? else { return Err(unexpected()) };
            // The restore may have failed meanwhile.
            let _ = reply.send(key);
        }
        Ok(())
    };
    let (relayed, filled) = tokio::join!(relay, Box::pin(fill_from(context, full, node, config, restore.alone)));
    relayed.and(filled)
}

async fn fill_from(
    context: &Context,
    full: full::restore::Restore,
    node: PeerIdentity,
    config: &Path,
    alone: bool,
) -> Result {
    if node.role == Role::Namenode {
        full.fill_namenode(context, config, alone).await?;
    } else if full.manifest.datanodes.contains(&node.id) {
        let (name, [bytes, downloaded]) = full.fill_datanode(context, config).await?;
        let [bytes, downloaded] = [bytes, downloaded].map(units::human);
        context.out.note(format!("restored {bytes} into {} ({downloaded} downloaded)", escape(&name)));
    }
    Ok(())
}

/// Renames a namenode's data directory, and leaves an empty one.
fn set_aside(context: &Context, node: PeerIdentity, config: &Path) -> Result {
    let dir = dfs_namenode::Config::load(config).map_err(|error| role::bad_config(config, &error))?.data_dir;
    if disks::is_empty(&dir)? {
        return Ok(());
    }
    let by_hand = "stop the namenode, move the contents of its data directory away, and repeat the command";
    let _lock = match DataDir::open(&dir, node) {
        Ok(data_dir) => Some(data_dir),
        Err(error @ DataDirError::InUse(_)) => {
            return Err(Failure::failed(error.to_string()).hint("stop the namenode, and repeat the command"));
        }
        // It is damaged, or encrypted and locked. The service can edit `data_dir`, so root trusts only the usual place.
        Err(DataDirError::Empty(_) | DataDirError::Damaged { .. }) if dir == config.with_file_name("data") => None,
        Err(error) => return Err(Failure::failed(error.to_string()).hint(by_hand)),
    };
    let kept = dir.with_added_extension(format!("before-restore-{}", dfs_rpc::since_1970().as_millis()));
    let failed = |error: io::Error| Failure::io(format!("cannot move {}", dir.display()), &error).hint(by_hand);
    let old = fs::symlink_metadata(&dir).map_err(failed)?;
    if old.is_symlink() {
        return Err(failed(io::Error::other("it is a symbolic link")));
    }
    fs::rename(&dir, &kept).map_err(failed)?;
    context.out.note(format!("kept the earlier metadata in {}", escape(&kept.to_string_lossy())));
    make_private_dir(&dir)?;
    lchown(&dir, Some(old.uid()), Some(old.gid())).map_err(|error| Failure::local(&dir, &error))?;
    durable::sync_entry(&dir)
}

async fn open(access: &RepositoryAccess, restore: &Restore, identity: Identity) -> Result<full::restore::Restore> {
    let in_memory = |text: &String| {
        let mut file = File::from(memfd_create("roots", MemfdFlags::CLOEXEC)?);
        file.write_all(text.as_bytes()).map(|()| file)
    };
    let roots = access.s3_roots.as_ref().map(in_memory).transpose();
    let roots = roots.map_err(|error| Failure::io("cannot keep the S3 server's certificates", &error))?;
    let mut config = Config { secret: None, ..Config::parse(&access.config, &access.dir)? };
    let hint = match &mut config.location {
        Location::Bucket { s3, .. } => {
            s3.ca_file = roots.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()).into());
            "let this machine reach the S3 server, and repeat the command"
        }
        Location::Folder(_) => "mount or copy the repository's folder to the same path here, and repeat the command",
    };
    let repository = Repository::open(&config, None).await.map_err(|error| Failure::from(error).hint(hint))?;
    let manifest = repository.read_manifest(&access.manifest).await?;
    Ok(full::restore::Restore {
        repository,
        manifest,
        identity,
        without: restore.without.clone(),
        keys: KeyPolicy { admin: restore.admin, may_finalize: true, cutoff_ms: Some(restore.cutoff_ms) },
    })
}

/// Streams a metadata backup from the administrator's command into the namenode.
async fn download(caller: &mut Caller, namenode: NodeId, config: &Path, restore: &Restore) -> Result {
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let fetch = async move {
        let mut offset = 0;
        loop {
            let Reply::Backup(piece) = caller.call(Step::ReadBackup { namenode, offset }).await? else {
                return Err(unexpected());
            };
            offset += piece.len() as u64;
            if piece.is_empty() || sender.send(Bytes::from(piece)).await.is_err() {
                return Ok(());
            }
        }
    };
    let input = Pieces { pieces, current: Bytes::new() };
    let store = backup::restore_stream(input, Path::new(&restore.backup), config, restore.alone);
    let (fetched, stored) = tokio::join!(fetch, store);
    fetched.and(stored.map(drop))
}

struct Pieces {
    pieces: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.current = self.pieces.blocking_recv().unwrap_or_default();
        }
        (&mut self.current).reader().read(buffer)
    }
}
