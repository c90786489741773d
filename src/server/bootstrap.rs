//! How a new cluster forms.
//!
//! When all nodes of raft.ini are up and their directories are empty, the voter with the lowest id
//! stores the bootstrap entry and offers it to the others. Each stores the same bytes before it
//! takes part. With `--form` or `InMemoryStorage` a quorum is enough: the lowest voter that is up
//! bootstraps the cluster, and the absent nodes get vacancies. A bootstrap entry after which
//! nothing was committed binds no node, so if two nodes bootstrap a cluster at the same time, one
//! gives way.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{
    Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, LogId, LogTime,
    Member, MemberInfo, MemberRole, NodeId, SnapshotId, Term, Time,
};
use raft_ops::config::Address;
use raft_state::machine::settings::Settings;
use raft_wire::{Awaited, HelloRefusal};

/// With `--form`: how long the set of connected nodes must stay the same before a quorum bootstraps
/// the cluster. So nodes that are started together all become members with their incarnation.
const SETTLING: Duration = Duration::from_secs(1);

/// The first epoch of every cluster. 0 means none.
const FIRST_EPOCH: Epoch = Epoch(1);

/// Why a quorum hasn't bootstrapped the cluster. Shown of the lowest voter that is up: either this
/// node is it and was started without `--form`, or this node was started with it and another one is
/// lower.
const NEEDS_FORM: &str = "founds the cluster, as the lowest voter that is up; without the missing \
                          nodes it does so only if it was started with --form, which is safe only \
                          if they hold no data";

/// All nodes are up and empty, and this one would have to found the cluster.
const JOINS_ITSELF: &str = "was started with --join, so it doesn't found the cluster, though all \
                            nodes of raft.ini are up and in no cluster: for a new cluster, start \
                            it without --join";

/// All nodes are up and empty, and another one has to found the cluster. Its hello doesn't say
/// whether it was started with `--join`.
const MAY_JOIN: &str = "founds the cluster, now that all nodes are up; if it doesn't, it was \
                        started with --join: start it without";

/// What a node does if its data directory is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Begin {
    /// It forms a cluster together with all nodes of raft.ini. With `InMemoryStorage` a quorum of
    /// them is enough.
    #[default]
    Together,
    /// It forms a cluster as soon as a quorum of the nodes of raft.ini is up.
    Quorum,
    /// It waits until an existing cluster adds it, and never bootstraps one. It finds the cluster
    /// through the nodes of raft.ini and this address.
    Join(Option<Address>),
}

/// A node of raft.ini.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct InitialMember {
    pub(crate) id: NodeId,
    /// The address at which it is reached, as `host:port`.
    pub(crate) address: String,
    pub(crate) votes: bool,
}

/// What raft.ini and the command line say about the new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    pub(crate) cluster_name: String,
    /// The id that the cluster must have, if raft.ini sets one.
    pub(crate) cluster: Option<ClusterId>,
    /// All nodes of raft.ini, ordered by id.
    pub(crate) initial_members: Vec<InitialMember>,
    /// Whether a quorum of the voters may found the cluster.
    pub(crate) quorum_is_enough: bool,
    /// Whether the node waits until a cluster adds it, and never bootstraps one.
    pub(crate) joins: bool,
    /// The state machine's first settings.
    pub(crate) settings: Vec<u8>,
    /// The snapshot that the new cluster is to restore.
    pub(crate) restores: Option<SnapshotId>,
}

/// A connected node.
#[derive(Clone, Copy, Debug)]
struct Present {
    incarnation: Incarnation,
    /// Whether it is in a cluster.
    has_formed: bool,
}

