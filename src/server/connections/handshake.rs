//! The handshake: which nodes and clients may connect to this node.
//!
//! Each side checks the other's hello. A node needn't be a member: a joining or lagging node must
//! accept a leader that it doesn't know yet. Refused is whatever could break a promise: another
//! cluster, the wrong addressee, an earlier start, a copied directory that runs twice, a directory
//! that was lost or restored from a copy.

mod plan;
mod witness;

use std::collections::BTreeMap;

use raft_model::{
    Boot, ClusterId, Configuration, Epoch, Index, LogId, Member, NodeId, SnapshotId, StartNumber,
    Term, Time,
};
use raft_wire::{
    Addressed, Authentication, Hello, HelloAnswer, HelloRefusal, KnownMatch, PROTOCOL, Party,
    Purpose, Verdict, VersionRange,
};

use crate::bootstrap::may_be_undecided;

/// What a node says about itself in each hello, from its start to its end. Only the boot may rise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LocalNode {
    pub(crate) member: Member,
    pub(crate) boot: Boot,
    pub(crate) start: StartNumber,
    pub(crate) cluster_name: String,
    pub(crate) nodes_hash: u64,
    /// The snapshot that the new cluster is to restore, if this node was started with `--restore`.
    pub(crate) restores: Option<SnapshotId>,
    /// The address at which others reach it, as `host:port`.
    pub(crate) address: String,
    /// Whether the cluster keeps nothing across a restart. Then a member that returns with another
    /// incarnation is admitted: its earlier votes no longer count, and the leader replaces it by
    /// the new incarnation.
    pub(crate) keeps_nothing: bool,
    /// Whether it was started with `--join`: it forms no cluster and waits until one adds it.
    pub(crate) joins: bool,
    /// The highest feature level that it supports.
    pub(crate) feature_level: u32,
}

/// The node's state at the time of a hello. By default it is in no cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalState<'a> {
    /// Its cluster, if it is in one.
    pub(crate) cluster: Option<(ClusterId, Epoch)>,
    /// The current term, which is durable.
    pub(crate) term: Term,
    /// The last durable entry of its log.
    pub(crate) last: LogId,
    /// The latest configuration and its index, if the node is in a cluster.
    pub(crate) members: Option<(Index, &'a Configuration)>,
    /// The latest configuration that is known to be committed. It says who was removed.
    pub(crate) settled: Option<(Index, &'a Configuration)>,
    /// The cluster's feature level.
    pub(crate) feature_level: u32,
    /// Whether the node is shutting down.
    pub(crate) is_stopping: bool,
    /// Whether the other node knows that it may have lost state, and so is safe to admit without that state.
    pub(crate) is_peer_in_doubt: bool,
}

/// Why a connection is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rejection {
    pub(crate) code: HelloRefusal,
    /// The index of the entry that is the reason, or 0.
    pub(crate) index: Index,
    pub(crate) text: String,
}

/// What two connected nodes are to each other, and so which messages they exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relation {
    /// Both belong to the same cluster.
    Members,
    /// At least one is in no cluster, or in another one to which nothing binds it yet. They
    /// exchange only bootstrap entries.
    Bootstrapping,
}

/// The latest known start of a node.
#[derive(Clone, Copy, Debug)]
struct KnownStart {
    boot: Boot,
    start: StartNumber,
    /// The number of the hello in which it was heard last.
    at: u64,
}

/// Checks hellos, and remembers what they and the leader say about other nodes.
#[derive(Debug)]
pub(crate) struct Handshake {
    me: LocalNode,
    /// The latest starts of the members, and of the other nodes that were heard last.
    starts: BTreeMap<Member, KnownStart>,
    /// What the members, and the other nodes that the leader reported last, have acknowledged.
    matches: BTreeMap<Member, KnownMatch>,
    /// Starts that were refused as `outdated`, with what was known of the member at the first
    /// refusal, and the time of that refusal.
    outdated: BTreeMap<Member, (StartNumber, KnownMatch, Time)>,
    now: Time,
    /// How many hellos were accepted.
    hellos: u64,
}

impl Handshake {
    pub(crate) fn new(me: LocalNode) -> Handshake {
        Handshake {
            me,
            starts: BTreeMap::new(),
            matches: BTreeMap::new(),
            outdated: BTreeMap::new(),
            now: Time::ZERO,
            hellos: 0,
        }
    }

