//! The handshake: which nodes and clients may connect to this node.
//!
//! Each side validates the other's *hello*, the first message on a connection. A peer needn't be a
//! member: a joining or lagging node must accept a leader that it doesn't know yet. Anything that
//! could violate a guarantee is rejected: a different cluster, the wrong recipient, a stale
//! process, two processes running on copies of one data directory, or a directory that was lost or
//! restored from a copy.
//!
//! A *start number* identifies one process.

mod bootstrap_plan;
mod feature_levels;
mod rollback_detection;

use std::collections::BTreeMap;

use raft_model::{
    Boot, ClusterId, Configuration, Epoch, Index, LogId, Member, NodeId, SnapshotId, StartNumber,
    Term, Time,
};
use raft_ops::config::DEFAULT_NAME;
use raft_wire::{
    Authentication, ConnectionKind, Hello, HelloRejection, HelloReply, HelloResult,
    PROTOCOL_VERSIONS, PeerInfo, PeerState, Recipient, VersionRange,
};

pub(crate) use self::rollback_detection::MAX_HELLO_DELAY;
use self::rollback_detection::ProgressRecord;
use crate::bootstrap::may_be_undecided;

/// The information that a node sends about itself in every hello. It is fixed for the life of the
/// process, except that `boot` may increase.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LocalNode {
    pub(crate) member: Member,
    pub(crate) boot: Boot,
    pub(crate) start: StartNumber,
    pub(crate) cluster_name: String,
    /// A hash of the node list in raft.ini.
    pub(crate) nodes_hash: u64,
    /// The snapshot from which the new cluster is restored, if this node was started with
    /// `--restore`.
    pub(crate) restore_snapshot: Option<SnapshotId>,
    /// The advertised address, as `host:port`.
    pub(crate) address: String,
    /// Whether the cluster persists nothing across restarts. If so, a member that returns with a
    /// new incarnation is admitted: its earlier votes no longer count, and the leader replaces it
    /// with the new incarnation.
    pub(crate) is_in_memory: bool,
    /// Whether the node was started with `--join`, so it never bootstraps a cluster and waits to be
    /// added to one.
    pub(crate) join_only: bool,
    /// The feature levels at which the node can run a cluster.
    pub(crate) feature_levels: VersionRange,
}

/// The node's state at the time of a hello. The default is a node that isn't in a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalState<'a> {
    /// The node's cluster, if it is in one.
    pub(crate) cluster: Option<(ClusterId, Epoch)>,
    /// The current term, which is durable.
    pub(crate) term: Term,
    /// The last durable log entry.
    pub(crate) last_log_id: LogId,
    /// The latest configuration and its index, if the node is in a cluster.
    pub(crate) latest_config: Option<(Index, &'a Configuration)>,
    /// The latest configuration that is known to be committed. It determines which members count as
    /// removed.
    pub(crate) committed_config: Option<(Index, &'a Configuration)>,
    /// The cluster's feature level.
    pub(crate) feature_level: u32,
    /// Whether the node is shutting down.
    pub(crate) is_stopping: bool,
    /// Whether the peer knows that it may have lost state, which makes it safe to admit without
    /// that state.
    pub(crate) is_peer_in_doubt: bool,
}

impl LocalState<'_> {
    /// Adds the state that the peer has sent in its handshake, if any.
    pub(crate) fn with_peer(self, state: Option<&PeerState>) -> Self {
        let is_peer_in_doubt = state.is_some_and(|state| state.is_in_doubt);
        LocalState { is_peer_in_doubt, ..self }
    }
}

/// Why a connection is rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HandshakeError {
    pub(crate) code: HelloRejection,
    /// The index of the log entry that causes the rejection, or 0.
    pub(crate) index: Index,
    pub(crate) message: String,
}

/// The relation between two connected nodes, which determines the messages that they exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerRelation {
    /// Both belong to the same cluster.
    SameCluster,
    /// At least one node has no cluster, or is in a different cluster that it may still abandon.
    /// The nodes exchange only bootstrap entries.
    Bootstrapping,
}

/// The latest known start of a node.
#[derive(Clone, Copy, Debug)]
struct KnownStart {
    boot: Boot,
    start: StartNumber,
    /// The value of `accepted_hello_count` at the node's latest hello, for LRU eviction.
    hello_seq: u64,
}

/// Builds and validates hellos, and tracks what hellos and the leader report about peers.
#[derive(Debug)]
pub(crate) struct Handshaker {
    local_node: LocalNode,
    /// The latest start of each member, and of the most recently seen non-members.
    starts: BTreeMap<Member, KnownStart>,
    /// The acknowledged progress of each member, and of the other nodes in the newest leader's
    /// latest report.
    peer_progress: BTreeMap<Member, ProgressRecord>,
    now: Time,
    accepted_hello_count: u64,
}

