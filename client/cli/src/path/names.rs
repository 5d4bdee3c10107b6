//! The names of a path. A path shares them with its parent, so that the paths of a deep tree take linear space.

use std::cmp::Ordering;
use std::fmt;
use std::sync::{Arc, OnceLock};

use dfs_proto::Name;

#[derive(Default)]
pub struct Names {
    last: Option<Arc<Link>>,
    /// A copy of all names, which the first call of `as_slice` makes. Clones and children do not inherit it.
    slice: OnceLock<Box<[Name]>>,
}

struct Link {
    above: Option<Arc<Link>>,
    name: Name,
    depth: usize,
}

impl Names {
    fn ending_in(last: Option<Arc<Link>>) -> Names {
        Names { last, slice: OnceLock::new() }
    }

    pub fn depth(&self) -> usize {
        self.last.as_ref().map_or(0, |link| link.depth)
    }

    pub fn last(&self) -> Option<&Name> {
        self.last.as_ref().map(|link| &link.name)
    }

    pub fn join(&self, name: Name) -> Names {
        Names::ending_in(Some(Arc::new(Link { above: self.last.clone(), name, depth: self.depth() + 1 })))
    }

    pub fn split_last(&self) -> Option<(Names, &Name)> {
        self.last.as_ref().map(|link| (Names::ending_in(link.above.clone()), &link.name))
    }

    pub fn as_slice(&self) -> &[Name] {
        self.slice.get_or_init(|| self.borrowed().into_iter().cloned().collect())
    }

    /// The names from the root down. Unlike `as_slice`, this stores nothing.
    pub fn borrowed(&self) -> Vec<&Name> {
        let links = std::iter::successors(self.last.as_deref(), |link| link.above.as_deref());
        let mut names: Vec<&Name> = links.map(|link| &link.name).collect();
        names.reverse();
        names
    }

    pub fn compare(&self, other: &Names) -> Ordering {
        let parent = |link: &Link| link.above.as_ref().map(Arc::as_ptr);
        match (self.last.as_deref(), other.last.as_deref()) {
            (Some(a), Some(b)) if parent(a) == parent(b) => a.name.cmp(&b.name),
            _ => self.borrowed().cmp(&other.borrowed()),
        }
    }
}

impl Clone for Names {
    fn clone(&self) -> Names {
        Names::ending_in(self.last.clone())
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.borrowed()).finish()
    }
}

/// Frees the links in a loop, because recursion would overflow the stack for a deep path.
impl Drop for Link {
    fn drop(&mut self) {
        while let Some(mut above) = self.above.take().and_then(Arc::into_inner) {
            self.above = above.above.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below(top: &Names, path: &str) -> Names {
        path.split_terminator('/').fold(top.clone(), |names, name| names.join(Name::new(name).unwrap()))
    }

    #[test]
    fn paths_are_ordered_by_their_names() {
        let (root, shared) = (Names::default(), below(&Names::default(), "a"));
        let paths = ["", "a", "a/b", "a/b/c", "a/c", "a-", "b"].map(|path| below(&root, path));
        for a in paths.iter().chain(&[below(&shared, "b"), below(&shared, "c")]) {
            for b in paths.iter().chain(&[below(&shared, "b")]) {
                assert_eq!(a.compare(b), a.as_slice().cmp(b.as_slice()), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn a_very_deep_path_can_be_dropped() {
        let deep = below(&Names::default(), &"d/".repeat(200_000));
        assert_eq!(deep.split_last().unwrap().0.depth(), 199_999);
    }
}
