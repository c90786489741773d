//! Tests of how a cluster is bootstrapped, and how its members change.

pub(crate) mod auto_join;
pub(crate) mod bootstrap;
pub(crate) mod failover;
mod faults;
pub(crate) mod members;
mod missing_volumes;
