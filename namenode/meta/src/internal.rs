//! Items for the other crates of dfs. They are outside the compatibility promise, and can change in any release.

pub use crate::machine::domain::fullest::fullest_quotas;
pub use crate::machine::domain::queries::with_paths;
pub use crate::machine::effects::Effects;
pub use crate::machine::scope::screen::{require_unreserved, screen};

/// Which chunks must exist, and the decisions of the workers that follow from it.
pub mod retention {
    pub use crate::machine::backup::retention::{dissolving, loss, purging, space};
}
