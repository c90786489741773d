//! Serves etcd clients over gRPC and JSON, on tokio. The nodes execute the calls; the gate only
//! handles protocols, connections and watches.

mod api;
mod auth;
mod election;
mod errors;
mod header;
mod json_codec;
mod kv;
mod lease;
mod log_rate_limit;
mod members;
mod messages;
mod metrics;
mod quota;
mod range;
mod retries;
mod serializable;
mod server;
mod snapshot;
mod upstream;
pub mod watch;

pub(crate) use metrics::EtcdMetrics;
pub(crate) use server::{EtcdServer, REQUIRED_FDS, fuzzing};
