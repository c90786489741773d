//! How a node with an empty directory may enter a cluster: by bootstrapping one, by `--join`, or by `AutoJoin`.

use std::time::SystemTime;

use raft_model::events::LogEvent;
use raft_model::{Bootstrap, MAX_MEMBERS, Member, NodeId};
use raft_ops::config::{Address, Config, NodeConfig, Role, StorageClass};
use raft_state::machine::custom::put_machine_name;
use raft_state::machine::settings::Settings;
use raft_wire::{HelloRejection, IdentityTags, JoinRequest};

use super::phase::NodePhase;
use super::settings::NodeSettings;
use crate::bootstrap::{BootstrapMode, BootstrapPlan, InitialMember};
use crate::connections::handshake::{HandshakeError, reject};
use crate::data::restore::RestoreInfo;
use crate::driver::MachineType;
use crate::exit::ExitReason;
use crate::identity::foreign_nodes::address_hash;
use crate::monitoring::event_log::EventLogger;
use crate::monitoring::http::AutoJoinRecord;

/// The reason why a node started with `--restore` can't join through `AutoJoin`.
pub(crate) const BACKUP_MISMATCH_REASON: &str = "its cluster isn't known to be restored from the \
                                                 --restore file. To join it anyway, start without \
                                                 --restore";

/// The settings and state that determine how an empty node enters a cluster.
pub(crate) struct JoinPolicy {
    local_member: Member,
    plan: BootstrapPlan,
    /// The address that was given with `--join`.
    seed_address: Option<Address>,
    /// Whether empty nodes become members without an operator.
    auto_join: bool,
    has_join_flag: bool,
    /// The node whose data this host has, if raft.ini now gives the host another id.
    previous_id: Option<NodeId>,
    /// Whether this node has seen a cluster that was restored from the `--restore` file.
    has_seen_restored_cluster: bool,
    /// How this process entered its cluster through `AutoJoin`, if it did.
    auto_join_record: Option<AutoJoinRecord>,
}

impl JoinPolicy {
    pub(crate) fn new(
        local_member: Member,
        settings: &NodeSettings,
        mode: &BootstrapMode,
        restore_info: Option<&RestoreInfo>,
        machine_type: &MachineType,
    ) -> JoinPolicy {
        let seed_address = match mode {
            BootstrapMode::Join(seed_address) => seed_address.clone(),
            _ => None,
        };
        let mut plan = build_bootstrap_plan(settings.config(), mode, restore_info, machine_type);
        plan.hold.clone_from(&settings.bootstrap_hold);
        // With `FormCluster` off, a node that the cluster rejects waits to be added.
        plan.join_only |= plan.hold.is_some() && !settings.ini.form_cluster;
        JoinPolicy {
            local_member,
            plan,
            seed_address,
            auto_join: settings.ini.auto_join,
            has_join_flag: matches!(mode, BootstrapMode::Join(_)),
            previous_id: settings.previous_id,
            has_seen_restored_cluster: false,
            auto_join_record: None,
        }
    }

    pub(crate) const fn plan(&self) -> &BootstrapPlan {
        &self.plan
    }

    pub(crate) const fn seed_address(&self) -> Option<&Address> {
        self.seed_address.as_ref()
    }

    pub(crate) const fn is_auto_join_enabled(&self) -> bool {
        self.auto_join
    }

    pub(crate) const fn auto_join_record(&self) -> Option<AutoJoinRecord> {
        self.auto_join_record
    }

    pub(crate) fn set_auto_join(&mut self, phase: &mut NodePhase, enabled: bool) {
        self.auto_join = enabled;
        self.apply_auto_join(phase);
    }

    /// With `AutoJoin`, requires all nodes for bootstrap, because a quorum of empty nodes may be
    /// the majority of a cluster that has lost its data.
    pub(crate) fn apply_auto_join(&self, phase: &mut NodePhase) {
        if self.auto_join
            && let NodePhase::Bootstrapping(state) = phase
        {
            state.bootstrapper.require_all_nodes();
        }
    }

    /// Returns whether this node requests to be added as a member. A node that restores a backup
    /// wants a new cluster instead, unless the restored cluster already exists.
    pub(crate) fn is_requesting_join(&self, phase: &NodePhase) -> bool {
        let can_join = self.plan.restore_snapshot.is_none() || self.has_seen_restored_cluster;
        self.auto_join && phase.is_bootstrapping() && can_join
    }

    /// Returns the join request to include in this node's handshakes, if any.
    pub(crate) fn join_request(&self, phase: &NodePhase, config: &Config) -> Option<JoinRequest> {
        let node =
            config.node_by_id(self.local_member.id).filter(|_| self.is_requesting_join(phase))?;
        Some(JoinRequest { is_voter: node.role == Role::Voter, cluster: self.plan.cluster_id })
    }

    /// Prevents this empty node from counting towards a new cluster if it is on hold, or if it is
    /// empty only because it was renumbered.
    pub(crate) fn check_can_bootstrap(&self, phase: &NodePhase) -> Result<(), HandshakeError> {
        if !phase.is_bootstrapping() {
            return Ok(());
        }
        let reason = self.describe_renumbering().or_else(|| self.plan.hold.clone());
        let Some(reason) = reason else { return Ok(()) };
        Err(reject(HelloRejection::WRONG_NODES, format!("both nodes are empty, but {reason}")))
    }

    fn describe_renumbering(&self) -> Option<String> {
        let (local_id, previous_id) = (self.local_member.id, self.previous_id?);
        Some(format!(
            "the host of node {local_id} has the data of node {previous_id}: give the hosts their \
             previous ids in raft.ini or RAFT_NODES. For a new cluster, move that data away, and \
             restart node {local_id}"
        ))
    }

