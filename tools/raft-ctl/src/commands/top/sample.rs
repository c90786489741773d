//! Samples the counters of the nodes and their clients, and computes the rates between two samples.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::ClientError;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::short_reason;
use raft_ctl_core::load_report::{LoadReport, ReportSection, counter_increase, parse_field};
use raft_ctl_core::output::{JSON_VERSION, Seconds};
use raft_model::NodeId;
use raft_wire::AdminRequest;
use serde::Serialize;

/// How long a node may take to respond without --timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

/// The status and the counters of all nodes at one point in time.
pub(crate) struct ClusterSample {
    status_requested_at: Instant,
    /// Later than `status_requested_at` if a node doesn't respond to the status request.
    load_requested_at: Instant,
    pub(in crate::commands) status: ClusterStatus,
    /// Each node's report, in the order of the nodes in `status`. `None` if the node is down.
    reports: Vec<Option<Result<LoadReport, ClientError>>>,
}

impl ClusterSample {
    pub(crate) fn collect(context: &Context) -> ClusterSample {
        let mut sample = ClusterSample::collect_status(context, ClusterStatus::query_with_timeout);
        sample.request_load(context);
        sample
    }

    /// Adds the counters of the nodes that are up.
    pub(crate) fn request_load(&mut self, context: &Context) {
        self.load_requested_at = Instant::now();
        let responses = self
            .status
            .request_each(context, |client| client.admin_request(&AdminRequest::Clients));
        let parse =
            |response: Result<_, ClientError>| response.map(|text: Bytes| LoadReport::parse(&text));
        self.reports = responses.into_iter().map(|response| response.map(parse)).collect();
    }

    /// With `--node`, removes the other nodes. Must precede [`ClusterSample::request_load`].
    pub(crate) fn retain_selected_node(&mut self) {
        let Some(selected) = self.status.selected else { return };
        self.status.nodes.retain(|node| node.id() == Some(selected));
        self.reports.truncate(self.status.nodes.len());
    }

    /// Requests only the status, which needs no permission.
    pub(crate) fn collect_status(
        context: &Context,
        query: fn(&Context, Duration) -> ClusterStatus,
    ) -> ClusterSample {
        let status_requested_at = Instant::now();
        let status = query(context, context.timeout_or(DEFAULT_TIMEOUT));
        let reports = status.nodes.iter().map(|_| None).collect();
        ClusterSample { status_requested_at, load_requested_at: Instant::now(), status, reports }
    }

    /// Returns the errors of the nodes that are up but failed to report their load.
    pub(crate) fn errors(&self) -> impl Iterator<Item = &ClientError> {
        self.reports.iter().flatten().filter_map(|result| result.as_ref().err())
    }

    fn nodes_with_reports(&self) -> impl Iterator<Item = (&QueriedNode, Option<&LoadReport>)> {
        let reports = self.reports.iter().map(|result| result.as_ref()?.as_ref().ok());
        self.status.nodes.iter().zip(reports)
    }

    fn report_for(&self, id: Option<NodeId>) -> Option<&LoadReport> {
        let (_, report) = self.nodes_with_reports().find(|(node, _)| node.id() == id)?;
        report
    }
}

/// The load of the cluster, as printed by `--json` and displayed on the screen.
#[derive(Serialize)]
pub(crate) struct ClusterLoad<'a> {
    v: u32,
    pub(super) leader: Option<u16>,
    /// Committed log entries, from all clients and from the cluster itself.
    pub(crate) commits_per_second: Option<f64>,
    pub(crate) nodes: Vec<NodeLoad>,
    /// Sorted by request rate, highest first.
    pub(super) clients: Vec<ClientLoad>,
    #[serde(skip)]
    pub(super) sample: &'a ClusterSample,
    /// The reason why a node that is up didn't report its load.
    pub(super) error: Option<String>,
}

