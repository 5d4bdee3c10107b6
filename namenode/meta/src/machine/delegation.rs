//! Selects what a request for a delegation gets (`CONSISTENCY.md`, section 6.3). The leader runs this to find the files
//! whose opens it must check, and `apply` runs it again to decide.

mod order;

use dfs_proto::limits::{DELEGATED_MAX, NAME_MAX};
use dfs_proto::msg::delegation::{DelegatedDirectory, DelegatedEntry, DelegationRequest};
use dfs_proto::msg::keys::{Scope, is_restricted};
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{ErrorKind, FileKind, InodeId, SessionId, WireError};

use crate::machine::history::snapshottable;
use crate::machine::ops::lease;
use crate::machine::scope::{self, delegable};
use crate::machine::{current_versions, delegated, junctions, locked, removal, rules};
use crate::state::rows::{self, Content, DirIndexRow, InodeRow};
use crate::state::view::{Fault, View};

/// Entries in one page. Pages start at multiples of it, so access in any order loads each page once.
const PAGE: usize = 1024;

/// Separates the domains in a reply from the directories with locked files below them. No inode has this number.
pub(crate) const BEFORE_PINNED: InodeId = InodeId(0);

/// Symlinks with longer targets are not delegated.
const TARGET_MAX: usize = 256;

/// An upper bound of the encoded size of an entry or a directory, without name and target.
const FIXED_BYTES: usize = 192;

/// The most that an entry's name, target and extended attributes can take together.
const ENTRY_BYTES: usize = NAME_MAX + TARGET_MAX;

/// Directories with larger extended attributes are not delegated. This bounds the client's memory.
const DIRECTORY_XATTR_BYTES: usize = 4096;

/// The encoded size of an extended attribute, without name and value.
const XATTR_FIXED_BYTES: usize = 24;

/// The reply must fit in a control frame.
const REPLY_BYTES: usize = 768 << 10;

const _: () = assert!(
    (PAGE + 1) * (FIXED_BYTES + ENTRY_BYTES) + DIRECTORY_XATTR_BYTES <= REPLY_BYTES,
    "the first page is never cut"
);

/// The directories and files that the session can have now. `is_unopened` says whether no other session has a file open.
pub fn select(
    view: &dyn View,
    session: SessionId,
    request: &DelegationRequest,
    is_unopened: &dyn Fn(InodeId) -> bool,
) -> Result<Result<Vec<DelegatedDirectory>, WireError>, Fault> {
    if !rows::delegations_enabled(view)? {
        return Ok(Err(WireError::new(ErrorKind::NotSupported, "the setting directory-delegations is off")));
    }
    let key = rows::session(view, session)?.map(|row| row.holder).filter(|key| is_restricted(*key));
    let scope = match key.map(|key| scope::of_key(view, key)).transpose()?.transpose() {
        Ok(scope) => scope,
        Err(error) => return Ok(Err(error)),
    };
    let directory = request.directory;
    let row = match request.held {
        true => rows::inode(view, directory)?.filter(|row| row.delegated_to() == Some(session)).map(|row| (row, 0)),
        false => available_directory(view, scope, directory)?,
    };
    let is_detached = removal::lies_in(view, directory, &rows::removals(view)?)?;
    let Some((row, xattr_bytes)) = row.filter(|_| !is_detached) else {
        return Ok(Err(WireError::new(ErrorKind::NotPermitted, format!("directory {directory} cannot be delegated"))));
    };
    let named = match &request.name {
        Some(name) => rows::dentry(view, directory, name)?,
        None => None,
    };
    let mut selection =
        Selection { view, session, scope, is_unopened, room: DELEGATED_MAX, bytes: REPLY_BYTES - xattr_bytes };
    let ahead = match request.name.as_ref().zip(named) {
        Some(entry) => order::entries_ahead(view, session, (directory, &row), entry)?,
        None => None,
    };
    let from = named.map_or(request.from, |entry| page_start(entry.cookie));
    let first = match ahead {
        Some(entries) => DelegatedDirectory { to: 0, ..selection.page_of(directory, &row, entries, true)? },
        None => selection.page(directory, &row, from, named.is_some())?,
    };
    let wanted =
        |cookie| named.is_some_and(|entry| cookie == entry.cookie || request.subtrees && cookie > entry.cookie);
    let mut stack = subdirectories(&first, wanted);
    let mut selected = vec![first];
    // Depth first and in listing order, which is how `rm -r` goes through a tree.
    while let Some(directory) = stack.pop().filter(|_| selection.has_room()) {
        let Some((row, xattr_bytes)) = available_directory(view, scope, directory)? else { continue };
        if selection.bytes < FIXED_BYTES + xattr_bytes {
            break;
        }
        selection.bytes -= xattr_bytes;
        let page = selection.page(directory, &row, 0, request.subtrees)?;
        stack.extend(subdirectories(&page, |_| request.subtrees));
        selected.push(page);
    }
    Ok(Ok(selected))
}

