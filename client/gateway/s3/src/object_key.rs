//! Object keys as paths. A key that is not a plain path is refused, never normalised.

use dfs_client::proto::msg::listing::KEY_MAX;
use dfs_client::{BadName, Name};

use crate::error::Result;

#[derive(Clone, Debug)]
pub struct ObjectKey {
    pub text: String,
    /// The components; never empty.
    pub names: Vec<Name>,
    /// The key ends in a slash.
    pub is_directory: bool,
}

impl ObjectKey {
    pub fn parse(key: &str) -> Result<ObjectKey> {
        if key.len() > KEY_MAX {
            return Err(refuse!(KeyTooLongError, "The key is longer than {KEY_MAX} bytes."));
        }
        let path = key.strip_suffix('/');
        let name = |component: &str| {
            Name::new(component).map_err(|error| match error {
                BadName::TooLong => refuse!(KeyTooLongError, "A component of the key is longer than 255 bytes."),
                BadName::NotAllowed => {
                    refuse!(InvalidArgument, "A component of the key is empty, is `.` or `..`, or contains NUL.")
                }
            })
        };
        let names = path.unwrap_or(key).split('/').map(name).collect::<Result<_>>()?;
        Ok(ObjectKey { text: key.to_owned(), names, is_directory: path.is_some() })
    }

    pub fn parents(&self) -> &[Name] {
        &self.names[..self.names.len() - 1]
    }

    pub fn name(&self) -> &Name {
        &self.names[self.names.len() - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_paths_are_keys() {
        for key in ["", "/", "/a", "a//b", "a//", ".", "..", "a/../b", "a/./b", "a/..", "a\0b"] {
            assert_eq!(ObjectKey::parse(key).unwrap_err().code(), "InvalidArgument", "{key:?}");
        }
        for key in ["x".repeat(256), "x/".repeat(513)] {
            assert_eq!(ObjectKey::parse(&key).unwrap_err().code(), "KeyTooLongError");
        }
        let key = ObjectKey::parse("a/... b/").unwrap();
        assert_eq!((key.parents().len(), key.name().as_bytes(), key.is_directory), (1, &b"... b"[..], true));
    }
}
