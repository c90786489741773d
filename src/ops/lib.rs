//! Operational support: the raft.ini configuration, logging, metrics, exit codes and systemd
//! integration.
//!
//! # Guarantees
//!
//! - Every value of a loaded [`config::Config`] is within its range, and consistent with the other values.
//! - Logging never blocks the caller. If the bounded buffer is full, lines are dropped and counted.
//!
//! This crate is compiled without optimization. Code that runs for each request doesn't belong here, unless it is
//! `#[inline]` or generic, and so compiled in the calling crate.

#[cfg(feature = "allocator")]
pub mod allocator;
pub mod config;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod duration;
#[cfg(feature = "daemon")]
pub mod metrics;
pub mod proc_memory;
pub mod secrets;
