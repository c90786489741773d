//! Monitors the nodes for the web interface, `raft-ctl ui`. It collects the same data as the
//! commands `status`, `health`, `top`, `events` and `explain`, once for all browsers.
//!
//! A thread publishes a numbered report twice a second. A browser long-polls for a report newer
//! than its last one. The response includes only the plot points that the browser lacks, and the
//! [`EventTimeline`] of outages and elections only if it has changed.

use std::collections::{BTreeMap, VecDeque};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::backup;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::{self, short_reason};
use raft_ctl_core::output::Seconds;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch::Sender;

use crate::commands::events::{self, ClusterEvents, EventFeed, NarrativeStep};
use crate::commands::explain::{self, Outage};
use crate::commands::health::{self, HealthIssue};
use crate::commands::status;
use crate::commands::top::sample::{ClusterLoad, ClusterSample, NodeLoad};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The number of plot points, outages and election steps to keep.
const MAX_PLOT_POINTS: usize = 1200;
const MAX_OUTAGES: usize = 200;
const MAX_ELECTION_STEPS: usize = 40;

/// How long to stop requesting load and events if the user lacks the permission. The nodes record
/// each denial, so repeated requests would flood their logs.
const DENIAL_BACKOFF: Duration = Duration::from_secs(300);

const OTHER_CLUSTER_ADVICE: &str = "Another cluster runs there, as after a restore. To see that one, \
                                    start raft-ctl ui again; if raft.ini has a ClusterId, update \
                                    it first.";
const CREDENTIALS_ADVICE: &str = "Start raft-ctl ui again with a valid token or certificate.";

/// The latest known state of the cluster.
#[derive(Default)]
pub(super) struct LiveState {
    /// The number of the last report; 0 before the first.
    report_number: u64,
    /// The last report: the status, health and load of the nodes.
    report: Value,
    /// Whether the cluster had a quorum at the last report.
    pub(super) has_quorum: bool,
    /// One point per recent report, oldest first.
    points: VecDeque<PlotPoint>,
    timeline: EventTimeline,
    /// The number of the report in which the timeline last changed.
    timeline_report_number: u64,
}

/// The outages and elections derived from the nodes' events, newest first.
#[derive(Default, Serialize)]
struct EventTimeline {
    outages: Vec<Outage>,
    remarks: Vec<String>,
    steps: Vec<NarrativeStep>,
}

/// The total load of all nodes since the previous point.
#[derive(Serialize)]
struct PlotPoint {
    time_ms: u64,
    commits_per_second: Option<f64>,
    reads_per_second: Option<f64>,
    writes_per_second: Option<f64>,
    /// The mean latencies.
    read_seconds: Option<f64>,
    write_seconds: Option<f64>,
    /// Keyed by node id.
    sync_p99_seconds: BTreeMap<u16, Seconds>,
}

impl LiveState {
    /// Whether there is a report other than number `last_seen`.
    pub(super) const fn has_update(&self, last_seen: u64) -> bool {
        self.report_number > 0 && self.report_number != last_seen
    }

    /// Returns the latest report, with the points and the timeline that are newer than report
    /// number `last_seen`.
    pub(super) fn changes_since(&self, last_seen: u64) -> Value {
        let missed_reports = self.report_number.saturating_sub(last_seen);
        let missed_points = usize::try_from(missed_reports).unwrap_or(usize::MAX);
        let first_missed = self.points.len().saturating_sub(missed_points);
        let points: Vec<&PlotPoint> = self.points.range(first_missed..).collect();
        let timeline = (self.timeline_report_number > last_seen).then_some(&self.timeline);
        json!({
            "number": self.report_number,
            "report": self.report,
            "points": points,
            "history": timeline,
        })
    }

    fn push_report(
        &mut self,
        report: Value,
        point: PlotPoint,
        new_timeline: Option<EventTimeline>,
    ) {
        self.report_number += 1;
        self.report = report;
        if self.points.len() == MAX_PLOT_POINTS {
            self.points.pop_front();
        }
        self.points.push_back(point);
        if let Some(timeline) = new_timeline {
            self.timeline = timeline;
            self.timeline_report_number = self.report_number;
        }
    }
}

/// Publishes a report at each interval until the process exits.
pub(super) fn monitor_cluster(context: &Context, publisher: &Sender<LiveState>) {
    let mut monitor = ClusterMonitor {
        context,
        feed: EventFeed::default(),
        previous_sample: None,
        answered_ms: now_ms(),
        denial: None,
    };
    loop {
        let started_at = Instant::now();
        monitor.publish_report(publisher);
        thread::sleep(REPORT_INTERVAL.saturating_sub(started_at.elapsed()));
    }
}

struct ClusterMonitor<'a> {
    context: &'a Context,
    feed: EventFeed,
    /// Rates are the differences between two samples.
    previous_sample: Option<ClusterSample>,
    /// When a node last responded, or else when this process started.
    answered_ms: u64,
    /// While this is set, only the status is requested. It is cleared after [`DENIAL_BACKOFF`].
    denial: Option<PermissionDenial>,
}

/// Records that a node denied this user access to its load or its events.
struct PermissionDenial {
    denied_at: Instant,
    reason: String,
}

/// The parts of a report that depend on all members, even with `--node`.
struct ClusterSummary {
    status: Value,
    health_issues: Vec<HealthIssue>,
    voters: usize,
    voters_up: usize,
}

impl ClusterSummary {
    fn new(cluster: &ClusterStatus, context: &Context) -> ClusterSummary {
        let health_issues = health::all_issues(cluster, context);
        let status = json!(status::status_json(cluster, health_issues.is_empty()));
        let (voters, voters_up) = cluster.voters();
        ClusterSummary { status, health_issues, voters: voters.len(), voters_up: voters_up.len() }
    }
}

