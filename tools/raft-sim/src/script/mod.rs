//! Clusters of consensus cores without a node around them, driven by text scripts.
//!
//! A [`Host`] carries out what its core asks for, on a disk and a network that are plain data.
//! Nothing happens by itself: the caller decides when a message arrives, a write completes or time
//! passes. The scripts in `tests/data/scripts` and the random tests beside them use it.

mod commands;
mod host;
mod network;
mod promises;
mod recovery;
pub mod show;
mod snapshots;

pub(crate) use self::commands::World;
pub use self::commands::run;
pub use self::host::{
    Disk, Host, PendingWrite, Stored, batch_of, bootstrapped, config, encode, member, member_info,
    voters,
};
pub use self::promises::broken_promise;
pub(crate) use self::recovery::{leads_alone, recovers};
pub use self::snapshots::{Files, Part, RecordingMachine, Snapshot};
