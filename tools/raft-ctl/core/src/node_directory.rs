//! Derives a node's data directory from raft.ini, and checks that it really is that node's.
//!
//! The same path may exist on several hosts, and a workstation often has one left over from a local
//! cluster.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_client::Endpoint;
use raft_ctl_args::{GlobalArgs, OutputFormat, as_node_name};
use raft_model::{Batch, BootstrapEntry, Configuration};
use raft_ops::config::{Config, LoadedConfig, NodeConfig, StorageClass};
use raft_storage::{DirectoryIdentity, Inspector, RealDisk, StorageError};
use raft_wire::StatusReply;

use crate::codes::ErrorCode;
use crate::commands::cluster_status::{ClusterStatus, QueriedNode};
use crate::context::{Context, find_node, load_config};
use crate::diagnose;
use crate::error::CliError;
use crate::output;

/// How long to wait for a node's status. Commands that read files must also work while it is down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const IN_MEMORY_MESSAGE: &str = "with InMemoryStorage, the nodes keep their logs only in memory";

/// The directory that raft.ini assigns to a node.
pub(crate) struct NodeDirectory {
    pub(crate) path: PathBuf,
    node: NodeConfig,
    loaded: LoadedConfig,
}

/// Why a node's files can't be read on this host.
pub(crate) enum DirectoryProblem {
    InMemory,
    Missing,
    Inaccessible(StorageError),
    /// The directory isn't the node's, for this reason.
    Foreign(String),
}

/// Whether `--endpoints` leads to the node that a directory belongs to.
pub(crate) enum EndpointMatch {
    /// It does, or the option is absent.
    SameNode,
    /// The node at this address has the same id, but doesn't own the directory.
    OtherNode(String),
    NoAnswer,
}

/// What a directory records about its cluster. Corruption may hide any of it.
#[derive(Default)]
struct RecordedCluster {
    name: Option<String>,
    configuration: Option<Configuration>,
}

/// Resolves a `DIR|NODE` argument. Returns either its path, or options that select its node.
pub(crate) fn resolve_argument<'a>(
    argument: Option<&'a Path>,
    global: &GlobalArgs,
) -> Result<(Option<&'a Path>, GlobalArgs), CliError> {
    let Some(name) = argument.and_then(as_node_name) else { return Ok((argument, global.clone())) };
    if Endpoint::parse(name).is_ok() {
        return Ok((None, select_address(name.to_owned(), global)));
    }
    let is_id = name.parse::<u16>().is_ok();
    let is_configured = load_config(global).ok().map(|loaded| loaded.config.node(name).is_some());
    // The endpoints may know an id that the configuration lacks.
    if is_configured.unwrap_or(is_id) || (is_id && !global.endpoints.is_empty()) {
        return Ok((None, GlobalArgs { node: Some(name.to_owned()), ..global.clone() }));
    }
    if is_id {
        let message = format!("{name} is neither a directory nor a node of the configuration");
        return Err(CliError::usage(message));
    }
    Ok((argument, global.clone()))
}

/// Returns options that select whichever node has this address.
pub(crate) fn select_address(address: String, global: &GlobalArgs) -> GlobalArgs {
    GlobalArgs { endpoints: vec![address], node: None, ..global.clone() }
}

