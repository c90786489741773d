//! Who is this node, and whose history does it hold?
//!
//! These are the rules, without I/O. The server applies them to each handshake, and `health` and `explain` report
//! their results. docs/membership-protocol.md says why they are safe.
//!
//! - `loss`: whether a directory lacks what its node has acknowledged.
//! - `eligibility`: what this node does about the others' objections to it.
//! - `forks`: whether its log has forked from the leader's.
//! - `strangers`: whether an empty node was meant for another cluster.
//! - `claimants`: other processes that claim a member's number.
//! - `remedy`: what an operator does about a member without its data.
//!
//! Public only for the programs of this project: any version may change it.

pub(crate) mod claimants;
pub(crate) mod eligibility;
pub(crate) mod forks;
pub(crate) mod loss;
pub(crate) mod remedy;
pub(crate) mod strangers;

pub use loss::HAS_LOST_STATE;
pub use remedy::{remedy_for_lost_member, unfinished_change};
pub use strangers::shares_members;