impl Handshaker {
    pub(crate) fn new(local_node: LocalNode) -> Handshaker {
        Handshaker {
            local_node,
            starts: BTreeMap::new(),
            peer_progress: BTreeMap::new(),
            now: Time::ZERO,
            accepted_hello_count: 0,
        }
    }

    pub(crate) const fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    pub(crate) const fn local_node(&self) -> &LocalNode {
        &self.local_node
    }

    /// Builds the hello for node `id`, or for any node if `id` is `None`. It doesn't address an
    /// incarnation, because the peer may have a new one that this node doesn't know yet. The reply
    /// contains it.
    pub(crate) fn build_hello(&self, id: Option<NodeId>, local: &LocalState<'_>) -> Hello {
        Hello {
            party: self.local_info(ConnectionKind::Peer, local),
            to: Recipient { id, incarnation: None },
            purpose: ConnectionKind::Peer,
            authentication: Authentication::default(),
        }
    }

    pub(crate) fn build_reply(
        &self,
        hello: &Hello,
        local: &LocalState<'_>,
        rejection: Option<&HandshakeError>,
    ) -> HelloReply {
        let verdict = match rejection {
            Some(HandshakeError { code, index, message }) => {
                HelloResult::Refused { code: *code, index: *index, text: message.clone() }
            }
            None => HelloResult::Accepted {
                protocol: PROTOCOL_VERSIONS
                    .highest_common(hello.party.protocol)
                    .unwrap_or(PROTOCOL_VERSIONS.highest),
                feature_level: match local.feature_level {
                    // The cluster's level isn't known yet.
                    0 => self.local_node.feature_levels.highest.min(hello.party.features.highest),
                    level => level,
                },
            },
        };
        let member = hello.party.member;
        let to = Recipient {
            id: member.map(|member| member.id),
            incarnation: member.map(|member| member.incarnation),
        };
        let party = self.local_info(hello.purpose, local);
        HelloReply { party, to, purpose: hello.purpose, verdict }
    }

    /// Validates a hello, and returns the sender's relation to this node.
    pub(crate) fn check_hello(
        &mut self,
        hello: &Hello,
        local: &LocalState<'_>,
    ) -> Result<PeerRelation, HandshakeError> {
        let peer = &hello.party;
        if peer.member == Some(self.local_node.member) && peer.start == self.local_node.start {
            let message = format!(
                "the address leads to node {} itself: correct the addresses in its raft.ini",
                self.local_node.member.id
            );
            return Err(reject(HelloRejection::SAME_NODE, message));
        }
        self.check_envelope(hello, local)?;
        match (hello.purpose, hello.party.member) {
            (ConnectionKind::Peer, Some(member)) => self.check_peer(member, &hello.party, local),
            _ => {
                let relation = check_client(&hello.party, local)?;
                // The library of 0.13 sends the default name if its raft.ini has none.
                if !["", DEFAULT_NAME].contains(&peer.cluster_name.as_str()) {
                    self.check_name(peer)?;
                }
                Ok(relation)
            }
        }
    }

    /// Validates the reply of a peer that has accepted this node's hello. If `id` is given, the
    /// reply must come from that node.
    pub(crate) fn check_reply(
        &mut self,
        id: Option<NodeId>,
        reply: &HelloReply,
        local: &LocalState<'_>,
    ) -> Result<(Member, PeerRelation), HandshakeError> {
        let Some(member) = reply.party.member else {
            return Err(reject(
                HelloRejection::ROLE,
                "the hello reply doesn't identify the node".to_owned(),
            ));
        };
        if let Some(id) = id.filter(|id| member.id != *id) {
            let message = format!("node {} answered instead of node {id}", member.id);
            return Err(reject(HelloRejection::WRONG_NODE, message));
        }
        let relation = self.check_peer(member, &reply.party, local)?;
        Ok((member, relation))
    }

    /// Whether `reply` is a rejection that protects the data, so that this node may have to exit.
    /// It must come from a node with the expected id, in a cluster with the right name: a node
    /// without a cluster knows of nothing that this node could break.
    pub(crate) fn is_safety_rejection(&self, id: Option<NodeId>, reply: &HelloReply) -> bool {
        let HelloResult::Refused { code, .. } = &reply.verdict else { return false };
        let peer = &reply.party;
        code.is_guard()
            && peer.cluster.is_some()
            && peer.cluster_name == self.local_node.cluster_name
            && peer.member.is_some_and(|member| id.is_none_or(|id| member.id == id))
    }

