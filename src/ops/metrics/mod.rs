//! Metrics in the Prometheus text format. The metrics derived from a node's status are defined
//! here, because both the node's `/metrics` endpoint and `raft-ctl metrics` export them.

#![allow(missing_docs, reason = "not part of the stable API")]

mod histogram;
pub mod quorum;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

pub use histogram::Histogram;
use raft_model::NodeId;
use raft_wire::{StatusReply, StatusRole};

/// The name and help text of a metric. Names contain the unit, and counter names end in `_total`.
///
/// Its `Display` output is the `# HELP` and `# TYPE` lines that precede the samples.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Metric {
    pub name: &'static str,
    /// A one-sentence description.
    pub help: &'static str,
}

impl Metric {
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help }
    }

    #[must_use]
    pub const fn sample(self, labels: Labels, value: MetricValue) -> Sample {
        Sample { name: self.name, labels, value }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metric { name, help } = self;
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        write!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")
    }
}

pub const UP: Metric = Metric::new("raft_up", "Whether the node responds.");

/// The expiry time of a node's certificate or one of its CAs.
pub const CERTIFICATE_EXPIRY: Metric = Metric::new(
    "raft_certificate_end_timestamp_seconds",
    "When the node's certificate, or one of its CAs, expires, in seconds since 1970.",
);

/// The expiry time of `raft-ctl`'s client certificate or one of its CAs.
pub const CLIENT_CERTIFICATE_EXPIRY: Metric = Metric::new(
    "raft_client_certificate_end_timestamp_seconds",
    "When the certificate of raft-ctl, or one of its CAs, expires, in seconds since 1970.",
);

/// The age of the continuous backup: the window of writes that losing the whole cluster would lose.
pub const ARCHIVE_AGE: Metric = Metric::new(
    "raft_archive_age_seconds",
    "How long ago the continuous backup had all committed entries, if there is one.",
);

/// The version of a node, as a label.
pub const VERSION_INFO: Metric =
    Metric::new("raft_version_info", "The version of raft that the node runs.");

pub const HEALTH_PROBLEM: Metric =
    Metric::new("raft_problem", "What `raft-ctl health` reports, and for which node.");

/// Returns one sample of [`HEALTH_PROBLEM`] for each pair of problem code and affected node.
pub fn problem_samples(
    problems: impl Iterator<Item = (String, Option<NodeId>)>,
) -> impl Iterator<Item = Sample> {
    // A node may have the same problem twice, but a sample may not appear twice.
    let problems: BTreeSet<_> = problems.collect();
    problems.into_iter().map(|(code, node)| {
        let node = node.map_or_else(String::new, |node| node.to_string());
        HEALTH_PROBLEM.sample(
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

/// A metric derived from a node's status.
#[derive(Clone, Copy, Debug)]
pub struct StatusMetric {
    /// The name and help text.
    pub metric: Metric,
    /// Extracts the value. Returns `None` if there is none yet.
    pub extract_value: fn(&NodeObservation<'_>) -> Option<MetricValue>,
}

const fn status_metric(
    name: &'static str,
    help: &'static str,
    extract_value: fn(&NodeObservation<'_>) -> Option<MetricValue>,
) -> StatusMetric {
    StatusMetric { metric: Metric::new(name, help), extract_value }
}

/// The metrics exported for each responding node.
pub const NODE_METRICS: &[StatusMetric] = &[
    status_metric("raft_is_leader", "Whether the node is the leader.", |node| {
        integer(node.status.role == StatusRole::Leader)
    }),
    status_metric("raft_is_voter", "Whether the node votes.", |node| integer(node.status.voter)),
    status_metric("raft_voters", "The number of voters that the node knows.", |node| {
        integer(node.status.configuration.voter_count() as u64)
    }),
    status_metric(
        "raft_tolerated_failures",
        "How many more voters may fail before writes stop. Only on the leader.",
        |node| quorum::tolerated_failures(node.status, |_| true).map(MetricValue::Integer),
    ),
    status_metric("raft_term", "The term the node is in.", |node| integer(node.status.term.0)),
    status_metric("raft_first_index", "The first entry of the log.", |node| {
        integer(node.status.first.0)
    }),
    status_metric("raft_last_index", "The last entry of the log.", |node| {
        integer(node.status.last.0)
    }),
    status_metric("raft_durable_index", "The last entry that is synced.", |node| {
        integer(node.status.durable.0)
    }),
    status_metric(
        "raft_commit_index",
        "The last entry that the node knows to be committed.",
        |node| integer(node.status.commit.0),
    ),
    status_metric("raft_applied_index", "The last entry that is applied to the state.", |node| {
        integer(node.status.applied.0)
    }),
    status_metric(
        "raft_snapshot_index",
        "The last entry of the newest snapshot, 0 without one.",
        |node| integer(node.status.snapshot.0),
    ),
    status_metric("raft_behind_entries", "Committed entries that the node is missing.", |node| {
        integer(node.lag_entries)
    }),
    status_metric("raft_behind_seconds", "How far the state is behind the newest one.", |node| {
        Some(MetricValue::Duration(node.lag_time))
    }),
    status_metric(
        "raft_round_trip_seconds",
        "The round trip from the leader to the node.",
        |node| node.round_trip.map(MetricValue::Duration),
    ),
    status_metric("raft_disk_ok", "Whether the disk responds and has space.", |node| {
        integer(node.status.disk_ok)
    }),
    status_metric(
        "raft_sync_p99_seconds",
        "The 99th percentile of the log's sync latency.",
        |node| node.status.sync_p99.map(MetricValue::Duration),
    ),
    status_metric("raft_log_bytes", "The size of the log on the disk.", |node| {
        integer(node.status.log_bytes)
    }),
    status_metric("raft_log_segments", "The number of files of the log.", |node| {
        integer(node.status.segments)
    }),
    status_metric(
        "raft_log_writes_total",
        "Writes of the log since the node was started.",
        |node| integer(node.status.writes),
    ),
    status_metric("raft_keys", "The number of keys.", |node| integer(node.status.keys)),
    status_metric("raft_state_bytes", "The size of all keys and values.", |node| {
        integer(node.status.state_bytes)
    }),
    status_metric("raft_clients", "The number of connected clients.", |node| {
        integer(node.status.clients)
    }),
    status_metric(
        "raft_starts_total",
        "How often a node was started with this directory.",
        |node| integer(node.status.boot.0),
    ),
    status_metric("raft_uptime_seconds", "How long the node has run.", |node| {
        Some(MetricValue::Duration(node.status.uptime))
    }),
];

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

fn integer(value: impl Into<u64>) -> Option<MetricValue> {
    Some(MetricValue::Integer(value.into()))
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
