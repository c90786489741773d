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

pub(crate) mod claimants;
mod doubt;
mod forks;
mod health;
pub(crate) mod loss;
mod protection;
pub(crate) mod rejections;
pub(crate) mod remedy;
pub(crate) mod strangers;

pub use loss::HAS_LOST_STATE;
pub use protection::{Evidence, PeerVerdict, ProtectionUpdate, RollbackProtection};
pub use remedy::{remedy_for_lost_member, unfinished_change};
pub use strangers::shares_members;
