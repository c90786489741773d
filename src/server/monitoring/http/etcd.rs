//! Metrics with etcd's names, types and units, so that dashboards and alerts made for etcd work.

use raft_ops::metrics::{Labels, Metric};

use super::endpoints::{MetricsPage, MonitoringView};
use super::process;

/// Renders the etcd-compatible metrics page.
pub(super) fn metrics_page(view: &MonitoringView<'_>) -> String {
    let mut page = MetricsPage::new(Labels::default());
    let status = &view.status;
    let leader_changes = view.metrics.as_ref().map_or(0, |metrics| metrics.leader_changes);
    let failed_writes = view.metrics.as_ref().map_or(0, |metrics| metrics.failed_writes);
    for (metric, value) in [
        (Metric::ETCD_HAS_LEADER, u64::from(status.leader.is_some())),
        (Metric::ETCD_IS_LEADER, u64::from(status.leader == Some(status.node.id))),
        (Metric::ETCD_LEADER_CHANGES, leader_changes),
        (Metric::ETCD_FAILED_PROPOSALS, failed_writes),
        (Metric::ETCD_PENDING_PROPOSALS, view.pending_writes as u64),
    ] {
        page.write_integer(metric, Some(value));
    }
    for (metric, value) in process::metrics() {
        page.write(metric, value);
    }
    if let Some(metrics) = &view.metrics {
        page.write_histogram(Metric::ETCD_FSYNC_DURATION, &metrics.sync_latency);
        let send_failures = metrics.peers.iter().map(|(to, peer)| (to, peer.dropped_messages));
        // etcd capitalizes this label.
        page.write_by(Metric::ETCD_SEND_FAILURES, "To", send_failures);
        let round_trips = metrics.peers.iter().map(|(to, peer)| (to, &peer.round_trips));
        page.write_histograms_by(Metric::ETCD_ROUND_TRIP_TIME, "To", round_trips);
    }
    page.text
}
