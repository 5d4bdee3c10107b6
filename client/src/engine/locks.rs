//! File locks that this client tracks, and the delegations that let it grant them without asking the leader.

pub(crate) mod book;
mod delegation;
pub(crate) mod inheritance;

pub(crate) use delegation::Books;
