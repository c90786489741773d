//! Watches the nodes as `status`, `health`, `top`, `events` and `explain` do, once for all browsers.

use std::collections::{BTreeMap, VecDeque};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch::Sender;

use crate::codes::Code;
use crate::commands::events::{self, Feed, Recorded, Step};
use crate::commands::explain::{self, Outage};
use crate::commands::nodes::Nodes;
use crate::commands::top::sample::{Load, NodeLoad, Sample};
use crate::commands::{health, status};
use crate::context::Context;
use crate::explain::one_reason;
use crate::output::Seconds;

/// The time from one report to the next.
const INTERVAL: Duration = Duration::from_millis(500);

/// How many points of the plots, incidents and steps of elections are kept.
const MAX_POINTS: usize = 1200;
const MAX_OUTAGES: usize = 200;
const MAX_STEPS: usize = 40;

/// After a denial, load and events aren't requested for this long: the nodes record each denial.
const DENIED_PAUSE: Duration = Duration::from_secs(300);

/// What is known of the cluster.
#[derive(Default)]
pub(super) struct Live {
    /// The number of the last report, from 1.
    number: u64,
    report: Value,
    pub(super) has_quorum: bool,
    /// One for each of the last reports.
    points: VecDeque<Point>,
    history: History,
    /// The report with which the history last changed.
    history_number: u64,
}

/// What the events tell, the newest first.
#[derive(Default, Serialize)]
struct History {
    outages: Vec<Outage>,
    remarks: Vec<String>,
    steps: Vec<Step>,
}

/// The load of all nodes together, since the point before.
#[derive(Serialize)]
struct Point {
    time_ms: u64,
    commits_per_second: Option<f64>,
    reads_per_second: Option<f64>,
    writes_per_second: Option<f64>,
    read_seconds: Option<f64>,
    write_seconds: Option<f64>,
    sync_p99_seconds: BTreeMap<u16, Seconds>,
}

impl Live {
    pub(super) const fn has_news(&self, after: u64) -> bool {
        self.number > 0 && self.number != after
    }

    /// The last report, with the points and the history that a page lacks which has report `after`.
    pub(super) fn since(&self, after: u64) -> Value {
        let lacked = usize::try_from(self.number.saturating_sub(after)).unwrap_or(usize::MAX);
        let points = self.points.range(self.points.len().saturating_sub(lacked)..);
        json!({
            "number": self.number,
            "report": self.report,
            "points": points.collect::<Vec<_>>(),
            "history": (self.history_number > after).then_some(&self.history),
        })
    }

    fn add(&mut self, report: Value, point: Point, history: Option<History>) {
        (self.number, self.report) = (self.number + 1, report);
        if self.points.len() == MAX_POINTS {
            self.points.pop_front();
        }
        self.points.push_back(point);
        if let Some(history) = history {
            (self.history, self.history_number) = (history, self.number);
        }
    }
}

/// Publishes a report after each interval, until the process ends.
pub(super) fn watch(context: &Context, publisher: &Sender<Live>) {
    let (mut feed, mut before) = (Feed::default(), None::<Sample>);
    let mut denial: Option<(Instant, String)> = None;
    loop {
        let start = Instant::now();
        denial.take_if(|(at, _)| at.elapsed() > DENIED_PAUSE);
        let sample =
            if denial.is_some() { Sample::without_load(context) } else { Sample::take(context) };
        if let Some(failure) = sample.failures().find(|it| it.is_permission_denied()) {
            denial = Some((start, one_reason(failure)));
        }
        let nodes = &sample.nodes;
        // While no node answers, the page keeps what it knows.
        let asks_events = denial.is_none() && nodes.up().next().is_some();
        let history = match asks_events.then(|| feed.update(nodes, context)) {
            Some(Ok(recorded)) => recorded.map(History::of),
            Some(Err(error)) => {
                if error.code() == Code::PermissionDenied {
                    denial = Some((start, error.message().to_owned()));
                }
                Some(History { remarks: vec![error.message().to_owned()], ..History::default() })
            }
            None => None,
        };
        let load = Load::between(before.as_ref(), &sample);
        let report = report(nodes, &load, denial.as_ref().map(|(_, why)| why.as_str()), context);
        publisher.send_modify(|live| {
            live.has_quorum = nodes.has_quorum();
            live.add(report, Point::of(&load), history);
        });
        before = Some(sample);
        thread::sleep(INTERVAL.saturating_sub(start.elapsed()));
    }
}

fn report(nodes: &Nodes, load: &Load<'_>, denial: Option<&str>, context: &Context) -> Value {
    let reasons = health::all_reasons(nodes, context);
    let contacts = nodes.up().map(|status| {
        json!({
            "id": status.node.id.number(),
            "leader": status.leader.map(|leader| leader.number()),
            "heard_seconds": status.heard_ago.map(Seconds),
            "role_seconds": Seconds(status.role_for),
        })
    });
    let (voters, up) = nodes.voters();
    json!({
        "status": status::object(nodes, reasons.is_empty()),
        "reasons": reasons,
        "voters": voters.len(),
        "voters_up": up.len(),
        "contacts": contacts.collect::<Vec<_>>(),
        "load": load.nodes,
        "denial": denial,
    })
}

impl History {
    fn of(mut recorded: Recorded) -> History {
        let (outages, remarks) = explain::outages(&recorded, MAX_OUTAGES);
        recorded.events.sort_by_key(|event| event.time);
        History { outages, remarks, steps: events::steps(&recorded.events, MAX_STEPS) }
    }
}

impl Point {
    fn of(load: &Load<'_>) -> Point {
        let sum = |of: fn(&NodeLoad) -> Option<f64>| {
            load.nodes.iter().filter_map(of).reduce(|sum, more| sum + more)
        };
        let (reads, writes) = (sum(|it| it.reads_per_second), sum(|it| it.writes_per_second));
        // The mean of each node counts as often as it has answered.
        let reading = sum(|it| Some(it.read_seconds? * it.reads_per_second?));
        let writing = sum(|it| Some(it.write_seconds? * it.writes_per_second?));
        let syncs = load.nodes.iter().filter_map(|node| node.id.zip(node.sync_p99_seconds));
        Point {
            time_ms: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
                as u64,
            commits_per_second: load.commits_per_second,
            reads_per_second: reads,
            writes_per_second: writes,
            read_seconds: reading.zip(reads).map(|(time, count)| time / count),
            write_seconds: writing.zip(writes).map(|(time, count)| time / count),
            sync_p99_seconds: syncs.collect(),
        }
    }
}