impl ClusterMonitor<'_> {
    fn publish_report(&mut self, publisher: &Sender<LiveState>) {
        let mut sample =
            ClusterSample::collect_status(self.context, ClusterStatus::query_all_with_timeout);
        let summary = ClusterSummary::new(&sample.status, self.context);
        sample.retain_selected_node();
        if sample.status.live_statuses().next().is_some() {
            self.answered_ms = now_ms();
        }
        self.request_load(&mut sample);
        let new_timeline = self.update_timeline(&sample.status);
        let load = ClusterLoad::between(self.previous_sample.as_ref(), &sample);
        let report = self.build_report(&summary, &sample.status, &load);
        publisher.send_modify(|live| {
            live.has_quorum = sample.status.has_quorum();
            live.push_report(report, PlotPoint::from_load(&load), new_timeline);
        });
        self.previous_sample = Some(sample);
    }

    fn request_load(&mut self, sample: &mut ClusterSample) {
        if self.denial.as_ref().is_some_and(|denial| denial.denied_at.elapsed() > DENIAL_BACKOFF) {
            self.denial = None;
        }
        if self.denial.is_none() {
            sample.request_load(self.context);
        }
        if let Some(error) = sample.errors().find(|error| error.is_permission_denied()) {
            self.denial =
                Some(PermissionDenial { denied_at: Instant::now(), reason: short_reason(error) });
        }
    }

    /// Returns `None` if the current timeline should be kept.
    fn update_timeline(&mut self, cluster: &ClusterStatus) -> Option<EventTimeline> {
        self.feed.watch_leader(cluster);
        let is_any_node_up = cluster.live_statuses().next().is_some();
        if self.denial.is_some() || !is_any_node_up {
            return None;
        }
        match self.feed.update(cluster, self.context) {
            Ok(changed_events) => changed_events.map(EventTimeline::from_events),
            Err(error) => {
                let reason = error.message().to_owned();
                if error.code() == ErrorCode::PermissionDenied {
                    self.denial = Some(PermissionDenial {
                        denied_at: Instant::now(),
                        reason: reason.clone(),
                    });
                }
                Some(EventTimeline { remarks: vec![reason], ..EventTimeline::default() })
            }
        }
    }

    fn build_report(
        &self,
        summary: &ClusterSummary,
        cluster: &ClusterStatus,
        load: &ClusterLoad<'_>,
    ) -> Value {
        let contacts = cluster.live_statuses().map(|status| {
            json!({
                "id": status.node.id.number(),
                "leader": status.leader.map(|leader| leader.number()),
                "heard_seconds": status.heard_ago.map(Seconds),
                "role_seconds": Seconds(status.role_for),
            })
        });
        json!({
            "status": summary.status,
            "reasons": summary.health_issues,
            "answered_ms": self.answered_ms,
            "voters": summary.voters,
            "voters_up": summary.voters_up,
            "contacts": contacts.collect::<Vec<_>>(),
            "load": load.nodes,
            "archive_age_seconds": backup::archive_age(cluster, self.context).map(Seconds),
            "rejections": cluster.nodes.iter().filter_map(|it| self.describe_rejection(it)).collect::<Vec<_>>(),
            "denial": self.denial.as_ref().map(|denial| &denial.reason),
        })
    }

    /// Says what to do if the node runs, but doesn't let this process in.
    fn describe_rejection(&self, node: &QueriedNode) -> Option<Value> {
        let error = node.response.as_ref().err().filter(|error| error.is_shut_out())?;
        let advice = match diagnose::to_cli_error(error, self.context).code() {
            ErrorCode::WrongCluster => OTHER_CLUSTER_ADVICE,
            ErrorCode::Authentication => CREDENTIALS_ADVICE,
            _ => return None,
        };
        Some(json!({ "address": node.endpoint.address.to_string(), "advice": advice }))
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

impl EventTimeline {
    fn from_events(mut cluster_events: ClusterEvents) -> EventTimeline {
        // Outage detection needs each node's events in recorded order, so it runs before the sort.
        let (outages, remarks) = explain::recent_outages(&cluster_events, MAX_OUTAGES);
        cluster_events.events.sort_by_key(|event| event.time);
        let steps = events::latest_steps(
            &cluster_events.events,
            &cluster_events.running_nodes,
            MAX_ELECTION_STEPS,
        );
        EventTimeline { outages, remarks, steps }
    }
}

impl PlotPoint {
    fn from_load(load: &ClusterLoad<'_>) -> PlotPoint {
        // `None` if no node reports the metric.
        let sum_over_nodes = |metric: fn(&NodeLoad) -> Option<f64>| {
            load.nodes.iter().filter_map(metric).reduce(|sum, value| sum + value)
        };
        let reads_per_second = sum_over_nodes(|node| node.reads_per_second);
        let writes_per_second = sum_over_nodes(|node| node.writes_per_second);
        // The latency of each node is weighted by its rate.
        let weighted_reads =
            sum_over_nodes(|node| Some(node.read_seconds? * node.reads_per_second?));
        let weighted_writes =
            sum_over_nodes(|node| Some(node.write_seconds? * node.writes_per_second?));
        let mean = |weighted_sum: Option<f64>, rate: Option<f64>| Some(weighted_sum? / rate?);
        let sync_latencies =
            load.nodes.iter().filter_map(|node| node.id.zip(node.sync_p99_seconds));
        PlotPoint {
            time_ms: now_ms(),
            commits_per_second: load.commits_per_second,
            reads_per_second,
            writes_per_second,
            read_seconds: mean(weighted_reads, reads_per_second),
            write_seconds: mean(weighted_writes, writes_per_second),
            sync_p99_seconds: sync_latencies.collect(),
        }
    }
}
