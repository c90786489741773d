//! How a node with an empty directory may enter a cluster: by bootstrapping one, by `--join`, or by `AutoJoin`.

use std::time::SystemTime;

use raft_model::{Bootstrap, MAX_MEMBERS, Member, NodeId};
use raft_ops::config::{Address, Config, Node, Role, StorageClass};
use raft_state::machine::own::put_name;
use raft_state::machine::settings::Settings;
use raft_wire::{Application, HelloRefusal, IdentityTags};

use super::phase::Phase;
use crate::bootstrap::{Begin, InitialMember, Plan};
use crate::connections::handshake::{Rejection, reject};
use crate::data::restore::Restores;
use crate::driver::MachineType;
use crate::exit::Exit;
use crate::identity::strangers::address_hash;
use crate::monitoring::http::AutoJoined;
use crate::monitoring::journal::Journal;

/// Why a node with `--restore` doesn't join by `AutoJoin`.
pub(crate) const OTHER_BACKUP: &str = "its cluster isn't known to be restored from the file of --restore. To join \
                            it all the same, start without --restore";

pub(crate) struct JoinPolicy {
    me: Member,
    plan: Plan,
    /// The address that was given with `--join`.
    contact: Option<Address>,
    /// Whether empty nodes become members without an operator.
    auto_join: bool,
    /// Whether the node takes part in a new cluster if it is empty.
    may_form: bool,
    /// Whether a cluster exists that was restored from the file of `--restore`.
    has_met_restored_cluster: bool,
    /// How this process has entered its cluster by `AutoJoin`, if it has.
    auto_joined: Option<AutoJoined>,
}

impl JoinPolicy {
    pub(crate) fn new(
        me: Member,
        config: &Config,
        begin: &Begin,
        restores: Option<&Restores>,
        machine: &MachineType,
    ) -> JoinPolicy {
        let contact = match begin {
            Begin::Join(contact) => contact.clone(),
            _ => None,
        };
        JoinPolicy {
            me,
            plan: plan(config, begin, restores, machine),
            contact,
            auto_join: false,
            may_form: true,
            has_met_restored_cluster: false,
            auto_joined: None,
        }
    }

    pub(crate) const fn plan(&self) -> &Plan {
        &self.plan
    }

    pub(crate) const fn contact(&self) -> Option<&Address> {
        self.contact.as_ref()
    }

    pub(crate) const fn auto_join(&self) -> bool {
        self.auto_join
    }

    pub(crate) const fn auto_joined(&self) -> Option<AutoJoined> {
        self.auto_joined
    }

    pub(crate) fn set_auto_join(&mut self, phase: &mut Phase, is_on: bool) {
        self.auto_join = is_on;
        self.apply_auto_join(phase);
    }

    pub(crate) fn set_form_cluster(&mut self, is_on: bool) {
        self.may_form = is_on || self.plan.restores.is_some();
        self.plan.joins |= !self.may_form;
    }

    /// With `AutoJoin`, an empty quorum may be the majority of a cluster that has lost its data.
    pub(crate) fn apply_auto_join(&self, phase: &mut Phase) {
        if self.auto_join
            && let Phase::Forming(node) = phase
        {
            node.forming.require_all_nodes();
        }
    }

    /// Whether this node asks the others to make it a member. One that restores a backup wants a new cluster,
    /// unless that exists already.
    pub(crate) fn is_applying(&self, phase: &Phase) -> bool {
        let may_join = self.plan.restores.is_none() || self.has_met_restored_cluster;
        self.auto_join && phase.is_forming() && may_join
    }

    /// What this node asks for in its hellos.
    pub(crate) fn own_application(&self, phase: &Phase, config: &Config) -> Option<Application> {
        let node = config.node_by_id(self.me.id).filter(|_| self.is_applying(phase))?;
        Some(Application { votes: node.role == Role::Voter, cluster: self.plan.cluster })
    }

