//! Bootstrapping a new cluster.
//!
//! When all nodes in raft.ini are up with empty data directories, the voter with the lowest id (the
//! *founder*) stores the first log entry, the *bootstrap entry*, and offers it to the other nodes.
//! Each node stores the same bytes before it participates.
//!
//! With `--form` or `InMemoryStorage` a quorum is enough: the lowest voter that is up bootstraps
//! the cluster, and each absent node gets a *vacancy*, a member slot without an incarnation.
//!
//! An unmounted volume looks like an empty directory. If that may be the cause, the node is on
//! *hold*: it can still join a cluster, but bootstraps none until `raft-ctl bootstrap` requests it.
//!
//! A cluster is *undecided* until it commits an entry after the bootstrap entry, and until then a
//! node may abandon it. So if two nodes bootstrap a cluster concurrently, one cluster yields to the
//! other.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{
    Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, LogId, LogTime,
    Member, MemberInfo, MemberRole, NodeId, SnapshotId, Term, Time,
};
use raft_ops::config::Address;
use raft_state::machine::settings::Settings;
use raft_wire::cause_text::NOT_REACHED_YET;
use raft_wire::{HelloRejection, MissingNode};

/// With `--form`, how long the set of connected nodes must be stable before a quorum bootstraps the
/// cluster. The delay lets nodes that are started together all become members with their
/// incarnation.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// The first epoch of every cluster. Epoch 0 means no cluster.
const FIRST_EPOCH: Epoch = Epoch(1);

/// Explains why a quorum hasn't bootstrapped the cluster. Displayed next to the lowest voter that
/// is up, in two cases: this node is that voter and was started without `--form`, or another node
/// is that voter and this node was started with `--form`.
const NEEDS_FORM_HINT: &str = "bootstraps the cluster, as the lowest voter that is up; without \
                               the missing nodes it does so only if it was started with --form, \
                               which is safe only if they hold no data";

/// Displayed when all nodes are up and empty, but this node is the founder and was started with
/// `--join`.
const LOCAL_JOIN_HINT: &str = "was started with --join, so it doesn't bootstrap the cluster, \
                               though all nodes of raft.ini are up and in no cluster: for a new \
                               cluster, start it without --join";

/// Displayed when all nodes are up and empty, and a peer is the founder. The peer's hello doesn't
/// reveal whether it was started with `--join`.
const PEER_JOIN_HINT: &str = "bootstraps the cluster, now that all nodes are up; if it doesn't, \
                              it was started with --join: start it without that flag";

/// What to do about a node on hold.
pub(crate) const HOLD_ADVICE: &str = "If the cluster had data, mount the volumes and restart the \
                                      nodes, or start all with --restore. For a new, empty \
                                      cluster, run `raft-ctl bootstrap`";

/// What a node does if its data directory is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum BootstrapMode {
    /// Bootstrap a cluster once all nodes in raft.ini are up. With `InMemoryStorage`, a quorum is
    /// enough.
    #[default]
    AllNodes,
    /// Bootstrap a cluster as soon as a quorum of the nodes in raft.ini is up.
    Quorum,
    /// Never bootstrap, but wait to be added to an existing cluster. The cluster is discovered
    /// through the nodes in raft.ini and this address.
    Join(Option<Address>),
}

/// A node listed in raft.ini.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct InitialMember {
    pub(crate) id: NodeId,
    /// The advertised address, as `host:port`.
    pub(crate) address: String,
    pub(crate) is_voter: bool,
}

/// The parameters of the new cluster, from raft.ini and the command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BootstrapPlan {
    pub(crate) cluster_name: String,
    /// The id that the cluster must have, if raft.ini sets one.
    pub(crate) cluster_id: Option<ClusterId>,
    /// All nodes in raft.ini, ordered by id.
    pub(crate) initial_members: Vec<InitialMember>,
    /// Whether a quorum of the voters may bootstrap the cluster.
    pub(crate) quorum_suffices: bool,
    /// Whether `--form` decides that. It doesn't with `InMemoryStorage`.
    pub(crate) quorum_needs_form_flag: bool,
    /// Whether the node only waits to be added to a cluster, and never bootstraps one (`--join`).
    pub(crate) join_only: bool,
    /// Why the node takes part in no bootstrap until an operator requests one, and what to do.
    pub(crate) hold: Option<String>,
    /// The state machine's initial settings, encoded.
    pub(crate) settings: Vec<u8>,
    /// The snapshot from which the new cluster is restored.
    pub(crate) restore_snapshot: Option<SnapshotId>,
}

