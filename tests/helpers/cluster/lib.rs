//! Nodes and clusters for tests and benchmarks: a fake node, a driver, an in-process node, and
//! clusters of real processes.

#![allow(missing_docs, clippy::unwrap_used, reason = "this is test code")]

pub mod driver_setup;
pub mod fake;
pub mod harness;
pub mod lone_node;
