//! The metrics of the gate's side for etcd.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::api::Api;
use super::quota::Quota;
use crate::metrics::Metric;

/// The counters since the start, and the sources of the gauges.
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
        Metrics {
            connections,
            api,
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            errors: AtomicU64::new(0),
        }
    }

    /// The lines of `INFO`.
    pub(crate) fn lines(&self) -> String {
        self.list().iter().map(|(name, _, value)| format!("{name}:{value}\r\n")).collect()
    }

    pub(crate) fn list(&self) -> [Metric; 6] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let connections = self.connections.taken();
        let watches = self.api.watches.count();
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
