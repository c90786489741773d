//! What must hold even if copies of directories fork the log.
//!
//! The other checks assume one history. A copy that nobody could expose may end that, as docs/guarantees.md says. These
//! checks notice that moment, report it if no such copy has voted, and go on afterwards. They use no node's lineage.

use std::collections::BTreeMap;
use std::path::Path;

use raft_consensus::Raft;
use raft_model::{Index, LogId, Term};
use raft_storage::{Inspection, SetAside};

use super::disks::DATA;
use super::invariants::Broken;
use super::tap::Heard;
use super::{World, journal};
use crate::disk::SimulatedDisk;

/// How long a node with a working disk may take to make its commit index durable, in nanoseconds.
const COMMIT_SYNC_NANOS: u64 = 1_500_000_000;

/// A machine, and the number of a process on it.
type ProcessId = (usize, u64);

/// All logs that leaders have made.
#[derive(Debug, Default)]
pub(super) struct Branches {
    /// For each leader of each term, the last entry of its log when it was elected.
    elections: BTreeMap<Term, Vec<LogId>>,
    /// The latest entry that the leader of each term has committed.
    commits: BTreeMap<Term, LogId>,
    /// The state hash after each entry. If its term had several leaders, the key includes whom the node followed.
    states: BTreeMap<(LogId, Option<ProcessId>), u128>,
    /// Whether a process has counted towards quorums although it lacks promises of its member, and knows nothing of it.
    pub(super) has_unexposed_voter: bool,
    has_forked: bool,
}

/// What is known of the directory on one machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryView {
    /// Whether it lacks promises that its member has made on another copy.
    pub(crate) lacks_promises: bool,
    /// Whether its node has been in doubt since the directory came here.
    pub(crate) was_in_doubt: bool,
    /// The latest entry that its node must remember as committed, also after a power cut.
    durable_commit: LogId,
}

/// What the last check found in a process.
#[derive(Debug, Default)]
pub(crate) struct ProcessView {
    pub(crate) is_in_doubt: bool,
    pub(crate) has_counted: bool,
    leads: Option<Term>,
    applied: LogId,
    commit: LogId,
    /// An earlier commit, and when it was seen.
    unsynced_commit: (LogId, u64),
}

impl DirectoryView {
    pub(super) fn of_copy() -> DirectoryView {
        DirectoryView { lacks_promises: true, ..DirectoryView::default() }
    }
}

impl Branches {
    /// Whether a log that ends with `last` may contain `id`. If a term had two leaders, either may have made the log.
    pub(super) fn may_hold(&self, last: LogId, id: LogId) -> bool {
        if last.term <= id.term {
            return last.term == id.term && id.index <= last.index;
        }
        self.elections
            .get(&last.term)
            .is_none_or(|all| all.iter().any(|before| self.may_hold(*before, id)))
    }

    /// The same, if it doesn't depend on which of two leaders has made an entry.
    pub(super) fn surely_holds(&self, last: LogId, id: LogId) -> bool {
        self.may_hold(last, id)
            && self.elections.range(id.term..=last.term).all(|(_, all)| all.len() == 1)
    }

    /// The nodes have one log again, so only commits from now on must survive.
    pub(super) fn begin_again(&mut self) {
        self.commits.clear();
        self.has_unexposed_voter = false;
    }

    /// Takes in what a leader does. Returns how that contradicts another leader, if it does.
    fn observe_leader(&mut self, raft: &Raft, is_new: bool) -> Option<String> {
        let term = raft.leads()?;
        if is_new {
            let before = raft.id(raft.runs().next_back()?.first.previous())?;
            self.elections.entry(term).or_default().push(before);
            if self.elections[&term].len() > 1 {
                return Some(format!("term {term} has two leaders"));
            }
            let (_, lost) = self.commits.range(..term).next_back()?;
            return (!self.may_hold(before, *lost))
                .then(|| format!("the leader of term {term} lacks {lost}"));
        }
        let commit = raft.id(raft.commit()).filter(|id| id.term == term)?;
        self.commits.insert(term, commit);
        let (later, befores) = self.elections.range(term.next()..).next()?;
        (!self.may_hold(befores[0], commit))
            .then(|| format!("the leader of term {later} lacks {commit}"))
    }
}

impl World {
    /// Checks a node after one of its turns, in a world with copies.
    pub(super) fn check_branches(&mut self, machine: usize, heard: &[Heard]) {
        self.track_doubt(machine, heard);
        let host = &mut self.hosts[machine];
        let Some(raft) =
            host.server.as_ref().and_then(|server| server.driver()).map(|it| it.raft())
        else {
            return;
        };
        let is_new = std::mem::replace(&mut host.process.view.leads, raft.leads()) != raft.leads();
        if let Some(fork) = self.branches.observe_leader(raft, is_new) {
            self.fork_history(&fork);
        }
        if let Err(text) =
            self.check_commit_is_kept(machine).and_then(|()| self.check_state(machine))
        {
            self.found_on_any_branch(format!("node {}: {text}", machine + 1));
        }
    }

