//! Nodes and clusters for tests and benchmarks: a mock node, a bare driver, a node in this process, and real processes.

#![allow(missing_docs, clippy::unwrap_used, reason = "this is test code")]

pub mod driver_setup;
pub mod fake;
pub mod harness;
pub mod lone_node;