/// Finds the node with this id or label among `--endpoints`, or else among the members that they
/// report. That member may be down.
pub(crate) fn locate_node(name: &str, global: &GlobalArgs) -> Result<QueriedNode, CliError> {
    let mut context = Context::new(GlobalArgs { node: None, ..global.clone() })?;
    let is_wanted = |node: &QueriedNode| {
        node.raw_id().is_some_and(|id| name.parse() == Ok(id)) || node.label() == Some(name)
    };
    // The endpoints come first, so that another member that hangs causes no delay.
    context.fixed_endpoints = true;
    let mut cluster = ClusterStatus::query(&context);
    if let [QueriedNode { response: Err(error), .. }] = &cluster.nodes[..] {
        return Err(diagnose::to_cli_error(error, &context));
    }
    cluster.require_reachable()?;
    let cluster_of = |node: &QueriedNode| node.response.as_ref().ok()?.cluster;
    let expected_cluster = cluster.nodes.iter().find_map(cluster_of);
    if !cluster.nodes.iter().any(|node| is_wanted(node) && node.response.is_ok()) {
        cluster = ClusterStatus::query_all(&context);
    }
    let names: Vec<String> = cluster.nodes.iter().map(QueriedNode::name).collect();
    let wanted = cluster.nodes.into_iter().filter(is_wanted);
    let node = wanted.min_by_key(|node| node.response.is_err()).ok_or_else(|| {
        CliError::new(ErrorCode::WrongCluster, format!("--endpoints leads to no node {name}"))
            .hint(format!("it leads to {}", names.join(", ")))
    })?;
    // Behind a tunnel, a member's own address may lead to a cluster on this host.
    if node.response.is_ok() && cluster_of(&node) != expected_cluster {
        let address = &node.endpoint.address;
        let message = format!("the address of node {name}, {address}, leads to another cluster");
        return Err(CliError::new(ErrorCode::WrongCluster, message));
    }
    Ok(node)
}

/// Returns the directory that a `DIR|NODE` argument names, or else that of `--node`. This is for
/// commands that need the files.
pub(crate) fn data_directory(
    argument: Option<&Path>,
    global: &GlobalArgs,
) -> Result<PathBuf, CliError> {
    let (path, global) = &resolve_argument(argument, global)?;
    match (*path, &global.node) {
        (Some(path), _) => {
            if !path.exists() && load_config(global).is_ok_and(|it| is_in_memory(&it.config)) {
                return Err(in_memory_error().detail(format!("{} doesn't exist", path.display())));
            }
            Ok(path.to_owned())
        }
        (None, Some(name)) => {
            let directory = NodeDirectory::new(name, load_config(global)?)?;
            directory.verify(global).map_err(|problem| directory.to_error(problem))?;
            Ok(directory.path)
        }
        (None, None) => Err(CliError::usage("the data directory <DIR> is missing").hint(
            "this command reads files: give a directory, such as datasets/raft/3, or name a node \
             on this host: -n 3",
        )),
    }
}

/// Tells the user what a command reads, unless the output is meant for a program.
pub(crate) fn announce(text: &str, global: &GlobalArgs) {
    if global.format() == OutputFormat::Text {
        output::print_note(text);
    }
}

impl NodeDirectory {
    pub(crate) fn new(name: &str, loaded: LoadedConfig) -> Result<NodeDirectory, CliError> {
        let tip = "-n selects a node; `log tail` takes the number of entries as --lines";
        let node = find_node(name, &loaded.config).map_err(|error| error.detail(tip))?.clone();
        Ok(NodeDirectory { path: loaded.config.data_directory(&node), node, loaded })
    }

    fn node_address(&self) -> String {
        self.node.address().to_string()
    }

    /// Asks the endpoints for the node. They may be another cluster's, or only spell the addresses
    /// of raft.ini differently.
    pub(crate) fn search_endpoints(&self, global: &GlobalArgs) -> EndpointMatch {
        if global.endpoints.is_empty() || global.endpoints.contains(&self.node_address()) {
            return EndpointMatch::SameNode;
        }
        let timeout = global.timeout.map(|timeout| timeout.min(STATUS_TIMEOUT));
        let found =
            locate_node(&self.node.id.to_string(), &GlobalArgs { timeout, ..global.clone() });
        let Ok(QueriedNode { endpoint, response: Ok(status), .. }) = found else {
            return EndpointMatch::NoAnswer;
        };
        let identity = Inspector::open(RealDisk, &self.path).ok().and_then(|it| read_identity(&it));
        if identity.is_some_and(|identity| identity.incarnation == status.node.incarnation) {
            EndpointMatch::SameNode
        } else {
            EndpointMatch::OtherNode(endpoint.address.to_string())
        }
    }

