//! Computes the target of a membership change from the current members and the command line.

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::commands::member_list::format_members;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_model::{Index, Member, MemberInfo, MemberRole, NodeId};
use raft_ops::config::Address;
use raft_wire::StatusReply;

use super::identify::{NewNode, identify_node};

/// The membership that the user has requested.
pub(super) struct TargetMembership<'a> {
    leader_status: StatusReply,
    context: &'a Context,
    /// Sorted by node id.
    pub(super) members: Vec<MemberInfo>,
    /// Notes for the user, which are printed after the result.
    pub(super) notes: Vec<String>,
}

impl<'a> TargetMembership<'a> {
    /// Queries the leader, and starts from the current members, or from the target of the change in
    /// progress.
    pub(super) fn fetch(context: &'a Context) -> Result<TargetMembership<'a>, CliError> {
        let leader_status = ClusterStatus::wait_for_leader(context)?;
        Ok(TargetMembership {
            members: leader_status.configuration.target_members(),
            leader_status,
            context,
            notes: Vec::new(),
        })
    }

    pub(super) fn current_members(&self) -> &[MemberInfo] {
        self.leader_status.configuration.members()
    }

    /// Returns the current members that aren't part of the target.
    pub(super) fn removed_members(&self) -> impl Iterator<Item = &MemberInfo> {
        let is_retained = |old: &MemberInfo| {
            self.members.iter().any(|member| member.identity() == old.identity())
        };
        self.current_members().iter().filter(move |old| !is_retained(old))
    }

    /// Returns the index of the configuration entry that this target is based on.
    pub(super) fn base_index(&self) -> Index {
        self.leader_status.configuration_index
    }

    /// Whether the target is already the committed membership.
    pub(super) fn is_reached(&self) -> bool {
        self.current_members() == self.members && self.leader_status.commit >= self.base_index()
    }

    /// Whether the change in progress leads to this target.
    pub(super) fn is_in_progress(&self) -> bool {
        self.leader_status.configuration.target_members() == self.members
    }

    pub(super) fn add(&mut self, nodes: &[String], learner_only: bool) -> Result<(), CliError> {
        let role = if learner_only { MemberRole::Learner } else { MemberRole::Voter };
        for name in nodes {
            let new_node = self.identify_new_node(name)?;
            self.add_node(new_node, role)?;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, nodes: &[String]) -> Result<(), CliError> {
        for name in nodes {
            let id = match self.resolve_member(name) {
                Ok(id) => id,
                // Repeating the command after it has taken effect isn't an error.
                Err(not_a_member) => self.resolve_removed_member(name).ok_or(not_a_member)?,
            };
            self.members.retain(|member| member.id != id);
        }
        Ok(())
    }

    /// Replaces a member with a new node that has the same id. The new node is expected at
    /// `new_address` if that is given, and otherwise at the member's address or the address in
    /// raft.ini.
    pub(super) fn replace(
        &mut self,
        name: &str,
        new_address: Option<&str>,
    ) -> Result<(), CliError> {
        let id = self.resolve_member(name)?;
        let old_members: Vec<MemberInfo> =
            self.members.iter().filter(|member| member.id == id).cloned().collect();
        let node_config = self.context.config.as_ref().and_then(|config| config.node_by_id(id));
        let addresses = match new_address {
            Some(new_address) => vec![parse_address(new_address)?],
            None => {
                let member_addresses =
                    old_members.iter().filter_map(|member| member.address.parse().ok());
                let mut addresses: Vec<Address> = member_addresses.collect();
                let configured = node_config.map(|node| node.address());
                addresses.extend(configured.filter(|configured| !addresses.contains(configured)));
                addresses
            }
        };
        let new_node = identify_node(&addresses, &self.leader_status, self.context)?;
        if new_node.member.id != id {
            let actual_id = new_node.member.id;
            let address = new_node.address;
            let message = format!("node {actual_id} responds at {address}, not node {id}");
            return Err(CliError::new(ErrorCode::WrongCluster, message).hint(format!(
                "start the new node as node {id}, or use `members add` and `members rm`; nothing \
                 was changed"
            )));
        }
        if old_members.iter().any(|member| member.identity() == Some(new_node.member)) {
            // An earlier run of the same command may already have replaced the old node.
            let address = &new_node.address;
            self.notes.push(format!("node {id} at {address} is the current member, with its data"));
            return Ok(());
        }
        let is_voter = old_members.iter().any(|member| member.standing == MemberRole::Voter);
        let role = if is_voter { MemberRole::Voter } else { MemberRole::Learner };
        self.members.retain(|member| member.id != id);
        self.add_node(new_node, role)
    }

    /// Replaces the whole membership. Each name refers to an existing member or to a new node.
    pub(super) fn set_members(
        &mut self,
        voters: &[String],
        learners: &[String],
    ) -> Result<(), CliError> {
        let previous_members = std::mem::take(&mut self.members);
        for (names, role) in [(voters, MemberRole::Voter), (learners, MemberRole::Learner)] {
            for name in names {
                let member = self
                    .resolve_node_id(name)
                    .and_then(|id| previous_members.iter().find(|member| member.id == id));
                match member {
                    Some(member) if self.members.iter().any(|other| other.id == member.id) => {
                        return Err(CliError::usage(format!("node {} is named twice", member.id))
                            .hint("nothing was changed"));
                    }
                    Some(member) => self.upsert(MemberInfo { standing: role, ..member.clone() }),
                    None => self.add_node(self.identify_new_node(name)?, role)?,
                }
            }
        }
        Ok(())
    }

    pub(super) fn set_role(&mut self, nodes: &[String], role: MemberRole) -> Result<(), CliError> {
        for name in nodes {
            let id = self.resolve_member(name)?;
            for member in self.members.iter_mut().filter(|member| member.id == id) {
                member.standing = role;
            }
        }
        Ok(())
    }

    fn add_node(&mut self, new_node: NewNode, role: MemberRole) -> Result<(), CliError> {
        let Member { id, incarnation } = new_node.member;
        self.notes.extend(new_node.note);
        match self.members.iter().find(|member| member.id == id) {
            Some(member) if member.incarnation == Some(incarnation) => {
                // The node was added before. If it votes already, it stays a voter.
                let role = role.max(member.standing);
                self.upsert(MemberInfo { standing: role, ..member.clone() });
            }
            Some(_) => {
                let message =
                    format!("node {id} is already a member, with a different data directory");
                return Err(CliError::new(ErrorCode::BadMembers, message).hint(format!(
                    "to replace it with the new node, run `{} members replace {id}`; nothing \
                     was changed",
                    self.context.command_prefix()
                )));
            }
            None => self.upsert(MemberInfo {
                id,
                incarnation: Some(incarnation),
                standing: role,
                address: new_node.address.to_string(),
            }),
        }
        Ok(())
    }

    /// Adds a member, or overwrites the one with the same node id and incarnation.
    fn upsert(&mut self, member: MemberInfo) {
        self.members
            .retain(|other| (other.id, other.incarnation) != (member.id, member.incarnation));
        self.members.push(member);
        self.members.sort_by_key(|member| (member.id, member.incarnation));
    }

    /// Queries the identity of the node `name`, which is a node in raft.ini or an address.
    fn identify_new_node(&self, name: &str) -> Result<NewNode, CliError> {
        let config = self.context.config.as_ref();
        let configured = config.and_then(|config| config.node(name)).map(|node| node.address());
        let address = match configured {
            Some(configured) => configured,
            None => parse_address(name)?,
        };
        identify_node(&[address], &self.leader_status, self.context)
    }

    /// Looks `name` up in raft.ini, or parses it as a node id.
    fn resolve_node_id(&self, name: &str) -> Option<NodeId> {
        let config = self.context.config.as_ref();
        let configured = config.and_then(|config| config.node(name)).map(|node| node.id);
        configured.or_else(|| name.parse().ok().and_then(NodeId::new))
    }

    /// Resolves `name` to a node that the change in progress is removing, or that is already
    /// removed.
    fn resolve_removed_member(&mut self, name: &str) -> Option<NodeId> {
        let id = self.resolve_node_id(name)?;
        if self.current_members().iter().any(|info| info.id == id) {
            return Some(id);
        }
        let removed = self.leader_status.configuration.removed();
        if removed.iter().all(|member| member.id != id) {
            return None;
        }
        self.notes.push(format!("node {id} was removed before"));
        Some(id)
    }

    /// Resolves a name or an address to the id of a target member.
    fn resolve_member(&self, name: &str) -> Result<NodeId, CliError> {
        let id = self.resolve_node_id(name);
        let member = self.members.iter().find(|member| Some(member.id) == id);
        let member = member.or_else(|| self.members.iter().find(|member| member.address == name));
        member.map(|member| member.id).ok_or_else(|| {
            let members = format_members(&self.members);
            CliError::usage(format!("{name} isn't a member of the cluster"))
                .hint(format!("its members are {members}; nothing was changed"))
        })
    }
}

fn parse_address(text: &str) -> Result<Address, CliError> {
    text.parse().map_err(|reason| {
        let message = format!("{text} isn't a node of the configuration, and an address {reason}");
        CliError::usage(message).hint("nothing was changed")
    })
}