    pub(crate) const fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    pub(crate) const fn me(&self) -> &LocalNode {
        &self.me
    }

    /// Returns the hello to node `id`, or to whichever node answers if `id` is `None`. It names no
    /// incarnation: this node may not know yet that the other one has a new one. The answer says.
    pub(crate) fn hello(&self, id: Option<NodeId>, local: &LocalState<'_>) -> Hello {
        Hello {
            party: self.party(local),
            to: Addressed { id, incarnation: None },
            purpose: Purpose::Peer,
            authentication: Authentication::default(),
        }
    }

    pub(crate) fn answer(
        &self,
        hello: &Hello,
        local: &LocalState<'_>,
        refused: Option<&Rejection>,
    ) -> HelloAnswer {
        let verdict = match refused {
            Some(Rejection { code, index, text }) => {
                Verdict::Refused { code: *code, index: *index, text: text.clone() }
            }
            None => Verdict::Accepted {
                protocol: PROTOCOL.common(hello.party.protocol).unwrap_or(PROTOCOL.highest),
                feature_level: match local.feature_level {
                    0 => {
                        let own = self.features();
                        own.common(hello.party.features).unwrap_or(own.highest)
                    }
                    known => known,
                },
            },
        };
        let member = hello.party.member;
        let to = Addressed {
            id: member.map(|member| member.id),
            incarnation: member.map(|member| member.incarnation),
        };
        HelloAnswer { party: self.party(local), to, purpose: hello.purpose, verdict }
    }

    /// Checks a hello and says what its sender is to this node.
    pub(crate) fn check(
        &mut self,
        hello: &Hello,
        local: &LocalState<'_>,
    ) -> Result<Relation, Rejection> {
        let party = &hello.party;
        if party.member == Some(self.me.member) && party.start == self.me.start {
            let text = format!(
                "the address leads to node {} itself: correct the addresses in its raft.ini",
                self.me.member.id
            );
            return Err(reject(HelloRefusal::SAME_NODE, text));
        }
        self.check_form(hello, local)?;
        match (hello.purpose, hello.party.member) {
            (Purpose::Peer, Some(member)) => self.check_peer(member, &hello.party, local),
            _ => check_client(&hello.party, local),
        }
    }

    /// Checks the answer of a node that has accepted this node's hello. If `id` is given, that node
    /// must have answered.
    pub(crate) fn check_answer(
        &mut self,
        id: Option<NodeId>,
        answer: &HelloAnswer,
        local: &LocalState<'_>,
    ) -> Result<(Member, Relation), Rejection> {
        let Some(member) = answer.party.member else {
            return Err(reject(HelloRefusal::ROLE, "it doesn't say which node it is".to_owned()));
        };
        if let Some(id) = id.filter(|id| member.id != *id) {
            let text = format!("node {} answered instead of node {id}", member.id);
            return Err(reject(HelloRefusal::WRONG_NODE, text));
        }
        let relation = self.check_peer(member, &answer.party, local)?;
        Ok((member, relation))
    }

    /// Whether a refusal protects the data, so that this node may have to exit. That takes a node
    /// with the expected id in a cluster of the right name: a node without a cluster knows of
    /// nothing that this one could break.
    pub(crate) fn is_guard_refusal(&self, id: Option<NodeId>, answer: &HelloAnswer) -> bool {
        let Verdict::Refused { code, .. } = &answer.verdict else { return false };
        let party = &answer.party;
        code.is_guard()
            && party.cluster.is_some()
            && party.cluster_name == self.me.cluster_name
            && party.member.is_some_and(|member| id.is_none_or(|id| member.id == id))
    }

    /// Whether `party` is a member that this node knows and already in a later epoch of the same
    /// cluster. Then that epoch was begun without this node.
    pub(crate) fn is_superseded_by(&self, party: &Party, local: &LocalState<'_>) -> bool {
        let Some((cluster, epoch)) = local.cluster else { return false };
        let Some((_, configuration)) = local.members else { return false };
        party.cluster == Some(cluster)
            && party.epoch > epoch
            && party.cluster_name == self.me.cluster_name
            && party.member.is_some_and(|member| configuration.member(member).is_some())
    }

