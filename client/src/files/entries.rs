//! Lists a directory page by page, without the reserved entries that the listing's purpose leaves out.

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{Caller, InodeId, Name};

use super::reserved::{Purpose, Reserved};
use crate::api::dfs::Dfs;
use crate::error::Result;

/// The position of a listing. Entries may come and go meanwhile; it returns those that stay exactly once.
pub struct Entries {
    dfs: Dfs,
    caller: Caller,
    directory: InodeId,
    purpose: Purpose,
    attrs: bool,
    is_scan: bool,
    /// `None` at the end.
    after: Option<u64>,
    left_out: Vec<(Reserved, DirEntry)>,
}

impl Entries {
    /// Lists with [`Dfs::read_dir`], so the trash keeps a new file that this client lists and then removes.
    pub fn read(dfs: &Dfs, caller: &Caller, directory: InodeId, purpose: Purpose, attrs: bool) -> Entries {
        let (dfs, caller) = (dfs.clone(), caller.clone());
        Entries { dfs, caller, directory, purpose, attrs, is_scan: false, after: Some(0), left_out: Vec::new() }
    }

    /// Lists with [`Dfs::scan_dir`], and with attributes.
    pub fn scan(dfs: &Dfs, caller: &Caller, directory: InodeId, purpose: Purpose) -> Entries {
        Entries { is_scan: true, ..Entries::read(dfs, caller, directory, purpose, true) }
    }

    /// Returns the next page, which can be empty, or `None` at the end. After an error it asks for the same page again.
    ///
    /// # Errors
    /// Those of [`Dfs::read_dir`].
    pub async fn next(&mut self) -> Result<Option<Vec<DirEntry>>> {
        let Entries { dfs, caller, directory, purpose, attrs, .. } = &*self;
        let Some(after) = self.after else { return Ok(None) };
        let page = match self.is_scan {
            true => dfs.scan_dir(caller, *directory, after, *attrs).await?,
            false => dfs.read_dir(caller, *directory, after, READDIR_PAGE_MAX, *attrs).await?,
        };
        let after = page.entries.last().filter(|_| !page.end).map(|last| last.cookie);
        let (mut kept, mut left_out) = (Vec::with_capacity(page.entries.len()), Vec::new());
        for entry in page.entries {
            match classify(dfs, caller, *purpose, *directory, &entry).await? {
                Some(reserved) => left_out.push((reserved, entry)),
                None => kept.push(entry),
            }
        }
        (self.after, self.left_out) = (after, left_out);
        Ok(Some(kept))
    }

    /// Whether [`Entries::next`] has returned the last page.
    pub fn is_at_end(&self) -> bool {
        self.after.is_none()
    }

    /// The entries that the last page left out.
    pub fn left_out(&self) -> &[(Reserved, DirEntry)] {
        &self.left_out
    }
}

/// Makes the trash keep a scanned entry at any age, as it keeps one from [`Entries::read`]. Call it just before the removal.
pub fn keep_in_trash(dfs: &Dfs, parent: InodeId, name: &Name) {
    dfs.local(parent).client.removals.note_listed(parent, [name]);
}

/// Like [`Purpose::classify`], for an entry that may lack its attributes. Only a reserved name costs a request.
///
/// # Errors
/// `Timeout` or `Unavailable` if the cluster does not answer.
pub async fn classify(
    dfs: &Dfs,
    caller: &Caller,
    purpose: Purpose,
    parent: InodeId,
    entry: &DirEntry,
) -> Result<Option<Reserved>> {
    let name = entry.name.as_bytes();
    if purpose.suspects(parent, name).is_none() {
        return Ok(None);
    }
    if let Some(attr) = &entry.attr {
        return Ok(purpose.classify(parent, name, attr));
    }
    match Box::pin(dfs.getattr(caller, entry.inode)).await {
        Ok(attr) => Ok(purpose.classify(parent, name, &attr)),
        Err(error) if error.kind.retryable() => Err(error),
        // The entry is gone or out of reach, which the caller learns when it uses the entry.
        Err(_) => Ok(None),
    }
}