    /// Whether `peer` is a known member that is already in a later epoch of the same cluster, which
    /// means that the epoch was started without this node.
    pub(crate) fn is_superseded_by(&self, peer: &PeerInfo, local: &LocalState<'_>) -> bool {
        let Some((cluster, epoch)) = local.cluster else { return false };
        let Some((_, configuration)) = local.latest_config else { return false };
        peer.cluster == Some(cluster)
            && peer.epoch > epoch
            && peer.cluster_name == self.local_node.cluster_name
            && peer.member.is_some_and(|member| configuration.member(member).is_some())
    }

    fn local_info(&self, kind: ConnectionKind, local: &LocalState<'_>) -> PeerInfo {
        let (cluster, epoch) = local.cluster.unzip();
        PeerInfo {
            protocol: PROTOCOL_VERSIONS,
            features: self.announced_feature_levels(kind, local),
            cluster,
            epoch: epoch.unwrap_or_default(),
            member: Some(self.local_node.member),
            boot: self.local_node.boot,
            start: self.local_node.start,
            term: local.term,
            last: local.last_log_id,
            nodes_hash: self.local_node.nodes_hash,
            cluster_name: self.local_node.cluster_name.clone(),
            address: self.local_node.address.clone(),
            restores: self.local_node.restore_snapshot.filter(|_| cluster.is_none()),
        }
    }

    /// Runs the checks that don't depend on the sender's identity.
    fn check_envelope(&self, hello: &Hello, local: &LocalState<'_>) -> Result<(), HandshakeError> {
        if local.is_stopping {
            let message = format!("node {} is shutting down", self.local_node.member.id);
            return Err(reject(HelloRejection::STOPPING, message));
        }
        if PROTOCOL_VERSIONS.highest_common(hello.party.protocol).is_none() {
            let message = format!(
                "node {} supports versions {} to {} of the protocol",
                self.local_node.member.id, PROTOCOL_VERSIONS.lowest, PROTOCOL_VERSIONS.highest
            );
            return Err(reject(HelloRejection::PROTOCOL, message));
        }
        if let ConnectionKind::Unknown(kind) = hello.purpose {
            let message = format!("this version doesn't know the role {kind}");
            return Err(reject(HelloRejection::ROLE, message));
        }
        let is_auth_supported = match hello.purpose {
            ConnectionKind::Client => hello.authentication.claim().is_some(),
            // Method 0 means no authentication in the hello.
            ConnectionKind::Peer | ConnectionKind::Unknown(_) => hello.authentication.method == 0,
        };
        if !is_auth_supported {
            let method = hello.authentication.method;
            let message = format!("this version doesn't know authentication method {method}");
            return Err(reject(HelloRejection::AUTHENTICATION, message));
        }
        let (id, local_member) = (hello.to.id, self.local_node.member);
        if let Some(id) = id.filter(|id| *id != local_member.id) {
            let message = format!("this is node {}, not node {id}", local_member.id);
            return Err(reject(HelloRejection::WRONG_NODE, message));
        }
        if hello.to.incarnation.is_some_and(|incarnation| incarnation != local_member.incarnation) {
            let message =
                format!("node {} has another incarnation than the one addressed", local_member.id);
            return Err(reject(HelloRejection::WRONG_INCARNATION, message));
        }
        Ok(())
    }

