//! Tests of the `raft-ctl` commands that have no folder of their own.

mod benchmark;
pub(crate) mod collections;
mod comparisons;
pub(crate) mod export;
mod inspection;
mod key_history;
mod log_commits;
mod log_filters;
mod log_reading;
mod log_remote;
mod report;
mod ui;
mod unlisted_members;
