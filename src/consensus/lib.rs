//! The consensus core: a plain struct without clock, randomness, file, socket, thread or logger.
//!
//! [`Input`]s go in by [`Raft::handle`], and [`Output`]s come out of [`Raft::poll`]. The same
//! inputs always give the same outputs. docs/consensus.md explains the design and how it differs
//! from the paper.

mod abstention;
mod append_sender;
mod core;
mod disk;
mod election;
mod event;
mod fitness;
mod follower;
mod gates;
mod invariants;
mod io;
mod leadership_transfer;
mod lease;
mod membership;
mod membership_change;
mod outputs;
mod progress;
mod quorum;
mod random;
mod reads;
mod replication;
mod snapshot_receiver;
mod snapshot_sender;
mod snapshots;
mod stamp;
mod status;
mod step;
mod succession;
mod timers;
mod view;

pub use self::core::Raft;
pub(crate) use self::disk::LogLimits;
pub use self::event::Event;
pub use self::invariants::Marks;
pub use self::io::{Config, Input, Output, Refusal, RoleKind, Token, Write};
pub use self::membership_change::ChangeRefusal;
pub(crate) use self::quorum::is_quorum;
pub use self::status::{ChangeStage, Memory, PeerStatus, Status};

pub use crate::model::Restored;
