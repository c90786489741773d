//! The HTTP endpoints: liveness, readiness and metrics.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_model::events::OverloadedResource;
use raft_ops::metrics::{
    ARCHIVE_AGE, CERTIFICATE_EXPIRY, HEALTH_PROBLEM, Histogram, Labels, Metric, MetricValue,
    NODE_METRICS, NodeObservation, Sample, UP, VERSION_INFO, problem_samples,
};
use raft_storage::Quarantine;
use raft_wire::StatusReply;

use super::request::{HttpEndpoint, HttpResponse, StatusCode};
use super::{etcd, process};
use crate::driver::{Metrics, PeerMetrics};

/// The content type of the Prometheus text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) const LEADER_CHANGES: Metric = Metric::new(
    "raft_leader_changes_total",
    "Leader changes that the node has seen since it started.",
);
pub(super) const PENDING_WRITES: Metric =
    Metric::new("raft_pending_writes", "Writes whose outcome isn't known yet.");
const NEEDED_MEMORY: Metric = Metric::new(
    "raft_memory_needed_bytes",
    "The estimated memory that the node needs for its data.",
);
const MAX_MEMORY: Metric = Metric::new(
    "raft_memory_limit_bytes",
    "How much memory the node may need before the leader rejects more data.",
);
pub(super) const FAILED_WRITES: Metric = Metric::new(
    "raft_failed_writes_total",
    "Writes that timed out, or whose leader was lost before they were committed.",
);
const SHED_WRITES: Metric = Metric::new(
    "raft_shed_writes_total",
    "Writes that were rejected without effect, because too many others were waiting.",
);
const OVERLOADED: Metric = Metric::new(
    "raft_overloaded",
    "1 while this node gets more requests than the resource can take.",
);
const DENIED_REQUESTS: Metric = Metric::new(
    "raft_denied_requests_total",
    "Requests that were rejected for lack of permission.",
);
const FAILED_LOGINS: Metric = Metric::new(
    "raft_failed_logins_total",
    "Tokens, passwords and certificates that were rejected.",
);
const ADMIN_CHANGES: Metric = Metric::new(
    "raft_admin_changes_total",
    "User, role and membership changes that the node has written for clients.",
);
const AUTO_JOIN_TIMESTAMP: Metric = Metric::new(
    "raft_auto_join_timestamp_seconds",
    "When the node bootstrapped or joined its cluster through AutoJoin, if it started with an \
     empty directory.",
);
const QUARANTINED_DIRECTORIES: Metric = Metric::new(
    "raft_set_aside_folders",
    "Directories quarantined in set-aside/: superseded data directories, entries that the \
     cluster has lost, and logs that couldn't be compared with the cluster's.",
);
const MAX_FEATURE_LEVEL: Metric = Metric::new(
    "raft_max_feature_level",
    "The node's MaxFeatureLevel, if that keeps the cluster below the level of its version.",
);
pub(super) const UNSENT_MESSAGES: Metric = Metric::new(
    "raft_unsent_messages_total",
    "Messages to another node that weren't sent, because it wasn't connected.",
);
pub(super) const SYNC_DURATION: Metric =
    Metric::new("raft_sync_duration_seconds", "The time to write and sync the log.");
const COMMIT_DURATION: Metric = Metric::new(
    "raft_commit_duration_seconds",
    "The time from a client's write until a majority has stored it. Only on the leader.",
);
const REQUEST_DURATION: Metric = Metric::new(
    "raft_request_duration_seconds",
    "The response time of client reads and writes, excluding rejected requests.",
);
const ROUND_TRIP_TIME: Metric = Metric::new(
    "raft_heartbeat_round_trip_seconds",
    "The round-trip time of a heartbeat to another node. Only on the leader.",
);

/// The node state from which the metrics pages are rendered.
#[derive(Debug)]
pub(crate) struct MonitoringView<'a> {
    pub(crate) status: StatusReply,
    /// The number of committed entries that the node lacks, and the log time that they span.
    pub(crate) lag: (u64, Duration),
    pub(crate) pending_writes: usize,
    /// The memory needed for the node's data, in bytes. `None` while the node has no cluster.
    pub(crate) needed_memory: Option<u64>,
    /// The node's memory limit, in bytes.
    pub(crate) max_memory: Option<u64>,
    /// `None` while the node has no cluster.
    pub(crate) metrics: Option<Metrics>,
    /// When the node's certificate or one of its CAs expires. `None` without a certificate.
    pub(crate) certificate_expiry: Option<SystemTime>,
    pub(crate) auto_join_record: Option<AutoJoinRecord>,
    /// The age of the continuous backup.
    pub(crate) archive_age: Option<Duration>,
    pub(crate) quarantines: &'a [Quarantine],
    pub(crate) max_feature_level: Option<u32>,
    /// Metric lines added by an embedding application.
    pub(crate) custom_metrics: String,
}