/// The state of a node that isn't in a cluster yet.
#[derive(Debug)]
pub(crate) struct Forming {
    me: Member,
    plan: Plan,
    /// The other nodes that are connected.
    present: BTreeMap<NodeId, Present>,
    /// Why the remaining nodes aren't.
    absent: BTreeMap<NodeId, String>,
    /// The members that refuse this node, and why. They keep calling it and then disconnect, which
    /// says less than the refusal.
    refusals: BTreeMap<NodeId, (HelloRefusal, String)>,
    /// The highest feature level of this node, and of each that was connected since its start.
    levels: BTreeMap<NodeId, (Member, u32)>,
    /// When a node last connected or disconnected.
    changed_at: Time,
    /// Whether not even `--form` would let a quorum form the cluster.
    needs_all_nodes: bool,
}

impl Forming {
    pub(crate) fn new(me: Member, plan: Plan, now: Time) -> Forming {
        let (present, absent, refusals) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let needs_all_nodes = plan.restores.is_some();
        let levels = BTreeMap::new();
        Forming { me, plan, present, absent, refusals, levels, changed_at: now, needs_all_nodes }
    }

    /// From now on, the cluster forms only when all nodes are up.
    pub(crate) const fn require_all_nodes(&mut self) {
        self.plan.quorum_is_enough = false;
        self.needs_all_nodes = true;
    }

    pub(crate) fn connected(&mut self, member: Member, has_formed: bool, now: Time) {
        self.absent.remove(&member.id);
        if !has_formed {
            self.refusals.remove(&member.id);
        }
        self.changed_at = now;
        self.present.insert(member.id, Present { incarnation: member.incarnation, has_formed });
    }

    /// Records the highest feature level that a node supports.
    pub(crate) fn supports(&mut self, member: Member, level: u32) {
        self.levels.insert(member.id, (member, level));
    }

    /// The highest feature level that all these initial members support; 0 if this node hasn't met
    /// them all.
    pub(crate) fn level_of(&self, initial_members: &Configuration) -> u32 {
        let level = |member: Member| match self.levels.get(&member.id) {
            Some((met, level)) if *met == member => *level,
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

    /// Records that a node isn't connected or can't take part, and why.
    pub(crate) fn is_missing(&mut self, id: NodeId, why: String, now: Time) {
        match self.present.remove(&id) {
            Some(_) => self.changed_at = now,
            // This node has called the other one, and that has failed for a new reason.
            None => drop(self.refusals.remove(&id)),
        }
        self.absent.insert(id, why);
    }

    /// Records that a member of a cluster refuses this node.
    pub(crate) fn refused(&mut self, by: NodeId, code: HelloRefusal, why: &str) {
        self.refusals.insert(by, (code, why.to_owned()));
    }

    /// Records that a member has made this node an offer, so it no longer refuses it.
    pub(crate) fn was_offered(&mut self, by: NodeId) {
        self.refusals.remove(&by);
    }

    /// Whether this node's number belongs to a member with another data directory.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.refusals.values().any(|(code, _)| *code == HelloRefusal::WIPED)
    }

    /// Returns the bootstrap entry if this node has to make it now. `random` becomes the cluster's
    /// id unless raft.ini sets one, and `wall` is the present wall time.
    pub(crate) fn found(&self, now: Time, wall: LogTime, random: u128) -> Option<BootstrapEntry> {
        if !self.may_found(now) {
            return None;
        }
        let cluster = self.plan.cluster.unwrap_or(ClusterId(random.max(1)));
        let configuration = Configuration::new(self.members());
        let mut settings = self.plan.settings.clone();
        Settings::record_level(&mut settings, self.level_of(&configuration));
        let bootstrap = Bootstrap {
            cluster,
            epoch: FIRST_EPOCH,
            founder: self.me.id,
            name: self.plan.cluster_name.clone(),
            configuration,
            settings,
            restored: self.plan.restores,
        };
        Some(BootstrapEntry::make(bootstrap, wall))
    }

    /// When [`Forming::found`] may return an entry although no node connects or disconnects.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let may = self.plan.quorum_is_enough && !self.plan.joins;
        (may && self.has_quorum() && self.is_lowest()).then(|| self.changed_at + SETTLING)
    }

