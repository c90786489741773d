//! Tests of the client library, and of how nodes treat their clients.

mod async_client;
pub(crate) mod coordination;
mod limits;
mod watch;
mod wrong_cluster;