/// How and when a node that started with an empty directory entered its cluster through `AutoJoin`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutoJoinRecord {
    /// `formed` or `joined`.
    pub(crate) kind: &'static str,
    pub(crate) time: SystemTime,
}

/// Responds to a request before the event loop is running. `progress` describes the current startup
/// activity.
pub(crate) fn respond_during_startup(endpoint: HttpEndpoint, progress: &str) -> HttpResponse {
    match endpoint {
        HttpEndpoint::Liveness => liveness_response(Some(progress)),
        HttpEndpoint::Readiness | HttpEndpoint::Metrics | HttpEndpoint::EtcdMetrics => {
            not_ready_response(&format!("the node {progress}"))
        }
    }
}

fn liveness_response(progress: Option<&str>) -> HttpResponse {
    let progress = progress.map_or_else(String::new, |progress| format!(", and {progress}"));
    HttpResponse::plain_text(StatusCode::Ok, &format!("the node works{progress}"))
}

fn not_ready_response(reason: &str) -> HttpResponse {
    HttpResponse::plain_text(StatusCode::Unavailable, &format!("not ready: {reason}"))
}

/// Responds to a request. `progress` describes the startup progress until startup is complete.
/// `not_ready_reason` returns why the node can't serve clients, if it can't.
pub(crate) fn respond<'a>(
    endpoint: HttpEndpoint,
    progress: Option<&str>,
    not_ready_reason: impl FnOnce() -> Option<String>,
    view: impl FnOnce() -> MonitoringView<'a>,
) -> HttpResponse {
    let metrics_response =
        |body| HttpResponse { status: StatusCode::Ok, content_type: METRICS_CONTENT_TYPE, body };
    match endpoint {
        // A stalled event loop doesn't respond at all.
        HttpEndpoint::Liveness => liveness_response(progress),
        HttpEndpoint::Readiness => match not_ready_reason() {
            None => HttpResponse::plain_text(StatusCode::Ok, "the node can serve clients"),
            Some(reason) => not_ready_response(&reason),
        },
        HttpEndpoint::Metrics => metrics_response(metrics_page(&view())),
        HttpEndpoint::EtcdMetrics => metrics_response(etcd::metrics_page(&view())),
    }
}

/// Renders the metrics of `raft-ctl metrics`, under the same names, and the metrics that only the
/// node knows. Metrics without a value are still described, so a member's page lists every metric.
pub(crate) fn metrics_page(view: &MonitoringView<'_>) -> String {
    let mut page = String::with_capacity(16 << 10);
    let status = &view.status;
    let labels = Labels::default().with("node", status.node.id);
    write_metric(&mut page, UP, [UP.sample(labels.clone(), MetricValue::Integer(1))]);
    let (lag_entries, lag_time) = view.lag;
    let observation = NodeObservation { status, lag_entries, lag_time, round_trip: None };
    for family in NODE_METRICS {
        let value = (family.extract_value)(&observation);
        write_metric(
            &mut page,
            family.metric,
            value.map(|value| family.metric.sample(labels.clone(), value)),
        );
    }
    let expiry = view
        .certificate_expiry
        .map(|expiry| CERTIFICATE_EXPIRY.sample(labels.clone(), unix_timestamp(expiry)));
    write_metric(&mut page, CERTIFICATE_EXPIRY, expiry);
    let sample = |AutoJoinRecord { kind, time }| {
        AUTO_JOIN_TIMESTAMP.sample(labels.with("kind", kind), unix_timestamp(time))
    };
    write_metric(&mut page, AUTO_JOIN_TIMESTAMP, view.auto_join_record.map(sample));
    let age =
        view.archive_age.map(|age| ARCHIVE_AGE.sample(labels.clone(), MetricValue::Duration(age)));
    write_metric(&mut page, ARCHIVE_AGE, age);
    let max_level = view.max_feature_level.map(|level| MetricValue::Integer(level.into()));
    write_metric(
        &mut page,
        MAX_FEATURE_LEVEL,
        max_level.map(|level| MAX_FEATURE_LEVEL.sample(labels.clone(), level)),
    );
    write_metric(&mut page, QUARANTINED_DIRECTORIES, quarantine_samples(view.quarantines, &labels));
    let version = labels.with("version", &status.version);
    write_metric(&mut page, VERSION_INFO, [VERSION_INFO.sample(version, MetricValue::Integer(1))]);
    let reasons = status.reasons.iter().map(|reason| (reason.code.clone(), reason.node));
    write_metric(&mut page, HEALTH_PROBLEM, problem_samples(reasons));
    for (metric, value) in process::metrics() {
        write_metric(&mut page, metric, value.map(|value| metric.sample(labels.clone(), value)));
    }
    for (metric, bytes) in [(NEEDED_MEMORY, view.needed_memory), (MAX_MEMORY, view.max_memory)] {
        write_metric(
            &mut page,
            metric,
            bytes.map(|bytes| metric.sample(labels.clone(), MetricValue::Integer(bytes))),
        );
    }
    let pending = MetricValue::Integer(view.pending_writes as u64);
    write_metric(&mut page, PENDING_WRITES, [PENDING_WRITES.sample(labels.clone(), pending)]);
    if let Some(metrics) = &view.metrics {
        write_driver_metrics(&mut page, metrics, &labels);
    }
    page + &view.custom_metrics
}

