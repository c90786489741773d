//! Asks all nodes for their status at once, and compares the answers.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::tls::Certificate;
use raft_client::{AttemptResult, Client, Endpoint, Failure, NodeFacts, Options, ask_each};
use raft_model::{Index, LogTime, MemberInfo, NodeId};
use raft_wire::{PeerReport, StatusReply, StatusRole};

use super::identities::Exclusion;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain::{self, advice, one_reason};
use crate::output;
use crate::parallel::in_parallel;

/// How long a node may take to answer without --timeout.
const USUAL_TIME: Duration = Duration::from_secs(2);

/// How often to ask the nodes for the leader.
pub const INTERVAL: Duration = Duration::from_millis(50);

/// After this time, a command that keeps asking prints what it waits for.
const LATE: Duration = Duration::from_secs(1);

/// How long a node may take to answer, for commands that keep asking.
pub const MAX_ANSWER_TIME: Duration = Duration::from_millis(500);

/// All known nodes, by number if they have one.
pub struct Nodes {
    pub nodes: Vec<Node>,
}

pub struct Node {
    pub endpoint: Endpoint,
    /// The node's status, or why it didn't answer.
    pub answer: Result<Box<StatusReply>, Failure>,
    /// The node's certificate, if it answered over TLS.
    pub certificate: Option<Certificate>,
    pub facts: NodeFacts,
    pub exclusion: Option<Exclusion>,
}

/// A leader that a follower hears, and that this program can't connect to.
pub struct UnreachableLeader<'a> {
    pub node: &'a Node,
    follower: &'a StatusReply,
}

impl UnreachableLeader<'_> {
    pub fn message(&self) -> String {
        format!(
            "{} leads, but can't be reached from here at {}: {}",
            self.node.name(),
            self.node.endpoint.address,
            self.node.reason().unwrap_or_default()
        )
    }

    fn error(&self) -> CliError {
        let heard = |ago| {
            format!("node {} heard from it {} ago", self.follower.node.id, output::duration(ago))
        };
        CliError::new(Code::NoLeader, self.message()).details(self.follower.heard_ago.map(heard)).hint(
            "give --endpoints an address of each node that works from here, or run raft-ctl in the \
             cluster's network; nothing was written",
        )
    }
}

/// The error if the nodes follow a leader that can't be reached from here. Asks them within this time.
pub(crate) fn unreachable_leader(context: &Context, timeout: Duration) -> Option<CliError> {
    Nodes::ask_within(context, timeout).unreachable_leader().map(|leader| leader.error())
}

impl Node {
    /// The node's status, unless it is down.
    pub fn status(&self) -> Option<&StatusReply> {
        self.answer.as_deref().ok().filter(|_| self.exclusion.is_none())
    }

    pub fn id(&self) -> Option<NodeId> {
        self.answer.as_ref().map_or(self.endpoint.node, |status| Some(status.node.id))
    }

    pub fn number(&self) -> Option<u16> {
        self.id().map(NodeId::number)
    }

    /// `node 3`, or its address if the number isn't known.
    pub fn name(&self) -> String {
        self.id().map_or_else(|| self.endpoint.address.to_string(), |id| format!("node {id}"))
    }

    pub fn label(&self) -> Option<&str> {
        let told = self.answer.as_ref().ok().map(|status| status.label.as_str());
        told.filter(|label| !label.is_empty()).or(self.endpoint.label.as_deref())
    }

    pub fn client(&self, context: &Context) -> Client {
        context.direct_client(&self.endpoint, context.timeout_or(USUAL_TIME))
    }

    /// Why it counts as down.
    pub fn reason(&self) -> Option<String> {
        match &self.answer {
            Err(failure) => Some(one_reason(failure)),
            Ok(_) => Some(self.exclusion.as_ref()?.describe().to_owned()),
        }
    }
}

impl Nodes {
    /// Asks all nodes that the options name and, unless --node selects one, the members that these
    /// name.
    pub fn ask(context: &Context) -> Nodes {
        Nodes::ask_within(context, context.timeout_or(USUAL_TIME))
    }

    /// The same, but fails if no node answers.
    pub fn answering(context: &Context) -> Result<Nodes, CliError> {
        let nodes = Nodes::ask(context);
        nodes.require_any()?;
        Ok(nodes)
    }

