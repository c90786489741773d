//! What the etcd side of the gate tells of itself.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::api::Api;
use super::quota::Quota;
use crate::metrics::Metric;

/// What it has done since the start, and what it does now.
pub(crate) struct Metrics {
    pub(super) connections: Arc<Quota>,
    api: Arc<Api>,
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) requests: AtomicU64,
    pub(super) errors: AtomicU64,
}

impl Metrics {
    pub(super) fn new(connections: Arc<Quota>, api: Arc<Api>) -> Metrics {
        let count = AtomicU64::default;
        let (accepted, refused, requests, errors) = (count(), count(), count(), count());
        Metrics { connections, api, accepted, refused, requests, errors }
    }

    /// The lines of `INFO`.
    pub(crate) fn lines(&self) -> String {
        self.list().iter().map(|(name, _, value)| format!("{name}:{value}\r\n")).collect()
    }

    pub(crate) fn list(&self) -> [Metric; 6] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (connections, watches) = (self.connections.taken(), self.api.watches.count());
        [
            ("etcd_connections", "Open connections of etcd clients.", connections as u64),
            ("etcd_watches", "Watches of etcd clients.", watches as u64),
            (
                "etcd_connections_total",
                "Connections of etcd clients that were accepted.",
                count(&self.accepted),
            ),
            (
                "etcd_refused_connections_total",
                "Connections of etcd clients that were refused because there were too many.",
                count(&self.refused),
            ),
            ("etcd_requests_total", "Requests of etcd clients.", count(&self.requests)),
            (
                "etcd_errors_total",
                "Requests of etcd clients that were answered with an error.",
                count(&self.errors),
            ),
        ]
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines())
    }
}
