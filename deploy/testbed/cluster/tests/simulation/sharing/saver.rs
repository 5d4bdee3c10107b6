//! A program that makes each change in its directory durable before the next, and knows what the directory must contain.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::{Attr, Dfs, File, InodeId, NewFile, OpenMode, RenameMode};
use dfs_cluster::Dice;

use super::ROOT;
use crate::commits::{name, open_or_create};

const NAMES: u64 = 12;

pub struct Saver {
    pub dfs: Dfs,
    pub dir: InodeId,
    dice: Dice,
    /// Each file's content, and its attributes as the program saw them last.
    pub files: BTreeMap<String, (Vec<u8>, Attr)>,
}

impl Saver {
    pub fn new(dfs: Dfs, dir: InodeId, seed: u64) -> Saver {
        Saver { dfs, dir, dice: Dice::apart(seed, "saver"), files: BTreeMap::new() }
    }

    pub async fn random_changes(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            let [file, other] = [(); 2].map(|()| (self.dice.throw() % NAMES).to_string());
            match (self.files.contains_key(&file), self.dice.throw() % 16) {
                (false, _) | (_, 0..5) => self.write_and_sync(&file).await?,
                (_, 5..11) => self.rewrite(&file).await?,
                (_, 11..13) => self.rename(&file, &other).await?,
                (_, 13..15) => {
                    self.remove(&file).await?;
                    self.dfs.sync_names().await?;
                }
                _ => self.check_file(&self.dfs, &file).await?,
            }
        }
        Ok(())
    }

    /// Makes the calls that the kernel makes for `O_CREAT`.
    pub async fn open(&self, file: &str) -> Result<File> {
        Ok(match self.dfs.lookup(&ROOT, self.dir, &name(file)).await {
            Ok(attr) => self.dfs.open(&ROOT, attr.inode, OpenMode::WRITE).await?,
            Err(_) => open_or_create(&self.dfs, self.dir, file, OpenMode::WRITE).await?,
        })
    }

    pub async fn write_and_sync(&mut self, file: &str) -> Result<()> {
        let (handle, old) = (self.open(file).await?, self.files.remove(file));
        let content = self.write(&handle, old.map(|(content, _)| content).unwrap_or_default()).await?;
        handle.sync().await?;
        self.close(file, handle, content).await
    }

    /// `close` makes the data of a truncated file durable.
    pub async fn rewrite(&mut self, file: &str) -> Result<()> {
        let handle = self.open(file).await?;
        handle.set_size(0).await?;
        let content = self.write(&handle, Vec::new()).await?;
        self.close(file, handle, content).await
    }

    /// `O_TMPFILE` and `linkat`.
    pub async fn link_temporary(&mut self, file: &str) -> Result<()> {
        let handle = self.dfs.create_temporary(&ROOT, self.dir, NewFile::default(), OpenMode::WRITE).await?;
        let content = self.write(&handle, Vec::new()).await?;
        self.dfs.link_temporary(&ROOT, handle.inode(), self.dir, &name(file)).await?;
        self.close(file, handle, content).await
    }

    pub async fn remove(&mut self, file: &str) -> Result<()> {
        self.files.remove(file);
        Ok(self.dfs.unlink(&ROOT, self.dir, &name(file)).await.map(drop)?)
    }

    async fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let (content, attr) = self.files.remove(from).context("the file is missing")?;
        self.dfs.rename(&ROOT, self.dir, &name(from), self.dir, &name(to), RenameMode::Replace).await?;
        self.files.insert(to.to_owned(), (content, attr));
        Ok(self.dfs.sync_names().await?)
    }

    async fn write(&mut self, handle: &File, mut content: Vec<u8>) -> Result<Vec<u8>> {
        let offset = self.dice.throw() as usize % (content.len() + 1);
        let bytes = self.dice.throw().to_le_bytes().repeat(1 + self.dice.throw() as usize % 300);
        content.splice(offset..content.len().min(offset + bytes.len()), bytes.iter().copied());
        handle.write(offset as u64, Bytes::from(bytes)).await?;
        Ok(content)
    }

    async fn close(&mut self, file: &str, handle: File, content: Vec<u8>) -> Result<()> {
        handle.settle().await?;
        self.files.insert(file.to_owned(), (content, handle.attr()));
        Ok(())
    }

    /// Compares what `reader` finds.
    pub async fn check(&self, reader: &Dfs) -> Result<()> {
        let listed = reader.read_dir(&ROOT, self.dir, 0, 1000, false).await?.entries.len();
        ensure!(listed == self.files.len(), "the directory has {listed} names instead of {}", self.files.len());
        for file in self.files.keys() {
            self.check_file(reader, file).await.with_context(|| format!("file {file}"))?;
        }
        Ok(())
    }

    async fn check_file(&self, reader: &Dfs, file: &str) -> Result<()> {
        let ((content, seen), found) = (&self.files[file], reader.lookup(&ROOT, self.dir, &name(file)).await?);
        let handle = reader.open(&ROOT, found.inode, OpenMode { no_atime: true, ..OpenMode::READ }).await?;
        ensure!(handle.read(0, 1 << 20).await? == content, "the content differs");
        let of_content = |attr: &Attr| (attr.inode, attr.size_bytes, attr.mapped_bytes, attr.mtime);
        ensure!(of_content(&found) == of_content(seen), "{found:?} differs from {seen:?}");
        Ok(())
    }
}
