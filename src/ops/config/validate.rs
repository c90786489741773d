//! Validation of constraints that involve several configuration keys.
//!
//! A key's *origin* is where its value was set, and where a diagnostic points.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::MAX_MEMBERS;

use super::certificate_names::CertificateNames;
use super::report::{DiagnosticReport, Origin, Origins};
use super::schema::SEGMENT_RESERVE_BYTES;
use super::settings::{Config, NodeConfig, Role};
use super::values::{format_duration, format_size};

/// The minimum number of heartbeats per election timeout. With fewer, a single late heartbeat would
/// trigger an election.
const MIN_HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// Fewer heartbeats per election timeout cause a warning.
const MIN_RECOMMENDED_HEARTBEATS: u32 = 5;

/// Election timeouts outside this range cause a warning: a disk may occasionally stall for about
/// the lower bound, and a cluster may be leaderless for twice the upper bound.
const MIN_RECOMMENDED_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_RECOMMENDED_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of configured nodes, which equals the maximum cluster size.
pub(super) const MAX_NODES: usize = MAX_MEMBERS as usize;

/// More voters slow down every write, and only protect against unlikely failures.
const MAX_RECOMMENDED_VOTERS: usize = 7;

/// Checks the values against each other. `listed_node_count` is the number of nodes that the file
/// lists, including invalid ones.
pub(super) fn check_constraints(
    config: &Config,
    names: &CertificateNames,
    listed_node_count: usize,
    origins: &Origins,
    report: &mut DiagnosticReport<'_>,
) {
    let mut validator = Validator { config, origins, report };
    validator.check_timing();
    validator.check_lease_reads();
    validator.check_sizes();
    validator.check_node_count(listed_node_count);
    validator.check_voters(listed_node_count);
    validator.check_addresses();
    validator.check_directories();
    validator.check_certificate_names(names);
}

struct Validator<'a, 'b> {
    config: &'a Config,
    origins: &'a Origins,
    report: &'a mut DiagnosticReport<'b>,
}

impl Validator<'_, '_> {
    fn check_timing(&mut self) {
        let cluster = &self.config.cluster;
        let (election_timeout, heartbeat_interval) =
            (cluster.election_timeout, cluster.heartbeat_interval);
        if self.has_invalid_value("Cluster", &["ElectionTimeout", "HeartbeatInterval"]) {
            return;
        }
        let origin =
            self.first_explicit_origin("Cluster", &["ElectionTimeout", "HeartbeatInterval"]);
        let setting = format!(
            "ElectionTimeout = {} with HeartbeatInterval = {}",
            format_duration(election_timeout),
            format_duration(heartbeat_interval)
        );
        if election_timeout < heartbeat_interval * MIN_HEARTBEATS_PER_TIMEOUT {
            let message = format!(
                "{setting}: must be at least {MIN_HEARTBEATS_PER_TIMEOUT} heartbeats, {}",
                format_duration(heartbeat_interval * MIN_HEARTBEATS_PER_TIMEOUT)
            );
            self.report.error(&origin, message);
        } else if election_timeout < heartbeat_interval * MIN_RECOMMENDED_HEARTBEATS {
            let message = format!(
                "{setting}: two late heartbeats start an election; 10 heartbeats are recommended"
            );
            self.report.warning(&origin, message);
        }
        let origin = self.origin("Cluster", "ElectionTimeout");
        let setting = format!("ElectionTimeout = {}", format_duration(election_timeout));
        if election_timeout > MAX_RECOMMENDED_TIMEOUT {
            let message = format!(
                "{setting}: when the leader fails, writes stop for up to {} or longer",
                format_duration(election_timeout * 2)
            );
            self.report.warning(&origin, message);
        } else if election_timeout < MIN_RECOMMENDED_TIMEOUT {
            let message = format!("{setting}: a slow sync or a busy host will start elections");
            self.report.warning(&origin, message);
        }
    }

