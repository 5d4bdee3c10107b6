//! Absolute paths, as HDFS clients send them. A parsed path has no empty components, and no `.` or `..`.

use std::fmt;

use dfs_client::proto::limits::PATH_MAX;
use dfs_client::{InodeId, Name};

use crate::exception::{Class, Result};

const RESERVED: &[u8] = b".reserved";
/// Names an inode by its number. Hadoop's path handles use it to follow a file across renames.
const BY_INODE: &str = "/.reserved/.inodes/";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Path {
    names: Vec<Name>,
}

impl Path {
    /// Ignores repeated and trailing slashes, and refuses `.` and `..`. Without encryption zones, `/.reserved/raw` is the root.
    pub fn parse(text: &str) -> Result<Path> {
        if text.len() > PATH_MAX {
            return Err(Class::InvalidPath.with(format!("the path is longer than {PATH_MAX} bytes")));
        }
        let invalid = |why: &dyn fmt::Display| Class::InvalidPath.with(format!("Invalid path name {text:?}: {why}"));
        let relative = text.strip_prefix('/').ok_or_else(|| invalid(&"it must begin with /"))?;
        let names = relative.split('/').filter(|name| !name.is_empty()).map(Name::new);
        let mut names: Vec<Name> = names.collect::<std::result::Result<_, _>>().map_err(|bad| invalid(&bad))?;
        while matches!(&names[..], [first, second, ..] if first.as_bytes() == RESERVED && second.as_bytes() == b"raw") {
            names.drain(..2);
        }
        Ok(Path { names })
    }

    /// For a path that is about to be created.
    pub fn require_unreserved(&self) -> Result<()> {
        if self.names.first().is_some_and(|first| first.as_bytes() == RESERVED) {
            return Err(Class::InvalidPath.with(format!("Invalid path name {self}: /.reserved is reserved")));
        }
        Ok(())
    }

    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// The last component, which only the root lacks.
    pub fn name(&self) -> Option<&Name> {
        self.names.last()
    }

    /// The path of the first `depth` components.
    pub fn prefix(&self, depth: usize) -> Path {
        Path { names: self.names[..depth].to_vec() }
    }

    pub fn join(&self, names: &[Name]) -> Path {
        Path { names: [&self.names, names].concat() }
    }

    pub fn inode(&self) -> Option<InodeId> {
        if self.names.len() != 3 {
            return None;
        }
        self.to_string().strip_prefix(BY_INODE)?.parse().ok().map(InodeId)
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.names.is_empty() {
            return f.write_str("/");
        }
        self.names.iter().try_for_each(|name| write!(f, "/{}", String::from_utf8_lossy(name.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_absolute_and_have_no_dots() {
        for (text, normal) in [("/", "/"), ("//a//b c/", "/a/b c"), ("/é/..x", "/é/..x")] {
            assert_eq!(Path::parse(text).unwrap().to_string(), normal);
        }
        for bad in ["", "a", "/a/../b", "/./a", "/a\0", &format!("/{}", "x".repeat(256)), &"/a".repeat(2049)] {
            assert_eq!(Path::parse(bad).unwrap_err().class, Class::InvalidPath, "{bad}");
        }
    }

    #[test]
    fn a_reserved_path_names_an_inode() {
        assert_eq!(Path::parse("/.reserved/.inodes/42").unwrap().inode(), Some(InodeId(42)));
        assert_eq!(Path::parse("/a/b/42").unwrap().inode(), None);
    }
}
