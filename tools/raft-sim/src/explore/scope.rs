//! The scope of a model checker run: its initial cluster, and the limits on each kind of event.

use raft_consensus::Raft;

use super::event::LimitKind;
use super::packed_log::MAX_ENTRIES;
use super::panics::catch_panic;
use super::safety::MAX_TERM;
use crate::script::ScriptRunner;

/// The initial cluster of an exploration, and the maximum number of events of each kind. Within
/// these limits, every order of events is explored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scope {
    /// The script that creates the cluster and brings it into its initial state. Links that the
    /// script cuts stay cut.
    pub setup: String,
    /// The maximum number of election timeouts. Each term has at most one election, so this also
    /// limits the terms.
    pub max_elections: u8,
    /// The maximum number of times that a follower loses the connection to its leader and finds the
    /// leader's port closed.
    pub max_closed_ports: u8,
    /// Whether the messages that one node sends to another in one event loop iteration are
    /// delivered or lost together. They then count as one message.
    pub batch_messages: bool,
    /// The maximum number of lost messages. A link that stalls forever doesn't count towards it.
    pub max_losses: u8,
    /// The maximum number of duplicated messages.
    pub max_duplicates: u8,
    /// The maximum number of messages that overtake earlier ones from the same sender.
    pub max_reorderings: u8,
    /// The maximum number of entries that clients propose, singly or in runs.
    pub max_entries: u8,
    /// The maximum number of heartbeats, not counting each leader's first.
    pub max_heartbeats: u8,
    /// The maximum number of crashes, each followed by a restart.
    pub max_crashes: u8,
    /// The maximum number of client reads.
    pub max_reads: u8,
    /// The maximum number of leadership transfer requests.
    pub max_transfers: u8,
    /// The maximum number of requests to change the membership to one of `voter_sets`.
    pub max_membership_changes: u8,
    /// The voter sets that may be requested, as bit masks. Bit 0 is node 1.
    pub voter_sets: Vec<u8>,
    /// The maximum number of times that a leader's disk stalls for an election timeout.
    pub max_stalls: u8,
    /// The maximum number of times that a disk has space for the term and vote, but not for
    /// entries.
    pub max_full_disks: u8,
    /// The maximum number of snapshots.
    pub max_snapshots: u8,
    /// The interval, in states, at which to check that the cluster recovers, both with all nodes
    /// and with one node down. Zero disables the check.
    pub recovery_interval: u32,
    /// If set, the setup is not used. Instead, a node restarts from an old disk image that lacks
    /// one write and this many terms. Only `recovery_interval` and the limits on elections,
    /// entries, heartbeats and crashes apply then.
    pub rollback_terms: Option<u8>,
    /// With `rollback_terms`: whether the node that lacks the write was paused while it was the
    /// leader, instead of being down.
    pub has_paused_leader: bool,
}

impl Scope {
    /// Creates a scope with all limits at zero, so that only the consequences of `setup` are
    /// explored.
    #[must_use]
    pub fn with_setup(setup: &str) -> Scope {
        Scope { setup: setup.to_owned(), ..Scope::default() }
    }

    /// Creates a scope with two elections in a new three-node cluster.
    #[must_use]
    pub fn two_elections() -> Scope {
        Scope { max_elections: 2, ..Scope::with_setup("cluster 3 election=40ms pre-vote=off") }
    }

    pub(super) const fn limit(&self, kind: LimitKind) -> u8 {
        match kind {
            LimitKind::Loss => self.max_losses,
            LimitKind::Duplicate => self.max_duplicates,
            LimitKind::Reordering => self.max_reorderings,
            LimitKind::Election => self.max_elections,
            LimitKind::ClosedPort => self.max_closed_ports,
            LimitKind::Entry => self.max_entries,
            LimitKind::Heartbeat => self.max_heartbeats,
            LimitKind::Crash => self.max_crashes,
            LimitKind::Read => self.max_reads,
            LimitKind::Transfer => self.max_transfers,
            LimitKind::MembershipChange => self.max_membership_changes,
            LimitKind::Stall => self.max_stalls,
            LimitKind::FullDisk => self.max_full_disks,
            LimitKind::Snapshot => self.max_snapshots,
        }
    }

    /// Runs the setup script and returns the runner with the resulting cluster, or the reason why
    /// that cluster can't be explored.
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
        let new_terms: u64 = [self.max_elections, self.max_closed_ports, self.max_transfers]
            .map(u64::from)
            .iter()
            .sum();
        let max_term =
            max_over_nodes(|raft| raft.hard_state().term.0).unwrap_or_default() + new_terms;
        // A membership change takes up to three entries (prepared, joint and final), and each new
        // leader appends a no-op.
        let new_entries =
            u64::from(self.max_entries) + 3 * u64::from(self.max_membership_changes) + new_terms;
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

    /// Returns the reason why this scope can't be explored, if any.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        self.run_setup().err()
    }

    /// Returns the commands of the setup script: the first line of each paragraph that isn't a
    /// comment.
    pub(super) fn setup_commands(&self) -> impl Iterator<Item = &str> {
        let is_command = |line: &&str| !line.is_empty() && !line.starts_with('#');
        self.setup.split("\n\n").filter_map(move |block| block.lines().find(is_command))
    }

    /// Whether all nodes are initially interchangeable, because the setup only creates a new
    /// cluster.
    pub(super) fn is_symmetric(&self) -> bool {
        let has_distinct_roles =
            ["spare", "vacant", "learner"].iter().any(|keyword| self.setup.contains(keyword));
        self.setup_commands().count() == 1 && !has_distinct_roles
    }
}