    /// Checks that the directory is the node's. If so, tells the user that it is being read.
    pub(crate) fn verify(&self, global: &GlobalArgs) -> Result<(), DirectoryProblem> {
        let is_in_memory = is_in_memory(&self.loaded.config);
        let inspector = Inspector::open(RealDisk, &self.path).map_err(|error| match error {
            _ if is_in_memory => DirectoryProblem::InMemory,
            StorageError::NoDirectory { .. } => DirectoryProblem::Missing,
            StorageError::Disk { source, .. } if source.kind() == ErrorKind::NotADirectory => {
                DirectoryProblem::Missing
            }
            error => DirectoryProblem::Inaccessible(error),
        })?;
        let recorded = RecordedCluster::read(&inspector);
        if let Some(reason) = self.find_mismatch(&inspector, &recorded, global) {
            return Err(DirectoryProblem::Foreign(reason));
        }
        let (path, id) = (self.path.display(), self.node.id);
        if is_in_memory {
            log::warn!("a node with InMemoryStorage doesn't use {path}");
        }
        let cluster = recorded.name.map(|name| format!(" of cluster {name:?}")).unwrap_or_default();
        announce(&format!("reading {path}, the directory of node {id}{cluster}"), global);
        Ok(())
    }

    fn find_mismatch(
        &self,
        inspector: &Inspector<RealDisk>,
        recorded: &RecordedCluster,
        global: &GlobalArgs,
    ) -> Option<String> {
        let identity = read_identity(inspector);
        if let Some(reason) = identity.and_then(|identity| self.compare_identity(identity)) {
            return Some(reason);
        }
        let address = recorded.address_of(&self.node);
        let has_same_address = address == Some(&self.node_address());
        let has_same_id = self.loaded.config.cluster.cluster_id.is_some();
        let is_plausible = has_same_address || has_same_id || is_on_this_host(&self.node);
        let difference = self.compare_name(recorded.name.as_ref()).or_else(|| {
            let address = address.filter(|_| !is_plausible)?;
            Some(format!("its node had the address {address}"))
        });
        if difference.is_none() && has_same_address && inspector.is_live() {
            return None;
        }
        // Names and addresses can change, and copies of a directory look alike. So a running node
        // has the last word.
        let Some(status) = query_status(GlobalArgs { endpoints: Vec::new(), ..global.clone() })
        else {
            // Behind NAT or in a rescue container, the node's own host doesn't have its address.
            if difference.is_none() && !is_plausible {
                log::warn!(
                    "{} may be another cluster's: it records no address, and {} isn't an address \
                     of this host",
                    self.path.display(),
                    self.node.host
                );
            }
            return difference;
        };
        // The node may have started just now.
        let is_live = Inspector::open(RealDisk, &self.path).is_ok_and(|it| it.is_live());
        let uses_directory = is_live
            && identity.is_some_and(|identity| identity.incarnation == status.node.incarnation)
            && self.compare_name(Some(&status.cluster_name)).is_none();
        (!uses_directory)
            .then(|| difference.unwrap_or_else(|| "the running node doesn't use it".to_owned()))
    }

    fn compare_identity(&self, identity: DirectoryIdentity) -> Option<String> {
        if identity.node != self.node.id {
            return Some(format!("it has the data of node {}", identity.node));
        }
        let (found, expected) = (identity.cluster?.0, self.loaded.config.cluster.cluster_id?);
        (found != expected).then(|| format!("its cluster has the id {found}, not {expected}"))
    }

    fn compare_name(&self, found: Option<&String>) -> Option<String> {
        let (found, expected) = (found?, &self.loaded.config.cluster.name);
        (self.loaded.is_set("Cluster", "Name") && found != expected)
            .then(|| format!("its cluster is named {found:?}, not {expected:?}"))
    }

