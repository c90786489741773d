//! What the nodes and their clients have done between two moments.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::Failure;
use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::explain::one_reason;
use raft_ctl_core::output::{Seconds, VERSION};
use raft_model::NodeId;
use raft_wire::NodeQuestion;
use serde::Serialize;

/// How long a node may take to answer without --timeout.
const USUAL_TIME: Duration = Duration::from_secs(1);

/// What is known at one moment.
pub(crate) struct Sample {
    /// When the nodes were asked for their status.
    at: Instant,
    /// When they were asked for their load. That is later if a node doesn't answer.
    asked_load: Instant,
    pub(in crate::commands) nodes: Nodes,
    /// What each node reports, in the order of the nodes. `None` if it is down.
    reports: Vec<Option<Result<Report, Failure>>>,
}

/// Names and values.
type Fields = BTreeMap<String, String>;

/// A node's counters: its own, and those of each of its clients.
struct Report {
    own: Fields,
    clients: Vec<Fields>,
}

impl Report {
    /// Parses the answer to [`NodeQuestion::Clients`]: lines of the form `name=value`, with an empty line
    /// before each client. Later versions may add names.
    fn read(answer: &[u8]) -> Report {
        let text = String::from_utf8_lossy(answer);
        let mut groups = text.split("\n\n").map(|group| -> Fields {
            let fields = group.lines().filter_map(|line| line.split_once('='));
            fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        });
        Report { own: groups.next().unwrap_or_default(), clients: groups.collect() }
    }
}

impl Sample {
    pub(crate) fn take(context: &Context) -> Sample {
        let Sample { at, asked_load, nodes, .. } = Sample::without_load(context);
        let answers = nodes.ask_further(context, |client| client.ask_node(&NodeQuestion::Clients));
        let parse = |answer: Result<_, Failure>| answer.map(|text: Bytes| Report::read(&text));
        let reports = answers.into_iter().map(|answer| answer.map(parse)).collect();
        Sample { at, asked_load, nodes, reports }
    }

    /// Asks only for the status, which needs no permission.
    pub(crate) fn without_load(context: &Context) -> Sample {
        let at = Instant::now();
        let nodes = Nodes::ask_within(context, context.timeout_or(USUAL_TIME));
        let reports = nodes.nodes.iter().map(|_| None).collect();
        Sample { at, asked_load: Instant::now(), nodes, reports }
    }

    /// Why nodes that are up haven't reported their load.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.reports.iter().flatten().filter_map(|result| result.as_ref().err())
    }

    fn nodes_with_reports(&self) -> impl Iterator<Item = (&Node, Option<&Report>)> {
        let reports = self.reports.iter().map(|result| result.as_ref()?.as_ref().ok());
        self.nodes.nodes.iter().zip(reports)
    }

    fn report_of(&self, id: Option<NodeId>) -> Option<&Report> {
        let (_, report) = self.nodes_with_reports().find(|(node, _)| node.id() == id)?;
        report
    }
}

/// What `--json` prints, and the screen shows.
#[derive(Serialize)]
pub(crate) struct Load<'a> {
    v: u32,
    pub(super) leader: Option<u16>,
    /// Log entries, by all clients and the cluster itself.
    pub(crate) commits_per_second: Option<f64>,
    pub(crate) nodes: Vec<NodeLoad>,
    /// The clients with the most requests first.
    pub(super) clients: Vec<ClientLoad>,
    #[serde(skip)]
    pub(super) sample: &'a Sample,
    /// Why a node that is up doesn't tell its load.
    pub(super) error: Option<String>,
}

