//! The optimized part of `raft-ctl`: the commands that process many keys or entries, and what all commands share.
//!
//! The other commands are in `raft-ctl` itself, which is compiled without optimization.

#![allow(missing_docs, reason = "this is no stable API")]

pub mod age;
pub(crate) mod archive;
pub mod bench;
pub mod codes;
pub mod commands;
pub mod context;
pub mod dry_run;
pub mod error;
pub mod exit;
pub mod explain;
pub mod import;
pub mod input;
pub mod kept;
pub mod log_time;
pub mod notices;
pub mod output;
pub mod parallel;
pub mod progress;
pub mod signals;
pub mod text;
pub mod transaction;
