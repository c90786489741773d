//! How far an exploration goes.

use raft_consensus::Raft;

use super::event::LimitKind;
use super::packed_log::MAX_ENTRIES;
use super::panics::catch_panic;
use super::safety::MAX_TERM;
use crate::script::ScriptRunner;

/// What an exploration begins with, and how much may happen. Within these limits, everything
/// happens in every order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scope {
    /// The script that makes the cluster and brings it to where the exploration begins. Links that
    /// it cuts stay cut.
    pub setup: String,
    /// How often a node that doesn't lead waits in vain for a leader. In each term there is an
    /// election at most, so this also limits the terms.
    pub elections: u8,
    /// How often a follower loses the connection to its leader and finds its port closed.
    pub closed_ports: u8,
    /// Whether messages that a node sends to another one in the same turn arrive in one turn too, or
    /// are lost together. They then count as one.
    pub batch_messages: bool,
    /// How many messages are lost. A link that stands still from some moment on costs nothing.
    pub losses: u8,
    /// How many messages arrive twice.
    pub duplicates: u8,
    /// How many messages overtake earlier ones of the same sender.
    pub reorderings: u8,
    /// How many entries clients propose.
    pub entries: u8,
    /// How many heartbeats leaders send, beyond the first one of each leader.
    pub heartbeats: u8,
    /// How often a node crashes and starts again.
    pub crashes: u8,
    /// How many reads clients ask for.
    pub reads: u8,
    /// How often a leader is asked to transfer leadership.
    pub transfers: u8,
    /// How often a leader is asked for one of the sets of members in `members`.
    pub membership_changes: u8,
    /// Sets of voters that may be asked for. Bit 0 stands for node 1.
    pub voter_sets: Vec<u8>,
    /// How often the disk of a leader stands still for an election timeout.
    pub stalls: u8,
    /// How often a disk has room for term and vote, but not for entries.
    pub full_disks: u8,
    /// How many snapshots are taken.
    pub snapshots: u8,
    /// Every how many states it is tried whether the cluster recovers from there, with and without
    /// one of the nodes. Zero: never.
    pub recovery_interval: u32,
    /// In place of the setup, a node returns on an image that lacks a write and this many terms. Only `elections`,
    /// `entries`, `heartbeats`, `crashes` and `recovery` apply then.
    pub rollback_terms: Option<u8>,
}

impl Scope {
    /// A scope in which nothing happens after these commands, except what they have led to.
    #[must_use]
    pub fn with_setup(setup: &str) -> Scope {
        Scope { setup: setup.to_owned(), ..Scope::default() }
    }

    /// Two elections in a new cluster of three nodes.
    #[must_use]
    pub fn two_elections() -> Scope {
        Scope { elections: 2, ..Scope::with_setup("cluster 3 election=40ms pre-vote=off") }
    }

    pub(super) const fn limit(&self, kind: LimitKind) -> u8 {
        match kind {
            LimitKind::Loss => self.losses,
            LimitKind::Duplicate => self.duplicates,
            LimitKind::Reordering => self.reorderings,
            LimitKind::Election => self.elections,
            LimitKind::ClosedPort => self.closed_ports,
            LimitKind::Entry => self.entries,
            LimitKind::Heartbeat => self.heartbeats,
            LimitKind::Crash => self.crashes,
            LimitKind::Read => self.reads,
            LimitKind::Transfer => self.transfers,
            LimitKind::MembershipChange => self.membership_changes,
            LimitKind::Stall => self.stalls,
            LimitKind::FullDisk => self.full_disks,
            LimitKind::Snapshot => self.snapshots,
        }
    }

    /// The cluster as the setup leaves it. The error says why an exploration can't begin with it.
    pub(super) fn run_setup(&self) -> Result<ScriptRunner, String> {
        let mut runner = ScriptRunner::default();
        catch_panic(|| {
            for command in self.setup_commands() {
                runner.execute(command);
            }
        })?;
        let running: Vec<_> = runner.hosts.values().filter_map(|host| host.raft.as_ref()).collect();
        if running.len() != runner.hosts.len() || !(1..=5).contains(&running.len()) {
            return Err("the script must leave one to five nodes, all running".to_owned());
        }
        let max_over_nodes = |value: fn(&Raft) -> u64| running.iter().map(|raft| value(raft)).max();
        let new_terms: u64 =
            [self.elections, self.closed_ports, self.transfers].map(u64::from).iter().sum();
        let max_term =
            max_over_nodes(|raft| raft.hard_state().term.0).unwrap_or_default() + new_terms;
        let new_entries =
            u64::from(self.entries) + 3 * u64::from(self.membership_changes) + new_terms;
        let max_index =
            max_over_nodes(|raft| raft.last_log_id().index.0).unwrap_or_default() + new_entries;
        if max_term > MAX_TERM as u64 || max_index > MAX_ENTRIES {
            return Err(format!(
                "the nodes would reach term {max_term} and entry {max_index}, and an exploration \
                 goes no further than term {MAX_TERM} and entry {MAX_ENTRIES}"
            ));
        }
        Ok(runner)
    }

    /// Why this scope can't be explored, if there is a reason.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        self.run_setup().err()
    }

    /// The commands of the setup.
    pub(super) fn setup_commands(&self) -> impl Iterator<Item = &str> {
        let is_command = |line: &&str| !line.is_empty() && !line.starts_with('#');
        self.setup.split("\n\n").filter_map(move |block| block.lines().find(is_command))
    }

    /// Whether all nodes are alike at the start, because the setup is nothing but a new cluster.
    pub(super) fn is_symmetric(&self) -> bool {
        let has_distinct_roles =
            ["spare", "vacant", "learner"].iter().any(|keyword| self.setup.contains(keyword));
        self.setup_commands().count() == 1 && !has_distinct_roles
    }
}
