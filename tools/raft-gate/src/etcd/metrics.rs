//! What the etcd side of the gate tells of itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::places::Places;
use crate::metrics::Metric;

/// What it has done since the start, and what it does now.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(super) connections: Arc<Places>,
    pub(super) watches: Arc<Places>,
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) requests: AtomicU64,
    pub(super) errors: AtomicU64,
}

impl Metrics {
    pub(super) fn new(connections: Arc<Places>, watches: Arc<Places>) -> Metrics {
        let count = AtomicU64::default;
        let (accepted, refused, requests, errors) = (count(), count(), count(), count());
        Metrics { connections, watches, accepted, refused, requests, errors }
    }

    /// The lines of `INFO`.
    pub(crate) fn lines(&self) -> String {
        self.list().iter().map(|(name, _, value)| format!("{name}:{value}\r\n")).collect()
    }

    pub(crate) fn list(&self) -> [Metric; 6] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (connections, watches) = (self.connections.taken(), self.watches.taken());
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
