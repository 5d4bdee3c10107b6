//! Walks a directory tree.

use dfs_proto::{FileKind, InodeId, Name};

use crate::state::rows::{self, DentryRow};
use crate::state::view::{Fault, View};

/// Names that a walk reads at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };

/// Visits every entry below `top` with its directory, and tells whether the walk enters it. It enters only a directory
/// that records the one with its name as its parent, so it ends even if the names form a cycle. It holds a page of names
/// for each level.
pub(super) fn walk(
    view: &dyn View,
    top: InodeId,
    visit: &mut dyn FnMut(InodeId, InodeId, bool) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut levels = vec![Level::new(top)];
    while let Some(level) = levels.last_mut() {
        let directory = level.directory;
        let Some(DentryRow { inode, kind, .. }) = level.advance(view)? else {
            levels.pop();
            continue;
        };
        let enters = kind == FileKind::Directory && inode != top && rows::parent_of(view, inode)? == Some(directory);
        visit(directory, inode, enters)?;
        if enters {
            levels.push(Level::new(inode));
        }
    }
    Ok(())
}

/// The position of a walk in one directory.
struct Level {
    directory: InodeId,
    page: std::vec::IntoIter<(Name, DentryRow)>,
    /// The name after which the next page begins; `None` after the last page.
    after: Option<Vec<u8>>,
}

impl Level {
    fn new(directory: InodeId) -> Level {
        Level { directory, page: Vec::new().into_iter(), after: Some(Vec::new()) }
    }

    fn advance(&mut self, view: &dyn View) -> Result<Option<DentryRow>, Fault> {
        if self.page.as_slice().is_empty()
            && let Some(after) = self.after.take()
        {
            let page = rows::list_valid_names(view, self.directory, &after, PAGE)?;
            self.after = page.get(PAGE - 1).map(|(name, _)| name.as_bytes().to_vec());
            self.page = page.into_iter();
        }
        Ok(self.page.next().map(|(_, entry)| entry))
    }
}