    fn check_lease_reads(&mut self) {
        let cluster = &self.config.cluster;
        let has_invalid_key = self.has_invalid_value("Cluster", &["LeaseReads", "CheckQuorum"]);
        if cluster.lease_reads && !cluster.check_quorum && !has_invalid_key {
            let origin = self.origin("Cluster", "LeaseReads");
            let message = "LeaseReads = True: needs CheckQuorum = True; without it, a leader \
                           that is cut off keeps its lease forever";
            self.report.error(&origin, message.to_owned());
        }
    }

    fn check_sizes(&mut self) {
        let batch_bytes = self.config.cluster.max_batch_bytes;
        let segment_bytes = self.config.storage.segment_size;
        if self.has_invalid_value("Cluster", &["MaxBatchBytes"]) {
            return;
        }
        if segment_bytes < batch_bytes + SEGMENT_RESERVE_BYTES
            && !self.has_invalid_value("Storage", &["SegmentSize"])
        {
            let message = format!(
                "SegmentSize = {} with MaxBatchBytes = {}: must be at least {}, one batch plus {}",
                format_size(segment_bytes),
                format_size(batch_bytes),
                format_size(batch_bytes + SEGMENT_RESERVE_BYTES),
                format_size(SEGMENT_RESERVE_BYTES)
            );
            let origin = match self.origin("Storage", "SegmentSize") {
                Origin::Default => self.origin("Cluster", "MaxBatchBytes"),
                explicit => explicit,
            };
            self.report.error(&origin, message);
        }
        let unpersisted_bytes = self.config.cluster.max_unpersisted_bytes;
        if unpersisted_bytes < batch_bytes
            && !self.has_invalid_value("Cluster", &["MaxUnpersistedBytes"])
        {
            let message = format!(
                "MaxUnpersistedBytes = {}: must be at least MaxBatchBytes = {}",
                format_size(unpersisted_bytes),
                format_size(batch_bytes)
            );
            let origin =
                self.first_explicit_origin("Cluster", &["MaxUnpersistedBytes", "MaxBatchBytes"]);
            self.report.error(&origin, message);
        }
    }

    fn check_node_count(&mut self, listed_node_count: usize) {
        if let Some(count) = self.config.cluster.node_count
            && count != listed_node_count as u64
        {
            let origin = self.origin("Cluster", "NodeCount");
            let message =
                format!("NodeCount = {count}: must be {listed_node_count}, as [Nodes] lists");
            self.report.error(&origin, message);
        }
    }

    fn check_voters(&mut self, listed_node_count: usize) {
        let voter_count = self.config.nodes.iter().filter(|node| node.role == Role::Voter).count();
        let all_nodes_valid = listed_node_count == self.config.nodes.len();
        if listed_node_count == 0 {
            let message = "there are no nodes; [Nodes] must list at least one, for example \
                           \"Node1 = A\"";
            self.report.error(&Origin::Default, message.to_owned());
        } else if listed_node_count > MAX_NODES {
            let message =
                format!("there are {listed_node_count} nodes; at most {MAX_NODES} are possible");
            self.report.error(&Origin::Default, message);
        } else if all_nodes_valid && voter_count == 0 {
            let message = "there are no voters; at least one node needs Role = voter";
            self.report.error(&Origin::Default, message.to_owned());
        } else if all_nodes_valid && voter_count.is_multiple_of(2) {
            let message = format!(
                "{voter_count} voters tolerate no more failures than {} do; an odd number is \
                 better",
                voter_count - 1
            );
            self.report.warning(&Origin::Default, message);
        } else if all_nodes_valid && voter_count > MAX_RECOMMENDED_VOTERS {
            let message = format!("{voter_count} voters make each write slow; make some learners");
            self.report.warning(&Origin::Default, message);
        }
    }

