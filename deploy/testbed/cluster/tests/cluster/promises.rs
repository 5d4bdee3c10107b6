//! Links tests to the documented guarantees of the mount.

use crate::bed::page;

/// Fails unless SEMANTICS.md contains `quote`, so that a guarantee and its test change together.
pub fn promised(quote: &str) {
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let promises = squeezed(&page("fuse/SEMANTICS.md"));
    assert!(promises.contains(&squeezed(quote)), "SEMANTICS.md does not promise: {quote}");
}