#[derive(Clone, Copy, Debug)]
struct ConnectedPeer {
    incarnation: Incarnation,
    /// Whether the peer already belongs to a cluster.
    is_bootstrapped: bool,
}

/// Tracks the peers of a node that isn't in a cluster yet, and decides when to bootstrap one.
#[derive(Debug)]
pub(crate) struct Bootstrapper {
    local_member: Member,
    plan: BootstrapPlan,
    connected_peers: BTreeMap<NodeId, ConnectedPeer>,
    /// The reason why each missing peer isn't connected.
    absence_reasons: BTreeMap<NodeId, String>,
    /// The members that reject this node, and why. Tracked separately because they keep dialing
    /// this node and disconnecting, and the disconnect is less informative than the rejection.
    rejections: BTreeMap<NodeId, (HelloRejection, String)>,
    /// The highest feature level supported by this node and by each peer that has connected since
    /// startup.
    feature_levels: BTreeMap<NodeId, (Member, u32)>,
    /// When a node last connected or disconnected.
    peers_changed_at: Time,
    /// Whether all nodes are required even with `--form`.
    needs_all_nodes: bool,
}

impl Bootstrapper {
    pub(crate) fn new(local_member: Member, plan: BootstrapPlan, now: Time) -> Bootstrapper {
        let (connected_peers, absence_reasons, rejections) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let needs_all_nodes = plan.restore_snapshot.is_some();
        let feature_levels = BTreeMap::new();
        Bootstrapper {
            local_member,
            plan,
            connected_peers,
            absence_reasons,
            rejections,
            feature_levels,
            peers_changed_at: now,
            needs_all_nodes,
        }
    }

    /// From now on, bootstraps the cluster only when all nodes are up.
    pub(crate) const fn require_all_nodes(&mut self) {
        self.plan.quorum_suffices = false;
        self.needs_all_nodes = true;
    }

    /// Ends the hold of a node that wasn't started with `--join`. The operator has seen that all
    /// nodes are empty, so the request doesn't cover a mere quorum.
    pub(crate) fn release_hold(&mut self) {
        (self.plan.hold, self.plan.join_only) = (None, false);
        self.require_all_nodes();
    }

    pub(crate) fn on_connected(&mut self, member: Member, is_bootstrapped: bool, now: Time) {
        self.absence_reasons.remove(&member.id);
        if !is_bootstrapped {
            self.rejections.remove(&member.id);
        }
        self.peers_changed_at = now;
        self.connected_peers
            .insert(member.id, ConnectedPeer { incarnation: member.incarnation, is_bootstrapped });
    }

    /// Records the highest feature level that a node supports.
    pub(crate) fn record_feature_level(&mut self, member: Member, level: u32) {
        self.feature_levels.insert(member.id, (member, level));
    }

    /// The highest feature level that all `initial_members` support, or 0 if the level of any of
    /// them is unknown.
    fn common_feature_level(&self, initial_members: &Configuration) -> u32 {
        let level = |member: Member| match self.feature_levels.get(&member.id) {
            Some((known_member, level)) if *known_member == member => *level,
            _ => 0,
        };
        initial_members
            .members()
            .iter()
            .filter_map(MemberInfo::identity)
            .map(level)
            .min()
            .unwrap_or(0)
    }