/// The load of a node. What isn't known is null.
#[derive(Serialize)]
pub(crate) struct NodeLoad {
    pub(crate) id: Option<u16>,
    pub(super) label: Option<String>,
    pub(super) up: bool,
    pub(super) role: Option<&'static str>,
    pub(super) behind: Option<u64>,
    pub(crate) sync_p99_seconds: Option<Seconds>,
    pub(crate) reads_per_second: Option<f64>,
    pub(crate) writes_per_second: Option<f64>,
    /// How long the node took to answer them, on average.
    pub(crate) read_seconds: Option<f64>,
    pub(crate) write_seconds: Option<f64>,
    /// The heartbeats that it has answered, as the leader counts them.
    heartbeats_per_second: Option<f64>,
    pub(super) memory_bytes: Option<u64>,
    /// How much of one processor the node uses.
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
    /// Since it connected.
    pub(super) requests: Option<u64>,
}

impl Load<'_> {
    /// The rates between two samples. Without an earlier one, they are all `None`.
    pub(crate) fn between<'a>(before: Option<&Sample>, now: &'a Sample) -> Load<'a> {
        let elapsed_seconds =
            before.map_or(0.0, |before| (now.asked_load - before.asked_load).as_secs_f64());
        let mut nodes = Vec::new();
        let mut clients = Vec::new();
        let leader = now.nodes.leader().map(|leader| leader.node.id);
        // The leader has a counter of heartbeats for each other node.
        let heartbeats = |node: &Node| {
            let baseline =
                Baseline { before: Some(&before?.report_of(leader)?.own), elapsed_seconds };
            baseline.rate(&now.report_of(leader)?.own, &format!("heartbeats_{}", node.id()?))
        };
        for (node, report) in now.nodes_with_reports() {
            let earlier = before.and_then(|before| before.report_of(node.id()));
            let baseline =
                Baseline { before: earlier.map(|earlier| &earlier.own), elapsed_seconds };
            let load = node_load(&now.nodes, node, report.map(|report| &report.own), baseline);
            nodes.push(NodeLoad { heartbeats_per_second: heartbeats(node), ..load });
            for fields in report.iter().flat_map(|report| &report.clients) {
                let is_same_client =
                    |other: &&Fields| other.get("address") == fields.get("address");
                let before =
                    earlier.and_then(|earlier| earlier.clients.iter().find(is_same_client));
                clients.push(client_load(node, fields, Baseline { before, elapsed_seconds }));
            }
        }
        // The busiest first; among equals, the one with the most requests since it connected.
        clients.sort_by(|one: &ClientLoad, other| {
            let load = |client: &ClientLoad| client.requests_per_second.unwrap_or(0.0);
            load(other).total_cmp(&load(one)).then(other.requests.cmp(&one.requests))
        });
        let commits = before.and_then(|before| {
            let new_entries = now.nodes.commit()?.0.saturating_sub(before.nodes.commit()?.0);
            Some(new_entries as f64 / (now.at - before.at).as_secs_f64())
        });
        Load {
            v: VERSION,
            leader: leader.map(NodeId::number),
            commits_per_second: commits,
            nodes,
            clients,
            error: now.failures().next().map(one_reason),
            sample: now,
        }
    }
}

/// The earlier counts, and the seconds since then.
#[derive(Clone, Copy)]
struct Baseline<'a> {
    before: Option<&'a Fields>,
    elapsed_seconds: f64,
}

impl Baseline<'_> {
    /// How much a count has grown each second. `None` if it began anew, as at the restart of a node.
    fn rate(self, now: &Fields, name: &str) -> Option<f64> {
        let old = number::<f64>(self.before?, name)?;
        let new = number::<f64>(now, name)?;
        (new >= old).then_some((new - old) / self.elapsed_seconds)
    }
}

fn number<T: std::str::FromStr>(fields: &Fields, name: &str) -> Option<T> {
    fields.get(name)?.parse().ok()
}

