//! SELinux's mount options, which the kernel interprets.

use std::collections::BTreeMap;

use dfs_cli::error::{Failure, Result};

const NAMES: [&str; 4] = ["context", "fscontext", "defcontext", "rootcontext"];

/// The kernel silently cuts a mount's options off at 4 KiB, which four labels must not reach.
const LABEL_BYTES_MAX: usize = 900;

pub const QUOTE_HINT: &str =
    r#"a label with a comma needs quotes that reach dfs: -o 'context="USER:ROLE:TYPE:s0:c1,c2"'"#;

/// The labels without their quotes, by option.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    pub fn is_option(name: &str) -> bool {
        NAMES.contains(&name)
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result {
        let label = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
        let cause = if label.is_empty() || label.len() > LABEL_BYTES_MAX {
            format!("the label must have 1 to {LABEL_BYTES_MAX} bytes")
        } else if label.contains(|c: char| c == '"' || c.is_control()) {
            "the label has an unmatched quote or a control character".to_owned()
        } else {
            self.0.insert(name.to_owned(), label.to_owned());
            return Ok(());
        };
        Err(Failure::usage(format!("-o {name}: {cause}")).hint(QUOTE_HINT))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As mount(2) takes them.
    pub fn options(&self) -> Vec<String> {
        self.0.iter().map(|(name, label)| format!("{name}=\"{label}\"")).collect()
    }
}

/// The length of the quoted label option at the start of `list`, or 0. In other options, a quote is an ordinary character.
pub fn quoted_len(list: &str) -> usize {
    let Some((name, rest)) = list.split_once("=\"").filter(|(name, _)| Labels::is_option(name)) else { return 0 };
    rest.find('"').map_or(0, |len| name.len() + len + 3)
}
