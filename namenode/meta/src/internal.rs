//! Items for the other crates of dfs. They are outside the compatibility promise, and can change in any release.

pub use crate::domain::fullest::fullest_quotas;
pub use crate::domain::queries::with_paths;
pub use crate::effects::Effects;
pub use crate::scope::screen::{require_unreserved, screen};

/// Which chunks must exist, and the decisions of the workers that follow from it.
pub mod retention {
    pub use crate::backup::retention::{dissolving, loss, purging, space};
}