fn node_load(nodes: &Nodes, node: &Node, own: Option<&Fields>, baseline: Baseline<'_>) -> NodeLoad {
    let status = node.status();
    let rate = |name| baseline.rate(own?, name);
    // The mean latency is the growth of the total time, divided by that of the number of requests.
    let mean = |total_time, requests| {
        let requests_per_second = rate(requests).filter(|rate| *rate > 0.0)?;
        Some(rate(total_time)? / requests_per_second)
    };
    NodeLoad {
        id: node.number(),
        label: node.label().map(str::to_owned),
        up: status.is_some(),
        role: status.map(|status| status.role.name()),
        behind: status.map(|status| nodes.behind(status).0),
        sync_p99_seconds: status.and_then(|status| status.sync_p99).map(Seconds),
        reads_per_second: rate("reads"),
        writes_per_second: rate("writes"),
        read_seconds: mean("read_seconds", "reads"),
        write_seconds: mean("write_seconds", "writes"),
        heartbeats_per_second: None,
        memory_bytes: own.and_then(|own| number(own, "process_resident_memory_bytes")),
        cpu_share: rate("process_cpu_seconds_total"),
        clients: status.map(|status| status.clients),
    }
}

fn client_load(node: &Node, fields: &Fields, baseline: Baseline<'_>) -> ClientLoad {
    ClientLoad {
        node: node.number(),
        address: fields.get("address").cloned().unwrap_or_default(),
        user: fields.get("user").cloned(),
        requests_per_second: baseline.rate(fields, "requests"),
        bytes_in_per_second: baseline.rate(fields, "bytes_in"),
        bytes_out_per_second: baseline.rate(fields, "bytes_out"),
        requests: number(fields, "requests"),
    }
}

#[cfg(test)]
mod tests {
    use raft_client::{Endpoint, Reason, Refused};

    use super::*;

    #[test]
    fn what_a_node_tells_is_read_and_what_is_unknown_left_out() {
        let report = Report::read(b"reads=5\nnew=x\n\naddress=1\nuser=ann\n\naddress=2\nodd\n");
        assert_eq!(number(&report.own, "reads"), Some(5));
        assert_eq!(number::<u64>(&report.own, "new"), None);
        let addresses: Vec<_> = report.clients.iter().map(|client| &client["address"]).collect();
        assert_eq!(addresses, ["1", "2"]);
        assert!(Report::read(b"\xff").own.is_empty());
    }

    #[test]
    fn a_rate_needs_two_counts_of_one_run() {
        let at = |count: &str| Fields::from([("reads".to_owned(), count.to_owned())]);
        let old = at("10");
        let new = at("40");
        let baseline = Baseline { before: Some(&old), elapsed_seconds: 2.0 };
        assert_eq!(baseline.rate(&new, "reads"), Some(15.0));
        assert_eq!(baseline.rate(&new, "writes"), None);
        let restarted = Baseline { before: Some(&new), elapsed_seconds: 2.0 };
        assert_eq!(restarted.rate(&old, "reads"), None);
    }

    #[test]
    fn a_wait_for_another_node_changes_no_rate() {
        let begin = Instant::now();
        let sample = |at: u64, asked_load: u64, reads: &str| {
            let refused = Refused { reason: Reason::NoLeader, tried: Vec::new() };
            let node = Node {
                endpoint: Endpoint::parse("127.0.0.1:1").unwrap(),
                answer: Err(Failure::Refused(Box::new(refused))),
                certificate: None,
                facts: Default::default(),
                exclusion: None,
            };
            let own = Report::read(format!("reads={reads}\nread_seconds={at}").as_bytes()).own;
            Sample {
                at: begin + Duration::from_secs(at),
                asked_load: begin + Duration::from_secs(asked_load),
                nodes: Nodes { nodes: vec![node] },
                reports: vec![Some(Ok(Report { own, clients: Vec::new() }))],
            }
        };
        // The second time, it took a second until all nodes had answered or timed out.
        let before = sample(0, 0, "10");
        let now = sample(1, 2, "40");
        let load = Load::between(Some(&before), &now);
        assert_eq!(load.nodes[0].reads_per_second, Some(15.0));
        assert_eq!(load.nodes[0].read_seconds, Some(1.0 / 30.0));
    }
}
