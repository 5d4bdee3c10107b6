//! Prometheus metrics, health endpoints and the HTTP server that serves them.