    /// The leader. Waits for one as long as any other command would.
    pub fn led(context: &Context) -> Result<StatusReply, CliError> {
        // With --node, only that node is asked. If it follows another one, waiting is useless.
        let followed_leader = |nodes: &Nodes| match context.fixed {
            true => nodes.up().find_map(|status| status.leader),
            false => None,
        };
        let mut has_any_answered = false;
        let nodes = Nodes::ask_until(context, |nodes| {
            has_any_answered |= nodes.up().next().is_some();
            nodes.leader().is_some() || followed_leader(nodes).is_some()
        });
        if let Some(leader) = nodes.leader() {
            return Ok(leader.clone());
        }
        if let Some(leader) = followed_leader(&nodes) {
            let node = context.global.node.as_deref().unwrap_or_default();
            let message = format!("node {node} doesn't lead: node {leader} does");
            return Err(CliError::new(Code::NotLeader, message)
                .hint("leave out --node to use the leader; nothing was written"));
        }
        // The last attempt may have been too short for an answer.
        if !has_any_answered {
            nodes.require_any()?;
        }
        Err(explain::no_leader(context))
    }

    /// Asks again and again, until `is_done` or the end of --timeout. Returns the last answers.
    pub fn ask_until(context: &Context, mut is_done: impl FnMut(&Nodes) -> bool) -> Nodes {
        let begun = Instant::now();
        let left = || context.timeout().saturating_sub(begun.elapsed());
        loop {
            let nodes = Nodes::ask_within(context, left().clamp(INTERVAL, MAX_ANSWER_TIME));
            if begun.elapsed() >= LATE && nodes.leader().is_none() {
                let asked: Vec<_> =
                    nodes.nodes.iter().map(|node| node.endpoint.to_string()).collect();
                log::info!("no leader yet; asking {}", asked.join(", "));
            }
            if is_done(&nodes) || left() <= INTERVAL {
                return nodes;
            }
            thread::sleep(INTERVAL);
        }
    }

    pub fn ask_within(context: &Context, timeout: Duration) -> Nodes {
        let options = Options { timeout, ..context.options() };
        let mut nodes = ask_endpoints(&options, context);
        if !context.fixed {
            let others = unasked_members(&nodes);
            if !others.is_empty() {
                // A node that didn't answer at its old address is replaced by the new attempt.
                nodes.retain(|node| !others.iter().any(|other| node.id() == other.node));
                nodes.extend(ask_endpoints(&Options { endpoints: others, ..options }, context));
            }
        }
        nodes.sort_by_key(Node::id);
        let mut nodes = Nodes { nodes };
        nodes.find_exclusions();
        nodes
    }

    /// Sends a further request to the nodes that answered, all at once. The results are in the
    /// order of the nodes.
    pub fn ask_further<T: Send>(
        &self,
        context: &Context,
        ask: impl Fn(&mut Client) -> Result<T, Failure> + Sync,
    ) -> Vec<Option<Result<T, Failure>>> {
        in_parallel(&self.nodes, |node| node.status().map(|_| ask(&mut node.client(context))))
    }

    pub fn up(&self) -> impl Iterator<Item = &StatusReply> {
        self.nodes.iter().filter_map(Node::status)
    }

    /// The leader: if several nodes claim to lead, the one with the highest term.
    pub fn leader(&self) -> Option<&StatusReply> {
        self.up()
            .filter(|status| status.role == StatusRole::Leader)
            .max_by_key(|status| status.term)
    }

