//! The read-only web console that each namenode serves: embedded pages, the JSON behind them, and the login.
//!
//! A namenode gives the [`Console`] a [`Source`]. The console observes it once a second to keep an hour of history, a
//! log of events and the progress of jobs, and again whenever a page asks. A follower forwards requests to the leader
//! and answers from its own observation if that fails. docs/console.md is the manual.

mod claims;
mod clients;
mod console;
mod estimate;
mod events;
mod files;
mod groups;
mod history;
mod http;
mod inventory;
mod jobs;
mod junctions;
mod login;
mod lost;
mod map;
mod mirrors;
mod pages;
mod quotas;
mod record;
mod source;
#[cfg(test)]
mod testing;

pub use console::Console;
pub use http::Site;
pub use source::{
    Content, Count, Datanode, Found, HealthInput, HealthRules, Lead, Namenode, Observation, Reason, Source, Tally,
    Transfer,
};

/// For the other crates of dfs. These items may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::claims::{Claims, VOLUMES_DIRECTORY};
    pub use crate::clients::{CutOff, Users};
    pub use crate::estimate::estimate_health;
    pub use crate::files::Size;
    pub use crate::inventory::{Certificate, FullRun, Quotas};
    pub use crate::lost::{LostFile, LostFiles};
    pub use crate::source::{RefusedKeys, RulesWithKeys, ignoring_keys};
}
