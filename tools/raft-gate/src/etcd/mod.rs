//! Serves clients of etcd's JSON API: a thread for each connection, and blocking clients of the cluster.
//!
//! Transactions are evaluated here, on what was read of the store, and committed if nothing of that has
//! changed.

mod api;
mod check;
mod fields;
mod header;
mod http;
mod kv;
mod lease;
mod members;
mod messages;
mod metrics;
mod places;
mod pool;
mod problem;
mod range;
mod server;
mod socket;
mod store;
mod txn;
mod watch;

#[cfg(test)]
mod tests;

pub(crate) use metrics::Metrics;
pub(crate) use server::{DESCRIPTORS, Etcd};
