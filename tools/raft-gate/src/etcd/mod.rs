//! Serves clients of etcd, over gRPC and JSON, on tokio. The nodes execute the calls: the gate has only
//! protocols, connections and watches.

mod api;
mod auth;
mod election;
mod failure;
mod fields;
mod header;
mod kv;
mod lease;
mod log_rate_limit;
mod members;
mod messages;
mod metrics;
mod quota;
mod range;
mod retries;
mod server;
mod snapshot;
mod upstream;
pub mod watch;

pub(crate) use metrics::Metrics;
pub(crate) use server::{DESCRIPTORS, Etcd, fuzzing};