    fn check_addresses(&mut self) {
        let mut nodes_by_address: BTreeMap<String, &NodeConfig> = BTreeMap::new();
        let is_local = |node: &&NodeConfig| is_loopback_host(&node.host);
        let local_count = self.config.nodes.iter().filter(is_local).count();
        for node in &self.config.nodes {
            let address = node.address().to_string();
            let section = format!("Node.{}", node.label);
            if let Some(first) = nodes_by_address.get(&address) {
                let origin = self.first_explicit_origin(&section, &["Port", "Host"]);
                let message = format!(
                    "nodes {} and {} have the same address, {address}",
                    first.label, node.label
                );
                self.report.error(&origin, message);
            }
            nodes_by_address.entry(address).or_insert(node);
            let origin = self.origin(&section, "Host");
            if ["0.0.0.0", "::"].contains(&node.host.as_str()) {
                let message = format!(
                    "Host = {}: nobody can connect to this address; set Host to a reachable \
                     address, and put this one in Listen",
                    node.host
                );
                self.report.warning(&origin, message);
            } else if is_loopback(&node.host) && local_count < self.config.nodes.len() {
                let message = format!(
                    "Host = {}: the nodes on other hosts can't reach that address",
                    node.host
                );
                self.report.warning(&origin, message);
            }
        }
    }

    fn check_directories(&mut self) {
        let mut nodes_by_directory = BTreeMap::new();
        for node in &self.config.nodes {
            let directory = self.config.data_directory(node);
            let first = nodes_by_directory.entry((&node.host, directory.clone())).or_insert(node);
            if first.id != node.id {
                let sections = [format!("Node.{}", node.label), format!("Node.{}", first.label)];
                let explicit_origin = sections
                    .iter()
                    .map(|section| self.origin(section, "DataDirectory"))
                    .find(|origin| *origin != Origin::Default)
                    .unwrap_or(Origin::Default);
                let message = format!(
                    "nodes {} and {} on {} have the same data directory, {}",
                    first.label,
                    node.label,
                    node.host,
                    directory.display()
                );
                self.report.error(&explicit_origin, message);
            }
        }
    }

    fn check_certificate_names(&mut self, names: &CertificateNames) {
        if !names.has_rules() || self.has_invalid_value("Tls", &["NodeNames"]) {
            return;
        }
        let origin = self.first_explicit_origin("Tls", &["NodeNames", "UserNames"]);
        let unnamed_node =
            self.config.nodes.iter().find(|node| names.names_for_node(node.id).is_empty());
        if names.format_node_rules().is_none() {
            let message = format!(
                "UserNames needs NodeNames; for nodes with certificates of `raft-ctl tls`, write \
                 NodeNames = DNS:node-{{node}}.{}.raft.internal",
                self.config.cluster.name
            );
            self.report.error(&origin, message);
        } else if let Some(NodeConfig { id, .. }) = unnamed_node {
            let message = format!("NodeNames has no name for node {id}: add one, as {id}=DNS:NAME");
            self.report.error(&origin, message);
        }
        if names.trusts_any_common_name() {
            let message = "UserNames has CN:{user}: whoever gets a certificate with CN=admin from \
                           the CA is the user admin. If the CA also signs for others, list the users";
            self.report.warning(&self.origin("Tls", "UserNames"), message.to_owned());
        }
    }

    /// Whether one of `keys` has already been reported as invalid, so that checking it again would
    /// only add a follow-up error.
    fn has_invalid_value(&self, section: &str, keys: &[&'static str]) -> bool {
        keys.iter().any(|key| self.report.is_invalid(section, key))
    }

    fn origin(&self, section: &str, key: &'static str) -> Origin {
        self.origins.get(&(section.to_owned(), key)).cloned().unwrap_or(Origin::Default)
    }

    /// Returns the origin of the first of `keys` that is set explicitly.
    fn first_explicit_origin(&self, section: &str, keys: &[&'static str]) -> Origin {
        keys.iter()
            .map(|key| self.origin(section, key))
            .find(|origin| *origin != Origin::Default)
            .unwrap_or(Origin::Default)
    }
}

/// Whether `host` is `localhost` or a loopback address. Doesn't resolve names.
#[must_use]
pub fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || is_loopback(host)
}

/// Whether `host` is a loopback address. Names aren't resolved, since the result may differ between
/// hosts.
fn is_loopback(host: &str) -> bool {
    host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}