    /// The feature levels that this node supports. A new cluster begins at 0.
    const fn features(&self) -> VersionRange {
        VersionRange { lowest: 0, highest: self.me.feature_level }
    }

    fn party(&self, local: &LocalState<'_>) -> Party {
        let (cluster, epoch) = local.cluster.unzip();
        Party {
            protocol: PROTOCOL,
            features: self.features(),
            cluster,
            epoch: epoch.unwrap_or_default(),
            member: Some(self.me.member),
            boot: self.me.boot,
            start: self.me.start,
            term: local.term,
            last: local.last,
            nodes_hash: self.me.nodes_hash,
            cluster_name: self.me.cluster_name.clone(),
            address: self.me.address.clone(),
            restores: self.me.restores.filter(|_| cluster.is_none()),
        }
    }

    /// Checks what doesn't depend on who the sender is.
    fn check_form(&self, hello: &Hello, local: &LocalState<'_>) -> Result<(), Rejection> {
        if local.is_stopping {
            let text = format!("node {} is shutting down", self.me.member.id);
            return Err(reject(HelloRefusal::STOPPING, text));
        }
        if PROTOCOL.common(hello.party.protocol).is_none() {
            let text = format!(
                "node {} supports versions {} to {} of the protocol",
                self.me.member.id, PROTOCOL.lowest, PROTOCOL.highest
            );
            return Err(reject(HelloRefusal::PROTOCOL, text));
        }
        if let Purpose::Unknown(role) = hello.purpose {
            let text = format!("this version doesn't know the role {role}");
            return Err(reject(HelloRefusal::ROLE, text));
        }
        let is_known = match hello.purpose {
            Purpose::Client => hello.authentication.claim().is_some(),
            Purpose::Peer | Purpose::Unknown(_) => hello.authentication.method == 0,
        };
        if !is_known {
            let method = hello.authentication.method;
            let text = format!("this version doesn't know authentication method {method}");
            return Err(reject(HelloRefusal::AUTHENTICATION, text));
        }
        let (id, me) = (hello.to.id, self.me.member);
        if let Some(id) = id.filter(|id| *id != me.id) {
            let text = format!("this is node {}, not node {id}", me.id);
            return Err(reject(HelloRefusal::WRONG_NODE, text));
        }
        if hello.to.incarnation.is_some_and(|addressed| addressed != me.incarnation) {
            let text = format!("node {} has another incarnation than the one addressed", me.id);
            return Err(reject(HelloRefusal::WRONG_INCARNATION, text));
        }
        Ok(())
    }

    /// Checks the node `member`, which describes itself as `party`.
    fn check_peer(
        &mut self,
        member: Member,
        party: &Party,
        local: &LocalState<'_>,
    ) -> Result<Relation, Rejection> {
        if party.cluster_name != self.me.cluster_name {
            let text = format!(
                "the name of this cluster is {:?}, not {:?}",
                self.me.cluster_name, party.cluster_name
            );
            return Err(reject(HelloRefusal::WRONG_NAME, text));
        }
        self.check_identity(member)?;
        // A node that hasn't applied the first entry yet doesn't know the feature level.
        let is_known = local.feature_level > 0;
        if is_known && !party.features.contains(local.feature_level) {
            let text = format!(
                "the cluster's feature level is {}, and the sender supports {} to {}",
                local.feature_level, party.features.lowest, party.features.highest
            );
            return Err(reject(HelloRefusal::FEATURE_LEVEL, text));
        }
        let relation = self.check_cluster(party, local)?;
        self.check_membership(member, party, local)?;
        if relation == Relation::Members && !local.is_peer_in_doubt {
            self.check_durable_state(member, party)?;
        }
        self.check_start(member, party, local)?;
        Ok(relation)
    }

    /// Refuses a process that uses this node's own number or directory.
    fn check_identity(&self, member: Member) -> Result<(), Rejection> {
        let me = self.me.member;
        if member == me {
            let text = format!(
                "another process has the identity of node {}: one of the two runs on a copy of its \
                 directory. Stop the copy",
                me.id
            );
            return Err(reject(HelloRefusal::CLONE, text));
        }
        if member.id == me.id {
            let text = format!("both sides say that they are node {}", me.id);
            return Err(reject(HelloRefusal::SAME_NODE, text));
        }
        Ok(())
    }

