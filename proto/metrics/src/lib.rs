//! Prometheus metrics, health endpoints and the HTTP server that serves them.
//!
//! A role reads its [`Settings`], binds a [`Listener`] and serves the [`routes`] of its [`Probe`]. Events are counted
//! where they happen, through handles in statics. State is read at each scrape, into a [`Sample`].

mod endpoints;
mod memory;
mod operation;
mod registry;
mod server;
mod settings;

pub use axum::Router;
pub use endpoints::{Probe, routes};
pub use memory::memory_limit;
pub use metrics::{Counter, Gauge, Histogram};
pub use operation::{Family, Operation, set_slow_threshold};
pub use registry::{Sample, counter, gauge, histogram, install, on_scrape};
pub use server::{Listener, Server, next_connection};
pub use settings::{Listen, Settings, default_addr};