    /// The nodes that this node waits for, and why. If the list is empty, it waits until a member
    /// of a cluster offers it the bootstrap entry.
    pub(crate) fn waits_for(&self) -> Vec<Awaited> {
        let awaited = |initial: &InitialMember, why: &str| Awaited {
            id: initial.id,
            address: initial.address.clone(),
            why: why.to_owned(),
        };
        let others = self.plan.initial_members.iter().filter(|initial| initial.id != self.me.id);
        let missing = others.filter(|initial| {
            !self.present.contains_key(&initial.id) || self.refusals.contains_key(&initial.id)
        });
        let refusal = |id| self.refusals.get(&id).map(|(_, why)| why);
        let why =
            |id| refusal(id).or(self.absent.get(&id)).map_or("not reached yet", String::as_str);
        let mut waits: Vec<Awaited> =
            missing.map(|initial| awaited(initial, why(initial.id))).collect();
        let lowest = self.plan.initial_members.iter().find(|initial| {
            initial.votes && (initial.id == self.me.id || self.present.contains_key(&initial.id))
        });
        waits.extend(
            lowest.zip(self.why_not_bootstrapped()).map(|(lowest, why)| awaited(lowest, why)),
        );
        waits
    }

    /// Checks a bootstrap entry that another node offers.
    ///
    /// The bootstrap entry needn't list this node. The other node has accepted its hello, so this
    /// node is in a later configuration.
    pub(crate) fn accepts(&self, bootstrap: &Bootstrap) -> Result<(), String> {
        check_cluster_identity(&self.plan, bootstrap)?;
        // A node that is added later gets the state from the leader.
        let must_have =
            bootstrap.configuration.has_place_for(self.me) || self.plan.restores.is_some();
        if must_have && bootstrap.restored != self.plan.restores {
            return Err(restored_differs(bootstrap.restored, self.plan.restores));
        }
        Ok(())
    }

    /// Whether the node waits until a cluster adds it, and never bootstraps one.
    pub(crate) const fn joins(&self) -> bool {
        self.plan.joins
    }

    /// Whether it waits for a cluster that exists: it was told to, or has met one.
    pub(crate) fn waits_to_join(&self) -> bool {
        self.plan.joins || !self.refusals.is_empty()
    }

    fn may_found(&self, now: Time) -> bool {
        let nobody_has_formed = self.present.values().all(|present| !present.has_formed);
        if self.plan.joins || !nobody_has_formed || !self.is_lowest() {
            return false;
        }
        let all_are_there = self.present.len() + 1 == self.plan.initial_members.len();
        let is_settled = self.changed_at + SETTLING <= now;
        all_are_there || (self.plan.quorum_is_enough && self.has_quorum() && is_settled)
    }

    /// Why the lowest voter that is up may not have bootstrapped the cluster.
    fn why_not_bootstrapped(&self) -> Option<&'static str> {
        if self.present.is_empty() || self.present.values().any(|present| present.has_formed) {
            return None;
        }
        let (is_founder, joins) = (self.is_lowest(), self.plan.joins);
        if self.present.len() + 1 == self.plan.initial_members.len() {
            return match is_founder {
                true => joins.then_some(JOINS_ITSELF),
                false => Some(MAY_JOIN),
            };
        }
        let may_lack_leave = !joins && !self.needs_all_nodes && self.has_quorum();
        (may_lack_leave && is_founder != self.plan.quorum_is_enough).then_some(NEEDS_FORM)
    }

    /// Whether this node is a voter and no connected voter has a lower id.
    fn is_lowest(&self) -> bool {
        let votes =
            |id: NodeId| self.plan.initial_members.iter().any(|node| node.id == id && node.votes);
        votes(self.me.id) && !self.present.keys().any(|id| *id < self.me.id && votes(*id))
    }

    fn has_quorum(&self) -> bool {
        let voters = || self.plan.initial_members.iter().filter(|initial| initial.votes);
        let is_there = |id| id == self.me.id || self.present.contains_key(&id);
        let there = voters().filter(|initial| is_there(initial.id)).count();
        there > voters().count() / 2
    }

    fn members(&self) -> Vec<MemberInfo> {
        let incarnation = |id| match id == self.me.id {
            true => Some(self.me.incarnation),
            false => self.present.get(&id).map(|present| present.incarnation),
        };
        let member = |initial: &InitialMember| MemberInfo {
            id: initial.id,
            incarnation: incarnation(initial.id),
            standing: if initial.votes { MemberRole::Voter } else { MemberRole::Learner },
            address: initial.address.clone(),
        };
        self.plan.initial_members.iter().map(member).collect()
    }
}

