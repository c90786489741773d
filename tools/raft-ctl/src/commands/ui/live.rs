//! Watches the nodes as `status`, `health`, `top`, `events` and `explain` do, once for all browsers.
//!
//! A thread publishes a numbered report twice a second. A page asks for the report after the last
//! one that it has. With it come only those points of the plots that the page lacks, and the
//! [`History`] of incidents and elections only if that has changed.

use std::collections::{BTreeMap, VecDeque};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::backup;
use raft_ctl_core::commands::nodes::Nodes;
use raft_ctl_core::context::Context;
use raft_ctl_core::explain::one_reason;
use raft_ctl_core::output::Seconds;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch::Sender;

use crate::commands::events::{self, Feed, Recorded, Step};
use crate::commands::explain::{self, Outage};
use crate::commands::health;
use crate::commands::status;
use crate::commands::top::sample::{Load, NodeLoad, Sample};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How many points of the plots, incidents and steps of elections are kept.
const MAX_POINTS: usize = 1200;
const MAX_OUTAGES: usize = 200;
const MAX_STEPS: usize = 40;

/// If the user lacks the permission for load and events, they aren't requested for this long. The nodes
/// record each denial, and these would flood their logs.
const PAUSE_AFTER_DENIAL: Duration = Duration::from_secs(300);

/// What is known of the cluster.
#[derive(Default)]
pub(super) struct Live {
    /// The number of the last report; 0 before the first.
    report_number: u64,
    /// The last report: the status, health and load of the nodes.
    report: Value,
    /// Whether the cluster had a quorum at the last report.
    pub(super) has_quorum: bool,
    /// One for each of the last reports, the oldest first.
    points: VecDeque<Point>,
    history: History,
    /// The number of the report with which the history last changed.
    history_changed_with: u64,
}

/// What the events show, the newest first.
#[derive(Default, Serialize)]
struct History {
    outages: Vec<Outage>,
    remarks: Vec<String>,
    steps: Vec<Step>,
}

/// A point of the plots: the load of all nodes together, since the previous point.
#[derive(Serialize)]
struct Point {
    time_ms: u64,
    commits_per_second: Option<f64>,
    reads_per_second: Option<f64>,
    writes_per_second: Option<f64>,
    /// The mean latencies.
    read_seconds: Option<f64>,
    write_seconds: Option<f64>,
    /// By node.
    sync_p99_seconds: BTreeMap<u16, Seconds>,
}

impl Live {
    /// Whether there is another report than the one with the number `known`.
    pub(super) const fn has_news(&self, known: u64) -> bool {
        self.report_number > 0 && self.report_number != known
    }

    /// The last report, with the points and the history that are newer than the report `known`.
    pub(super) fn since(&self, known: u64) -> Value {
        let missed_reports = self.report_number.saturating_sub(known);
        let missed_points = usize::try_from(missed_reports).unwrap_or(usize::MAX);
        let first_missed = self.points.len().saturating_sub(missed_points);
        let points: Vec<&Point> = self.points.range(first_missed..).collect();
        let history = (self.history_changed_with > known).then_some(&self.history);
        json!({
            "number": self.report_number,
            "report": self.report,
            "points": points,
            "history": history,
        })
    }

    fn add(&mut self, report: Value, point: Point, new_history: Option<History>) {
        self.report_number += 1;
        self.report = report;
        if self.points.len() == MAX_POINTS {
            self.points.pop_front();
        }
        self.points.push_back(point);
        if let Some(history) = new_history {
            self.history = history;
            self.history_changed_with = self.report_number;
        }
    }
}

/// Publishes a report after each interval, until the process ends.
pub(super) fn watch(context: &Context, publisher: &Sender<Live>) {
    let mut watcher =
        Watcher { context, feed: Feed::default(), previous_sample: None, denial: None };
    loop {
        let started_at = Instant::now();
        watcher.publish_report(publisher);
        thread::sleep(REPORT_INTERVAL.saturating_sub(started_at.elapsed()));
    }
}

struct Watcher<'a> {
    context: &'a Context,
    feed: Feed,
    /// Rates are the differences between two samples.
    previous_sample: Option<Sample>,
    /// While this is set, only the status is requested. It is cleared after [`PAUSE_AFTER_DENIAL`].
    denial: Option<Denial>,
}

/// A node has refused to show its load or its events to this user.
struct Denial {
    at: Instant,
    reason: String,
}