fn page_start(cookie: u64) -> u64 {
    cookie - cookie % PAGE as u64
}

/// The directories of a page whose cookies are wanted, last first.
fn subdirectories(page: &DelegatedDirectory, wanted: impl Fn(u64) -> bool) -> Vec<InodeId> {
    let entries = page.entries.iter().rev().map(|listed| &listed.entry);
    entries.filter(|entry| entry.kind == FileKind::Directory && wanted(entry.cookie)).map(|entry| entry.inode).collect()
}

/// Whether the directory has a quota or a policy of its own.
pub(crate) fn is_domain(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    Ok(rows::quota_domains(view)?.is_some() && rows::owners::active_domain(view, directory)?.is_some())
}

/// The row of a directory that can be delegated, and the size of its extended attributes. The namenodes add names to the
/// trash and to the directory of snapshots on their own.
fn available_directory(
    view: &dyn View,
    scope: Option<Scope>,
    directory: InodeId,
) -> Result<Option<(InodeRow, usize)>, Fault> {
    let Some(row) = rows::inode(view, directory)? else { return Ok(None) };
    let Content::Directory { parent, delegated_to, .. } = row.content else { return Ok(None) };
    let is_excluded = match rules::hold(view, 6)? {
        true => rows::snapshots_row(view)?.is_some_and(|row| row.directory == directory),
        false => directory == InodeId::ROOT || is_domain(view, directory)?,
    };
    if is_excluded
        || junctions::is_closed(view, directory)?
        || locked::has_locked_versions(view, directory)?
        || current_versions::is_in_bucket(view, directory)?
        || snapshottable::is_marked(view, directory, &row)?
        || !delegable::allows(view, scope, directory, &row)?
    {
        return Ok(None);
    }
    if let Some(owner) = delegated_to
        && rows::session(view, owner)?.is_some()
    {
        return Ok(None);
    }
    if let Some(trash) = rows::trash(view)?.and_then(|row| row.directory)
        && (directory == trash || parent == trash || rows::parent_of(view, parent)? == Some(trash))
    {
        return Ok(None);
    }
    with_xattr_bytes(view, directory, row, DIRECTORY_XATTR_BYTES)
}

/// The row and the encoded size of its inode's extended attributes, if a reply can carry them in `limit` bytes.
fn with_xattr_bytes(
    view: &dyn View,
    inode: InodeId,
    row: InodeRow,
    limit: usize,
) -> Result<Option<(InodeRow, usize)>, Fault> {
    let mut bytes = 0;
    if !row.xattrs.is_empty() {
        if !rules::hold(view, 6)? {
            return Ok(None);
        }
        rows::xattrs(view, inode, &mut |name, value| {
            bytes += XATTR_FIXED_BYTES + name.as_bytes().len() + value.as_bytes().len();
            bytes <= limit
        })?;
    }
    Ok((bytes <= limit).then_some((row, bytes)))
}

struct Selection<'a> {
    view: &'a dyn View,
    session: SessionId,
    /// `None` for an unrestricted key.
    scope: Option<Scope>,
    is_unopened: &'a dyn Fn(InodeId) -> bool,
    /// How many more entries and directories fit in the reply, and how many bytes.
    room: usize,
    bytes: usize,
}