    /// Records that a node is disconnected or can't participate, and why.
    pub(crate) fn on_unavailable(&mut self, id: NodeId, reason: String, now: Time) {
        match self.connected_peers.remove(&id) {
            Some(_) => self.peers_changed_at = now,
            // The peer wasn't connected, so a dial has failed. That newer reason supersedes the
            // rejection.
            None => drop(self.rejections.remove(&id)),
        }
        self.absence_reasons.insert(id, reason);
    }

    /// Records that a cluster member has rejected this node.
    pub(crate) fn on_rejected(&mut self, peer_id: NodeId, code: HelloRejection, reason: &str) {
        self.rejections.insert(peer_id, (code, reason.to_owned()));
    }

    /// Records that a member has offered its bootstrap entry, and so no longer rejects this node.
    pub(crate) fn on_offer(&mut self, peer_id: NodeId) {
        self.rejections.remove(&peer_id);
    }

    /// Whether this node's id belongs to a member with a different data directory.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.rejections.values().any(|(code, _)| *code == HelloRejection::WIPED)
    }

    /// Returns the bootstrap entry if this node should create it now. `random_id` becomes the
    /// cluster id unless raft.ini sets one.
    pub(crate) fn try_bootstrap(
        &self,
        now: Time,
        wall_time: LogTime,
        random_id: u128,
    ) -> Option<BootstrapEntry> {
        if !self.can_bootstrap(now) {
            return None;
        }
        let cluster = self.plan.cluster_id.unwrap_or(ClusterId(random_id.max(1)));
        let configuration = Configuration::new(self.members());
        let mut settings = self.plan.settings.clone();
        Settings::append_feature_level(&mut settings, self.common_feature_level(&configuration));
        let bootstrap = Bootstrap {
            cluster,
            epoch: FIRST_EPOCH,
            founder: self.local_member.id,
            name: self.plan.cluster_name.clone(),
            configuration,
            settings,
            restored: self.plan.restore_snapshot,
        };
        Some(BootstrapEntry::make(bootstrap, wall_time))
    }

    /// The time at which [`Bootstrapper::try_bootstrap`] may return an entry even if no peer
    /// connects or disconnects.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let quorum_can_bootstrap = self.plan.quorum_suffices && self.may_found();
        (quorum_can_bootstrap && self.has_quorum() && self.is_lowest_voter())
            .then(|| self.peers_changed_at + SETTLE_DELAY)
    }

    /// The initial members that aren't connected, or reject this node.
    pub(crate) fn absent_peers(&self) -> impl Iterator<Item = &InitialMember> {
        let peers =
            self.plan.initial_members.iter().filter(|member| member.id != self.local_member.id);
        peers.filter(|member| {
            !self.connected_peers.contains_key(&member.id)
                || self.rejections.contains_key(&member.id)
        })
    }

    /// The nodes that this node is waiting for, and why: the absent peers, and then possibly the
    /// running node that is to bootstrap the cluster. An empty list means that this node is waiting
    /// for a cluster member to offer the bootstrap entry.
    pub(crate) fn missing_nodes(&self) -> Vec<MissingNode> {
        let missing_node = |member: &InitialMember, reason: &str| MissingNode {
            id: member.id,
            address: member.address.clone(),
            why: reason.to_owned(),
        };
        let rejection = |id| self.rejections.get(&id).map(|(_, reason)| reason);
        let reason = |id| {
            rejection(id).or(self.absence_reasons.get(&id)).map_or(NOT_REACHED_YET, String::as_str)
        };
        let mut nodes: Vec<MissingNode> =
            self.absent_peers().map(|member| missing_node(member, reason(member.id))).collect();
        let lowest_voter = self.plan.initial_members.iter().find(|member| {
            member.is_voter
                && (member.id == self.local_member.id
                    || self.connected_peers.contains_key(&member.id))
        });
        nodes.extend(
            lowest_voter
                .zip(self.founder_hint())
                .map(|(lowest_voter, reason)| missing_node(lowest_voter, reason)),
        );
        nodes
    }

    /// Checks a bootstrap entry that another node offers.
    ///
    /// The bootstrap entry needn't list this node. The other node has accepted its hello, so this
    /// node is in a later configuration.
    pub(crate) fn check_offer(&self, bootstrap: &Bootstrap) -> Result<(), String> {
        check_cluster_identity(&self.plan, bootstrap)?;
        // Only an initial member needs the snapshot that the cluster was restored from; a node that
        // is added later gets the state from the leader. But if this node was given a snapshot, it
        // must match in any case.
        let snapshot_must_match = bootstrap.configuration.has_slot_for(self.local_member)
            || self.plan.restore_snapshot.is_some();
        if snapshot_must_match && bootstrap.restored != self.plan.restore_snapshot {
            return Err(describe_restore_mismatch(bootstrap.restored, self.plan.restore_snapshot));
        }
        Ok(())
    }

    /// Whether the node only waits to be added to a cluster, and never bootstraps one.
    pub(crate) const fn is_join_only(&self) -> bool {
        self.plan.join_only
    }

    /// Whether the node is waiting for an existing cluster: it was started with `--join`, or a
    /// member has rejected it.
    pub(crate) fn is_waiting_to_join(&self) -> bool {
        self.plan.join_only || !self.rejections.is_empty()
    }

    const fn may_found(&self) -> bool {
        !self.plan.join_only && self.plan.hold.is_none()
    }

    fn can_bootstrap(&self, now: Time) -> bool {
        let all_peers_empty = self.connected_peers.values().all(|peer| !peer.is_bootstrapped);
        if !self.may_found() || !all_peers_empty || !self.is_lowest_voter() {
            return false;
        }
        let all_connected = self.connected_peers.len() + 1 == self.plan.initial_members.len();
        let is_settled = self.peers_changed_at + SETTLE_DELAY <= now;
        all_connected || (self.plan.quorum_suffices && self.has_quorum() && is_settled)
    }

    /// A likely reason why the lowest voter that is up hasn't bootstrapped the cluster.
    fn founder_hint(&self) -> Option<&str> {
        // With peers, the hold is the reason why the handshakes fail.
        if self.plan.initial_members.len() == 1 && self.connected_peers.is_empty() {
            return self.plan.hold.as_deref();
        }
        if self.connected_peers.is_empty()
            || self.connected_peers.values().any(|peer| peer.is_bootstrapped)
        {
            return None;
        }
        let (is_founder, join_only) = (self.is_lowest_voter(), self.plan.join_only);
        if self.connected_peers.len() + 1 == self.plan.initial_members.len() {
            return if is_founder {
                join_only.then_some(LOCAL_JOIN_HINT)
            } else {
                Some(PEER_JOIN_HINT)
            };
        }
        let form_flag_matters = self.plan.quorum_needs_form_flag && self.plan.cluster_id.is_none();
        let form_flag_would_help =
            form_flag_matters && !join_only && !self.needs_all_nodes && self.has_quorum();
        // The hint applies to a founder without `--form`, and to any other node with it.
        (form_flag_would_help && is_founder != self.plan.quorum_suffices).then_some(NEEDS_FORM_HINT)
    }

    /// Whether this node is a voter and no connected voter has a lower id.
    fn is_lowest_voter(&self) -> bool {
        let is_voter = |id: NodeId| {
            self.plan.initial_members.iter().any(|node| node.id == id && node.is_voter)
        };
        is_voter(self.local_member.id)
            && !self.connected_peers.keys().any(|id| *id < self.local_member.id && is_voter(*id))
    }

    fn has_quorum(&self) -> bool {
        let voters = || self.plan.initial_members.iter().filter(|member| member.is_voter);
        let is_up = |id| id == self.local_member.id || self.connected_peers.contains_key(&id);
        let voters_up = voters().filter(|member| is_up(member.id)).count();
        voters_up > voters().count() / 2
    }

    fn members(&self) -> Vec<MemberInfo> {
        let incarnation = |id| {
            if id == self.local_member.id {
                Some(self.local_member.incarnation)
            } else {
                self.connected_peers.get(&id).map(|peer| peer.incarnation)
            }
        };
        let member_info = |node: &InitialMember| MemberInfo {
            id: node.id,
            incarnation: incarnation(node.id),
            standing: if node.is_voter { MemberRole::Voter } else { MemberRole::Learner },
            address: node.address.clone(),
        };
        self.plan.initial_members.iter().map(member_info).collect()
    }
}

