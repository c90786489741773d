//! The pages: whether the node works, whether it can serve clients, and its metrics.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_ops::metrics::{
    ARCHIVE_AGE, CERTIFICATE_END, Histogram, Labels, Metric, OF_A_NODE, Observed, PROBLEM, Sample,
    UP, VERSION, Value, problems,
};
use raft_storage::SetAside;
use raft_wire::StatusReply;

use super::request::{Page, Response, StatusCode};
use super::{etcd, process};
use crate::driver::{Figures, PeerFigures};

/// The text format of Prometheus.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) const LEADER_CHANGES: Metric =
    Metric::new("raft_leader_changes_total", "Leaders that the node has found since its start.");
pub(super) const PENDING_WRITES: Metric =
    Metric::new("raft_pending_writes", "Writes whose outcome isn't known yet.");
const NEEDED_MEMORY: Metric =
    Metric::new("raft_memory_needed_bytes", "About how much memory the node needs for its data.");
const MAX_MEMORY: Metric = Metric::new(
    "raft_memory_limit_bytes",
    "How much memory the node may need before the leader refuses more data.",
);
pub(super) const FAILED_WRITES: Metric = Metric::new(
    "raft_failed_writes_total",
    "Writes that timed out, or whose leader was lost before they were committed.",
);
const DENIED_REQUESTS: Metric = Metric::new(
    "raft_denied_requests_total",
    "Requests that were refused for lack of a permission.",
);
const FAILED_LOGINS: Metric = Metric::new(
    "raft_failed_logins_total",
    "Tokens, passwords and certificates that were refused.",
);
const ADMIN_CHANGES: Metric = Metric::new(
    "raft_admin_changes_total",
    "Changes of users and roles, or of members, that the node has written for clients.",
);
const AUTO_JOIN: Metric = Metric::new(
    "raft_auto_join_timestamp_seconds",
    "When the node has formed or joined its cluster by AutoJoin, if it started with an empty directory.",
);
const SET_ASIDE: Metric = Metric::new(
    "raft_set_aside_folders",
    "Folders in set-aside/: superseded directories, and entries that the cluster has lost.",
);
const MAX_FEATURE_LEVEL: Metric = Metric::new(
    "raft_max_feature_level",
    "The node's MaxFeatureLevel, if that keeps the cluster below the level of its version.",
);
pub(super) const UNSENT: Metric = Metric::new(
    "raft_unsent_messages_total",
    "Messages to another node that weren't sent, because it wasn't connected.",
);
pub(super) const SYNCS: Metric = Metric::new(
    "raft_sync_duration_seconds",
    "The time that a write of the log and its sync take.",
);
const COMMITS: Metric = Metric::new(
    "raft_commit_duration_seconds",
    "The time from a client's write until a majority has stored it. Only on the leader.",
);
const REQUESTS: Metric = Metric::new(
    "raft_request_duration_seconds",
    "The time until a client's read or write is answered, without refused requests.",
);
const ROUND_TRIPS: Metric = Metric::new(
    "raft_heartbeat_round_trip_seconds",
    "The round trip of a heartbeat to another node. Only on the leader.",
);

/// A node as its pages show it.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) status: StatusReply,
    /// How many committed entries it lacks, and the log time that they span.
    pub(crate) behind: (u64, Duration),
    pub(crate) pending_writes: usize,
    /// How much memory it needs for its data. `None` while it is in no cluster.
    pub(crate) needed_memory: Option<u64>,
    /// How much memory it may take.
    pub(crate) max_memory: Option<u64>,
    /// `None` while the node is in no cluster.
    pub(crate) figures: Option<Figures>,
    /// When its certificate or one of its CAs ends, if it has one.
    pub(crate) certificate_end: Option<SystemTime>,
    pub(crate) auto_joined: Option<AutoJoined>,
    pub(crate) archive_age: Option<Duration>,
    pub(crate) set_aside: &'a [SetAside],
    pub(crate) max_feature_level: Option<u32>,
    /// The lines that an embedding program adds.
    pub(crate) program_metrics: String,
}

/// How a node that started with an empty directory has entered its cluster by `AutoJoin`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutoJoined {
    /// `formed` or `joined`.
    pub(crate) kind: &'static str,
    pub(crate) at: SystemTime,
}

/// Answers a request before the node has an event loop. `progress` says what the node does.
pub(crate) fn answer_while_starting(page: Page, progress: &str) -> Response {
    match page {
        Page::Live => alive(Some(progress)),
        Page::Ready | Page::Metrics | Page::EtcdMetrics => {
            not_ready(&format!("the node {progress}"))
        }
    }
}

fn alive(progress: Option<&str>) -> Response {
    let progress = progress.map_or_else(String::new, |progress| format!(", and {progress}"));
    Response::line(StatusCode::Ok, &format!("the node works{progress}"))
}

fn not_ready(reason: &str) -> Response {
    Response::line(StatusCode::Unavailable, &format!("not ready: {reason}"))
}

/// Answers a request. `progress` says how far the node's start is, until that is complete. `unready` says why
/// the node can't serve clients, if it can't.
pub(crate) fn answer<'a>(
    page: Page,
    progress: Option<&str>,
    unready: impl FnOnce() -> Option<String>,
    view: impl FnOnce() -> View<'a>,
) -> Response {
    let metrics = |body| Response { status: StatusCode::Ok, content_type: METRICS, body };
    match page {
        // An event loop that stands still doesn't answer.
        Page::Live => alive(progress),
        Page::Ready => match unready() {
            None => Response::line(StatusCode::Ok, "the node can serve clients"),
            Some(reason) => not_ready(&reason),
        },
        Page::Metrics => metrics(own(&view())),
        Page::EtcdMetrics => metrics(etcd::page(&view())),
    }
}

