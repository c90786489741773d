//! The HTTP endpoints: liveness, readiness and metrics.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_model::events::OverloadedResource;
use raft_ops::metrics::{
    Histogram, Labels, Metric, MetricValue, NodeObservation, Sample, problem_samples,
};
use raft_storage::Quarantine;
use raft_wire::StatusReply;

use super::request::{HttpEndpoint, HttpResponse, StatusCode};
use super::{etcd, process};
use crate::driver::Metrics;

/// The content type of the Prometheus text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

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
    let status = &view.status;
    let mut page = MetricsPage::new(Labels::default().with("node", status.node.id));
    page.write_integer(Metric::UP, Some(1));
    let (lag_entries, lag_time) = view.lag;
    let observation = NodeObservation { status, lag_entries, lag_time, round_trip: None };
    for metric in Metric::of_status() {
        page.write(metric, metric.value(&observation));
    }
    page.write_integer(Metric::CERTIFICATE_EXPIRY, view.certificate_expiry.map(unix_seconds));
    let auto_join = view.auto_join_record.map(|record| (record.kind, unix_seconds(record.time)));
    page.write_by(Metric::AUTO_JOIN_TIMESTAMP, "kind", auto_join);
    page.write(Metric::ARCHIVE_AGE, view.archive_age.map(MetricValue::Duration));
    page.write_integer(Metric::MAX_FEATURE_LEVEL, view.max_feature_level.map(u64::from));
    page.write_by(Metric::QUARANTINED_DIRECTORIES, "kind", count_quarantines(view.quarantines));
    page.write_by(Metric::VERSION_INFO, "version", [(&status.version, 1)]);
    let reasons = status.reasons.iter().map(|reason| (reason.code.clone(), reason.node));
    page.write_samples(Metric::HEALTH_PROBLEM, problem_samples(reasons));
    for (metric, value) in process::metrics() {
        page.write(metric, value);
    }
    page.write_integer(Metric::NEEDED_MEMORY, view.needed_memory);
    page.write_integer(Metric::MAX_MEMORY, view.max_memory);
    page.write_integer(Metric::PENDING_WRITES, Some(view.pending_writes as u64));
    if let Some(metrics) = &view.metrics {
        write_driver_metrics(&mut page, metrics);
    }
    page.text + &view.custom_metrics
}

fn count_quarantines(quarantines: &[Quarantine]) -> [(&'static str, u64); 4] {
    let kinds = quarantines.iter().map(|quarantine| match quarantine {
        Quarantine::Directory(_) => "directory",
        Quarantine::Entries(_) => "entries",
        Quarantine::Unverified(_) => "unverified",
        Quarantine::LostWrites(_) => "lost_writes",
    });
    ["directory", "entries", "unverified", "lost_writes"]
        .map(|kind| (kind, kinds.clone().filter(|other| *other == kind).count() as u64))
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Appends the driver's counters and histograms.
fn write_driver_metrics(page: &mut MetricsPage, metrics: &Metrics) {
    page.write_integer(Metric::LEADER_CHANGES, Some(metrics.leader_changes));
    page.write_integer(Metric::FAILED_WRITES, Some(metrics.failed_writes));
    page.write_integer(Metric::SHED_WRITES, Some(metrics.shed_writes));
    let is_overloaded = |resource| u64::from(metrics.overloaded_resource == Some(resource));
    let overloads =
        OverloadedResource::ALL.iter().map(|resource| (resource, is_overloaded(*resource)));
    page.write_by(Metric::OVERLOADED, "resource", overloads);
    let (node, gate) = (&metrics.local_rejections, &metrics.gate_rejections);
    page.write_by(
        Metric::DENIED_REQUESTS,
        "at",
        [("node", node.requests), ("gate", gate.requests)],
    );
    page.write_by(Metric::FAILED_LOGINS, "at", [("node", node.logins), ("gate", gate.logins)]);
    let changes =
        [("permissions", metrics.permission_changes), ("members", metrics.membership_changes)];
    page.write_by(Metric::ADMIN_CHANGES, "kind", changes);
    let unsent = metrics.peers.iter().map(|(to, peer)| (to, peer.dropped_messages));
    page.write_by(Metric::UNSENT_MESSAGES, "to", unsent);
    page.write_histogram(Metric::SYNC_DURATION, &metrics.sync_latency);
    page.write_histogram(Metric::COMMIT_DURATION, &metrics.commit_latency);
    let requests = [("read", &metrics.read_latency), ("write", &metrics.write_latency)];
    page.write_histograms_by(Metric::REQUEST_DURATION, "kind", requests);
    let round_trips = metrics.peers.iter().map(|(to, peer)| (to, &peer.round_trips));
    page.write_histograms_by(Metric::ROUND_TRIP_TIME, "to", round_trips);
}

/// A page in the Prometheus text format.
pub(super) struct MetricsPage {
    pub(super) text: String,
    /// The labels that the samples have in common.
    labels: Labels,
}

impl MetricsPage {
    pub(super) fn new(labels: Labels) -> MetricsPage {
        MetricsPage { text: String::with_capacity(16 << 10), labels }
    }

    fn write_samples(&mut self, metric: Metric, samples: impl IntoIterator<Item = Sample>) {
        writeln!(self.text, "{metric}").expect("writing to a String cannot fail");
        for sample in samples {
            writeln!(self.text, "{sample}").expect("writing to a String cannot fail");
        }
    }

    pub(super) fn write(&mut self, metric: Metric, value: Option<MetricValue>) {
        self.write_samples(metric, value.map(|value| metric.sample(self.labels.clone(), value)));
    }

    pub(super) fn write_integer(&mut self, metric: Metric, value: Option<u64>) {
        self.write(metric, value.map(MetricValue::Integer));
    }

    /// Appends one integer for each value of `label`.
    pub(super) fn write_by(
        &mut self,
        metric: Metric,
        label: &'static str,
        integers: impl IntoIterator<Item = (impl ToString, u64)>,
    ) {
        let labels = self.labels.clone();
        let sample = |(value, integer)| {
            metric.sample(labels.with(label, value), MetricValue::Integer(integer))
        };
        self.write_samples(metric, integers.into_iter().map(sample));
    }

    pub(super) fn write_histogram(&mut self, metric: Metric, histogram: &Histogram) {
        self.write(metric, None);
        histogram.write_samples(metric, &self.labels, &mut self.text);
    }

    /// Appends one histogram for each value of `label`.
    pub(super) fn write_histograms_by<'a>(
        &mut self,
        metric: Metric,
        label: &'static str,
        histograms: impl IntoIterator<Item = (impl ToString, &'a Histogram)>,
    ) {
        self.write(metric, None);
        for (value, histogram) in histograms {
            histogram.write_samples(metric, &self.labels.with(label, value), &mut self.text);
        }
    }
}
