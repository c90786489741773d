//! Node identity: detects rolled-back data directories, cloned nodes, forked logs and nodes of
//! other clusters.
//!
//! This module contains only the rules and does no I/O. The server applies them to each handshake,
//! and `raft-ctl health` and `raft-ctl explain` report the results. docs/internals/membership-protocol.md
//! explains why they are safe.
//!
//! - `data_loss`: whether a data directory lacks state that its node has acknowledged.
//! - `protection`: how this node acts on evidence from its peers, continued in `doubt`, `forks` and
//!   `health`.
//! - `rejections`: when a node exits because its peers reject it.
//! - `foreign_nodes`: whether an empty node was meant for another cluster.
//! - `conflicts`: other processes that claim a member's node id.
//! - `advice`: what an operator should do about a member that has lost its data.

pub(crate) mod advice;
pub(crate) mod conflicts;
pub(crate) mod data_loss;
mod doubt;
pub(crate) mod foreign_nodes;
mod forks;
mod health;
mod protection;
pub(crate) mod rejections;

pub use advice::{lost_member_advice, unfinished_change_advice};
pub use foreign_nodes::shares_members;
pub use protection::{PeerEvidence, PeerVerdict, ProtectionUpdate, RollbackProtection};
