//! The metrics of the gate's etcd server.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::api::ApiState;
use super::quota::Quota;
use crate::metrics::Metric;

/// The counters since startup, and the sources of the gauges.
pub(crate) struct EtcdMetrics {
    pub(super) connections: Arc<Quota>,
    api: Arc<ApiState>,
    pub(super) accepted_connections: AtomicU64,
    pub(super) rejected_connections: AtomicU64,
    pub(super) requests: AtomicU64,
    pub(super) errors: AtomicU64,
}

impl EtcdMetrics {
    pub(super) fn new(connections: Arc<Quota>, api: Arc<ApiState>) -> EtcdMetrics {
        EtcdMetrics {
            connections,
            api,
            accepted_connections: AtomicU64::new(0),
            rejected_connections: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            errors: AtomicU64::new(0),
        }
    }

    /// Formats the metrics for the Redis `INFO` command.
    pub(crate) fn format_info(&self) -> String {
        self.collect().iter().map(|(name, _, value)| format!("{name}:{value}\r\n")).collect()
    }

    pub(crate) fn collect(&self) -> [Metric; 6] {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let connection_count = self.connections.in_use();
        let watch_count = self.api.watches.count();
        [
            ("etcd_connections", "Open connections of etcd clients.", connection_count as u64),
            ("etcd_watches", "Watches of etcd clients.", watch_count as u64),
            (
                "etcd_connections_total",
                "Connections of etcd clients that were accepted.",
                load(&self.accepted_connections),
            ),
            (
                "etcd_refused_connections_total",
                "Connections of etcd clients that were rejected because there were too many.",
                load(&self.rejected_connections),
            ),
            ("etcd_requests_total", "Requests of etcd clients.", load(&self.requests)),
            (
                "etcd_errors_total",
                "Requests of etcd clients that failed with an error.",
                load(&self.errors),
            ),
        ]
    }
}

impl fmt::Debug for EtcdMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format_info())
    }
}
