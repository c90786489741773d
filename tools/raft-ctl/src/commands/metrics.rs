//! `metrics`: print the state of every node in the text format of Prometheus.
//!
//! Which metrics there are, and what they mean, is in `raft_ops::metrics`: a node's own `/metrics`
//! has the same.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use raft_client::tls::Validity;
use raft_ctl_core::commands::backup::archive_age;
use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{Output, Seconds};
use raft_model::NodeId;
use raft_ops::metrics::{
    ARCHIVE_AGE, CERTIFICATE_END, CLIENT_CERTIFICATE_END, Labels, Metric, OF_A_NODE, Observed,
    PROBLEM, Sample, UP, VERSION, Value, problems,
};
use serde::{Serialize, Serializer};

use super::health;

#[derive(Serialize)]
struct SampleObject<'a> {
    name: &'static str,
    labels: &'a BTreeMap<&'static str, String>,
    #[serde(serialize_with = "as_number")]
    value: Value,
}

fn as_number<S: Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Value::Whole(value) => value.serialize(serializer),
        Value::Time(value) => Seconds(*value).serialize(serializer),
    }
}

/// Prints something even if no node answers, since that is what an alert waits for.
pub(crate) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let nodes = Nodes::ask(context);
    for (metric, samples) in collect(&nodes, context) {
        show(metric, samples, out)?;
    }
    nodes.require_any()?;
    Ok(Exit::Done)
}

/// All metrics that have samples.
pub(super) fn collect(nodes: &Nodes, context: &Context) -> Vec<(Metric, Vec<Sample>)> {
    let is_up = |node: &Node| Value::Whole(u64::from(node.status().is_some()));
    let up = nodes.nodes.iter().map(|node| UP.sample(labels(nodes, node), is_up(node)));
    let mut metrics = vec![(UP, Vec::from_iter(up))];
    for family in OF_A_NODE {
        let told = nodes.nodes.iter().filter_map(|node| {
            let status = node.status()?;
            let round_trip = nodes.peer(Some(status.node.id)).and_then(|peer| peer.round_trip);
            let observed = Observed { status, behind: nodes.behind(status), round_trip };
            Some(family.metric.sample(labels(nodes, node), (family.value)(&observed)?))
        });
        metrics.push((family.metric, told.collect()));
    }
    metrics.push((CERTIFICATE_END, certificate_ends(nodes).collect()));
    let own = context.access.validity().as_ref().and_then(end);
    let own = own.map(|end| CLIENT_CERTIFICATE_END.sample(Labels::default(), end));
    metrics.push((CLIENT_CERTIFICATE_END, Vec::from_iter(own)));
    let age = archive_age(nodes, context);
    let age = age.map(|age| ARCHIVE_AGE.sample(Labels::default(), Value::Time(age)));
    metrics.push((ARCHIVE_AGE, Vec::from_iter(age)));
    metrics.push((VERSION, versions(nodes).collect()));
    let reasons = health::all_reasons(nodes, context).into_iter();
    let reasons = reasons.map(|reason| (reason.code, reason.node.and_then(NodeId::new)));
    metrics.push((PROBLEM, problems(reasons).collect()));
    metrics.retain(|(_, samples)| !samples.is_empty());
    metrics
}

fn labels(nodes: &Nodes, node: &Node) -> Labels {
    let address = node.endpoint.address.to_string();
    let number = node.id().map_or_else(|| address.clone(), |id| id.to_string());
    let labels = Labels::default().and("node", number);
    match holds_number(nodes, node) {
        true => labels,
        false => labels.and("address", address),
    }
}

/// Whether this node is the one that its number stands for. While a node is being replaced, its
/// successor has the same number, but no two samples may have the same name and labels.
fn holds_number(nodes: &Nodes, node: &Node) -> bool {
    let same = nodes.nodes.iter().filter(|other| other.id().is_some() && other.id() == node.id());
    // If several are equal, the first one.
    let holder = same.rev().max_by_key(|node| node.status().map(|status| status.voter));
    holder.is_none_or(|holder| std::ptr::eq(holder, node))
}

fn certificate_ends(nodes: &Nodes) -> impl Iterator<Item = Sample> {
    nodes.nodes.iter().filter_map(|node| {
        let end = end(node.certificate.as_ref()?.validity())?;
        Some(CERTIFICATE_END.sample(labels(nodes, node), end))
    })
}

fn end(validity: &Validity) -> Option<Value> {
    Some(Value::Whole(validity.end().duration_since(UNIX_EPOCH).ok()?.as_secs()))
}

fn versions(nodes: &Nodes) -> impl Iterator<Item = Sample> {
    nodes.nodes.iter().filter_map(|node| {
        let labels = labels(nodes, node).and("version", &node.status()?.version);
        Some(VERSION.sample(labels, Value::Whole(1)))
    })
}

/// Prints a metric: its description and type, then its samples.
fn show(metric: Metric, samples: Vec<Sample>, out: &mut Output) -> Result<(), CliError> {
    if !out.is_json() {
        out.line(metric)?;
    }
    for Sample { name, labels, value } in samples {
        match out.is_json() {
            true => out.json(&SampleObject { name, labels: &labels.0, value })?,
            false => out.line(Sample { name, labels, value })?,
        }
    }
    Ok(())
}