/// Checks that the cluster name and id in `bootstrap` match raft.ini.
fn check_cluster_identity(plan: &BootstrapPlan, bootstrap: &Bootstrap) -> Result<(), String> {
    if bootstrap.name != plan.cluster_name {
        return Err(format!(
            "the offered cluster is named {:?}, but this node's raft.ini says {:?}",
            bootstrap.name, plan.cluster_name
        ));
    }
    // `/readyz` shows this text to strangers, who mustn't learn either id.
    if plan.cluster_id.is_some_and(|expected| expected != bootstrap.cluster) {
        return Err(
            "the offered cluster's id isn't the ClusterId in this node's raft.ini".to_owned()
        );
    }
    Ok(())
}

/// Checks whether `local_member` may abandon its own bootstrap entry and adopt `bootstrap`.
///
/// The initial members of the offered cluster may. Any other node may only if that cluster has
/// committed entries after its bootstrap entry (`is_decided`), because an undecided cluster might
/// never form. Such a node may have been added since; if it wasn't, the members reject it.
pub(crate) fn check_cluster_switch(
    local_member: Member,
    plan: &BootstrapPlan,
    bootstrap: &Bootstrap,
    is_decided: bool,
) -> Result<(), String> {
    check_cluster_identity(plan, bootstrap)?;
    if bootstrap.restored != plan.restore_snapshot {
        return Err(describe_restore_mismatch(bootstrap.restored, plan.restore_snapshot));
    }
    let configuration = &bootstrap.configuration;
    if is_decided || configuration.has_slot_for(local_member) {
        return Ok(());
    }
    Err(if configuration.members().iter().any(|member| member.id == local_member.id) {
        format!(
            "node {} is a member of the offered cluster, with a different data directory",
            local_member.id
        )
    } else {
        format!("node {} isn't a member of the offered cluster", local_member.id)
    })
}

