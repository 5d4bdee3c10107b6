//! The web console that each namenode serves.
