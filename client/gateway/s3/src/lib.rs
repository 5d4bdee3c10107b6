//! The S3 gateway. A bucket is a directory and an object is a file; `docs/s3.md` specifies the mapping.
//!
//! `server` accepts a request, s3s checks its signature, `admission` makes the checks that s3s lacks, and `ops` carries
//! it out as the access key's user. The gateway keeps no state of its own: keys, object records and unfinished uploads
//! are in the cluster.

#[macro_use]
mod error;

mod admission;
mod call;
mod checksum;
mod chunked;
mod conditions;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod keys;
mod listing;
mod metrics;
mod object_key;
mod ops;
mod query;
mod record;
mod server;
mod store;
mod transfer;
mod uploads;

pub use server::{Config, Server, Tls};