/// Explains why a node can't take part without the state that the cluster was restored from: a
/// majority of such nodes could elect a leader with an empty state.
fn describe_restore_mismatch(offered: Option<SnapshotId>, local: Option<SnapshotId>) -> String {
    match (offered, local) {
        (Some(restored), None) => format!(
            "the cluster was restored from the snapshot up to {restored}: start this node with \
             --restore and the same file",
        ),
        (None, Some(_)) => "the cluster exists already and wasn't restored from a snapshot, and \
                            --restore makes a new cluster. Start this node without it, or stop \
                            the others and move their directories aside"
            .to_owned(),
        (restored, local) => {
            let format_id =
                |id: Option<SnapshotId>| id.map_or("none".to_owned(), |id| id.to_string());
            format!(
                "the cluster was restored from the snapshot up to {}, and this node has the one up \
                 to {}: start all nodes with the same file",
                format_id(restored),
                format_id(local)
            )
        }
    }
}

/// One side of a conflict between two clusters: a node's bootstrap entry, and the last term in its
/// log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BootstrapCandidate<'a> {
    pub(crate) bootstrap: &'a Bootstrap,
    pub(crate) last_term: Term,
}

impl BootstrapCandidate<'_> {
    /// Whether this bootstrap entry must be abandoned for `other`, provided that no entry after it
    /// is committed. The higher last term wins, just as a later leader's entries replace earlier
    /// ones in a log. Ties go to the lower founder id, then to the lower cluster id.
    pub(crate) fn yields_to(&self, other: &BootstrapCandidate<'_>) -> bool {
        let rank = |side: &BootstrapCandidate<'_>| {
            let Bootstrap { founder, cluster, .. } = side.bootstrap;
            (Reverse(side.last_term), *founder, *cluster)
        };
        let voters = |side: &BootstrapCandidate<'_>| -> Vec<NodeId> {
            let members = side.bootstrap.configuration.members().iter();
            members.filter(|member| member.standing.votes()).map(|member| member.id).collect()
        };
        // A cluster that restores a snapshot is bootstrapped only when all nodes are up.
        let is_restored = |side: &BootstrapCandidate<'_>| side.bootstrap.restored.is_some();
        if is_restored(self) || is_restored(other) {
            return false;
        }
        // Yield only if both clusters have the same voters, because majorities of different sets of
        // voters may have no node in common.
        self.bootstrap.cluster != other.bootstrap.cluster
            && voters(self) == voters(other)
            && rank(other) < rank(self)
    }
}

