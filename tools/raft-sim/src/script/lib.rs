//! Clusters of bare cores, driven by text scripts.
//!
//! A [`ScriptHost`] processes the outputs of its core on an in-memory disk and network. Nothing
//! happens by itself: the caller decides when a message arrives, a write completes or time passes.
//! The scripts in `tests/data/scripts` and the randomized consensus tests use this crate.

#![allow(missing_docs, reason = "this is test code")]

mod commands;
pub mod display;
mod durability;
mod host;
mod network;
mod recovery;
mod snapshots;

pub use self::commands::{ScriptRunner, run};
pub use self::durability::find_durability_violation;
pub use self::host::{
    PendingWrite, ScriptDisk, ScriptHost, StoredEntry, bootstrapped_disk, build_batch,
    encode_configuration, member, member_info, test_config, voters,
};
pub use self::recovery::{stays_leader_when_isolated, try_recover};
pub use self::snapshots::{PartialSnapshot, PendingFileWork, RecordingMachine, ScriptSnapshot};
