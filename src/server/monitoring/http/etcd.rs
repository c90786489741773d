//! The metrics by the names, types and units of etcd, so that its dashboards and alerts work.

use raft_ops::metrics::{Labels, Metric, Value};

use super::pages::{self, View, put, put_histograms};
use super::process;

const HAS_LEADER: Metric =
    Metric::new("etcd_server_has_leader", "Whether the node knows a leader.");
const IS_LEADER: Metric = Metric::new("etcd_server_is_leader", "Whether the node leads.");
const LEADER_CHANGES: Metric =
    Metric::new("etcd_server_leader_changes_seen_total", pages::LEADER_CHANGES.help);
const FAILED: Metric = Metric::new("etcd_server_proposals_failed_total", pages::FAILED_WRITES.help);
const PENDING: Metric = Metric::new("etcd_server_proposals_pending", pages::PENDING_WRITES.help);
const UNSENT: Metric = Metric::new("etcd_network_peer_sent_failures_total", pages::UNSENT.help);
const SYNCS: Metric = Metric::new("etcd_disk_wal_fsync_duration_seconds", pages::SYNCS.help);
const ROUND_TRIPS: Metric = Metric::new(
    "etcd_network_peer_round_trip_time_seconds",
    "The round trip of a heartbeat to another node.",
);

/// The page with all of them.
pub(super) fn page(view: &View<'_>) -> String {
    let mut page = String::with_capacity(8 << 10);
    let status = &view.status;
    let changes = view.figures.as_ref().map_or(0, |figures| figures.leader_changes);
    let failed = view.figures.as_ref().map_or(0, |figures| figures.failed_writes);
    for (metric, value) in [
        (HAS_LEADER, u64::from(status.leader.is_some())),
        (IS_LEADER, u64::from(status.leader == Some(status.node.id))),
        (LEADER_CHANGES, changes),
        (FAILED, failed),
        (PENDING, view.pending_writes as u64),
    ] {
        put(&mut page, metric, [metric.sample(Labels::default(), Value::Whole(value))]);
    }
    for (metric, value) in process::metrics() {
        put(&mut page, metric, value.map(|value| metric.sample(Labels::default(), value)));
    }
    if let Some(figures) = &view.figures {
        put_histograms(&mut page, SYNCS, [(Labels::default(), &figures.syncs)]);
        // etcd's label begins with a capital.
        let peers =
            || figures.peers.iter().map(|(to, peer)| (Labels::default().and("To", to), peer));
        let unsent = peers().map(|(to, peer)| UNSENT.sample(to, Value::Whole(peer.unsent)));
        put(&mut page, UNSENT, unsent);
        put_histograms(&mut page, ROUND_TRIPS, peers().map(|(to, peer)| (to, &peer.round_trips)));
    }
    page
}