    pub(crate) fn describe(&self, problem: &DirectoryProblem) -> String {
        let (path, node) = (self.path.display(), self.node.id);
        match problem {
            DirectoryProblem::InMemory => IN_MEMORY_MESSAGE.to_owned(),
            DirectoryProblem::Missing => format!("this host has no data of node {node} in {path}"),
            DirectoryProblem::Inaccessible(error) => error.to_string(),
            DirectoryProblem::Foreign(reason) => {
                format!("{path} isn't the directory of node {node}: {reason}")
            }
        }
    }

    fn to_error(&self, problem: DirectoryProblem) -> CliError {
        let message = self.describe(&problem);
        let hint = format!(
            "this command reads files: run it on the node's host ({}), or give a directory as DIR. \
             `log dump`, `tail`, `show`, `stat` and `diff` also work over the network",
            self.node.host
        );
        match problem {
            DirectoryProblem::InMemory => in_memory_error(),
            DirectoryProblem::Missing => CliError::usage(message).hint(hint),
            DirectoryProblem::Inaccessible(error) => error.into(),
            DirectoryProblem::Foreign(_) => {
                CliError::new(ErrorCode::WrongCluster, message).hint(hint)
            }
        }
    }
}

impl RecordedCluster {
    fn read(inspector: &Inspector<RealDisk>) -> RecordedCluster {
        let snapshots = inspector.snapshots().into_iter().flatten();
        let newest = snapshots.filter_map(|snapshot| snapshot.metadata.ok()).next();
        let (bootstrap, configuration) = match newest {
            Some((_, header)) => (header.founding, Some(header.configuration.1)),
            None => match read_bootstrap_entry(inspector) {
                Some(entry) => (entry, None),
                None => return RecordedCluster::default(),
            },
        };
        let bootstrap = bootstrap.bootstrap();
        RecordedCluster {
            name: Some(bootstrap.name.clone()),
            configuration: configuration.or_else(|| Some(bootstrap.configuration.clone())),
        }
    }

    fn address_of(&self, node: &NodeConfig) -> Option<&String> {
        let members = self.configuration.as_ref()?.members();
        members.iter().find(|member| member.id == node.id).map(|member| &member.address)
    }
}

/// Returns the status of the one node that `global` selects, if it answers.
fn query_status(global: GlobalArgs) -> Option<Box<StatusReply>> {
    let context = Context::new(global).ok()?;
    let timeout = context.timeout().min(STATUS_TIMEOUT);
    context.direct_client(&context.endpoints[0], timeout).status().ok()
}

fn read_bootstrap_entry(inspector: &Inspector<RealDisk>) -> Option<BootstrapEntry> {
    let (index, mut encoded) = (BootstrapEntry::ID.index, bytes::BytesMut::new());
    let result = inspector.for_each_entry(index, index, &mut |entry| {
        entry.header.encode(&entry.payload, &mut encoded);
        false
    });
    result.ok().and_then(|()| Batch::parse(encoded.freeze()).and_then(BootstrapEntry::new).ok())
}

/// Each segment repeats the identity, which helps if the directory's other files are corrupt.
fn read_identity(inspector: &Inspector<RealDisk>) -> Option<DirectoryIdentity> {
    let stored = inspector.metadata().ok().map(|metadata| metadata.identity);
    stored.or_else(|| inspector.view().ok()?.identity())
}

/// Only an address of this host can be bound.
fn is_on_this_host(node: &NodeConfig) -> bool {
    UdpSocket::bind((node.host.as_str(), 0)).is_ok()
}

fn is_in_memory(config: &Config) -> bool {
    config.cluster.storage_class != StorageClass::File
}

fn in_memory_error() -> CliError {
    CliError::usage(IN_MEMORY_MESSAGE).hint(
        "`raft-ctl -n NODE log dump` reads the log of a running node; for a log on disk, set \
         StorageClass = FileStorage in raft.ini",
    )
}
