//! Imports keys into the cluster. `open.rs` detects the input format, and chooses one of two modes:
//!
//! - `streaming.rs` writes JSON lines as they arrive.
//! - `migration.rs` reads any other `ImportSource` three times: to validate it
//!   (`check.rs`), to write it (`writer.rs`), and to compare it with the cluster (`compare.rs`).
//!
//! Both modes write through a pool of connections (`pool.rs`, `worker.rs`). `guard.rs` decides which
//! keys they may change.

#![allow(missing_docs, reason = "this is not a stable API")]

mod check;
mod collection;
pub mod commands;
mod compare;
mod conflicts;
mod differences;
mod etcd;
mod exports;
mod fingerprint;
mod follow_console;
mod format_hints;
mod guard;
mod json_lines_source;
mod key_comparison;
mod lease_resolver;
mod line_write;
mod lines;
mod lookup;
mod migration;
mod near_miss;
mod open;
mod pool;
mod probe;
pub mod redis;
mod remote;
mod rereadable;
mod session;
mod source;
mod streaming;
mod worker;
mod writer;

pub use migration::run;
pub use open::{ImportInput, open};
pub use streaming::{ImportInterruption, ImportReport, StopReason, check_lines, import_lines};
