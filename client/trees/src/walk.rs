//! Helpers for the paths and entries of a tree.

use dfs_client::files::reserved::{Purpose, Reserved};
use dfs_client::{Dfs, Result};
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::{Caller, InodeId, Name};

use crate::pairing::OUTSIDE;

/// Whether a walk from `top` would leave out this entry or a directory above it. The leader reports such entries too.
/// Returns the reason, and whether it is the entry itself.
pub(crate) async fn left_out(
    (dfs, caller): (&Dfs, &Caller),
    purpose: Purpose,
    top: InodeId,
    entry: &TreeEntry,
) -> Result<Option<(Reserved, bool)>> {
    let names = || entry.path.split(|byte| *byte == b'/');
    for (depth, name) in names().enumerate() {
        // Only the top can be the root directory.
        let parent = if depth == 0 { top } else { OUTSIDE };
        if purpose.suspects(parent, name).is_none() {
            continue;
        }
        if depth + 1 == names().count() {
            return Ok(purpose.classify(parent, name, &entry.attr).map(|reserved| (reserved, true)));
        }
        let above = names().take(depth + 1).map(Name::new).collect::<std::result::Result<Vec<_>, _>>()?;
        let found = Box::pin(dfs.resolve_from(caller, top, &above, None)).await?;
        if let Some(reserved) = found.target().and_then(|attr| purpose.classify(parent, name, attr)) {
            return Ok(Some((reserved, false)));
        }
    }
    Ok(None)
}

/// The path of an entry of the directory at `above`, both relative to the top of a tree.
pub(crate) fn path_below(above: &[u8], name: &Name) -> Vec<u8> {
    if above.is_empty() { name.as_bytes().to_vec() } else { [above, b"/", name.as_bytes()].concat() }
}

/// The number of names in a relative path.
pub(crate) fn depth(path: &[u8]) -> usize {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).count()
}

/// The names of a relative path.
pub(crate) fn split_names(path: &[u8]) -> Result<Vec<Name>> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(|name| Ok(Name::new(name)?)).collect()
}

/// A path for an error message.
pub(crate) fn shown(path: &[u8]) -> String {
    if path.is_empty() { ".".into() } else { dfs_client::api::paths::shown(path) }
}
