//! Metrics with etcd's names, types and units, so that dashboards and alerts made for etcd work.

use raft_ops::metrics::{Labels, Metric, MetricValue};

use super::endpoints::{self, MonitoringView, write_histograms, write_metric};
use super::process;

const HAS_LEADER: Metric =
    Metric::new("etcd_server_has_leader", "Whether the node knows a leader.");
const IS_LEADER: Metric = Metric::new("etcd_server_is_leader", "Whether the node is the leader.");
const LEADER_CHANGES: Metric =
    Metric::new("etcd_server_leader_changes_seen_total", endpoints::LEADER_CHANGES.help);
const FAILED_PROPOSALS: Metric =
    Metric::new("etcd_server_proposals_failed_total", endpoints::FAILED_WRITES.help);
const PENDING_PROPOSALS: Metric =
    Metric::new("etcd_server_proposals_pending", endpoints::PENDING_WRITES.help);
const SEND_FAILURES: Metric =
    Metric::new("etcd_network_peer_sent_failures_total", endpoints::UNSENT_MESSAGES.help);
const FSYNC_DURATION: Metric =
    Metric::new("etcd_disk_wal_fsync_duration_seconds", endpoints::SYNC_DURATION.help);
const ROUND_TRIP_TIME: Metric = Metric::new(
    "etcd_network_peer_round_trip_time_seconds",
    "The round-trip time of a heartbeat to another node.",
);

/// Renders the etcd-compatible metrics page.
pub(super) fn metrics_page(view: &MonitoringView<'_>) -> String {
    let mut page = String::with_capacity(8 << 10);
    let status = &view.status;
    let leader_changes = view.metrics.as_ref().map_or(0, |metrics| metrics.leader_changes);
    let failed_writes = view.metrics.as_ref().map_or(0, |metrics| metrics.failed_writes);
    for (metric, value) in [
        (HAS_LEADER, u64::from(status.leader.is_some())),
        (IS_LEADER, u64::from(status.leader == Some(status.node.id))),
        (LEADER_CHANGES, leader_changes),
        (FAILED_PROPOSALS, failed_writes),
        (PENDING_PROPOSALS, view.pending_writes as u64),
    ] {
        write_metric(
            &mut page,
            metric,
            [metric.sample(Labels::default(), MetricValue::Integer(value))],
        );
    }
    for (metric, value) in process::metrics() {
        write_metric(&mut page, metric, value.map(|value| metric.sample(Labels::default(), value)));
    }
    if let Some(metrics) = &view.metrics {
        write_histograms(&mut page, FSYNC_DURATION, [(Labels::default(), &metrics.sync_latency)]);
        // etcd capitalizes this label.
        let peers =
            || metrics.peers.iter().map(|(to, peer)| (Labels::default().with("To", to), peer));
        let send_failures = peers().map(|(to, peer)| {
            SEND_FAILURES.sample(to, MetricValue::Integer(peer.dropped_messages))
        });
        write_metric(&mut page, SEND_FAILURES, send_failures);
        write_histograms(
            &mut page,
            ROUND_TRIP_TIME,
            peers().map(|(to, peer)| (to, &peer.round_trips)),
        );
    }
    page
}
