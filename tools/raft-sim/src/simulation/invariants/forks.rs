//! Invariants that must hold even if copies of data directories fork the log.
//!
//! The log *forks* if nodes commit different entries at one index. The other checks assume that it
//! never does. As docs/guide/guarantees.md explains, a copy that no peer could detect may break
//! that assumption. The checks here detect the fork, report it unless such a copy has voted, and
//! continue afterwards. They don't rely on any node's lineage.

use std::collections::BTreeMap;
use std::path::Path;

use raft_consensus::Raft;
use raft_model::{Index, LogId, NodeId, Term};
use raft_storage::{Inspector, Quarantine};

use super::CheckError;
use super::tap::ObservedEvent;
use crate::disk::SimulatedDisk;
use crate::simulation::Simulation;
use crate::simulation::host::disks::DATA_DIR;
use crate::simulation::report::recorder;

/// How long a node with a working disk may take to make its commit index durable, in nanoseconds.
const COMMIT_SYNC_NANOS: u64 = 1_500_000_000;

/// A host id, and the host's generation, which is incremented whenever its process dies.
type ProcessId = (usize, u64);

/// Tracks all branches of the log that leaders have created.
#[derive(Debug, Default)]
pub(crate) struct ForkChecker {
    /// For each leader of each term, the last entry of its log when it was elected.
    elections: BTreeMap<Term, Vec<LogId>>,
    /// The latest entry that the leader of each term has committed.
    commits: BTreeMap<Term, LogId>,
    /// The state hash after each entry. If the entry's term had several leaders, the key includes
    /// the leader that the node followed.
    state_hashes: BTreeMap<(LogId, Option<ProcessId>), u128>,
    /// Whether a process has counted towards quorums while unaware that it lacks state that its
    /// member had acknowledged.
    pub(crate) has_undetected_copy_voted: bool,
    /// Whether an intruder may take the place of its original.
    pub(crate) may_admit_intruders: bool,
    /// Whether the log has ever forked in this run, so that the coverage marker is counted once. In
    /// contrast, `Simulation::is_forked` disables the other checks.
    has_forked: bool,
}

/// What the checker knows about the data directory of one host.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryView {
    /// Whether the directory lacks votes or entries that its member acknowledged on another copy.
    pub(crate) lacks_acked_state: bool,
    /// Whether the node has been in doubt since the directory was placed on this host.
    pub(crate) was_in_doubt: bool,
    /// The latest entry that the node must remember as committed, even after a power loss.
    durable_commit: LogId,
}

/// The state of a process at the last check.
#[derive(Debug, Default)]
pub(crate) struct ProcessView {
    pub(crate) is_in_doubt: bool,
    pub(crate) has_counted_in_quorum: bool,
    leader_term: Option<Term>,
    /// The host from which each peer was last admitted. That tells a node from its clone.
    peer_hosts: BTreeMap<NodeId, usize>,
    applied: LogId,
    commit: LogId,
    /// An earlier value of `commit`, and when it was seen. It must be durable `COMMIT_SYNC_NANOS`
    /// later.
    unsynced_commit: (LogId, u64),
}

impl DirectoryView {
    pub(crate) fn for_copy() -> DirectoryView {
        DirectoryView { lacks_acked_state: true, ..DirectoryView::default() }
    }
}

impl ForkChecker {
    /// Whether a log that ends with `last` may contain `id`. If a term had two leaders, either may
    /// have created the log.
    pub(crate) fn may_contain(&self, last: LogId, id: LogId) -> bool {
        if last.term <= id.term {
            return last.term == id.term && id.index <= last.index;
        }
        self.elections.get(&last.term).is_none_or(|elections| {
            elections.iter().any(|last_at_election| self.may_contain(*last_at_election, id))
        })
    }

    /// Whether a log that ends with `last` contains `id`, without ambiguity from a term that had
    /// two leaders.
    pub(crate) fn must_contain(&self, last: LogId, id: LogId) -> bool {
        self.may_contain(last, id)
            && self.elections.range(id.term..=last.term).all(|(_, elections)| elections.len() == 1)
    }

    /// Called when the nodes share one log again, in `term`. Only commits from now on must survive.
    pub(crate) fn reset(&mut self, term: Term) {
        // Rollbacks have erased every later term from all disks, so the cluster may use it again.
        if !self.elections.split_off(&term.next()).is_empty() {
            recorder::mark("world", "rollbacks erase a term");
        }
        self.state_hashes.retain(|(id, _), _| id.term <= term);
        self.commits.clear();
        self.has_undetected_copy_voted = false;
    }

