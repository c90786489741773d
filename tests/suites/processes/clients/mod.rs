//! Tests of the client library, and of how nodes treat their clients.

mod async_client;
mod connect;
pub(crate) mod coordination;
mod errors;
mod guard_failures;
mod guards;
mod large_requests;
mod limits;
mod watch;
mod watch_starts;
mod wrong_cluster;