/// Checks that raft.ini doesn't name another cluster than the one that `bootstrap` begins.
fn check_cluster_identity(plan: &Plan, bootstrap: &Bootstrap) -> Result<(), String> {
    if bootstrap.name != plan.cluster_name {
        return Err(format!(
            "the offered cluster is named {:?}, but this node's raft.ini says {:?}",
            bootstrap.name, plan.cluster_name
        ));
    }
    if let Some(wanted) = plan.cluster.filter(|wanted| *wanted != bootstrap.cluster) {
        return Err(format!(
            "the offered cluster is {}, but this node's raft.ini says ClusterId = {wanted}",
            bootstrap.cluster
        ));
    }
    Ok(())
}

/// Checks whether `me` may give up its own bootstrap entry for `bootstrap`. Its initial members
/// may. If the other cluster has committed entries after its bootstrap entry (`is_decided`), any
/// node may: it may have been added since, and if it wasn't, the members refuse it. An undecided
/// cluster might never form.
pub(crate) fn may_change_to(
    me: Member,
    plan: &Plan,
    bootstrap: &Bootstrap,
    is_decided: bool,
) -> Result<(), String> {
    check_cluster_identity(plan, bootstrap)?;
    if bootstrap.restored != plan.restores {
        return Err(restored_differs(bootstrap.restored, plan.restores));
    }
    let configuration = &bootstrap.configuration;
    if is_decided || configuration.has_place_for(me) {
        return Ok(());
    }
    Err(match configuration.members().iter().any(|member| member.id == me.id) {
        true => format!(
            "node {} is a member of the offered cluster, with a different data directory",
            me.id
        ),
        false => format!("node {} isn't a member of the offered cluster", me.id),
    })
}

/// Explains why a node can't take part without the state that the cluster was restored from: a
/// majority of such nodes could elect a leader with an empty state.
fn restored_differs(bootstrap: Option<SnapshotId>, own: Option<SnapshotId>) -> String {
    match (bootstrap, own) {
        (Some(restored), None) => format!(
            "the cluster was restored from the snapshot up to {restored}: start this node with \
             --restore and the same file",
        ),
        (None, Some(_)) => "the cluster exists already and wasn't restored from a snapshot, and \
                            --restore makes a new cluster. Start this node without it, or stop \
                            the others and give all of them empty directories"
            .to_owned(),
        (restored, own) => {
            let show = |id: Option<SnapshotId>| id.map_or("none".to_owned(), |id| id.to_string());
            format!(
                "the cluster was restored from the snapshot up to {}, and this node has the one up \
                 to {}: start all nodes with the same file",
                show(restored),
                show(own)
            )
        }
    }
}

/// A node's bootstrap entry, as compared with another node's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    pub(crate) bootstrap: &'a Bootstrap,
    pub(crate) last_term: Term,
}

