//! What a path needs of its directories: their permissions and their names. The cache keeps these while entries come and go.

use std::collections::HashMap;

use dfs_proto::{Attr, InodeId, Name};

#[derive(Default)]
pub(super) struct Directories {
    /// The times, the size and the link count may be outdated.
    permissions: HashMap<InodeId, Attr>,
    subdirectories: HashMap<InodeId, HashMap<Name, InodeId>>,
    /// The reverse of `subdirectories`.
    places: HashMap<InodeId, (InodeId, Name)>,
}

impl Directories {
    pub fn len(&self) -> usize {
        self.permissions.len().max(self.places.len())
    }

    pub fn permissions(&self, directory: InodeId) -> Option<&Attr> {
        self.permissions.get(&directory)
    }

    pub fn subdirectory(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.subdirectories.get(&parent)?.get(name).copied()
    }

    pub fn learn(&mut self, attr: &Attr) {
        self.permissions.insert(attr.inode, attr.clone());
    }

    pub fn learn_name(&mut self, parent: InodeId, name: &Name, directory: InodeId) {
        if self.subdirectory(parent, name) != Some(directory) {
            self.forget_name(parent, name);
            self.moved(directory);
            self.subdirectories.entry(parent).or_default().insert(name.clone(), directory);
            self.places.insert(directory, (parent, name.clone()));
        }
    }

    /// Keeps the directory's own name.
    pub fn forget(&mut self, directory: InodeId) {
        self.permissions.remove(&directory);
        for subdirectory in self.subdirectories.remove(&directory).unwrap_or_default().values() {
            self.places.remove(subdirectory);
        }
    }

    pub fn forget_name(&mut self, parent: InodeId, name: &Name) {
        if let Some(directory) = self.subdirectory(parent, name) {
            self.moved(directory);
        }
    }

    /// Forgets the directory's name, and returns it.
    pub fn moved(&mut self, directory: InodeId) -> Option<(InodeId, Name)> {
        let (parent, name) = self.places.remove(&directory)?;
        let names = self.subdirectories.get_mut(&parent)?;
        names.remove(&name);
        if names.is_empty() {
            self.subdirectories.remove(&parent);
        }
        Some((parent, name))
    }
}
