//! Serves clients of etcd, over gRPC and JSON, on tokio. The nodes execute the calls: the gate has only
//! protocols, connections and watches.

mod api;
mod election;
mod lease;
mod messages;
mod metrics;
mod places;
mod server;
mod watch;

pub(crate) use metrics::Metrics;
pub(crate) use server::{DESCRIPTORS, Etcd};
