//! Storage classes, which are labels for kinds of disks.
//!
//! Decoding does not validate a label, so the receiver of a message calls `Class::is_valid`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The label of a kind of disk, such as `ssd` or `hdd`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Class(String);

impl Class {
    /// The longest label, in bytes.
    pub const LEN_MAX: usize = 32;

    /// Whether the label has a valid length and characters. The receiver of a message checks this.
    pub fn is_valid(&self) -> bool {
        (1..=Self::LEN_MAX).contains(&self.0.len())
            && self.0.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Class {
    type Err = String;

    /// Labels are not case-sensitive.
    fn from_str(text: &str) -> Result<Class, String> {
        let class = Some(Class(text.to_ascii_lowercase())).filter(Class::is_valid);
        class.ok_or_else(|| format!("a storage class has 1 to {} letters, digits, `-`, `_` or `.`", Class::LEN_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_ignore_case_and_refuse_other_characters() {
        assert_eq!("NVMe-2".parse::<Class>().unwrap().as_str(), "nvme-2");
        for text in ["", "a b", "<b>", "é", &"a".repeat(33)] {
            assert!(text.parse::<Class>().is_err(), "{text}");
        }
    }
}
