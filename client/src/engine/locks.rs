//! File locks that the client grants itself.

pub(crate) mod book;
mod books;
pub(crate) mod delegation;
pub(crate) mod inheritance;
pub(crate) mod reclaim;
pub(crate) mod report;

pub(crate) use books::Books;
