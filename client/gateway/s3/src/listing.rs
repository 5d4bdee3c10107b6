//! Lists a tree in the order of S3: by the bytes of the whole key.
//!
//! The leader lists a directory by name, but the directory `a` sorts as `a/`: after `a+` and before `a0`. So the walk
//! holds a directory back until the names below `a/` have passed.

use std::collections::VecDeque;

use crate::error::Result;
use crate::object_key::KEY_MAX;

/// The most entries that the walk asks for at once, and so holds for each level.
const PAGE_MAX: usize = 1001;
/// Names have at most 255 bytes, so they compare with this much of a marker as with all of it.
const MARKER_COMPARED: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    File,
    /// A directory that was uploaded as an object.
    Folder,
    /// Any other directory. It is an object only while it is empty.
    Directory,
    /// A symlink or special file.
    Hidden,
}

pub type Entries<N> = Vec<(Vec<u8>, N)>;

pub trait Tree: Sync {
    type Node: Clone + Send + Sync;

    fn kind(node: &Self::Node) -> Kind;

    /// The entries after the name `after` that begin with `prefix`, and whether they are the last.
    fn list(
        &self,
        directory: &Self::Node,
        after: &[u8],
        prefix: &[u8],
        limit: usize,
    ) -> impl Future<Output = Result<(Entries<Self::Node>, bool)>> + Send;
}

#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub prefix: &'a str,
    /// Empty for none.
    pub delimiter: &'a str,
    /// Only keys and common prefixes after this one are listed.
    pub marker: &'a str,
    pub max: usize,
}

impl Request<'_> {
    /// The prefix up to its last slash: the directory in which the listing starts.
    pub fn directory(&self) -> &str {
        &self.prefix[..self.prefix.rfind('/').map_or(0, |at| at + 1)]
    }

    /// The common prefix that stands for `key`, if there is one.
    pub fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        let at = key.strip_prefix(self.prefix).filter(|_| !self.delimiter.is_empty())?.find(self.delimiter)?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }
}

/// Keys with their nodes, and common prefixes without.
pub struct Page<N> {
    pub items: Vec<(String, Option<N>)>,
    pub is_truncated: bool,
}

/// `start` is the node of [`Request::directory`].
pub async fn page<T: Tree>(tree: &T, start: &T::Node, request: Request<'_>) -> Result<Page<T::Node>> {
    let mut page = Page { items: Vec::new(), is_truncated: false };
    let mut walk = Walk::new(tree, start, request, request.marker.into());
    while request.max > 0
        && let Some((key, node)) = walk.next().await?
    {
        let item = match request.common_prefix(&key) {
            Some(common) => {
                if request.delimiter != "/" {
                    // No key contains the byte 0xff, so this skips exactly the keys with that prefix.
                    walk = Walk::new(tree, start, request, [common.as_bytes(), b"\xff"].concat());
                }
                (common.to_owned(), None)
            }
            None => (key, Some(node)),
        };
        if item.0.as_str() <= request.marker {
            continue;
        }
        if page.items.len() == request.max {
            page.is_truncated = true;
            break;
        }
        page.items.push(item);
    }
    Ok(page)
}

struct Walk<'a, T: Tree> {
    tree: &'a T,
    request: Request<'a>,
    marker: Vec<u8>,
    start: Option<T::Node>,
    levels: Vec<Level<T::Node>>,
}

/// The position in one directory.
struct Level<N> {
    /// The directory's key: empty for the bucket, and otherwise with a slash at its end.
    path: String,
    directory: N,
    name_prefix: Vec<u8>,
    after: Vec<u8>,
    page: VecDeque<(Vec<u8>, N)>,
    end: bool,
    /// Directories whose turn has not come. The last has the smallest key.
    held: Entries<N>,
}

impl<'a, T: Tree> Walk<'a, T> {
    fn new(tree: &'a T, start: &T::Node, request: Request<'a>, marker: Vec<u8>) -> Self {
        Walk { tree, request, marker, start: Some(start.clone()), levels: Vec::new() }
    }