impl Watcher<'_> {
    fn publish_report(&mut self, publisher: &Sender<Live>) {
        let sample = self.take_sample();
        let new_history = self.update_history(&sample.nodes);
        let load = Load::between(self.previous_sample.as_ref(), &sample);
        let report = self.report(&sample.nodes, &load);
        publisher.send_modify(|live| {
            live.has_quorum = sample.nodes.has_quorum();
            live.add(report, Point::of(&load), new_history);
        });
        self.previous_sample = Some(sample);
    }

    fn take_sample(&mut self) -> Sample {
        if self.denial.as_ref().is_some_and(|denial| denial.at.elapsed() > PAUSE_AFTER_DENIAL) {
            self.denial = None;
        }
        let sample = match self.denial {
            Some(_) => Sample::without_load(self.context),
            None => Sample::take(self.context),
        };
        if let Some(failure) = sample.failures().find(|failure| failure.is_permission_denied()) {
            self.denial = Some(Denial { at: Instant::now(), reason: one_reason(failure) });
        }
        sample
    }

    /// Returns `None` if the page should keep the history that it has.
    fn update_history(&mut self, nodes: &Nodes) -> Option<History> {
        let is_any_node_up = nodes.up().next().is_some();
        if self.denial.is_some() || !is_any_node_up {
            return None;
        }
        match self.feed.update(nodes, self.context) {
            Ok(changed) => changed.map(History::of),
            Err(error) => {
                let reason = error.message().to_owned();
                if error.code() == Code::PermissionDenied {
                    self.denial = Some(Denial { at: Instant::now(), reason: reason.clone() });
                }
                Some(History { remarks: vec![reason], ..History::default() })
            }
        }
    }

    fn report(&self, nodes: &Nodes, load: &Load<'_>) -> Value {
        let health_reasons = health::all_reasons(nodes, self.context);
        let is_healthy = health_reasons.is_empty();
        let contacts = nodes.up().map(|status| {
            json!({
                "id": status.node.id.number(),
                "leader": status.leader.map(|leader| leader.number()),
                "heard_seconds": status.heard_ago.map(Seconds),
                "role_seconds": Seconds(status.role_for),
            })
        });
        let (voters, voters_up) = nodes.voters();
        json!({
            "status": status::object(nodes, is_healthy),
            "reasons": health_reasons,
            "voters": voters.len(),
            "voters_up": voters_up.len(),
            "contacts": contacts.collect::<Vec<_>>(),
            "load": load.nodes,
            "archive_age_seconds": backup::archive_age(nodes, self.context).map(Seconds),
            "denial": self.denial.as_ref().map(|denial| &denial.reason),
        })
    }
}

impl History {
    fn of(mut recorded: Recorded) -> History {
        // `outages` needs each node's events in their recorded order, so it comes before the sorting.
        let (outages, remarks) = explain::outages(&recorded, MAX_OUTAGES);
        recorded.events.sort_by_key(|event| event.time);
        let steps = events::steps(&recorded.events, MAX_STEPS);
        History { outages, remarks, steps }
    }
}

impl Point {
    fn of(load: &Load<'_>) -> Point {
        // `None` if no node has the figure.
        let sum_over_nodes = |figure: fn(&NodeLoad) -> Option<f64>| {
            load.nodes.iter().filter_map(figure).reduce(|sum, addend| sum + addend)
        };
        let reads_per_second = sum_over_nodes(|node| node.reads_per_second);
        let writes_per_second = sum_over_nodes(|node| node.writes_per_second);
        // The latency of each node is weighted by its rate.
        let weighted_reads =
            sum_over_nodes(|node| Some(node.read_seconds? * node.reads_per_second?));
        let weighted_writes =
            sum_over_nodes(|node| Some(node.write_seconds? * node.writes_per_second?));
        let mean = |weighted_sum: Option<f64>, rate: Option<f64>| Some(weighted_sum? / rate?);
        let syncs = load.nodes.iter().filter_map(|node| node.id.zip(node.sync_p99_seconds));
        Point {
            time_ms: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            commits_per_second: load.commits_per_second,
            reads_per_second,
            writes_per_second,
            read_seconds: mean(weighted_reads, reads_per_second),
            write_seconds: mean(weighted_writes, writes_per_second),
            sync_p99_seconds: syncs.collect(),
        }
    }
}