    /// Records a leader's election or commit. Returns a description if that conflicts with another
    /// leader.
    fn observe_leader(&mut self, raft: &Raft, is_new_leader: bool) -> Option<String> {
        let term = raft.leadership_term()?;
        if is_new_leader {
            // The entry before the first one of the leader's own term.
            let last_at_election =
                raft.log_id_at(raft.term_runs().next_back()?.first.previous())?;
            self.elections.entry(term).or_default().push(last_at_election);
            if self.elections[&term].len() > 1 {
                return Some(format!("term {term} has two leaders"));
            }
            let (_, earlier_commit) = self.commits.range(..term).next_back()?;
            return (!self.may_contain(last_at_election, *earlier_commit))
                .then(|| format!("the leader of term {term} lacks {earlier_commit}"));
        }
        let commit = raft.log_id_at(raft.commit_index()).filter(|id| id.term == term)?;
        self.commits.insert(term, commit);
        let (later_term, later_elections) = self.elections.range(term.next()..).next()?;
        (!self.may_contain(later_elections[0], commit))
            .then(|| format!("the leader of term {later_term} lacks {commit}"))
    }
}

impl Simulation {
    /// Checks a node after an event loop iteration, in a simulation with directory copies.
    pub(crate) fn check_fork_invariants(&mut self, host_id: usize, events: &[ObservedEvent]) {
        self.track_rollback_doubt(host_id, events);
        self.track_peer_hosts(host_id, events);
        let host = &mut self.hosts[host_id];
        let Some(raft) =
            host.server.as_ref().and_then(|server| server.driver()).map(|driver| driver.raft())
        else {
            return;
        };
        let is_new_leader =
            std::mem::replace(&mut host.process.view.leader_term, raft.leadership_term())
                != raft.leadership_term();
        if let Some(fork) = self.forks.observe_leader(raft, is_new_leader) {
            self.record_fork(&fork);
        }
        if let Err(message) =
            self.check_commit_retained(host_id).and_then(|()| self.check_state_hash(host_id))
        {
            self.report_violation_even_if_forked(format!("node {}: {message}", host_id + 1));
        }
    }

    /// Records that the log has forked, which is a violation unless an undetected copy has voted.
    pub(super) fn record_fork(&mut self, reason: &str) {
        if !self.forks.has_undetected_copy_voted {
            self.report_violation_even_if_forked(format!(
                "{reason}, although no undetected copy has voted"
            ));
        }
        if !std::mem::replace(&mut self.forks.has_forked, true) {
            recorder::mark("world", "the log forks");
        }
        self.is_forked = true;
    }

    /// Updates whether the node is in doubt. Once it counts towards quorums, all other copies of
    /// its directory are considered to lack acknowledged state.
    pub(crate) fn track_rollback_doubt(&mut self, host_id: usize, events: &[ObservedEvent]) {
        let host = &mut self.hosts[host_id];
        for event in events {
            match event {
                ObservedEvent::DoubtRaised => {
                    (host.process.view.is_in_doubt, host.directory.was_in_doubt) = (true, true)
                }
                ObservedEvent::DoubtCleared => {
                    (host.process.view.is_in_doubt, host.directory.lacks_acked_state) =
                        (false, false)
                }
                _ => {}
            }
        }
        // An abstaining node doesn't count towards quorums.
        if host.raft().is_none_or(Raft::is_abstaining) {
            return;
        }
        host.process.view.has_counted_in_quorum = true;
        if host.directory.lacks_acked_state
            && !host.process.view.is_in_doubt
            && !self.forks.has_undetected_copy_voted
        {
            recorder::mark("world", "a copy that can't be told");
            self.forks.has_undetected_copy_voted = true;
        }
        let member = self.ledgers.member(host_id);
        for clone_host in (0..self.hosts.len())
            .filter(|other| *other != host_id && self.ledgers.member(*other) == member)
        {
            self.hosts[clone_host].directory.lacks_acked_state = true;
        }
    }

    fn track_peer_hosts(&mut self, host_id: usize, events: &[ObservedEvent]) {
        let mut last_sender: Option<(NodeId, usize)> = None;
        for event in events {
            if let ObservedEvent::HelloReceived { host_id: sender, .. } = event {
                last_sender = Some((self.hosts[*sender].node_id, *sender));
            } else if *event == ObservedEvent::PeerAdmitted {
                // The checks that assume a single log don't track an intruder's votes and entries.
                self.is_forked |= self.forks.may_admit_intruders
                    && last_sender.is_some_and(|(_, sender)| self.hosts[sender].is_intruder);
                self.hosts[host_id].process.view.peer_hosts.extend(last_sender.take());
            }
        }
    }

