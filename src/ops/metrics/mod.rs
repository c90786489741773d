//! Metrics in the Prometheus text format. `table.rs` defines all of them.

#![allow(missing_docs, reason = "not part of the stable API")]

mod histogram;
pub mod quorum;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

pub use histogram::Histogram;
use raft_model::NodeId;
use raft_wire::StatusReply;

/// A row of the table of metrics.
///
/// Its `Display` output is the `# HELP` and `# TYPE` lines that precede the samples.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The heading below which the reference page lists the metric.
    pub heading: &'static str,
    pub name: &'static str,
    pub help: &'static str,
    /// The type, unless the name implies it.
    kind: Option<&'static str>,
    from_status: Option<fn(&NodeObservation<'_>) -> Option<MetricValue>>,
}

impl Metric {
    const fn new(heading: &'static str, name: &'static str, help: &'static str) -> Metric {
        Metric { heading, name, help, kind: None, from_status: None }
    }

    /// The metrics that are derived from a node's status.
    pub fn of_status() -> impl Iterator<Item = Metric> {
        Metric::ALL.iter().copied().filter(|metric| metric.from_status.is_some())
    }

    /// The value of a metric [of the status](Metric::of_status), if it has one yet.
    #[must_use]
    pub fn value(self, node: &NodeObservation<'_>) -> Option<MetricValue> {
        self.from_status?(node)
    }

    #[must_use]
    pub const fn sample(self, labels: Labels, value: MetricValue) -> Sample {
        Sample { name: self.name, labels, value }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metric { name, help, kind, .. } = self;
        let kind = kind.unwrap_or(if name.ends_with("_total") { "counter" } else { "gauge" });
        write!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")
    }
}

/// Returns one sample of [`Metric::HEALTH_PROBLEM`] for each pair of problem code and affected node.
pub fn problem_samples(
    problems: impl Iterator<Item = (String, Option<NodeId>)>,
) -> impl Iterator<Item = Sample> {
    // A node may have the same problem twice, but a sample may not appear twice.
    let problems: BTreeSet<_> = problems.collect();
    problems.into_iter().map(|(code, node)| {
        let node = node.map_or_else(String::new, |node| node.to_string());
        Metric::HEALTH_PROBLEM.sample(
            Labels::default().with("code", code).with("node", node),
            MetricValue::Integer(1),
        )
    })
}

/// A node's status, plus the values that require a comparison with other nodes.
#[derive(Clone, Copy, Debug)]
pub struct NodeObservation<'a> {
    pub status: &'a StatusReply,
    /// The number of committed entries that the node is missing.
    pub lag_entries: u64,
    /// The time that the missing entries span, by their timestamps.
    pub lag_time: Duration,
    /// The round-trip time from the leader to the node.
    pub round_trip: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetricValue {
    /// An integer, or a boolean as 1 or 0.
    Integer(u64),
    /// A duration, formatted in seconds.
    Duration(Duration),
}

impl fmt::Display for MetricValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MetricValue::Integer(value) => value.fmt(f),
            MetricValue::Duration(value) => value.as_secs_f64().fmt(f),
        }
    }
}

/// The labels of a sample.
///
/// The `Display` output is the text between the braces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Labels(pub BTreeMap<&'static str, String>);

impl Labels {
    /// Returns a copy with one more label.
    #[must_use]
    pub fn with(&self, name: &'static str, value: impl ToString) -> Labels {
        let mut labels = self.clone();
        labels.0.insert(name, value.to_string());
        labels
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (name, value)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            write!(f, "{comma}{name}=\"{value}\"")?;
        }
        Ok(())
    }
}

/// One value of a metric.
///
/// Its `Display` output is one line of the text format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sample {
    pub name: &'static str,
    /// The labels that identify the time series.
    pub labels: Labels,
    pub value: MetricValue,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sample { name, labels, value } = self;
        if labels.0.is_empty() {
            write!(f, "{name} {value}")
        } else {
            write!(f, "{name}{{{labels}}} {value}")
        }
    }
}
