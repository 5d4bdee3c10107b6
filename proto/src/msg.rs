//! The messages, by who speaks to whom. `proto/PROTOCOL.md` tells their order and their meaning.
//!
//! Every message is an enum. The public ones are released and stay as they are; new messages go into `added`.

pub mod activity;
pub(crate) mod added;
pub(crate) mod added_data;
pub mod admin;
pub mod backup;
pub(crate) mod blame;
pub(crate) mod clients;
pub(crate) mod compression;
pub(crate) mod confirmation;
pub mod console;
pub mod data;
pub mod delegation;
pub mod diagnose;
pub(crate) mod duplicates;
pub mod gateway;
pub mod group;
pub(crate) mod groups;
#[doc(hidden)]
pub mod hadoop;
#[doc(hidden)]
pub mod history;
pub(crate) mod junctions;
pub mod keys;
#[doc(hidden)]
pub mod listing;
pub mod meta;
pub(crate) mod migration;
pub(crate) mod mounts;
pub mod node;
pub(crate) mod owners;
pub mod pages;
pub mod placement;
pub mod policy;
pub(crate) mod protection;
pub(crate) mod quotas;
pub(crate) mod rates;
pub(crate) mod reachability;
#[doc(hidden)]
pub mod rotation;
pub(crate) mod session_journal;
pub mod stripes;
pub(crate) mod tokens;
pub mod upgrade;
pub(crate) mod watches;
pub mod write_behind;
