//! Released items of two transports that dfs does not use: a shared-memory ring buffer, and TCP for bulk data. They
//! remain for library callers only. docs/decisions.md, "Transport", gives the reason.
#![allow(deprecated)]

pub(crate) mod ring;
pub(crate) mod tcp;