    /// The leader, if the nodes that answer follow one that can't be reached from here.
    pub fn unreachable_leader(&self) -> Option<UnreachableLeader<'_>> {
        let follower =
            self.up().filter(|status| status.leader.is_some()).max_by_key(|status| status.term)?;
        let node = self.nodes.iter().find(|node| node.id() == follower.leader)?;
        let failure = node.answer.as_ref().err()?;
        let result = &failure.tried().last()?.result;
        // A leader that hangs accepts connections, and is about to be replaced.
        let is_unreachable =
            matches!(result, AttemptResult::Unreachable { .. } | AttemptResult::Unwelcome(_));
        is_unreachable.then_some(UnreachableLeader { node, follower })
    }

    /// The node with the latest knowledge of the members.
    pub fn best(&self) -> Option<&StatusReply> {
        self.leader()
            .or_else(|| self.up().max_by_key(|status| (status.configuration_index, status.term)))
    }

    pub fn members(&self) -> &[MemberInfo] {
        self.best().map_or(&[], |status| status.configuration.members())
    }

    /// Whether the node is a member, as far as the leader knows. Without a leader, any node may be.
    pub fn may_be_member(&self, id: Option<NodeId>) -> bool {
        let (Some(id), Some(leader)) = (id, self.leader()) else { return true };
        leader.configuration.members().iter().any(|member| member.id == id)
    }

    /// What the leader knows about a node.
    pub fn peer(&self, id: Option<NodeId>) -> Option<&PeerReport> {
        self.leader()?.peers.iter().find(|peer| Some(peer.member.id) == id)
    }

    /// The voters of the configuration, and those that are up.
    pub fn voters(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let members = self.members();
        let voting = members.iter().filter(|member| member.standing.votes());
        let mut voters: BTreeSet<NodeId> = voting.clone().map(|member| member.id).collect();
        if voters.is_empty() {
            voters = self.nodes.iter().filter_map(Node::id).collect();
        }
        // While a member is being replaced, its successor has the same number, but no vote yet.
        let votes = |status: &&StatusReply| {
            members.is_empty() || voting.clone().any(|voter| voter.identity() == Some(status.node))
        };
        let up = self.up().filter(votes).map(|status| status.node.id).collect();
        (voters, up)
    }

    /// Whether a quorum of the voters follows the leader.
    pub fn has_quorum(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let (voters, _) = self.voters();
        let follows = |status: &&StatusReply| {
            status.term == leader.term
                && status.leader == Some(leader.node.id)
                && voters.contains(&status.node.id)
        };
        self.up().filter(follows).count() > voters.len() / 2
    }

    /// The highest index that any node knows as committed.
    pub fn commit(&self) -> Option<Index> {
        self.up().map(|status| status.commit).max()
    }

    /// How far a node lags: the committed entries that it isn't known to hold or hasn't applied
    /// yet, and the log time that they span.
    pub fn behind(&self, status: &StatusReply) -> (u64, Duration) {
        let commit = self.commit().unwrap_or_default();
        // A follower learns of a commit only with the next heartbeat. The leader knows sooner what
        // the follower holds.
        let matched = self.peer(Some(status.node.id)).map_or(Index::ZERO, |peer| peer.matched);
        let held = matched.max(status.applied).max(status.commit);
        let lacked = commit.0.saturating_sub(held.0);
        let unapplied = status.commit.0.saturating_sub(status.applied.0);
        let entries = lacked.max(unapplied);
        let newest = self.up().map(|status| status.applied_time).max().unwrap_or(LogTime(0));
        // For a node that hasn't applied anything yet, there is no time to compare.
        let time = match (entries, status.applied_time) {
            (0, _) | (_, LogTime(0)) => 0,
            (_, applied) => newest.0.saturating_sub(applied.0),
        };
        (entries, Duration::from_nanos(time))
    }

    /// Fails if no node answered.
    pub fn require_any(&self) -> Result<(), CliError> {
        if self.nodes.iter().any(|node| node.answer.is_ok()) {
            return Ok(());
        }
        let line =
            |node: &Node| format!("{}  {}", node.endpoint, node.reason().unwrap_or_default());
        let message = match self.nodes.len() {
            1 => "the node doesn't answer".to_owned(),
            count => format!("none of {count} nodes answers"),
        };
        Err(CliError::new(Code::CannotConnect, message)
            .details(self.nodes.iter().map(line))
            .hint(advice(self.nodes.iter().filter_map(|node| node.answer.as_ref().err()))))
    }
}

fn ask_endpoints(options: &Options, context: &Context) -> Vec<Node> {
    let ask = |client: &mut Client| {
        (client.status(), client.node_certificate().cloned(), client.node_facts())
    };
    let node = |(endpoint, (answer, certificate, facts))| Node {
        endpoint,
        answer,
        certificate,
        facts,
        exclusion: None,
    };
    ask_each(options, &context.access, ask).into_iter().map(node).collect()
}

/// The members that the nodes name and that weren't asked at their present address: the file may
/// have an older one.
fn unasked_members(nodes: &[Node]) -> Vec<Endpoint> {
    let knowledge =
        |status: &&StatusReply| (status.role == StatusRole::Leader, status.configuration_index);
    let best = nodes.iter().filter_map(Node::status).max_by_key(knowledge);
    let Some(best) = best else { return Vec::new() };
    let mut others: Vec<Endpoint> = Vec::new();
    for member in best.configuration.members() {
        let asked = nodes.iter().find(|node| node.id() == Some(member.id));
        if asked.is_some_and(|node| node.answer.is_ok()) {
            continue;
        }
        let Ok(endpoint) = Endpoint::parse(&member.address) else { continue };
        let mut known_endpoints = others.iter().chain(nodes.iter().map(|node| &node.endpoint));
        let is_known_address = known_endpoints.any(|known| known.address == endpoint.address);
        if !is_known_address {
            let label = asked.and_then(|node| node.endpoint.label.clone());
            others.push(Endpoint { node: Some(member.id), label, ..endpoint });
        }
    }
    others
}