impl Selection<'_> {
    fn has_room(&self) -> bool {
        self.room > 0 && self.bytes >= FIXED_BYTES + ENTRY_BYTES
    }

    fn spend(&mut self, bytes: usize) {
        self.room = self.room.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(FIXED_BYTES + bytes);
    }

    /// The page in listing order that starts at the cookie `from`.
    fn page(
        &mut self,
        directory: InodeId,
        row: &InodeRow,
        from: u64,
        files: bool,
    ) -> Result<DelegatedDirectory, Fault> {
        let limit = PAGE.min(self.room.saturating_sub(1)) + 1;
        let candidates = rows::list_dir(self.view, directory, from.saturating_sub(1), limit)?;
        let page = self.page_of(directory, row, candidates, files)?;
        let is_first = from == 0 || rows::list_dir(self.view, directory, 0, 1)?.iter().all(|(first, _)| *first >= from);
        Ok(if is_first { page } else { DelegatedDirectory { from, ..page } })
    }

    /// A page with as many of the candidates as fit. Its range starts at 0, and ends at the first one that does not fit.
    fn page_of(
        &mut self,
        directory: InodeId,
        row: &InodeRow,
        candidates: Vec<(u64, DirIndexRow)>,
        files: bool,
    ) -> Result<DelegatedDirectory, Fault> {
        let Content::Directory { parent, next_cookie, .. } = row.content else {
            return Err(Fault(format!("inode {directory} is private but not a directory")));
        };
        let parent = if self.scope.is_some_and(|scope| scope.root() == directory) { directory } else { parent };
        self.spend(0);
        let (mut entries, mut to) = (Vec::new(), u64::MAX);
        for (cookie, listed) in candidates {
            if entries.len() == PAGE || !self.has_room() {
                to = cookie;
                break;
            }
            let (file, xattr_bytes) = if files { self.available_file(&listed)?.unzip() } else { (None, None) };
            let DirIndexRow { name, inode, kind } = listed;
            let attr = file.as_ref().map(|row| row.attr(inode));
            let target = match file.map(|row| row.content) {
                Some(Content::Symlink { target }) => target,
                _ => Vec::new(),
            };
            self.spend(name.as_bytes().len() + target.len() + xattr_bytes.unwrap_or(0));
            entries.push(DelegatedEntry { entry: DirEntry { name, inode, kind, cookie, attr }, target });
        }
        Ok(DelegatedDirectory { attr: row.attr(directory), parent, next_cookie, from: 0, to, entries })
    }

    /// As `available_directory`, for a file. The removal of a file that another session has open needs the leader's list
    /// of holders, and only the leader knows which quota counts a file with names under several.
    fn available_file(&self, listed: &DirIndexRow) -> Result<Option<(InodeRow, usize)>, Fault> {
        let inode = listed.inode;
        if listed.kind == FileKind::Directory
            || !(self.is_unopened)(inode)
            || rows::protection::of_file(self.view, inode)?.is_some()
            || current_versions::uploaded_key(self.view, inode)?.is_some()
            || lease::excludes(self.view, self.session, inode)?
            || rows::delegation(self.view, inode)?.is_some()
            || delegated::held_by_another(self.view, self.session, inode)?.is_some()
        {
            return Ok(None);
        }
        let Some(row) = rows::inode(self.view, inode)? else { return Ok(None) };
        let target_bytes = if let Content::Symlink { target } = &row.content { target.len() } else { 0 };
        let has_simple_names =
            row.nlink == 1 || rules::hold(self.view, 6)? && !rows::member(self.view, inode)?.ambiguous;
        if !has_simple_names || target_bytes > TARGET_MAX || !delegable::allows(self.view, self.scope, inode, &row)? {
            return Ok(None);
        }
        with_xattr_bytes(self.view, inode, row, ENTRY_BYTES - listed.name.as_bytes().len() - target_bytes)
    }
}