    /// Checks that a node retains its committed entries until it quarantines its log (moves it
    /// aside for an operator).
    fn check_commit_retained(&mut self, host_id: usize) -> Result<(), CheckError> {
        let has_reliable_disk = self.scenario.accident().is_some();
        let host = &mut self.hosts[host_id];
        let Some(raft) = host.raft() else { return Ok(()) };
        let (last, commit) =
            (raft.last_log_id(), raft.log_id_at(raft.commit_index().min(raft.durable_index())));
        let view = &mut host.process.view;
        let known_commit = view.commit.max(host.directory.durable_commit);
        if !self.forks.may_contain(last, known_commit) {
            return Err(format!(
                "committed entry {known_commit} was dropped for a log that ends at {last}"
            ));
        }
        view.commit = known_commit.max(commit.unwrap_or_default());
        let (earlier_commit, seen_at) = view.unsynced_commit;
        if has_reliable_disk && self.now > seen_at.max(host.paused_until) + COMMIT_SYNC_NANOS {
            host.directory.durable_commit = host.directory.durable_commit.max(earlier_commit);
            view.unsynced_commit = (view.commit, self.now);
        }
        Ok(())
    }

    /// Checks that an entry leads to the same state on every node, which fails if two logs were
    /// spliced.
    fn check_state_hash(&mut self, host_id: usize) -> Result<(), CheckError> {
        let host = &self.hosts[host_id];
        let Some(driver) = host.driver().filter(|driver| !driver.is_loading_in_place()) else {
            return Ok(());
        };
        let applied = driver.state().applied();
        if applied == host.process.view.applied || applied.index <= Index(1) {
            return Ok(());
        }
        let mut leader = None;
        if self.forks.elections.get(&applied.term).is_some_and(|elections| elections.len() > 1) {
            let [sole_leader] = self.possible_leaders(driver.raft())[..] else { return Ok(()) };
            // If the node's leader has just died, only its clone is left, with a log of its own.
            let (leader_host, _) = sole_leader;
            let admitted = host.process.view.peer_hosts.get(&self.hosts[leader_host].node_id);
            if admitted.is_some_and(|admitted| *admitted != leader_host) {
                recorder::mark("world", "only the leader's clone is left");
                return Ok(());
            }
            leader = Some(sole_leader);
        }
        let hash = driver.state_hash();
        if *self.forks.state_hashes.entry((applied, leader)).or_insert(hash) != hash {
            return Err(format!("two logs were spliced: the states after {applied} differ"));
        }
        self.hosts[host_id].process.view.applied = applied;
        Ok(())
    }

    /// The processes that this core may be following. A leader's clone may lead the same term.
    fn possible_leaders(&self, raft: &Raft) -> Vec<ProcessId> {
        let is_leader = |other: &Raft| {
            other.leadership_term().is_some() && other.term_and_leader() == raft.term_and_leader()
        };
        let leaders =
            self.hosts.iter().enumerate().filter(|(_, host)| host.raft().is_some_and(is_leader));
        leaders.map(|(host_id, host)| (host_id, host.generation)).collect()
    }

    /// Called when a node starts with its log quarantined. Checks that its committed entries are
    /// readable in the quarantine.
    pub(crate) fn check_quarantine(&mut self, host_id: usize) {
        let durable_commit = std::mem::take(&mut self.hosts[host_id].directory.durable_commit);
        let disk = self.copy_directory(host_id);
        let contains_commit =
            |(Quarantine::Entries(path)
             | Quarantine::Directory(path)
             | Quarantine::LostWrites(path)
             | Quarantine::Unverified(path)): &Quarantine| {
                let summary =
                    Inspector::open(disk.clone(), path).and_then(|inspector| inspector.summarize());
                summary.is_ok_and(|summary| {
                    let mut last_ids = summary
                        .snapshots
                        .iter()
                        .map(|snapshot| snapshot.last)
                        .chain([summary.last]);
                    last_ids.any(|last| self.forks.may_contain(last, durable_commit))
                })
            };
        if durable_commit != LogId::ORIGIN
            && !self.quarantines_on(&disk, host_id).iter().any(contains_commit)
        {
            self.report_violation_even_if_forked(format!(
                "node {} keeps no readable copy of {durable_commit}",
                host_id + 1
            ));
        }
    }

    pub(crate) fn quarantines_on(&self, disk: &SimulatedDisk, host_id: usize) -> Vec<Quarantine> {
        let directory = Path::new(DATA_DIR).join(self.hosts[host_id].node_id.to_string());
        Quarantine::list(disk, &directory).expect("the disk has no faults")
    }
}
