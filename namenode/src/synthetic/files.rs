//! Writes small files into a stopped namenode, for `cargo xtask bench files`.

use anyhow::{Context, bail, ensure};
use dfs_meta::state::rows::links::LinkRow;
use dfs_meta::state::rows::{
    self, ChunkFileRow, ChunkRow, Content, DentryRow, DirIndexRow, ExtentRow, FIRST_COOKIE, InodeRow, Totals,
};
use dfs_proto::{Extent, FileKind, InodeId, Name, Timestamp};

use super::{change, load};
use crate::config::Config;
use crate::recover::own_folder;
use crate::store::state::StateStore;

const FILE_BYTES: u32 = 4096;
const PER_DIRECTORY: u64 = 1000;

/// Creates `count` files, named `/d0000000/f0000000000` and so on. Each is a clone of 4 KiB of the cluster's only file, so
/// it can be read, and takes no space on the datanodes.
pub fn synthesize_files(config: &Config, count: u64) -> anyhow::Result<()> {
    let data_dir = own_folder(config)?;
    ensure!((1..=1_000_000_000).contains(&count), "the number of files must be from 1 to one billion");
    ensure!(config.peers.iter().all(|peer| peer.id == config.node), "the cluster must have only one namenode");
    let state = StateStore::open(&data_dir.contents().join("state"))?;
    let mut totals = state.read(rows::totals)?;
    let is_new =
        (totals.counts.files, totals.counts.directories) == (1, 1) && state.read(rows::quota_domains)?.is_none();
    ensure!(is_new && state.is_finalized(), "the cluster must be new, with one file and nothing else");
    let source = state
        .read(|view| rows::dentry(view, InodeId::ROOT, &name("source")))?
        .context("the file must be /source")?
        .inode;
    let inode = |inode| state.read(|view| rows::inode(view, inode))?.context("an inode is missing");
    let (root, template) = (inode(InodeId::ROOT)?, inode(source)?);
    let (Content::Directory { next_cookie, .. }, Content::File { replication, .. }) =
        (root.content.clone(), template.content.clone())
    else {
        bail!("/source is not a file")
    };
    let mut extents: Vec<Extent> = Vec::new();
    state.read(|view| {
        rows::extents_past(view, template.span(source), 0, &mut |extent| {
            extents.push(extent);
            true
        })
    })?;
    let data = extents
        .into_iter()
        .max_by_key(|extent| extent.len)
        .filter(|extent| extent.len >= FILE_BYTES)
        .context("/source needs at least 4 KiB of data")?;
    let mut chunk = state
        .read(|view| rows::chunk(view, data.chunk))?
        .filter(ChunkRow::is_sealed)
        .context("/source is still being written")?;

    let tree =
        Tree { first: totals.next_inode.0, directories: count.div_ceil(PER_DIRECTORY), files: count, next_cookie };
    let size_bytes = u64::from(FILE_BYTES);
    let file = InodeRow { content: Content::File { size_bytes, mapped_bytes: size_bytes, replication }, ..template };
    let directory = |nlink, next_cookie| InodeRow {
        nlink,
        content: Content::Directory { parent: InodeId::ROOT, next_cookie, delegated_to: None },
        ..root.clone()
    };
    let subdirectory = directory(2, FIRST_COOKIE + PER_DIRECTORY);
    std::thread::scope(|scope| {
        let names = scope.spawn(|| tree.load_names(&state));
        tree.load_contents(&state, &subdirectory, &file, &data)?;
        names.join().ok().context("the thread that writes the names panicked")?
    })?;

    chunk.live_bytes += count * size_bytes;
    totals.counts.mapped_bytes += count * size_bytes;
    totals.counts.files += count;
    totals.counts.directories += tree.directories;
    totals.next_inode.0 += tree.directories + count;
    let changes = [
        change(InodeRow::key(InodeId::ROOT), &directory(2 + tree.directories as u32, next_cookie + tree.directories)),
        change(ChunkRow::key(data.chunk), &chunk),
        change(Totals::key(), &totals),
    ];
    state.latest().write(&changes, &state.mark()?.context("the namenode has no metadata")?, None)?;
    Ok(state.sync()?)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("letters and digits are a valid name")
}

/// The directories have the inode numbers from `first` on, and the files follow. Every table is then sorted in that order.
struct Tree {
    first: u64,
    directories: u64,
    files: u64,
    /// Of the root directory.
    next_cookie: u64,
}

impl Tree {
    /// Each entry with its parent and its cookie.
    fn entries(&self) -> impl Iterator<Item = (InodeId, u64, DirIndexRow)> {
        (0..self.directories + self.files).map(|at| {
            let (parent, cookie, text, kind) = match at.checked_sub(self.directories) {
                None => (InodeId::ROOT, self.next_cookie + at, format!("d{at:07}"), FileKind::Directory),
                Some(file) => (
                    InodeId(self.first + file / PER_DIRECTORY),
                    FIRST_COOKIE + file % PER_DIRECTORY,
                    format!("f{file:010}"),
                    FileKind::File,
                ),
            };
            (parent, cookie, DirIndexRow { name: name(&text), inode: InodeId(self.first + at), kind })
        })
    }

    fn load_names(&self, state: &StateStore) -> anyhow::Result<()> {
        let dentry = |(parent, cookie, DirIndexRow { name, inode, kind })| {
            (DentryRow::key(parent, &name), DentryRow { inode, kind, cookie })
        };
        load(state, self.entries().map(dentry))?;
        load(state, self.entries().map(|(parent, cookie, row)| (LinkRow::key(row.inode, (parent, cookie)), LinkRow)))?;
        load(state, self.entries().map(|(parent, cookie, row)| (DirIndexRow::key(parent, cookie), row)))
    }

    fn load_contents(
        &self,
        state: &StateStore,
        directory: &InodeRow,
        file: &InodeRow,
        data: &Extent,
    ) -> anyhow::Result<()> {
        let files = self.first + self.directories..self.first + self.directories + self.files;
        let inode = |number| {
            // Equal times would compress better than those of real files.
            let [created, written] =
                [(); 2].map(|()| Timestamp { nanos: rand::random_range(0..1_000_000_000), ..file.mtime });
            let row = if number < files.start { directory } else { file };
            (
                InodeRow::key(InodeId(number)),
                InodeRow { crtime: created, atime: created, mtime: written, ctime: written, ..row.clone() },
            )
        };
        load(state, (self.first..files.end).map(inode))?;
        let (chunk, bytes) = (data.chunk, u64::from(FILE_BYTES));
        let extent = |number| {
            let chunk_offset = data.chunk_offset + (number % u64::from(data.len / FILE_BYTES)) as u32 * FILE_BYTES;
            (ExtentRow::key_at(InodeId(number), bytes), ExtentRow { chunk, chunk_offset, len: FILE_BYTES })
        };
        load(state, files.clone().map(extent))?;
        load(state, files.map(|number| (ChunkFileRow::key(chunk, InodeId(number)), ChunkFileRow { bytes })))
    }
}