fn quarantine_samples(quarantines: &[Quarantine], labels: &Labels) -> [Sample; 3] {
    let kinds = quarantines.iter().map(|quarantine| match quarantine {
        Quarantine::Directory(_) => "directory",
        Quarantine::Entries(_) => "entries",
        Quarantine::Unverified(_) => "unverified",
    });
    ["directory", "entries", "unverified"].map(|kind| {
        let count = kinds.clone().filter(|other| *other == kind).count();
        QUARANTINED_DIRECTORIES
            .sample(labels.with("kind", kind), MetricValue::Integer(count as u64))
    })
}

/// Converts `time` to seconds since the Unix epoch.
fn unix_timestamp(time: SystemTime) -> MetricValue {
    MetricValue::Integer(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// Appends the driver's counters and histograms.
fn write_driver_metrics(page: &mut String, metrics: &Metrics, labels: &Labels) {
    for (metric, count) in [
        (LEADER_CHANGES, metrics.leader_changes),
        (FAILED_WRITES, metrics.failed_writes),
        (SHED_WRITES, metrics.shed_writes),
    ] {
        write_metric(page, metric, [metric.sample(labels.clone(), MetricValue::Integer(count))]);
    }
    let overloaded = |resource: &OverloadedResource| {
        let is_overloaded = metrics.overloaded_resource == Some(*resource);
        OVERLOADED
            .sample(labels.with("resource", resource), MetricValue::Integer(is_overloaded.into()))
    };
    write_metric(page, OVERLOADED, OverloadedResource::ALL.iter().map(overloaded));
    let at_node = &metrics.local_rejections;
    let at_gate = &metrics.gate_rejections;
    let changes = [metrics.permission_changes, metrics.membership_changes];
    for (metric, label, values, counts) in [
        (DENIED_REQUESTS, "at", ["node", "gate"], [at_node.requests, at_gate.requests]),
        (FAILED_LOGINS, "at", ["node", "gate"], [at_node.logins, at_gate.logins]),
        (ADMIN_CHANGES, "kind", ["permissions", "members"], changes),
    ] {
        let sample =
            |(value, count)| metric.sample(labels.with(label, value), MetricValue::Integer(count));
        write_metric(page, metric, values.into_iter().zip(counts).map(sample));
    }
    let unsent = |(to, peer): (&_, &PeerMetrics)| {
        UNSENT_MESSAGES.sample(labels.with("to", to), MetricValue::Integer(peer.dropped_messages))
    };
    write_metric(page, UNSENT_MESSAGES, metrics.peers.iter().map(unsent));
    write_histograms(page, SYNC_DURATION, [(labels.clone(), &metrics.sync_latency)]);
    write_histograms(page, COMMIT_DURATION, [(labels.clone(), &metrics.commit_latency)]);
    let requests = [("read", &metrics.read_latency), ("write", &metrics.write_latency)];
    write_histograms(
        page,
        REQUEST_DURATION,
        requests.map(|(kind, histogram)| (labels.with("kind", kind), histogram)),
    );
    let round_trips =
        metrics.peers.iter().map(|(to, peer)| (labels.with("to", to), &peer.round_trips));
    write_histograms(page, ROUND_TRIP_TIME, round_trips);
}

/// Appends a metric and its samples.
pub(super) fn write_metric(
    page: &mut String,
    metric: Metric,
    samples: impl IntoIterator<Item = Sample>,
) {
    writeln!(page, "{metric}").expect("writing to a String cannot fail");
    for sample in samples {
        writeln!(page, "{sample}").expect("writing to a String cannot fail");
    }
}

/// Appends a histogram metric, with one histogram per label set.
pub(super) fn write_histograms<'a>(
    page: &mut String,
    metric: Metric,
    histograms: impl IntoIterator<Item = (Labels, &'a Histogram)>,
) {
    Histogram::write_header(metric, page);
    for (labels, histogram) in histograms {
        histogram.write_samples(metric, &labels, page);
    }
}