    /// Validates the information that `member` has sent about itself.
    fn check_peer(
        &mut self,
        member: Member,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<PeerRelation, HandshakeError> {
        self.check_name(peer)?;
        self.check_identity(member)?;
        self.check_cluster_level(peer, local)?;
        let relation = self.check_cluster(peer, local)?;
        self.check_membership(member, peer, local)?;
        if relation == PeerRelation::SameCluster && !local.is_peer_in_doubt {
            self.check_durable_state(member, peer)?;
        }
        // Members ignore a rejection by a node without a cluster. If that node had met a clone
        // first, it would reject the original forever, and never join.
        if local.cluster.is_none() && peer.cluster.is_some() {
            self.starts.remove(&member);
        }
        self.check_start(member, peer, local)?;
        Ok(relation)
    }

    fn check_name(&self, peer: &PeerInfo) -> Result<(), HandshakeError> {
        if peer.cluster_name != self.local_node.cluster_name {
            let message = format!(
                "the name of this cluster is {:?}, not {:?}",
                self.local_node.cluster_name, peer.cluster_name
            );
            return Err(reject(HelloRejection::WRONG_NAME, message));
        }
        Ok(())
    }

    /// Rejects a process that uses this node's own id or data directory.
    fn check_identity(&self, member: Member) -> Result<(), HandshakeError> {
        let local_member = self.local_node.member;
        if member == local_member {
            let message = format!(
                "another process has the identity of node {}: one of the two runs on a copy of its \
                 directory. Stop the copy",
                local_member.id
            );
            return Err(reject(HelloRejection::CLONE, message));
        }
        if member.id == local_member.id {
            let message = format!("both sides claim to be node {}", local_member.id);
            return Err(reject(HelloRejection::SAME_NODE, message));
        }
        Ok(())
    }

    fn check_cluster(
        &self,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<PeerRelation, HandshakeError> {
        let (Some((cluster, epoch)), Some(peer_cluster)) = (local.cluster, peer.cluster) else {
            if local.cluster.is_none() && peer.cluster.is_none() {
                self.check_bootstrap_plan(peer)?;
            }
            return Ok(PeerRelation::Bootstrapping);
        };
        if cluster != peer_cluster {
            // A cluster whose log may hold only the bootstrap entry and election no-ops can still
            // be abandoned for the other one.
            if may_be_undecided(local.last_log_id) || may_be_undecided(peer.last) {
                return Ok(PeerRelation::Bootstrapping);
            }
            let message = format!("this is cluster {cluster}, not {peer_cluster}");
            return Err(reject(HelloRejection::WRONG_CLUSTER, message));
        }
        if epoch != peer.epoch {
            return Err(reject(HelloRejection::WRONG_EPOCH, describe_epoch_mismatch(epoch, peer)));
        }
        Ok(PeerRelation::SameCluster)
    }

    /// Checks whether the configuration lists `member`, or has a vacancy for it: a slot with its id
    /// and no incarnation yet.
    fn check_membership(
        &self,
        member: Member,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<(), HandshakeError> {
        let Some((index, configuration)) = local.latest_config else { return Ok(()) };
        // The peer is in a different cluster, and one of the two may still be abandoned, so this
        // configuration doesn't apply to it.
        if peer.cluster.is_some() && Some(peer.cluster) != local.cluster.map(|(id, _)| Some(id)) {
            return Ok(());
        }
        if let Some((index, committed)) = local.committed_config
            && committed.was_removed(member)
        {
            let message = format!(
                "node {} was removed from this cluster. To use it again, move its data directory \
                 aside, and add it as a new member",
                member.id
            );
            return Err(HandshakeError { code: HelloRejection::REMOVED, index, message });
        }
        let is_id_listed = configuration.members().iter().any(|info| info.id == member.id);
        // An uncommitted configuration may be overwritten, so a leaving node is a member until it
        // commits.
        let is_committed_member = local.committed_config.is_some_and(|(_, committed)| {
            if is_id_listed {
                committed.member(member).is_some()
            } else {
                committed.has_slot_for(member)
            }
        });
        // A peer whose log is ahead of this node's may be a member of a later configuration.
        let is_ahead = peer.cluster.is_some() && peer.last > local.last_log_id;
        let is_in_memory_restart = is_id_listed && self.local_node.is_in_memory;
        if configuration.has_slot_for(member)
            || is_committed_member
            || is_ahead
            || is_in_memory_restart
        {
            return Ok(());
        }
        if is_id_listed {
            let message = format!(
                "node {} is already a member, with a different data directory: the old one was \
                 lost or replaced, and a node that has forgotten its votes must not vote again. \
                 Put the old directory back and start the node again, or replace the member: run \
                 `raft-ctl members replace {}` while the node runs with --join",
                member.id, member.id
            );
            return Err(HandshakeError { code: HelloRejection::WIPED, index, message });
        }
        if peer.cluster.is_none() {
            let message = format!(
                "node {} isn't a member of this cluster. To add it, run `raft-ctl members add {}` \
                 while it runs with --join",
                member.id, peer.address
            );
            return Err(HandshakeError { code: HelloRejection::REMOVED, index, message });
        }
        Ok(())
    }
}

fn describe_epoch_mismatch(epoch: Epoch, peer: &PeerInfo) -> String {
    let sender =
        peer.member.map_or("the sender".to_owned(), |member| format!("node {}", member.id));
    let peer_epoch = peer.epoch;
    if peer_epoch > epoch {
        return format!(
            "{sender} is in epoch {peer_epoch} of the cluster, and this node is in epoch {epoch}"
        );
    }
    format!(
        "epoch {epoch} of the cluster was begun without {sender}, which is still in epoch \
         {peer_epoch}: its entries no longer count. If the plan for epoch {epoch} includes that \
         node, run `raft-ctl recover apply` on its directory. Otherwise keep the directory aside, \
         and add the node again with an empty one"
    )
}

fn check_client(client: &PeerInfo, local: &LocalState<'_>) -> Result<PeerRelation, HandshakeError> {
    if let (Some((cluster, _)), Some(client_cluster)) = (local.cluster, client.cluster)
        && cluster != client_cluster
    {
        let message = format!("this is cluster {cluster}, not {client_cluster}");
        return Err(reject(HelloRejection::WRONG_CLUSTER, message));
    }
    Ok(PeerRelation::SameCluster)
}

pub(crate) fn reject(code: HelloRejection, message: String) -> HandshakeError {
    HandshakeError { code, index: Index::ZERO, message }
}

#[cfg(test)]
mod tests;
