//! End-to-end tests of the output and exit codes of `raft-ctl`, run against a fake node that is
//! backed by the real key-value store.

#![allow(clippy::unwrap_used, reason = "test helpers may panic too")]

mod benchmark;
mod careless_scripts;
mod command_line;
mod console;
mod coordination;
mod debian;
mod escaped_keys;
mod failures;
mod foreign_files;
mod hints;
mod init;
mod inspection;
mod mistakes;
mod notices;
mod offline;
mod permissions;
mod recover;
mod repair;
mod requests;
mod snapshot_files;
mod snapshot_save;
mod snapshots;
mod support;
mod terminal;
mod tls;
mod ui;