/// The metrics by the names that `raft-ctl metrics` uses, and those that only the node knows. A
/// metric without a value is described too, so the page of a member names all.
pub(crate) fn own(view: &View<'_>) -> String {
    let mut page = String::with_capacity(16 << 10);
    let status = &view.status;
    let node = Labels::default().and("node", status.node.id);
    put(&mut page, UP, [UP.sample(node.clone(), Value::Whole(1))]);
    let observed = Observed { status, behind: view.behind, round_trip: None };
    for family in OF_A_NODE {
        let value = (family.value)(&observed);
        put(&mut page, family.metric, value.map(|value| family.metric.sample(node.clone(), value)));
    }
    let end = view.certificate_end.map(|end| CERTIFICATE_END.sample(node.clone(), timestamp(end)));
    put(&mut page, CERTIFICATE_END, end);
    let sample = |AutoJoined { kind, at }| AUTO_JOIN.sample(node.and("kind", kind), timestamp(at));
    put(&mut page, AUTO_JOIN, view.auto_joined.map(sample));
    let age = view.archive_age.map(|age| ARCHIVE_AGE.sample(node.clone(), Value::Time(age)));
    put(&mut page, ARCHIVE_AGE, age);
    let held = view.max_feature_level.map(|level| Value::Whole(level.into()));
    put(
        &mut page,
        MAX_FEATURE_LEVEL,
        held.map(|level| MAX_FEATURE_LEVEL.sample(node.clone(), level)),
    );
    put(&mut page, SET_ASIDE, set_aside_samples(view.set_aside, &node));
    let version = node.and("version", &status.version);
    put(&mut page, VERSION, [VERSION.sample(version, Value::Whole(1))]);
    let reasons = status.reasons.iter().map(|reason| (reason.code.clone(), reason.node));
    put(&mut page, PROBLEM, problems(reasons));
    for (metric, value) in process::metrics() {
        put(&mut page, metric, value.map(|value| metric.sample(node.clone(), value)));
    }
    for (metric, bytes) in [(NEEDED_MEMORY, view.needed_memory), (MAX_MEMORY, view.max_memory)] {
        put(&mut page, metric, bytes.map(|bytes| metric.sample(node.clone(), Value::Whole(bytes))));
    }
    let pending = Value::Whole(view.pending_writes as u64);
    put(&mut page, PENDING_WRITES, [PENDING_WRITES.sample(node.clone(), pending)]);
    if let Some(figures) = &view.figures {
        put_figures(&mut page, figures, &node);
    }
    page + &view.program_metrics
}

fn set_aside_samples(folders: &[SetAside], node: &Labels) -> [Sample; 2] {
    let entries = folders.iter().filter(|folder| matches!(folder, SetAside::Entries(_))).count();
    let counts = [("directory", folders.len() - entries), ("entries", entries)];
    counts.map(|(kind, count)| SET_ASIDE.sample(node.and("kind", kind), Value::Whole(count as u64)))
}

/// The seconds since 1970.
fn timestamp(time: SystemTime) -> Value {
    Value::Whole(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// What the node has counted and measured.
fn put_figures(page: &mut String, figures: &Figures, node: &Labels) {
    for (metric, count) in
        [(LEADER_CHANGES, figures.leader_changes), (FAILED_WRITES, figures.failed_writes)]
    {
        put(page, metric, [metric.sample(node.clone(), Value::Whole(count))]);
    }
    let own = &figures.own_refusals;
    let reported = &figures.reported_refusals;
    let changes = [figures.permission_changes, figures.member_changes];
    for (metric, label, values, counts) in [
        (DENIED_REQUESTS, "at", ["node", "gate"], [own.requests, reported.requests]),
        (FAILED_LOGINS, "at", ["node", "gate"], [own.logins, reported.logins]),
        (ADMIN_CHANGES, "kind", ["permissions", "members"], changes),
    ] {
        let sample = |(value, count)| metric.sample(node.and(label, value), Value::Whole(count));
        put(page, metric, values.into_iter().zip(counts).map(sample));
    }
    let unsent = |(to, peer): (&_, &PeerFigures)| {
        UNSENT.sample(node.and("to", to), Value::Whole(peer.unsent))
    };
    put(page, UNSENT, figures.peers.iter().map(unsent));
    put_histograms(page, SYNCS, [(node.clone(), &figures.syncs)]);
    put_histograms(page, COMMITS, [(node.clone(), &figures.commits)]);
    let requests = [("read", &figures.reads), ("write", &figures.writes)];
    put_histograms(page, REQUESTS, requests.map(|(kind, times)| (node.and("kind", kind), times)));
    let round_trips =
        figures.peers.iter().map(|(to, peer)| (node.and("to", to), &peer.round_trips));
    put_histograms(page, ROUND_TRIPS, round_trips);
}

/// Appends a metric and its samples.
pub(super) fn put(page: &mut String, metric: Metric, samples: impl IntoIterator<Item = Sample>) {
    writeln!(page, "{metric}").expect("a string takes any text");
    for sample in samples {
        writeln!(page, "{sample}").expect("a string takes any text");
    }
}

/// Appends a metric that consists of histograms.
pub(super) fn put_histograms<'a>(
    page: &mut String,
    metric: Metric,
    histograms: impl IntoIterator<Item = (Labels, &'a Histogram)>,
) {
    Histogram::describe(metric, page);
    for (labels, histogram) in histograms {
        histogram.write(metric, &labels, page);
    }
}