    /// Keeps this empty node from counting towards a new cluster, if raft.ini forbids one.
    pub(crate) fn check_may_form(&self, phase: &Phase) -> Result<(), Rejection> {
        if self.may_form || !phase.is_forming() {
            return Ok(());
        }
        let text = format!(
            "both nodes are empty, and FormCluster is off at node {}: mount the volumes and restart \
             the nodes, or start all with --restore",
            self.me.id
        );
        Err(reject(HelloRefusal::WRONG_NODES, text))
    }

    /// The addresses by which an empty node shows which cluster it is meant for. Its own alone says nothing.
    pub(crate) fn configured_addresses(&self, phase: &Phase, config: &Config) -> Vec<u64> {
        if !phase.is_forming() || config.nodes.len() == 1 {
            return Vec::new();
        }
        let nodes = config.nodes.iter().take(MAX_MEMBERS as usize);
        let mut addresses: Vec<_> = nodes.map(|node| node.address()).collect();
        addresses.extend(self.contact.clone());
        addresses.iter().map(|address| address_hash(&address.to_string())).collect()
    }

    /// An empty node stops at the first refusal, unless it waits to be added.
    pub(crate) fn refused_while_empty(
        &mut self,
        phase: &mut Phase,
        by: NodeId,
        code: HelloRefusal,
        text: &str,
        tags: &IdentityTags,
    ) -> Result<(), Exit> {
        let restored = tags.history.and_then(|history| history.restored);
        self.has_met_restored_cluster |= restored.is_some() && restored == self.plan.restores;
        let is_applying = self.is_applying(phase);
        match phase {
            Phase::Forming(node) if node.forming.joins() || is_applying => {
                node.forming.refused(by, code, text);
                Ok(())
            }
            _ if self.auto_join => Err(refused(by, OTHER_BACKUP)),
            _ => Err(refused(by, text)),
        }
    }

    /// Tells the operator that this node has entered a cluster with an empty directory. A volume that
    /// isn't mounted looks the same.
    pub(crate) fn report_auto_join(
        &mut self,
        journal: &mut Journal,
        bootstrap: &Bootstrap,
        at: SystemTime,
    ) {
        let is_initial = bootstrap.configuration.member(self.me).is_some();
        let kind = if is_initial { "formed" } else { "joined" };
        let detail = format!(
            "the data directory was empty, so this node has {kind} cluster {}. If it should have \
             had data, check that its volume is mounted",
            bootstrap.cluster
        );
        journal.warn("auto_joined", &detail);
        self.auto_joined = Some(AutoJoined { kind, at });
    }
}

fn plan(
    config: &Config,
    begin: &Begin,
    restores: Option<&Restores>,
    machine: &MachineType,
) -> Plan {
    let mut settings = Vec::new();
    put_name(machine.name, &mut settings);
    match restores {
        Some(backup) => settings.extend(&backup.settings),
        None => settings.extend(Settings::default().encode()),
    }
    let initial = |node: &Node| InitialMember {
        id: node.id,
        address: node.address().to_string(),
        votes: node.role == Role::Voter,
    };
    let mut initial_members: Vec<InitialMember> = config.nodes.iter().map(initial).collect();
    initial_members.sort_by_key(|initial| initial.id);
    Plan {
        cluster_name: config.cluster.name.clone(),
        cluster: config.cluster.cluster_id,
        initial_members,
        // A quorum must not found a cluster with a fixed id or with a restored state. Two quorums
        // may each found a cluster at the same time, and then one of the clusters is given up. If
        // both had the same id, the nodes couldn't tell them apart, and giving up a cluster would
        // lose its restored state.
        quorum_is_enough: config.cluster.cluster_id.is_none()
            && restores.is_none()
            && (*begin == Begin::Quorum || config.cluster.storage_class == StorageClass::Memory),
        joins: matches!(begin, Begin::Join(_)),
        settings,
        restores: restores.map(|restores| restores.id),
    }
}

pub(crate) fn refused(by: NodeId, text: &str) -> Exit {
    Exit::Refused(format!("node {by} refuses this node: {text}. Nothing was changed here"))
}