    /// The cluster has no single history any more.
    pub(super) fn fork_history(&mut self, how: &str) {
        if !self.branches.has_unexposed_voter {
            self.found_on_any_branch(format!("{how}, although no unexposed copy has voted"));
        }
        if !std::mem::replace(&mut self.branches.has_forked, true) {
            journal::mark("world", "the log forks");
        }
        self.is_forked = true;
    }

    pub(super) fn track_doubt(&mut self, machine: usize, heard: &[Heard]) {
        let host = &mut self.hosts[machine];
        for event in heard {
            match event {
                Heard::DoubtsItself => {
                    (host.process.view.is_in_doubt, host.directory.was_in_doubt) = (true, true)
                }
                Heard::Recovers => {
                    (host.process.view.is_in_doubt, host.directory.lacks_promises) = (false, false)
                }
                _ => {}
            }
        }
        if host.raft().is_none_or(Raft::abstains) {
            return;
        }
        host.process.view.has_counted = true;
        if host.directory.lacks_promises
            && !host.process.view.is_in_doubt
            && !self.branches.has_unexposed_voter
        {
            journal::mark("world", "a copy that can't be told");
            self.branches.has_unexposed_voter = true;
        }
        let member = self.ledgers.member(machine);
        for twin in (0..self.hosts.len())
            .filter(|other| *other != machine && self.ledgers.member(*other) == member)
        {
            self.hosts[twin].directory.lacks_promises = true;
        }
    }

    /// A node keeps what it has committed, until it quarantines its log.
    fn check_commit_is_kept(&mut self, machine: usize) -> Result<(), Broken> {
        let has_calm_disk = self.scenario.accident().is_some();
        let host = &mut self.hosts[machine];
        let Some(raft) = host.raft() else { return Ok(()) };
        let (last, commit) = (raft.last(), raft.id(raft.commit().min(raft.durable())));
        let view = &mut host.process.view;
        let known = view.commit.max(host.directory.durable_commit);
        if !self.branches.may_hold(last, known) {
            return Err(format!(
                "it had committed {known}, and has dropped it for a log up to {last}"
            ));
        }
        view.commit = known.max(commit.unwrap_or_default());
        let (earlier, seen_at) = view.unsynced_commit;
        if has_calm_disk && self.now > seen_at.max(host.paused_until) + COMMIT_SYNC_NANOS {
            host.directory.durable_commit = host.directory.durable_commit.max(earlier);
            view.unsynced_commit = (view.commit, self.now);
        }
        Ok(())
    }

    /// An entry leads to the same state on every node, unless two logs were spliced.
    fn check_state(&mut self, machine: usize) -> Result<(), Broken> {
        let host = &self.hosts[machine];
        let Some(driver) = host.driver().filter(|driver| !driver.is_loading_in_place()) else {
            return Ok(());
        };
        let applied = driver.state().applied();
        if applied == host.process.view.applied || applied.index <= Index(1) {
            return Ok(());
        }
        let mut leader = None;
        if self.branches.elections.get(&applied.term).is_some_and(|all| all.len() > 1) {
            let [only] = self.leaders_of(driver.raft())[..] else { return Ok(()) };
            leader = Some(only);
        }
        let hash = driver.state_hash();
        if *self.branches.states.entry((applied, leader)).or_insert(hash) != hash {
            return Err(format!("two logs were spliced: the states after {applied} differ"));
        }
        self.hosts[machine].process.view.applied = applied;
        Ok(())
    }

    /// The processes that this core may be following. A leader's clone may lead the same term.
    fn leaders_of(&self, raft: &Raft) -> Vec<ProcessId> {
        let is_leader = |other: &Raft| {
            other.leads().is_some() && other.term_and_leader() == raft.term_and_leader()
        };
        let leaders =
            self.hosts.iter().enumerate().filter(|(_, host)| host.raft().is_some_and(is_leader));
        leaders.map(|(machine, host)| (machine, host.epoch)).collect()
    }

    /// A start has found the log quarantined. What the node had committed must be readable there.
    pub(super) fn check_quarantine(&mut self, machine: usize) {
        let committed = std::mem::take(&mut self.hosts[machine].directory.durable_commit);
        let disk = self.copy_of(machine);
        let is_kept = |(SetAside::Entries(path) | SetAside::Directory(path)): &SetAside| {
            let survey = Inspection::open(disk.clone(), path).and_then(|folder| folder.survey());
            survey.is_ok_and(|survey| {
                let mut ends = survey.snapshots.iter().map(|it| it.last).chain([survey.last]);
                ends.any(|last| self.branches.may_hold(last, committed))
            })
        };
        if committed != LogId::ORIGIN && !self.folders_on(&disk, machine).iter().any(is_kept) {
            self.found_on_any_branch(format!(
                "node {} keeps no readable copy of {committed}",
                machine + 1
            ));
        }
    }

    pub(super) fn folders_on(&self, disk: &SimulatedDisk, machine: usize) -> Vec<SetAside> {
        let directory = Path::new(DATA).join(self.hosts[machine].id.to_string());
        SetAside::list(disk, &directory).expect("the disk has no faults")
    }
}
