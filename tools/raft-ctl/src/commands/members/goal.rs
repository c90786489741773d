//! Computes the requested members from the present ones and the command line.

use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::member_list::members_text;
use raft_ctl_core::commands::nodes::Nodes;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_model::{Index, Member, MemberInfo, MemberRole, NodeId};
use raft_ops::config::Address;
use raft_wire::StatusReply;

use super::identify::{Found, identify};

/// The requested members.
pub(super) struct Goal<'a> {
    leader: StatusReply,
    context: &'a Context,
    /// Ordered by node.
    pub(super) members: Vec<MemberInfo>,
    pub(super) notes: Vec<String>,
}

impl<'a> Goal<'a> {
    /// Begins with the present members, or the future ones if a change is in progress.
    pub(super) fn ask(context: &'a Context) -> Result<Goal<'a>, CliError> {
        let leader = Nodes::led(context)?;
        Ok(Goal { members: leader.configuration.goal(), leader, context, notes: Vec::new() })
    }

    /// The present members.
    pub(super) fn before(&self) -> &[MemberInfo] {
        self.leader.configuration.members()
    }

    /// The present members that aren't among the requested ones.
    pub(super) fn gone(&self) -> impl Iterator<Item = &MemberInfo> {
        let stays = |old: &MemberInfo| {
            self.members.iter().any(|member| member.identity() == old.identity())
        };
        self.before().iter().filter(move |old| !stays(old))
    }

    /// The index of the configuration that this one is based on.
    pub(super) fn expected(&self) -> Index {
        self.leader.configuration_index
    }

    /// Whether the present members are the requested ones.
    pub(super) fn is_reached(&self) -> bool {
        self.before() == self.members && self.leader.commit >= self.expected()
    }

    /// Whether the change in progress leads to the requested members.
    pub(super) fn is_under_way(&self) -> bool {
        self.leader.configuration.goal() == self.members
    }

    pub(super) fn add(&mut self, nodes: &[String], learner_only: bool) -> Result<(), CliError> {
        let role = if learner_only { MemberRole::Learner } else { MemberRole::Voter };
        for name in nodes {
            let found = self.new_node(name)?;
            self.add_found(found, role)?;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, nodes: &[String]) -> Result<(), CliError> {
        for name in nodes {
            let id = match self.member(name) {
                Ok(id) => id,
                // The command may be repeated after it has taken effect. That is no error.
                Err(not_a_member) => self.leaving(name).ok_or(not_a_member)?,
            };
            self.members.retain(|member| member.id != id);
        }
        Ok(())
    }

    /// Replaces a member with a new node of the same number. That is at the address `with`, or else at
    /// the member's address or the one in raft.ini.
    pub(super) fn replace(&mut self, node: &str, with: Option<&str>) -> Result<(), CliError> {
        let id = self.member(node)?;
        let old: Vec<MemberInfo> =
            self.members.iter().filter(|member| member.id == id).cloned().collect();
        let known = self.context.config.as_ref().and_then(|config| config.node_by_id(id));
        let addresses = match with {
            Some(with) => vec![address(with)?],
            None => {
                let members = old.iter().filter_map(|member| member.address.parse().ok());
                let mut addresses: Vec<Address> = members.collect();
                let listed = known.map(|node| node.address());
                addresses.extend(listed.filter(|listed| !addresses.contains(listed)));
                addresses
            }
        };
        let found = identify(&addresses, &self.leader, self.context)?;
        if found.member.id != id {
            let other = found.member.id;
            let address = found.address;
            let message = format!("node {other} answers at {address}, not node {id}");
            return Err(CliError::new(Code::WrongCluster, message).hint(format!(
                "start the new node as node {id}, or use `members add` and `members rm`; nothing \
                 was changed"
            )));
        }
        if old.iter().any(|member| member.identity() == Some(found.member)) {
            // This very command may have replaced the old node before.
            let address = &found.address;
            self.notes.push(format!("node {id} at {address} is the present member, with its data"));
            return Ok(());
        }
        let votes = old.iter().any(|member| member.standing == MemberRole::Voter);
        let role = if votes { MemberRole::Voter } else { MemberRole::Learner };
        self.members.retain(|member| member.id != id);
        self.add_found(found, role)
    }

    /// Makes exactly these nodes the members. A name is that of a member, or of a new node.
    pub(super) fn set(&mut self, voters: &[String], learners: &[String]) -> Result<(), CliError> {
        let before = std::mem::take(&mut self.members);
        for (names, standing) in [(voters, MemberRole::Voter), (learners, MemberRole::Learner)] {
            for name in names {
                let member =
                    self.known(name).and_then(|id| before.iter().find(|member| member.id == id));
                match member {
                    Some(member) if self.members.iter().any(|other| other.id == member.id) => {
                        return Err(CliError::usage(format!("node {} is named twice", member.id))
                            .hint("nothing was changed"));
                    }
                    Some(member) => self.put(MemberInfo { standing, ..member.clone() }),
                    None => self.add_found(self.new_node(name)?, standing)?,
                }
            }
        }
        Ok(())
    }

    pub(super) fn set_role(&mut self, nodes: &[String], role: MemberRole) -> Result<(), CliError> {
        for name in nodes {
            let id = self.member(name)?;
            for member in self.members.iter_mut().filter(|member| member.id == id) {
                member.standing = role;
            }
        }
        Ok(())
    }

    fn add_found(&mut self, found: Found, standing: MemberRole) -> Result<(), CliError> {
        let Member { id, incarnation } = found.member;
        self.notes.extend(found.note);
        match self.members.iter().find(|member| member.id == id) {
            Some(member) if member.incarnation == Some(incarnation) => {
                // The node was added before. If it votes already, it stays a voter.
                let standing = standing.max(member.standing);
                self.put(MemberInfo { standing, ..member.clone() });
            }
            Some(_) => {
                let message =
                    format!("node {id} is already a member, with a different data directory");
                return Err(CliError::new(Code::BadMembers, message).hint(format!(
                    "to replace it with the new node, run `raft-ctl members replace {id}`; nothing \
                     was changed"
                )));
            }
            None => self.put(MemberInfo {
                id,
                incarnation: Some(incarnation),
                standing,
                address: found.address.to_string(),
            }),
        }
        Ok(())
    }

    /// Adds a member, or overwrites the one with the same number and incarnation.
    fn put(&mut self, member: MemberInfo) {
        self.members
            .retain(|other| (other.id, other.incarnation) != (member.id, member.incarnation));
        self.members.push(member);
        self.members.sort_by_key(|member| (member.id, member.incarnation));
    }

    /// The node at this address, or at the address that the configuration has for this name.
    fn new_node(&self, name: &str) -> Result<Found, CliError> {
        let config = self.context.config.as_ref();
        let listed = config.and_then(|config| config.node(name)).map(|node| node.address());
        let address = match listed {
            Some(listed) => listed,
            None => address(name)?,
        };
        identify(&[address], &self.leader, self.context)
    }

    /// The number of the node with this name, if there is one.
    fn known(&self, name: &str) -> Option<NodeId> {
        let config = self.context.config.as_ref();
        let listed = config.and_then(|config| config.node(name)).map(|node| node.id);
        listed.or_else(|| name.parse().ok().and_then(NodeId::new))
    }

    /// The node with this name that leaves with the change in progress, or has left.
    fn leaving(&mut self, name: &str) -> Option<NodeId> {
        let id = self.known(name)?;
        if self.before().iter().any(|info| info.id == id) {
            return Some(id);
        }
        let removed = self.leader.configuration.removed();
        if removed.iter().all(|member| member.id != id) {
            return None;
        }
        self.notes.push(format!("node {id} was removed before"));
        Some(id)
    }

    /// The member with this name or address.
    fn member(&self, name: &str) -> Result<NodeId, CliError> {
        let known = self.known(name);
        let member = self.members.iter().find(|member| Some(member.id) == known);
        let member = member.or_else(|| self.members.iter().find(|member| member.address == name));
        member.map(|member| member.id).ok_or_else(|| {
            let members = members_text(&self.members);
            CliError::usage(format!("{name} isn't a member of the cluster"))
                .hint(format!("its members are {members}; nothing was changed"))
        })
    }
}

fn address(text: &str) -> Result<Address, CliError> {
    text.parse().map_err(|reason| {
        let message = format!("{text} isn't a node of the configuration, and an address {reason}");
        CliError::usage(message).hint("nothing was changed")
    })
}