/// The load of a node. Unknown values are null.
#[derive(Serialize)]
pub(crate) struct NodeLoad {
    pub(crate) id: Option<u16>,
    pub(super) label: Option<String>,
    pub(super) up: bool,
    pub(super) role: Option<&'static str>,
    #[serde(skip)]
    pub(super) is_absent_non_member: bool,
    /// The node's lag, in entries.
    pub(super) behind: Option<u64>,
    pub(crate) sync_p99_seconds: Option<Seconds>,
    pub(crate) reads_per_second: Option<f64>,
    pub(crate) writes_per_second: Option<f64>,
    /// The mean latencies of reads and writes.
    pub(crate) read_seconds: Option<f64>,
    pub(crate) write_seconds: Option<f64>,
    /// The heartbeats that the node has acknowledged, as counted by the leader.
    heartbeats_per_second: Option<f64>,
    pub(super) memory_bytes: Option<u64>,
    /// CPU usage, as a fraction of one CPU.
    pub(super) cpu_share: Option<f64>,
    pub(super) clients: Option<u32>,
}

/// The load that a client causes at one node.
#[derive(Serialize)]
pub(super) struct ClientLoad {
    pub(super) node: Option<u16>,
    pub(super) address: String,
    pub(super) user: Option<String>,
    pub(super) requests_per_second: Option<f64>,
    pub(super) bytes_in_per_second: Option<f64>,
    pub(super) bytes_out_per_second: Option<f64>,
    /// The total since the client connected.
    pub(super) requests: Option<u64>,
}

impl ClusterLoad<'_> {
    /// Computes the rates between two samples. Without a previous sample, all rates are `None`.
    pub(crate) fn between<'a>(
        previous: Option<&ClusterSample>,
        current: &'a ClusterSample,
    ) -> ClusterLoad<'a> {
        let elapsed_seconds = previous.map_or(0.0, |previous| {
            (current.load_requested_at - previous.load_requested_at).as_secs_f64()
        });
        let mut nodes = Vec::new();
        let mut clients = Vec::new();
        let leader = current.status.leader().map(|leader| leader.node.id);
        // The leader keeps a heartbeat counter for each peer.
        let heartbeat_rate = |node: &QueriedNode| {
            let baseline =
                Baseline { previous: Some(&previous?.report_for(leader)?.node), elapsed_seconds };
            baseline.rate(&current.report_for(leader)?.node, &format!("heartbeats_{}", node.id()?))
        };
        for (node, report) in current.nodes_with_reports() {
            let previous_report = previous.and_then(|previous| previous.report_for(node.id()));
            let baseline = Baseline {
                previous: previous_report.map(|previous_report| &previous_report.node),
                elapsed_seconds,
            };
            let load =
                node_load(&current.status, node, report.map(|report| &report.node), baseline);
            nodes.push(NodeLoad { heartbeats_per_second: heartbeat_rate(node), ..load });
            for fields in report.iter().flat_map(|report| &report.clients) {
                let is_same_client =
                    |other: &&ReportSection| other.get("address") == fields.get("address");
                let previous = previous_report.and_then(|previous_report| {
                    previous_report.clients.iter().find(is_same_client)
                });
                clients.push(client_load(node, fields, Baseline { previous, elapsed_seconds }));
            }
        }
        // Sort the busiest client first, and break ties by the total number of requests.
        clients.sort_by(|a: &ClientLoad, b| {
            let load = |client: &ClientLoad| client.requests_per_second.unwrap_or(0.0);
            load(b).total_cmp(&load(a)).then(b.requests.cmp(&a.requests))
        });
        let commit_rate = previous.and_then(|previous| {
            let new_entries =
                current.status.commit_index()?.0.saturating_sub(previous.status.commit_index()?.0);
            Some(
                new_entries as f64
                    / (current.status_requested_at - previous.status_requested_at).as_secs_f64(),
            )
        });
        ClusterLoad {
            v: JSON_VERSION,
            leader: leader.map(NodeId::number),
            commits_per_second: commit_rate,
            nodes,
            clients,
            error: current.errors().next().map(short_reason),
            sample: current,
        }
    }
}

/// The previous counter values, and the time since they were sampled.
#[derive(Clone, Copy)]
struct Baseline<'a> {
    previous: Option<&'a ReportSection>,
    elapsed_seconds: f64,
}

impl Baseline<'_> {
    /// Returns a counter's increase per second.
    fn rate(self, current: &ReportSection, name: &str) -> Option<f64> {
        Some(counter_increase(self.previous?, current, name)? / self.elapsed_seconds)
    }
}

