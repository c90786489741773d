//! The performance-sensitive part of `raft-ctl`: the commands that process many keys or entries,
//! and the code that all commands share.
//!
//! The other commands are in `raft-ctl` itself, which is compiled without optimization.

#![allow(missing_docs, reason = "this is not a stable API")]

pub(crate) mod archive;
pub mod client_cache;
pub mod codes;
pub mod commands;
pub mod context;
pub mod diagnose;
pub mod dry_run;
pub mod encoding;
pub mod error;
pub mod exit;
pub mod input;
pub mod load_report;
pub mod log_time;
pub mod logger;
pub(crate) mod node_directory;
pub mod output;
pub mod parallel;
pub mod progress;
pub mod signals;
pub(crate) mod spool;
pub mod staleness;
pub mod transaction;
