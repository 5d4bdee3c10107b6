//! Adds delegated directories and files to the copy.

use std::collections::HashSet;

use dfs_proto::msg::delegation::{DelegatedDirectory, DelegatedEntry, DelegatedXattrs};
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{Attr, FileKind, InodeId, Name};

use super::{LocalTree, Partial, row_of};
use crate::machine::delegation::BEFORE_PINNED;
use crate::state::rows::{self, Content, DentryRow, DirIndexRow, InodeRow, XattrRow};
use crate::state::view::Fault;

impl LocalTree {
    /// Installs the pages of a delegation. `held` says that the copy had the first directory when it was requested. An
    /// inode `is_outdated` if this client may have changed or returned it since the leader read it. Returns the
    /// directories and the files that were delegated and are not here: the caller must return them.
    pub fn install(
        &mut self,
        pages: &[DelegatedDirectory],
        xattrs: &DelegatedXattrs,
        held: bool,
        is_outdated: &dyn Fn(InodeId) -> bool,
    ) -> Result<(Vec<InodeId>, Vec<InodeId>), Fault> {
        let (mut installed, mut directories, mut files) = (HashSet::new(), Vec::new(), Vec::new());
        for (index, page) in pages.iter().enumerate() {
            let directory = page.attr.inode;
            let extends = index == 0 && held;
            // A change in the parent may have renamed or removed it.
            let is_in_place = if index == 0 { !is_outdated(page.parent) } else { installed.contains(&page.parent) };
            if !extends && is_in_place && !is_outdated(directory) && !self.is_directory(directory) {
                self.add_directory(page, xattrs, index > 0)?;
            } else if !extends || !self.is_directory(directory) {
                directories.extend((!extends).then_some(directory));
                files.extend(page.files());
                continue;
            }
            installed.insert(directory);
            for listed in &page.entries {
                self.add_entry(directory, listed, xattrs, is_outdated)?;
            }
            files.extend(page.files().filter(|file| !self.is_delegated(*file)));
            if self.partial.get_mut(&directory).is_some_and(|partial| partial.load(page.from..page.to)) {
                self.set_partial(directory, None);
            }
        }
        Ok((directories, files))
    }

    /// `is_listed` says that its entry came with the same reply.
    fn add_directory(
        &mut self,
        page: &DelegatedDirectory,
        xattrs: &DelegatedXattrs,
        is_listed: bool,
    ) -> Result<(), Fault> {
        let directory = page.attr.inode;
        let has_entry = is_listed
            || self.entry_of(directory)?.is_some()
            || self.is_directory(page.parent) && self.children(page.parent)?.contains(&directory);
        if !has_entry {
            self.tops.insert(directory, (page.parent, None));
        }
        let parent = if has_entry { page.parent } else { InodeId::ROOT };
        let content = Content::Directory { parent, next_cookie: page.next_cookie, delegated_to: Some(self.session) };
        self.add_inode(&page.attr, content, xattrs)?;
        self.directories.insert(directory);
        self.hints.remove(&directory);
        self.set_partial(directory, Some(Partial::default()));
        Ok(())
    }

    fn add_entry(
        &mut self,
        directory: InodeId,
        listed: &DelegatedEntry,
        xattrs: &DelegatedXattrs,
        is_outdated: &dyn Fn(InodeId) -> bool,
    ) -> Result<(), Fault> {
        let DirEntry { ref name, inode, kind, cookie, ref attr } = listed.entry;
        // The leader lacks the queued steps, so the copy is right about every name that it knows.
        if !self.knows(directory, name)? {
            self.put(DentryRow::key(directory, name), &DentryRow { inode, kind, cookie })?;
            self.put(DirIndexRow::key(directory, cookie), &DirIndexRow { name: name.clone(), inode, kind })?;
            self.link_top(inode, directory)?;
        }
        if !self.has(inode)? {
            if self.entry(directory, name)? != Some(inode) {
                return Ok(());
            }
            self.hints.insert(inode, (directory, cookie));
            let Some(attr) = attr.as_ref().filter(|_| !is_outdated(inode)) else { return Ok(()) };
            self.add_inode(attr, content_of(attr, &listed.target), xattrs)?;
            self.linked.extend((attr.nlink > 1).then_some(inode));
        }
        if attr.is_some() {
            self.delegated.insert(inode, directory);
        }
        Ok(())
    }

    fn add_inode(&mut self, attr: &Attr, content: Content, xattrs: &DelegatedXattrs) -> Result<(), Fault> {
        let first = xattrs.partition_point(|(inode, ..)| *inode < attr.inode);
        for (inode, name, value) in xattrs[first..].iter().take_while(|(inode, ..)| *inode == attr.inode) {
            self.put(XattrRow::key(*inode, name), &XattrRow { value: value.clone() })?;
        }
        self.put(InodeRow::key(attr.inode), &row_of(attr, content))
    }

    /// The entry of a directory that was a top is here now.
    fn link_top(&mut self, directory: InodeId, above: InodeId) -> Result<(), Fault> {
        if self.tops.remove(&directory).is_none() {
            return Ok(());
        }
        let Some(mut row) = rows::inode(&self.view, directory)? else { return Ok(()) };
        row.set_parent(above);
        self.put(InodeRow::key(directory), &row)
    }

    /// Records which of the directories that were just installed have a quota or a policy of their own, or locked files.
    pub fn record_domains(&mut self, domains: &[InodeId]) {
        let lists = domains.split(|inode| *inode == BEFORE_PINNED);
        for (known, listed) in [&mut self.domains, &mut self.pinned].into_iter().zip(lists) {
            known.extend(listed.iter().filter(|directory| self.directories.contains(directory)));
        }
    }

    /// The files here that may have names in directories that are not here.
    pub fn linked_files(&self) -> impl Iterator<Item = InodeId> {
        self.linked.iter().copied()
    }

    /// An entry of a file, or of a directory that is not here, if one is known.
    pub fn entry_of(&self, inode: InodeId) -> Result<Option<(InodeId, Name)>, Fault> {
        let Some(&(directory, cookie)) = self.hints.get(&inode) else { return Ok(None) };
        let entry = rows::get(&self.view, &DirIndexRow::key(directory, cookie))?;
        Ok(entry.filter(|entry| entry.inode == inode).map(|entry| (directory, entry.name)))
    }

    /// Whether the file is here and has a delegation of its own, which must be returned when it leaves the copy.
    pub fn is_delegated(&self, file: InodeId) -> bool {
        self.delegated.contains_key(&file)
    }

    /// The directory with which a file was delegated.
    pub fn delegated_with(&self, file: InodeId) -> Option<InodeId> {
        self.delegated.get(&file).copied()
    }
}

fn content_of(attr: &Attr, target: &[u8]) -> Content {
    match attr.kind {
        FileKind::File => Content::File {
            size_bytes: attr.size_bytes,
            mapped_bytes: attr.mapped_bytes,
            replication: attr.replication,
        },
        FileKind::Symlink => Content::Symlink { target: target.to_vec() },
        kind => Content::Special { kind, rdev: attr.rdev },
    }
}