fn node_load(
    cluster: &ClusterStatus,
    node: &QueriedNode,
    counters: Option<&ReportSection>,
    baseline: Baseline<'_>,
) -> NodeLoad {
    let status = node.status();
    let rate = |name| baseline.rate(counters?, name);
    // mean latency = increase in total time / increase in request count
    let mean_latency = |time_counter, request_counter| {
        let requests_per_second = rate(request_counter).filter(|rate| *rate > 0.0)?;
        Some(rate(time_counter)? / requests_per_second)
    };
    NodeLoad {
        id: node.raw_id(),
        label: node.label().map(str::to_owned),
        up: status.is_some(),
        role: status.map(|status| status.role.name()),
        is_absent_non_member: cluster.is_absent_non_member(node),
        behind: status.map(|status| cluster.lag(status).0),
        sync_p99_seconds: status.and_then(|status| status.sync_p99).map(Seconds),
        reads_per_second: rate("reads"),
        writes_per_second: rate("writes"),
        read_seconds: mean_latency("read_seconds", "reads"),
        write_seconds: mean_latency("write_seconds", "writes"),
        heartbeats_per_second: None,
        memory_bytes: counters
            .and_then(|counters| parse_field(counters, "process_resident_memory_bytes")),
        cpu_share: rate("process_cpu_seconds_total"),
        clients: status.map(|status| status.clients),
    }
}

fn client_load(node: &QueriedNode, fields: &ReportSection, baseline: Baseline<'_>) -> ClientLoad {
    ClientLoad {
        node: node.raw_id(),
        address: fields.get("address").cloned().unwrap_or_default(),
        user: fields.get("user").cloned(),
        requests_per_second: baseline.rate(fields, "requests"),
        bytes_in_per_second: baseline.rate(fields, "bytes_in"),
        bytes_out_per_second: baseline.rate(fields, "bytes_out"),
        requests: parse_field(fields, "requests"),
    }
}

#[cfg(test)]
mod tests {
    use raft_client::{Endpoint, RejectedError, RejectionReason};

    use super::*;

    #[test]
    fn rate_is_none_for_missing_or_reset_counter() {
        let with_reads =
            |count: &str| ReportSection::from([("reads".to_owned(), count.to_owned())]);
        let old = with_reads("10");
        let new = with_reads("40");
        let baseline = Baseline { previous: Some(&old), elapsed_seconds: 2.0 };
        assert_eq!(baseline.rate(&new, "reads"), Some(15.0));
        assert_eq!(baseline.rate(&new, "writes"), None);
        let restarted = Baseline { previous: Some(&new), elapsed_seconds: 2.0 };
        assert_eq!(restarted.rate(&old, "reads"), None);
    }

    #[test]
    fn slow_node_does_not_skew_rates() {
        let start = Instant::now();
        let sample = |status_secs: u64, load_secs: u64, reads: &str| {
            let rejection = RejectedError { reason: RejectionReason::NoLeader, tried: Vec::new() };
            let node = QueriedNode {
                endpoint: Endpoint::parse("127.0.0.1:1").unwrap(),
                response: Err(ClientError::Refused(Box::new(rejection))),
                certificate: None,
                info: Default::default(),
                exclusion: None,
            };
            let counters =
                LoadReport::parse(format!("reads={reads}\nread_seconds={status_secs}").as_bytes())
                    .node;
            ClusterSample {
                status_requested_at: start + Duration::from_secs(status_secs),
                load_requested_at: start + Duration::from_secs(load_secs),
                status: ClusterStatus { nodes: vec![node], selected: None },
                reports: vec![Some(Ok(LoadReport { node: counters, clients: Vec::new() }))],
            }
        };
        // For the second sample, it took one second until all nodes had responded or timed out.
        let previous = sample(0, 0, "10");
        let current = sample(1, 2, "40");
        let load = ClusterLoad::between(Some(&previous), &current);
        assert_eq!(load.nodes[0].reads_per_second, Some(15.0));
        assert_eq!(load.nodes[0].read_seconds, Some(1.0 / 30.0));
    }
}
