//! A bounded model check of competing bootstraps: it explores every interleaving of events for
//! three nodes, two of which have each bootstrapped a cluster.
//!
//! Each cluster has its own bootstrap entry, which its nodes *offer* to their peers. A node that is
//! offered a higher-ranked bootstrap entry adopts it.
//!
//! The rule under test, `BootstrapCandidate::yields_to`, runs inside a small model of the protocol.
//! Votes, entries and offers may be delayed, duplicated or lost, and nodes may crash. Elections
//! skip PreVote, which would only make them rarer.

use std::collections::{BTreeSet, HashSet};

use raft_model::{Bootstrap, Term};

use super::three_voter_bootstrap;
use crate::bootstrap::BootstrapCandidate;

/// Identifies a bootstrap entry. The founder's node id doubles as the cluster id.
type Cluster = u8;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Role {
    Follower,
    /// Holds a bitmask of the nodes that have granted their vote.
    Candidate(u8),
    Leader,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Node {
    cluster: Option<Cluster>,
    term: u8,
    voted_for: Option<usize>,
    /// The terms of the entries after the bootstrap entry. Each is the first entry of a leader,
    /// since other entries follow only when one of these is committed.
    log: Vec<u8>,
    /// The number of durable entries. Only a leader sends entries that aren't durable yet.
    durable_len: usize,
    role: Role,
    /// The number of entries that the node knows to be committed.
    committed_len: usize,
    /// The last log term of the node whose bootstrap entry was adopted.
    adopted_term: u8,
}

/// A message. It may arrive at any time, twice, or never.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Message {
    /// An offer: the bootstrap entry and the last term of the log.
    Offer(Cluster, u8),
    /// A request for votes: cluster, term, candidate, and its log's last term and length.
    RequestVote(Cluster, u8, usize, (u8, usize)),
    /// A vote: cluster, term, candidate, voter.
    Vote(Cluster, u8, usize, usize),
    /// A leader's log: cluster, term, entries.
    AppendEntries(Cluster, u8, Vec<u8>),
    /// An acknowledgement: cluster, term, sender, number of durable entries.
    Ack(Cluster, u8, usize, usize),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ModelState {
    nodes: [Node; 3],
    messages: BTreeSet<Message>,
    /// The committed entries and their cluster.
    committed: Option<(Cluster, Vec<u8>)>,
    /// How many more crashes and elections are allowed.
    remaining_crashes: u8,
    remaining_elections: u8,
}

impl Node {
    fn new(cluster: Option<Cluster>) -> Node {
        let (log, role) = (Vec::new(), Role::Follower);
        Node {
            cluster,
            term: 0,
            voted_for: None,
            log,
            durable_len: 0,
            role,
            committed_len: 0,
            adopted_term: 0,
        }
    }

    fn last_term(&self) -> u8 {
        self.log.last().copied().unwrap_or(0)
    }

    /// The term by which this node ranks its own bootstrap entry against an offer.
    fn ranking_term(&self) -> u8 {
        self.last_term().max(self.adopted_term)
    }

    fn last_log_id(&self) -> (u8, usize) {
        (self.last_term(), self.log.len())
    }

    fn yields_to(&self, cluster: Cluster, last_term: u8) -> bool {
        let Some(local) = self.cluster else { return true };
        let (local, other) = (bootstrap_for(local), bootstrap_for(cluster));
        let local =
            BootstrapCandidate { bootstrap: &local, last_term: Term(self.ranking_term().into()) };
        let other = BootstrapCandidate { bootstrap: &other, last_term: Term(last_term.into()) };
        self.committed_len == 0 && local.yields_to(&other)
    }

    fn join(&mut self, cluster: Cluster, adopted_term: u8) {
        let (term, voted_for) = (self.term, self.voted_for);
        *self = Node { term, voted_for, adopted_term, ..Node::new(Some(cluster)) };
    }

    fn advance_term(&mut self, term: u8) {
        if term > self.term {
            (self.term, self.voted_for, self.role) = (term, None, Role::Follower);
        }
    }

    fn campaign(&mut self, node_index: usize) {
        self.advance_term(self.term + 1);
        (self.voted_for, self.role) = (Some(node_index), Role::Candidate(1 << node_index));
    }

    fn crash(&mut self) {
        self.log.truncate(self.durable_len);
        (self.role, self.committed_len, self.adopted_term) = (Role::Follower, 0, 0);
    }
}

fn bootstrap_for(cluster: Cluster) -> Bootstrap {
    three_voter_bootstrap(cluster.into(), cluster.into())
}

impl ModelState {
    /// Nodes 1 and 2 (indexes 0 and 1) have bootstrapped, and node 3 is empty.
    fn new(remaining_crashes: u8, remaining_elections: u8) -> ModelState {
        let nodes = [Some(1), Some(2), None].map(Node::new);
        let mut state = ModelState {
            nodes,
            messages: BTreeSet::new(),
            committed: None,
            remaining_crashes,
            remaining_elections,
        };
        state.normalize();
        state
    }

    /// Adds each node's current offer, and drops messages that can no longer have an effect.
    fn normalize(&mut self) {
        for node in &self.nodes {
            let offer = node.cluster.map(|cluster| Message::Offer(cluster, node.last_term()));
            self.messages.extend(offer);
        }
        let (nodes, messages) = (&self.nodes, self.messages.clone());
        let is_stale = |term: u8, sender: usize| {
            (0..3).all(|index| index == sender || nodes[index].term > term)
        };
        self.messages.retain(|message| match message {
            // Keep only each cluster's offer with the highest term.
            Message::Offer(cluster, last_term) => messages.range(message..).skip(1).all(
                |later| !matches!(later, Message::Offer(other_cluster, other_term) if other_cluster == cluster && other_term > last_term),
            ),
            Message::RequestVote(_, term, from, _) => !is_stale(*term, *from),
            Message::Vote(cluster, term, candidate, sender) => {
                let node = &nodes[*candidate];
                let is_current = (node.cluster, node.term) == (Some(*cluster), *term);
                is_current && matches!(node.role, Role::Candidate(votes) if votes & 1 << sender == 0)
            }
            // The message names no sender. Index 3 matches no node, so every node is checked.
            Message::AppendEntries(_, term, _) => !is_stale(*term, 3),
            Message::Ack(cluster, term, ..) => nodes.iter().any(|node| {
                node.role == Role::Leader
                    && (node.cluster, node.term) == (Some(*cluster), *term)
                    && node.committed_len < node.log.len()
            }),
        });
    }

    /// All states that may follow this one.
    fn successors(&self) -> Vec<ModelState> {
        let mut states = Vec::new();
        for index in 0..3 {
            if self.remaining_crashes > 0 {
                let crashed = self.after_event(index, |node, _| node.crash());
                states.extend(crashed.map(|state| ModelState {
                    remaining_crashes: self.remaining_crashes - 1,
                    ..state
                }));
            }
            if self.remaining_elections > 0 {
                let remaining_elections = self.remaining_elections - 1;
                let campaigning = self.after_event(index, |node, outbox| {
                    if let (Some(cluster), true) = (node.cluster, node.role != Role::Leader) {
                        node.campaign(index);
                        outbox.insert(Message::RequestVote(
                            cluster,
                            node.term,
                            index,
                            node.last_log_id(),
                        ));
                    }
                });
                states.extend(campaigning.map(|state| ModelState { remaining_elections, ..state }));
            }
            // A leader syncs its log, and acknowledges it to itself.
            states.extend(self.after_event(index, |node, outbox| {
                if let (Some(cluster), Role::Leader) = (node.cluster, &node.role) {
                    node.durable_len = node.log.len();
                    outbox.insert(Message::Ack(cluster, node.term, index, node.durable_len));
                }
            }));
            states.extend(self.after_commit(index));
            for message in &self.messages {
                states.extend(self.after_event(index, |node, replies| {
                    handle_message(node, index, message, replies)
                }));
            }
        }
        states
    }

    /// The state after an event at one node, or `None` if nothing changes.
    fn after_event(
        &self,
        index: usize,
        event: impl FnOnce(&mut Node, &mut BTreeSet<Message>),
    ) -> Option<ModelState> {
        let mut state = self.clone();
        event(&mut state.nodes[index], &mut state.messages);
        state.normalize();
        (state != *self).then_some(state)
    }

    /// The state after a leader finds that a majority has stored its log.
    fn after_commit(&self, index: usize) -> Option<ModelState> {
        let leader = &self.nodes[index];
        let (cluster, log_len) = (leader.cluster?, leader.log.len());
        let has_acked = |peer: usize| {
            self.messages.iter().any(|message| {
                matches!(message, Message::Ack(ack_cluster, term, sender, acked_len)
                    if (*ack_cluster, *term, *sender) == (cluster, leader.term, peer) && *acked_len >= log_len)
            })
        };
        let has_uncommitted = leader.role == Role::Leader && leader.committed_len < log_len;
        if !has_uncommitted || (0..3).filter(|peer| has_acked(*peer)).count() < 2 {
            return None;
        }
        let mut state = self.clone();
        state.nodes[index].committed_len = log_len;
        if let Some((committed_cluster, entries)) = &self.committed {
            assert_eq!(*committed_cluster, cluster, "two clusters have committed: {self:#?}");
            let common_len = entries.len().min(log_len);
            assert_eq!(
                entries[..common_len],
                leader.log[..common_len],
                "a committed entry was lost: {self:#?}"
            );
        }
        let is_longer =
            self.committed.as_ref().is_none_or(|(_, committed_log)| committed_log.len() < log_len);
        if is_longer {
            state.committed = Some((cluster, leader.log.clone()));
        }
        state.normalize();
        Some(state)
    }

    /// Asserts that the nodes converge once all are up and connected: they must end up in the same
    /// cluster, and the next leader's log must contain every committed entry.
    fn assert_converges(&self) {
        let mut nodes = self.nodes.clone();
        for node in &mut nodes {
            node.crash();
        }
        while let Some((index, cluster, last_term)) = find_cluster_switch(&nodes) {
            nodes[index].join(cluster, last_term);
        }
        let cluster = nodes[0].cluster;
        assert!(
            nodes.iter().all(|node| node.cluster == cluster),
            "the nodes didn't converge: {self:#?}"
        );
        let next_leader =
            nodes.iter().max_by_key(|node| node.last_log_id()).expect("there are three nodes");
        if let Some((committed_cluster, entries)) = &self.committed {
            assert_eq!(
                Some(*committed_cluster),
                cluster,
                "committed entries were abandoned: {self:#?}"
            );
            assert!(next_leader.log.starts_with(entries), "a committed entry was lost: {self:#?}");
        }
    }
}

/// Finds a node that would adopt another bootstrap entry, given all current offers.
fn find_cluster_switch(nodes: &[Node]) -> Option<(usize, Cluster, u8)> {
    let offers = nodes.iter().filter_map(|node| Some((node.cluster?, node.last_term())));
    let mut pairs = offers.flat_map(|offer| (0..nodes.len()).map(move |index| (index, offer)));
    pairs
        .find(|(index, (cluster, last_term))| nodes[*index].yields_to(*cluster, *last_term))
        .map(|(index, (cluster, last_term))| (index, cluster, last_term))
}

/// Handles a message at one node. Only offers arrive from other clusters.
fn handle_message(
    node: &mut Node,
    node_index: usize,
    message: &Message,
    outbox: &mut BTreeSet<Message>,
) {
    match message {
        Message::Offer(cluster, last_term) => {
            if node.yields_to(*cluster, *last_term) {
                node.join(*cluster, *last_term);
            }
        }
        Message::RequestVote(cluster, term, from, last_log_id) => {
            if node.cluster != Some(*cluster) || *term < node.term || *from == node_index {
                return;
            }
            node.advance_term(*term);
            if node.voted_for.is_none_or(|vote| vote == *from) && *last_log_id >= node.last_log_id()
            {
                node.voted_for = Some(*from);
                outbox.insert(Message::Vote(*cluster, *term, *from, node_index));
            }
        }
        Message::Vote(cluster, term, candidate, voter) => {
            let Role::Candidate(votes) = &mut node.role else { return };
            if (node.cluster, node.term, node_index) != (Some(*cluster), *term, *candidate) {
                return;
            }
            *votes |= 1 << voter;
            if votes.count_ones() >= 2 {
                node.role = Role::Leader;
                node.log.push(*term);
                outbox.insert(Message::AppendEntries(*cluster, *term, node.log.clone()));
            }
        }
        Message::AppendEntries(cluster, term, log) => {
            let is_foreign_or_stale = node.cluster != Some(*cluster) || *term < node.term;
            if is_foreign_or_stale || node.role == Role::Leader && *term == node.term {
                return;
            }
            node.advance_term(*term);
            node.role = Role::Follower;
            if !node.log.starts_with(log) {
                (node.log, node.durable_len) = (log.clone(), log.len());
            }
            outbox.insert(Message::Ack(*cluster, *term, node_index, log.len()));
        }
        Message::Ack(..) => {}
    }
}

/// Explores all interleavings. Returns the clusters that commit an entry in at least one of them.
fn explore(max_crashes: u8, max_elections: u8) -> BTreeSet<Cluster> {
    let initial = ModelState::new(max_crashes, max_elections);
    let mut visited = HashSet::from([initial.clone()]);
    let mut stack = vec![initial];
    let mut winners = BTreeSet::new();
    while let Some(state) = stack.pop() {
        state.assert_converges();
        winners.extend(state.committed.as_ref().map(|(cluster, _)| *cluster));
        for next in state.successors() {
            if visited.insert(next.clone()) {
                stack.push(next);
            }
        }
    }
    winners
}

#[test]
fn at_most_one_cluster_commits_and_nodes_converge_in_every_interleaving() {
    for (max_crashes, max_elections) in [(1, 2), (0, 3)] {
        assert_eq!(
            explore(max_crashes, max_elections),
            BTreeSet::from([1, 2]),
            "either cluster can win"
        );
    }
}
