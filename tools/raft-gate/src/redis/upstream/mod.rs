//! The gate's connections to the cluster.
//!
//! An upstream connection carries one read or write batch at a time, and follows the leader using
//! the client library's dispatcher. Several connections work in parallel, so that the next batch is
//! in flight while the cluster syncs the previous one. Each write connection has its own session:
//! when a leader fails, the batch is resent to the next leader, and takes effect only once.
//!
//! Nodes grant permissions by connection, so each connection belongs to one user.
//!
//! `pool` assigns work to the connections, and `connection` carries it. `link` has the separate connections
//! for blocked and subscribed clients. `transport` has what both need from the event loop.

mod connection;
mod link;
mod pool;
mod transport;

pub(crate) use connection::{CompletedWork, Upstream};
pub(crate) use link::{FIRST_LINK_TOKEN, LinkManager};
pub(crate) use pool::{UPSTREAM_COUNT, UpstreamPool};
pub(crate) use transport::{DispatcherFactory, IoContext};
