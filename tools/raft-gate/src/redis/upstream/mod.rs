//! The gate's connections to the cluster.
//!
//! A lane carries one question or one batch of changes at a time, and follows the leader by the rules
//! of the client library. Several lanes work side by side, so that the next batch is under way while
//! the cluster syncs the one before. Each lane for changes has a session of its own: when a leader
//! dies, the lane sends its batch again to the next one, and it takes effect once.
//!
//! Nodes decide by its connection what a lane may do, so each connection belongs to one user.

mod dialer;
mod lane;
mod lanes;
mod link;

pub(crate) use dialer::Dialer;
pub(crate) use lane::{Ended, Io, Lane};
pub(crate) use lanes::{LANES, Lanes};
