//! Listings of a tree in the order of S3. `proto/PROTOCOL.md`, "Paths, listings and trees", specifies them.

use serde::{Deserialize, Serialize};

use crate::attr::Attr;
use crate::ids::InodeId;
use crate::xattr::{XattrName, XattrValue};

/// The longest key that is listed, in bytes. This is S3's limit.
pub const KEY_MAX: usize = 1024;

/// The keys that a listing selects. A key is a relative path in UTF-8, and that of a directory ends in a slash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct KeyRange {
    pub prefix: String,
    /// Empty for none.
    pub delimiter: String,
    /// Only keys and common prefixes after this one are listed.
    pub marker: String,
}

impl KeyRange {
    /// The prefix up to its last slash: the key of the directory in which the listing starts.
    pub fn directory(&self) -> &str {
        &self.prefix[..self.prefix.rfind('/').map_or(0, |at| at + 1)]
    }

    /// The common prefix that stands for `key`, if there is one.
    pub fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        let at = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?.find(&self.delimiter)?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }
}

/// The arguments of `Query::ListKeys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyListing {
    pub range: KeyRange,
    /// [`KeyPage::next`] of the previous page, or empty.
    pub cursor: Vec<u8>,
    pub limit: u32,
    /// The extended attribute to return with each key.
    pub xattr: XattrName,
    /// A directory whose attribute begins with these bytes is listed even if it has entries.
    pub listed_mark: Vec<u8>,
    /// A directory whose attribute has this value is not listed even if it is empty.
    pub unlisted_mark: Vec<u8>,
}

/// The attributes of an inode, and the requested extended attribute if it exists and the caller may read it.
pub type KeyNode = (Attr, Option<XattrValue>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct KeyPage {
    /// Keys with their nodes, and common prefixes without, in byte order.
    pub items: Vec<(String, Option<KeyNode>)>,
    /// Where to continue, unless the listing has ended. Even an empty page can have a successor.
    pub next: Option<Vec<u8>>,
    /// Visited inodes that are delegated to other sessions. The leader recalls them and starts again, so a client
    /// never receives any.
    pub delegated: Vec<InodeId>,
}