impl Claim<'_> {
    /// Whether this bootstrap entry is given up for the other one, while no entry after it is
    /// committed. The bootstrap entry with the later election wins, as in a log, where a later
    /// leader's entries replace earlier ones. In the same term, the one of the lower founder wins.
    pub(crate) fn gives_way_to(&self, other: &Claim<'_>) -> bool {
        let rank = |claim: &Claim<'_>| {
            let Bootstrap { founder, cluster, .. } = claim.bootstrap;
            (Reverse(claim.last_term), *founder, *cluster)
        };
        let voters = |claim: &Claim<'_>| -> Vec<NodeId> {
            let members = claim.bootstrap.configuration.members().iter();
            members.filter(|member| member.standing.votes()).map(|member| member.id).collect()
        };
        // A cluster that restores a snapshot is bootstrapped only when all nodes are up.
        let is_restored = |claim: &Claim<'_>| claim.bootstrap.restored.is_some();
        if is_restored(self) || is_restored(other) {
            return false;
        }
        // Majorities of different sets of voters may have no node in common.
        self.bootstrap.cluster != other.bootstrap.cluster
            && voters(self) == voters(other)
            && rank(other) < rank(self)
    }
}

/// A warning for a cluster that forms without some of its voters.
pub(crate) fn absent_initial_members(configuration: &Configuration) -> Option<String> {
    let voters: Vec<&MemberInfo> =
        configuration.members().iter().filter(|member| member.standing.votes()).collect();
    let absent: Vec<NodeId> = voters
        .iter()
        .filter(|member| member.identity().is_none())
        .map(|member| member.id)
        .collect();
    if absent.is_empty() {
        return None;
    }
    let spare = (voters.len() - absent.len()).saturating_sub(voters.len() / 2 + 1);
    let bound = match spare {
        0 => "if any other voter goes down, the cluster stops".to_owned(),
        _ => format!("if more than {spare} of the other voters go down, the cluster stops"),
    };
    let absent = nodes(&absent);
    Some(format!("the cluster forms without {absent}: until all have joined, {bound}"))
}

/// Explains why the voters that are up can't elect a leader, if the reason is that others were
/// absent when the cluster formed. A vacancy has no vote until a leader has recorded the
/// incarnation of the node that takes it. Otherwise a node that was wiped could vote twice.
pub(crate) fn missing_votes(
    configuration: &Configuration,
    is_there: impl Fn(Member) -> bool,
) -> Option<String> {
    let voters: Vec<&MemberInfo> =
        configuration.members().iter().filter(|info| info.standing.votes()).collect();
    let absent: Vec<NodeId> =
        voters.iter().filter(|info| info.identity().is_none()).map(|info| info.id).collect();
    let known = || voters.iter().filter_map(|info| info.identity());
    let down: Vec<NodeId> =
        known().filter(|member| !is_there(*member)).map(|member| member.id).collect();
    let needed = voters.len() / 2 + 1;
    let lacking = needed.saturating_sub(known().count() - down.len());
    if absent.is_empty() || configuration.is_joint() || lacking == 0 || down.len() < lacking {
        return None;
    }
    let start = match down.len() == lacking {
        true => format!("start {}", nodes(&down)),
        false => format!("start {lacking} of {}", nodes(&down)),
    };
    Some(format!(
        "no leader can be elected: that takes {needed} of {} votes, and nodes that were absent \
         when the cluster formed can't vote yet ({}). To continue, {start}. If that is impossible, \
         see `raft-ctl recover plan`",
        voters.len(),
        nodes(&absent)
    ))
}

/// Formats a list of nodes: `node 1`, `nodes 1 and 2`, `nodes 1, 2 and 3`.
fn nodes(ids: &[NodeId]) -> String {
    let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    match &ids[..] {
        [one] => format!("node {one}"),
        [first @ .., last] => format!("nodes {} and {last}", first.join(", ")),
        [] => "no node".to_owned(),
    }
}

/// Whether a log with this last entry may contain nothing but elections after its bootstrap entry.
/// Then each entry has a term of its own, so the index is at most the term plus one.
pub const fn may_be_undecided(last: LogId) -> bool {
    last.index.0 <= last.term.0.saturating_add(1)
}

#[cfg(test)]
mod tests;
