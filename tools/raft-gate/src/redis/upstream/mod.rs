//! The gate's connections to the cluster.
//!
//! An upstream connection carries one read or one batch of changes at a time, and follows the
//! leader with the client library's dispatcher. Several work side by side, so that the next batch is in
//! flight while the cluster syncs the one before. Each connection for changes has a session of its own:
//! when a leader dies, the batch is sent again to the next one, and takes effect once.
//!
//! Nodes grant permissions by connection, so each connection belongs to one user.
//!
//! `pool` assigns work to the connections, and `connection` carries it. `link` has the separate connections
//! for blocked and subscribed clients. All get their sockets from a `transport`: the real one is `dialer`.

mod connection;
mod dialer;
mod link;
mod pool;
mod transport;

pub(crate) use connection::{CompletedWork, Upstream};
pub(crate) use dialer::Dialer;
pub(crate) use link::{FIRST_LINK_TOKEN, LinkManager};
pub(crate) use pool::{UPSTREAM_COUNT, UpstreamPool};
pub(crate) use transport::{DialResult, DispatcherFactory, IoContext, Transport};