    /// The next object. With the delimiter `/`, it returns a subdirectory instead of entering it.
    async fn next(&mut self) -> Result<Option<(String, T::Node)>> {
        if let Some(start) = self.start.take() {
            let path = self.request.directory().to_owned();
            if self.enter(&path, &start).await? {
                return Ok(Some((path, start)));
            }
        }
        let limit = self.limit();
        while let Some(level) = self.levels.last_mut() {
            let Some((name, node)) = level.next(self.tree, limit).await? else {
                self.levels.pop();
                continue;
            };
            let Ok(name) = std::str::from_utf8(&name) else { continue };
            let is_file = T::kind(&node) == Kind::File;
            let key = [level.path.as_str(), name, if is_file { "" } else { "/" }].concat();
            if key.len() <= KEY_MAX && (is_file || self.request.delimiter == "/" || self.enter(&key, &node).await?) {
                return Ok(Some((key, node)));
            }
        }
        Ok(None)
    }

    fn limit(&self) -> usize {
        (self.request.max + 1).clamp(16, PAGE_MAX)
    }

    /// Starts to walk a directory at the marker. Returns whether the directory itself is the next object.
    async fn enter(&mut self, path: &str, directory: &T::Node) -> Result<bool> {
        let is_ahead = path.as_bytes() > self.marker.as_slice();
        let Some(rest) = self.marker.strip_prefix(path.as_bytes()).or(is_ahead.then_some(b"")) else {
            return Ok(false);
        };
        let rest = &rest[..rest.len().min(MARKER_COMPARED)];
        let name_prefix = self.request.prefix.strip_prefix(path).unwrap_or_default().as_bytes().to_vec();
        // A directory whose name is not after the marker can still have keys that are: `a/b` is after `a` and `a+`.
        let mut held = Vec::new();
        let first_name_len = rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len());
        for len in 1..=first_name_len.min(MARKER_COMPARED - 1) {
            let name = &rest[..len];
            if rest.get(len).is_none_or(|next| *next <= b'/') && name.starts_with(&name_prefix) {
                let (found, _) = self.tree.list(directory, b"", name, 1).await?;
                held.extend(found.into_iter().filter(|(found, node)| found == name && is_directory(T::kind(node))));
            }
        }
        let end = name_prefix.len() >= MARKER_COMPARED;
        let (path, after, page) = (path.to_owned(), rest.to_vec(), VecDeque::new());
        let mut level = Level { path, directory: directory.clone(), name_prefix, after, page, end, held };
        level.fill(self.tree, self.limit()).await?;
        let is_object = T::kind(directory) == Kind::Folder || level.page.is_empty();
        let is_next = is_ahead && is_object && level.name_prefix.is_empty();
        self.levels.push(level);
        Ok(is_next)
    }
}

fn is_directory(kind: Kind) -> bool {
    matches!(kind, Kind::Folder | Kind::Directory)
}

impl<N: Clone + Send + Sync> Level<N> {
    async fn fill<T: Tree<Node = N>>(&mut self, tree: &T, limit: usize) -> Result {
        if self.page.is_empty() && !self.end {
            let (entries, end) = tree.list(&self.directory, &self.after, &self.name_prefix, limit).await?;
            self.end = end || entries.is_empty();
            if let Some((last, _)) = entries.last() {
                self.after.clone_from(last);
            }
            self.page = entries.into();
        }
        Ok(())
    }

    /// The file or directory with the next key.
    async fn next<T: Tree<Node = N>>(&mut self, tree: &T, limit: usize) -> Result<Option<(Vec<u8>, N)>> {
        loop {
            self.fill(tree, limit).await?;
            let Some((name, node)) = self.page.pop_front() else { return Ok(self.held.pop()) };
            if self.held.last().is_some_and(|(held, _)| held.iter().chain(b"/").lt(&name)) {
                self.page.push_front((name, node));
                return Ok(self.held.pop());
            }
            match T::kind(&node) {
                Kind::File => return Ok(Some((name, node))),
                Kind::Folder | Kind::Directory => self.held.push((name, node)),
                Kind::Hidden => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
