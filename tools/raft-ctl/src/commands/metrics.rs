//! `metrics`: print the metrics of every node in the Prometheus text format.
//!
//! The metrics are defined and documented in `raft_ops::metrics`, which a node's `/metrics`
//! endpoint also uses.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use raft_client::tls::Validity;
use raft_ctl_core::commands::backup::archive_age;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{Output, Seconds};
use raft_model::NodeId;
use raft_ops::metrics::{Labels, Metric, MetricValue, NodeObservation, Sample, problem_samples};
use serde::{Serialize, Serializer};

use super::health;

#[derive(Serialize)]
struct SampleJson<'a> {
    name: &'static str,
    labels: &'a BTreeMap<&'static str, String>,
    #[serde(serialize_with = "as_number")]
    value: MetricValue,
}

fn as_number<S: Serializer>(value: &MetricValue, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        MetricValue::Integer(value) => value.serialize(serializer),
        MetricValue::Duration(value) => Seconds(*value).serialize(serializer),
    }
}

/// Prints metrics even if no node responds, since alerts depend on them in exactly that case.
pub(crate) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let cluster = ClusterStatus::query_all(context);
    for (metric, samples) in collect_metrics(&cluster, context) {
        print_metric(metric, samples, out)?;
    }
    cluster.require_reachable()?;
    Ok(Exit::Success)
}

/// All metrics that have samples.
pub(super) fn collect_metrics(
    cluster: &ClusterStatus,
    context: &Context,
) -> Vec<(Metric, Vec<Sample>)> {
    let is_up = |node: &QueriedNode| MetricValue::Integer(u64::from(node.status().is_some()));
    let up_samples = cluster
        .listed_nodes()
        .map(|node| Metric::UP.sample(node_labels(cluster, node), is_up(node)));
    let mut metrics = vec![(Metric::UP, Vec::from_iter(up_samples))];
    for metric in Metric::of_status() {
        let node_samples = cluster.listed_nodes().filter_map(|node| {
            let status = node.status()?;
            let round_trip =
                cluster.peer_report(Some(status.node.id)).and_then(|peer| peer.round_trip);
            let (lag_entries, lag_time) = cluster.lag(status);
            let observation = NodeObservation { status, lag_entries, lag_time, round_trip };
            Some(metric.sample(node_labels(cluster, node), metric.value(&observation)?))
        });
        metrics.push((metric, node_samples.collect()));
    }
    metrics.push((Metric::CERTIFICATE_EXPIRY, certificate_expiry_samples(cluster).collect()));
    let client_expiry = context.auth.validity().as_ref().and_then(expiry_timestamp);
    let client_expiry = client_expiry
        .map(|expiry| Metric::CLIENT_CERTIFICATE_EXPIRY.sample(Labels::default(), expiry));
    metrics.push((Metric::CLIENT_CERTIFICATE_EXPIRY, Vec::from_iter(client_expiry)));
    let age = archive_age(cluster, context);
    let age =
        age.map(|age| Metric::ARCHIVE_AGE.sample(Labels::default(), MetricValue::Duration(age)));
    metrics.push((Metric::ARCHIVE_AGE, Vec::from_iter(age)));
    metrics.push((Metric::VERSION_INFO, version_samples(cluster).collect()));
    let issues = health::all_issues(cluster, context).into_iter();
    let issues = issues.map(|issue| (issue.code, issue.node.and_then(NodeId::new)));
    metrics.push((Metric::HEALTH_PROBLEM, problem_samples(issues).collect()));
    metrics.retain(|(_, samples)| !samples.is_empty());
    metrics
}

fn node_labels(cluster: &ClusterStatus, node: &QueriedNode) -> Labels {
    let address = node.endpoint.address.to_string();
    let node_label = node.id().map_or_else(|| address.clone(), |id| id.to_string());
    let labels = Labels::default().with("node", node_label);
    if is_node_id_owner(cluster, node) { labels } else { labels.with("address", address) }
}

/// Whether this node's samples are labelled with its id alone. A node that is being replaced shares
/// its id with its replacement, but no two samples may have the same name and labels.
fn is_node_id_owner(cluster: &ClusterStatus, node: &QueriedNode) -> bool {
    let nodes_with_id =
        cluster.nodes.iter().filter(|other| other.id().is_some() && other.id() == node.id());
    // Prefer a voter, then any responding node. Ties go to the first node.
    let owner = nodes_with_id.rev().max_by_key(|node| node.status().map(|status| status.voter));
    owner.is_none_or(|owner| std::ptr::eq(owner, node))
}

fn certificate_expiry_samples(cluster: &ClusterStatus) -> impl Iterator<Item = Sample> {
    cluster.listed_nodes().filter_map(|node| {
        let expiry = expiry_timestamp(node.certificate.as_ref()?.validity())?;
        Some(Metric::CERTIFICATE_EXPIRY.sample(node_labels(cluster, node), expiry))
    })
}

fn expiry_timestamp(validity: &Validity) -> Option<MetricValue> {
    Some(MetricValue::Integer(validity.expires_at().duration_since(UNIX_EPOCH).ok()?.as_secs()))
}

fn version_samples(cluster: &ClusterStatus) -> impl Iterator<Item = Sample> {
    cluster.listed_nodes().filter_map(|node| {
        let labels = node_labels(cluster, node).with("version", &node.status()?.version);
        Some(Metric::VERSION_INFO.sample(labels, MetricValue::Integer(1)))
    })
}

/// Prints a metric: its description and type, then its samples.
fn print_metric(metric: Metric, samples: Vec<Sample>, out: &mut Output) -> Result<(), CliError> {
    if !out.is_json() {
        out.print_line(metric)?;
    }
    for Sample { name, labels, value } in samples {
        if out.is_json() {
            out.print_json(&SampleJson { name, labels: &labels.0, value })?
        } else {
            out.print_line(Sample { name, labels, value })?
        }
    }
    Ok(())
}