/// Returns a warning if the cluster is bootstrapped without some of its voters.
pub(crate) fn absent_voters_warning(configuration: &Configuration) -> Option<String> {
    let voters: Vec<&MemberInfo> =
        configuration.members().iter().filter(|member| member.standing.votes()).collect();
    let absent_voters: Vec<NodeId> = voters
        .iter()
        .filter(|member| member.identity().is_none())
        .map(|member| member.id)
        .collect();
    if absent_voters.is_empty() {
        return None;
    }
    let tolerated_failures =
        (voters.len() - absent_voters.len()).saturating_sub(voters.len() / 2 + 1);
    let consequence = match tolerated_failures {
        0 => "if any other voter goes down, the cluster stops".to_owned(),
        _ => format!(
            "if more than {tolerated_failures} of the other voters go down, the cluster stops"
        ),
    };
    let absent_voters = format_node_list(&absent_voters);
    Some(format!("the cluster forms without {absent_voters}: until all have joined, {consequence}"))
}

/// Explains why the voters that are up can't elect a leader, if the reason is that others were
/// absent when the cluster formed. A vacancy has no vote until a leader has recorded the
/// incarnation of the node that takes it. Otherwise a node that was wiped could vote twice.
pub(crate) fn describe_missing_votes(
    configuration: &Configuration,
    is_up: impl Fn(Member) -> bool,
) -> Option<String> {
    let voters: Vec<&MemberInfo> =
        configuration.members().iter().filter(|info| info.standing.votes()).collect();
    let vacancies: Vec<NodeId> =
        voters.iter().filter(|info| info.identity().is_none()).map(|info| info.id).collect();
    let known_voters = || voters.iter().filter_map(|info| info.identity());
    let down_voters: Vec<NodeId> =
        known_voters().filter(|member| !is_up(*member)).map(|member| member.id).collect();
    let quorum = voters.len() / 2 + 1;
    let shortfall = quorum.saturating_sub(known_voters().count() - down_voters.len());
    // Give advice only if vacancies are involved and starting known voters would restore a quorum.
    if vacancies.is_empty()
        || configuration.is_joint()
        || shortfall == 0
        || down_voters.len() < shortfall
    {
        return None;
    }
    let remedy = if down_voters.len() == shortfall {
        format!("start {}", format_node_list(&down_voters))
    } else {
        format!("start {shortfall} of {}", format_node_list(&down_voters))
    };
    Some(format!(
        "no leader can be elected: that takes {quorum} of {} votes, and nodes that were absent \
         when the cluster formed can't vote yet ({}). To continue, {remedy}. If that is impossible, \
         see `raft-ctl recover plan`",
        voters.len(),
        format_node_list(&vacancies)
    ))
}

/// Formats a list of nodes: `node 1`, `nodes 1 and 2`, `nodes 1, 2 and 3`.
fn format_node_list(ids: &[NodeId]) -> String {
    let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    match &ids[..] {
        [id] => format!("node {id}"),
        [rest @ .., last] => format!("nodes {} and {last}", rest.join(", ")),
        [] => "no node".to_owned(),
    }
}

/// Whether a log that ends at `last` may contain only election no-ops after its bootstrap entry. In
/// such a log every entry has a different term, so `index <= term + 1`.
pub const fn may_be_undecided(last: LogId) -> bool {
    last.index.0 <= last.term.0.saturating_add(1)
}

#[cfg(test)]
mod tests;
