//! Who is this node, and whose history does it hold?
//!
//! These are the rules, without I/O. The server applies them to each handshake, and `health` and `explain` report
//! their results. docs/membership-protocol.md says why they are safe.
//!
//! - `loss`: whether a directory lacks what its node has acknowledged.
//! - `protection`: what this node does about its peers' evidence, with `doubt`, `forks` and `health`.
//! - `rejections`: when a node that its peers reject exits.
//! - `strangers`: whether an empty node was meant for another cluster.
//! - `claimants`: other processes that claim a member's number.
//! - `remedy`: what an operator does about a member without its data.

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
pub use data_loss::HAS_LOST_STATE;
pub use foreign_nodes::shares_members;
pub use protection::{PeerEvidence, PeerVerdict, ProtectionUpdate, RollbackProtection};