    fn check_cluster(&self, party: &Party, local: &LocalState<'_>) -> Result<Relation, Rejection> {
        let (Some((cluster, epoch)), Some(theirs)) = (local.cluster, party.cluster) else {
            if local.cluster.is_none() && party.cluster.is_none() {
                self.check_plan(party)?;
            }
            return Ok(Relation::Bootstrapping);
        };
        if cluster != theirs {
            if may_be_undecided(local.last) || may_be_undecided(party.last) {
                return Ok(Relation::Bootstrapping);
            }
            let text = format!("this is cluster {cluster}, not {theirs}");
            return Err(reject(HelloRefusal::WRONG_CLUSTER, text));
        }
        if epoch != party.epoch {
            return Err(reject(HelloRefusal::WRONG_EPOCH, epochs_differ(epoch, party)));
        }
        Ok(Relation::Members)
    }

    /// Checks whether the configuration lists `member`, or has a vacancy for it.
    fn check_membership(
        &self,
        member: Member,
        party: &Party,
        local: &LocalState<'_>,
    ) -> Result<(), Rejection> {
        let Some((index, configuration)) = local.members else { return Ok(()) };
        // A bootstrap entry binds no node until an entry after it is committed.
        if party.cluster.is_some() && Some(party.cluster) != local.cluster.map(|(id, _)| Some(id)) {
            return Ok(());
        }
        if let Some((index, settled)) = local.settled
            && settled.was_removed(member)
        {
            let text = format!(
                "node {} was removed from this cluster. To use it again, empty its data directory \
                 and add it as a new member",
                member.id
            );
            return Err(Rejection { code: HelloRefusal::REMOVED, index, text });
        }
        let is_listed = configuration.members().iter().any(|info| info.id == member.id);
        // An uncommitted configuration may be replaced. Until then a leaving node is a member.
        let is_settled = local.settled.is_some_and(|(_, settled)| {
            if is_listed { settled.member(member).is_some() } else { settled.has_place_for(member) }
        });
        // A node with more of the log than this one may be a member by a later configuration.
        let is_ahead = party.cluster.is_some() && party.last > local.last;
        let is_renewed = is_listed && self.me.keeps_nothing;
        if configuration.has_place_for(member) || is_settled || is_ahead || is_renewed {
            return Ok(());
        }
        if is_listed {
            let text = format!(
                "node {} is already a member, with a different data directory: the old one was \
                 lost or replaced, and a node that has forgotten its votes must not vote again. \
                 Put the old directory back and start the node again, or replace the member: run \
                 `raft-ctl members replace {}` while the node runs with --join",
                member.id, member.id
            );
            return Err(Rejection { code: HelloRefusal::WIPED, index, text });
        }
        if party.cluster.is_none() {
            let text = format!(
                "node {} isn't a member of this cluster. To add it, run `raft-ctl members add {}` \
                 while it runs with --join",
                member.id, party.address
            );
            return Err(Rejection { code: HelloRefusal::REMOVED, index, text });
        }
        Ok(())
    }
}

fn epochs_differ(epoch: Epoch, party: &Party) -> String {
    let who = party.member.map_or("the sender".to_owned(), |member| format!("node {}", member.id));
    let theirs = party.epoch;
    if theirs > epoch {
        return format!(
            "{who} is in epoch {theirs} of the cluster, and this node is in epoch {epoch}"
        );
    }
    format!(
        "epoch {epoch} of the cluster was begun without {who}, which is still in epoch {theirs}: \
         its entries no longer count. If the plan for epoch {epoch} includes that node, run \
         `raft-ctl recover apply` on its directory. Otherwise keep the directory aside, and add \
         the node again with an empty one"
    )
}

fn check_client(party: &Party, local: &LocalState<'_>) -> Result<Relation, Rejection> {
    if let (Some((cluster, _)), Some(theirs)) = (local.cluster, party.cluster)
        && cluster != theirs
    {
        let text = format!("this is cluster {cluster}, not {theirs}");
        return Err(reject(HelloRefusal::WRONG_CLUSTER, text));
    }
    Ok(Relation::Members)
}

pub(crate) fn reject(code: HelloRefusal, text: String) -> Rejection {
    Rejection { code, index: Index::ZERO, text }
}

#[cfg(test)]
mod tests;