    /// Fails with the reason if even an operator's request can't make this node bootstrap.
    pub(crate) fn check_bootstrap_request(&self) -> Result<(), String> {
        if self.has_join_flag {
            return Err("it was started with --join: restart it without that flag".to_owned());
        }
        self.describe_renumbering().map_or(Ok(()), Err)
    }

    /// Lets this process bootstrap a cluster. Returns whether it was on hold.
    pub(crate) fn release_hold(&mut self, phase: &mut NodePhase) -> bool {
        let NodePhase::Bootstrapping(state) = phase else { return false };
        let was_on_hold = self.plan.hold.take().is_some();
        if was_on_hold {
            self.plan.join_only = false;
            state.bootstrapper.release_hold();
        }
        was_on_hold
    }

    /// Describes what an empty node is waiting for, for the service manager.
    pub(crate) const fn describe_wait(&self) -> &'static str {
        if self.has_join_flag {
            "waiting for a cluster to add it"
        } else if self.plan.hold.is_some() {
            "no data: waiting for its volume, its cluster, or `raft-ctl bootstrap`"
        } else {
            "waiting for the other nodes of a new cluster"
        }
    }

    /// Returns the address hashes with which an empty node indicates its intended cluster. The
    /// node's own address alone would indicate nothing.
    pub(crate) fn configured_address_hashes(&self, phase: &NodePhase, config: &Config) -> Vec<u64> {
        if !phase.is_bootstrapping() || config.nodes.len() == 1 {
            return Vec::new();
        }
        let nodes = config.nodes.iter().take(MAX_MEMBERS as usize);
        let mut addresses: Vec<_> = nodes.map(|node| node.address()).collect();
        addresses.extend(self.seed_address.clone());
        addresses.iter().map(|address| address_hash(&address.to_string())).collect()
    }

    /// Handles a rejection of this node while it is empty. The node exits on the first rejection
    /// unless it is waiting to be added.
    pub(crate) fn on_rejected_while_empty(
        &mut self,
        phase: &mut NodePhase,
        peer: NodeId,
        code: HelloRejection,
        text: &str,
        tags: &IdentityTags,
    ) -> Result<(), ExitReason> {
        let restored_from = tags.history.and_then(|history| history.restored);
        self.has_seen_restored_cluster |=
            restored_from.is_some() && restored_from == self.plan.restore_snapshot;
        let is_requesting_join = self.is_requesting_join(phase);
        match phase {
            NodePhase::Bootstrapping(state)
                if state.bootstrapper.is_join_only() || is_requesting_join =>
            {
                state.bootstrapper.on_rejected(peer, code, text);
                Ok(())
            }
            _ if self.auto_join => Err(rejection_exit(peer, BACKUP_MISMATCH_REASON)),
            _ => Err(rejection_exit(peer, text)),
        }
    }

    /// Warns the operator that this node has entered a cluster with an empty directory, because an
    /// unmounted volume looks the same.
    pub(crate) fn report_auto_join(
        &mut self,
        logger: &mut EventLogger,
        bootstrap: &Bootstrap,
        time: SystemTime,
    ) {
        let is_initial_member = bootstrap.configuration.member(self.local_member).is_some();
        let kind = if is_initial_member { "formed" } else { "joined" };
        let detail = format!(
            "the data directory was empty, so this node has {kind} cluster {}. If it should have \
             had data, check that its volume is mounted",
            bootstrap.cluster
        );
        logger.log(LogEvent::AutoJoined, &detail);
        self.auto_join_record = Some(AutoJoinRecord { kind, time });
    }
}

fn build_bootstrap_plan(
    config: &Config,
    mode: &BootstrapMode,
    restore_info: Option<&RestoreInfo>,
    machine_type: &MachineType,
) -> BootstrapPlan {
    let mut settings = Vec::new();
    put_machine_name(machine_type.name, &mut settings);
    match restore_info {
        Some(backup) => settings.extend(&backup.settings),
        None => settings.extend(Settings::default().encode()),
    }
    let initial_member = |node: &NodeConfig| InitialMember {
        id: node.id,
        address: node.address().to_string(),
        is_voter: node.role == Role::Voter,
    };
    let mut initial_members: Vec<InitialMember> = config.nodes.iter().map(initial_member).collect();
    initial_members.sort_by_key(|initial_member| initial_member.id);
    let quorum_needs_form_flag = config.cluster.storage_class != StorageClass::Memory;
    BootstrapPlan {
        cluster_name: config.cluster.name.clone(),
        cluster_id: config.cluster.cluster_id,
        initial_members,
        // A mere quorum must not bootstrap a cluster with a fixed id or a restored state. Two
        // quorums may each bootstrap a cluster concurrently, and one of the clusters is then
        // abandoned. With the same id, the nodes couldn't distinguish the two, and abandoning a
        // cluster would lose its restored state.
        quorum_suffices: config.cluster.cluster_id.is_none()
            && restore_info.is_none()
            && (*mode == BootstrapMode::Quorum || !quorum_needs_form_flag),
        quorum_needs_form_flag,
        join_only: matches!(mode, BootstrapMode::Join(_)),
        hold: None,
        settings,
        restore_snapshot: restore_info.map(|restore_info| restore_info.id),
    }
}

pub(crate) fn rejection_exit(peer: NodeId, text: &str) -> ExitReason {
    ExitReason::Rejected(format!(
        "node {peer} rejected this node: {text}. Nothing was changed here"
    ))
}
