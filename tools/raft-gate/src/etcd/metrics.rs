//! The metrics of the gate's etcd server.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_ops::metrics::Metric;

use super::api::ApiState;
use super::quota::Quota;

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
        let lines = self.collect().map(|(metric, value)| {
            format!("{}:{value}\r\n", metric.name.trim_start_matches("raft_gate_"))
        });
        lines.concat()
    }

    pub(crate) fn collect(&self) -> [(Metric, u64); 6] {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let connection_count = self.connections.in_use();
        let watch_count = self.api.watches.count();
        [
            (Metric::GATE_ETCD_CONNECTIONS, connection_count as u64),
            (Metric::GATE_ETCD_WATCHES, watch_count as u64),
            (Metric::GATE_ETCD_ACCEPTED_CONNECTIONS, load(&self.accepted_connections)),
            (Metric::GATE_ETCD_REFUSED_CONNECTIONS, load(&self.rejected_connections)),
            (Metric::GATE_ETCD_REQUESTS, load(&self.requests)),
            (Metric::GATE_ETCD_ERRORS, load(&self.errors)),
        ]
    }
}

impl fmt::Debug for EtcdMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format_info())
    }
}
