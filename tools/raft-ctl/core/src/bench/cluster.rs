//! What the load generator needs to know about the cluster.

use std::collections::BTreeMap;

use raft_client::{Access, Client, Endpoint, Options, ask_each, survey_with};
use raft_model::{Index, LogTime, NodeId, Term};
use raft_wire::{Consistency, NodeQuestion};

use super::observer::{Node, Observer, SURVEY_TIME};
use super::plan::{PREFIX, Plan, Route};
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

/// The cluster that gets the load.
pub(super) struct Cluster {
    pub(super) observer: Observer,
    /// How many of the observer's first nodes were given as endpoints.
    given: usize,
    /// The number of voters.
    pub(super) voters: Option<usize>,
    /// The storage class of the log.
    pub(super) storage: Option<&'static str>,
    /// Whether any node is a debug build. `None` if none tells.
    pub(super) debug_build: Option<bool>,
    /// Whether the leader can hold a lease. `None` if it doesn't tell.
    pub(super) lease_reads: Option<bool>,
    pub(super) access: Access,
}

/// How much a leader has written to its log.
#[derive(Clone, Copy)]
pub(super) struct Written {
    term: Term,
    last: Index,
    writes: u64,
}

impl Written {
    /// The average number of entries in each write since `before`.
    pub(super) fn entries_per_write(self, before: Written) -> Option<f64> {
        if self.term != before.term {
            return None;
        }
        let entries = self.last.0.checked_sub(before.last.0)?;
        let writes = self.writes.checked_sub(before.writes).filter(|writes| *writes > 0)?;
        Some(entries as f64 / writes as f64)
    }
}

impl Cluster {
    /// Finds the leader. Fails if the cluster couldn't carry out the load at all.
    pub(super) fn find(plan: &Plan, context: &Context) -> Result<Cluster, CliError> {
        // A read with the same options as the load meets the same obstacles.
        let consistency = if plan.writes() { Consistency::Linearizable } else { plan.consistency };
        read_log_time(consistency, context)?;
        let mut nodes = survey(context.endpoints.clone(), context);
        let given = nodes.len();
        // Writes follow the leader even with --node.
        if !context.fixed || plan.route() == Route::Leader {
            nodes.extend(survey(other_members(&nodes), context));
        }
        for status in nodes.iter().filter_map(|node| node.status.as_ref()) {
            context.options().check_name(&status.cluster_name);
        }
        let setups = ask_setups(&nodes, context);
        let observer = Observer::start(nodes, context)
            .map_err(|error| CliError::local("can't observe the nodes", error))?;
        let view = observer.view();
        let ids: Vec<NodeId> = view.voters.keys().copied().collect();
        let voters = view.leader().map(|_| ids.len());
        let storage = view.leader().map(|leader| leader.storage.name());
        let lease_reads =
            view.leader().and_then(|leader| has_leases(leader.node.id, &ids, &setups));
        drop(view);
        let debug_build = setups.values().map(|setup| setup.debug_build).max();
        let access = context.access.clone();
        Ok(Cluster { observer, given, voters, storage, debug_build, lease_reads, access })
    }

    /// The context with all reachable members, since the given ones may fail during the run.
    pub(super) fn widened(&self, context: &Context) -> Context {
        let mut widened = context.clone();
        if !context.fixed {
            let view = self.observer.view();
            let others = view.nodes[self.given..].iter().filter(|node| node.status.is_some());
            widened.endpoints.extend(others.map(|node| node.endpoint.clone()));
        }
        widened
    }

    /// The given endpoints that answer, or all of them if none does.
    pub(super) fn answering(&self) -> Vec<Endpoint> {
        let view = self.observer.view();
        let given = &view.nodes[..self.given];
        let are_all_silent = given.iter().all(|node| node.status.is_none());
        let usable = given.iter().filter(|node| are_all_silent || node.status.is_some());
        usable.map(|node| node.endpoint.clone()).collect()
    }

    /// The leader's last entry, and the number of writes to its log.
    pub(super) fn written(&self, context: &Context) -> Option<Written> {
        let (term, leader) = self.observer.view().leader_endpoint()?;
        let status = context.direct_client(&leader, SURVEY_TIME).status().ok()?;
        (status.term == term).then_some(Written { term, last: status.last, writes: status.writes })
    }
}

/// Reads a key, and returns the log time of the reply.
pub(super) fn read_log_time(
    consistency: Consistency,
    context: &Context,
) -> Result<LogTime, CliError> {
    let options = Options { consistency, ..context.options() };
    let seen = Client::with(options.with(&context.access)).get(&[PREFIX]);
    seen.map(|seen| seen.log_time).map_err(|failure| explain::failed(&failure, context))
}

fn survey(endpoints: Vec<Endpoint>, context: &Context) -> Vec<Node> {
    let answers = survey_with(&context.direct_options(endpoints, SURVEY_TIME), &context.access);
    answers.into_iter().map(|(endpoint, answer)| Node::new(endpoint, answer.ok())).collect()
}

/// The members that these nodes name, other than themselves.
fn other_members(nodes: &[Node]) -> Vec<Endpoint> {
    let statuses = nodes.iter().filter_map(|node| node.status.as_deref());
    let newest = statuses.max_by_key(|status| status.configuration_index);
    let members = newest.into_iter().flat_map(|status| status.configuration.members());
    let endpoints = members.filter_map(|info| {
        let endpoint = Endpoint::parse(&info.address).ok()?;
        Some(Endpoint { node: Some(info.id), ..endpoint })
    });
    endpoints.filter(|other| nodes.iter().all(|node| node.endpoint.node != other.node)).collect()
}

/// How a node is built and configured.
#[derive(Clone, Copy)]
struct Setup {
    debug_build: bool,
    lease_reads: bool,
}

impl Setup {
    fn parse(answer: &[u8]) -> Option<Setup> {
        let text = String::from_utf8_lossy(answer);
        let switch = |name| Some(text.lines().find_map(|line| line.strip_prefix(name))? == "1");
        Some(Setup { debug_build: switch("debug_build=")?, lease_reads: switch("lease_reads=")? })
    }
}

/// Older nodes don't tell their setup, and none tells a user without the privilege `monitor`.
fn ask_setups(nodes: &[Node], context: &Context) -> BTreeMap<NodeId, Setup> {
    let up = nodes.iter().filter(|node| node.status.is_some());
    let options =
        context.direct_options(up.map(|node| node.endpoint.clone()).collect(), SURVEY_TIME);
    let ask = |client: &mut Client| Setup::parse(&client.ask_node(&NodeQuestion::Clients).ok()?);
    let answers = ask_each(&options, &context.access, ask);
    answers.into_iter().filter_map(|(endpoint, setup)| endpoint.node.zip(setup)).collect()
}

/// A lease needs `LeaseReads` on the leader, and on a majority that grants it.
fn has_leases(leader: NodeId, voters: &[NodeId], setups: &BTreeMap<NodeId, Setup>) -> Option<bool> {
    let may_grant = |id: &&NodeId| setups.get(id).is_none_or(|setup| setup.lease_reads);
    let granting = voters.iter().filter(may_grant).count();
    Some(setups.get(&leader)?.lease_reads && granting > voters.len() / 2)
}
