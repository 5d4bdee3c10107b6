//! Reads the files of a backup without a cluster.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use dfs_client::Result;
use dfs_namenode::backup::Catalog;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::target_of;
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{Attr, ErrorKind, Extent, InodeId, Name, trash};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use crate::crypto::Identity;
use crate::format::{self, Entry, Manifest, Piece};
use crate::repository::Repository;
use crate::{damaged, temporary_dir, temporary_failed};

/// In memory, with up to 7 MiB each.
const CACHED_INDEXES: usize = 8;
/// In nameless temporary files, 2 GiB in all. Many small files share a piece.
const CACHED_PIECES: usize = 256;
const DOWNLOADS: usize = 4;

pub struct Archive {
    /// Of metadata group 0.
    pub catalog: Catalog,
    others: BTreeMap<GroupId, Catalog>,
    repository: Repository,
    manifest: Manifest,
    identity: Identity,
    indexes: Cache<u64, Vec<Entry>, CACHED_INDEXES>,
    pieces: Cache<Piece, File, CACHED_PIECES>,
    downloads: Semaphore,
}

impl Archive {
    /// Loads the metadata into nameless temporary files.
    pub async fn open(repository: Repository, manifest: Manifest, identity: Identity) -> Result<Archive> {
        let (catalog, mut others) = (load(&repository, &manifest, GroupId::FIRST, &identity).await?, BTreeMap::new());
        for group in manifest.metadata_groups().into_iter().skip(1) {
            others.insert(group, load(&repository, &manifest, group, &identity).await?);
        }
        let (indexes, pieces, downloads) =
            (Cache(Mutex::default()), Cache(Mutex::default()), Semaphore::new(DOWNLOADS));
        Ok(Archive { catalog, others, repository, manifest, identity, indexes, pieces, downloads })
    }

    /// The only group of a cluster can have any inode number.
    pub fn catalog_of(&self, inode: InodeId) -> &Catalog {
        self.others.get(&GroupId::of_inode(inode)).unwrap_or(&self.catalog)
    }

    pub fn getattr(&self, inode: InodeId) -> Result<Attr> {
        attr(self.catalog_of(inode), &Query::GetAttr { inode })
    }

    /// Like a client's lookup, it enters junctions and `/.trash/@N`.
    pub fn lookup(&self, parent: InodeId, name: &Name) -> Result<Attr> {
        let found = match attr(self.catalog_of(parent), &Query::Lookup { parent, name: name.clone() }) {
            Err(error) if error.kind == ErrorKind::NotFound => {
                let named = self.others.iter().find(|(group, _)| name.as_bytes() == format!("@{group}").as_bytes());
                return match named {
                    Some((_, other)) if trash_of(&self.catalog)?.inode == parent => trash_of(other),
                    _ => Err(error),
                };
            }
            found => found?,
        };
        let Some(target) = target_of(found.inode).filter(|_| !self.others.is_empty()) else { return Ok(found) };
        let group = GroupId::of_inode(target);
        self.getattr(target)
            .map_err(|error| damaged(format!("cannot read this junction in metadata group {group}: {error}")))
    }

    /// The front of an extent: at least one byte. It blocks on temporary files.
    pub async fn read(&self, extent: &Extent) -> Result<Bytes> {
        let lost =
            || damaged(format!("the data at offset {} was already lost when the backup was taken", extent.file_offset));
        let entry = self.find(extent).await?.ok_or_else(lost)?;
        let start = (extent.chunk_offset - entry.piece.offset) as usize;
        let len = (extent.chunk_end().min(entry.piece.end()) - extent.chunk_offset) as usize;
        let download = async || {
            let _turn = self.downloads.acquire().await;
            self.repository.read_piece(&entry, &self.identity).await
        };
        if len == entry.piece.len as usize {
            return download().await;
        }
        let fill = || async {
            let bytes = download().await?;
            tempfile::tempfile_in(temporary_dir())
                .and_then(|mut file| file.write_all(&bytes).map(|()| file))
                .map_err(temporary_failed)
        };
        let slot = self.pieces.slot(entry.piece);
        let (file, mut bytes) = (slot.get_or_try_init(fill).await?, vec![0; len]);
        file.read_exact_at(&mut bytes, start as u64).map_err(temporary_failed)?;
        Ok(bytes.into())
    }

    async fn find(&self, extent: &Extent) -> Result<Option<Entry>> {
        let group = format::group_of(extent.chunk);
        let Some(key) = self.manifest.indexes.get(&group) else { return Ok(None) };
        let fill = || async {
            let _turn = self.downloads.acquire().await;
            self.repository.read_index(group, key).await
        };
        let slot = self.indexes.slot(group);
        let entries = slot.get_or_try_init(fill).await?;
        let at = entries.partition_point(|it| (it.piece.chunk, it.piece.end()) <= (extent.chunk, extent.chunk_offset));
        Ok(entries.get(at).filter(|entry| entry.piece.chunk == extent.chunk).cloned())
    }
}

async fn load(repository: &Repository, manifest: &Manifest, group: GroupId, identity: &Identity) -> Result<Catalog> {
    let file = tempfile::tempfile_in(temporary_dir()).map_err(temporary_failed)?;
    repository.with_metadata(manifest, group, identity, move |input| Catalog::load(file, input)).await
}

fn attr(catalog: &Catalog, query: &Query) -> Result<Attr> {
    match catalog.answer(query)? {
        Answer::Attr(attr) => Ok(attr),
        _ => Err(damaged("the backup's metadata gave an unexpected answer")),
    }
}

fn trash_of(catalog: &Catalog) -> Result<Attr> {
    attr(catalog, &Query::Lookup { parent: InodeId::ROOT, name: Name::new(trash::DIRECTORY)? })
}

/// Keeps the `N` most recently used values. Callers that want the same one share its download.
struct Cache<K, V, const N: usize>(Mutex<VecDeque<(K, Slot<V>)>>);

type Slot<V> = Arc<OnceCell<V>>;

impl<K: PartialEq, V, const N: usize> Cache<K, V, N> {
    fn slot(&self, key: K) -> Slot<V> {
        let mut slots = self.0.lock();
        let found = slots.iter().position(|(known, _)| *known == key).and_then(|at| slots.remove(at));
        let slot = found.map_or_else(Slot::default, |(_, slot)| slot);
        slots.push_front((key, slot.clone()));
        slots.truncate(N);
        slot
    }
}
