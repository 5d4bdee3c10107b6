//! The exchange between an administrator's command and `dfs join`. `JOIN.md` specifies it.

pub mod caller;
pub mod holders;
mod listener;
pub mod messages;
mod networks;
mod possession;
pub mod server;
mod ticket;
pub mod token;
