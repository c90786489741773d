//! Tests of the client library, and of how nodes treat their clients.

mod async_client;
mod connect;
pub(crate) mod coordination;
mod guards;
mod limits;
mod watch;
mod wrong_cluster;
