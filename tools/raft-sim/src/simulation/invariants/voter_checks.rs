//! Checks the availability guarantees of membership changes. A node that becomes a voter must have
//! nearly the whole log, since commits could otherwise stall until it catches up. And without
//! faults, no node may depose a leader that is in contact with a majority of voters.
//!
//! For each host, `Simulation::observed` has the node's last observed state, and
//! `Simulation::ledgers` what the node has reported as durable.

use std::collections::VecDeque;

use raft_model::{Index, Member, MemberRole, Term};

use super::CheckError;
use super::quorum::is_quorum;
use crate::simulation::{Simulation, SimulationPhase};

/// The number of samples kept for each node. Two are taken per election timeout, so the oldest is
/// more than three timeouts old. That leaves a margin, since a node has caught up if it has all
/// entries that existed two timeouts ago.
const SAMPLE_COUNT: usize = 8;

/// The recent observations of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoterCheckState {
    /// The node's term as leader, and its last log index, at each recent sample.
    log_end_samples: VecDeque<(Option<Term>, Index)>,
    /// The index of the node's configuration after its last iteration.
    config_index: Index,
    /// The leader's term and configuration index at the last sample, if no node had a reason to
    /// depose it.
    stable_leadership: Option<(Term, Index)>,
    /// The last term in which the node started a leadership transfer.
    last_transfer_term: Option<Term>,
    /// When the node last received a message from a leader, as of its last iteration.
    last_leader_contact: Option<u64>,
}

impl Simulation {
    /// Samples all nodes. It is called twice per election timeout.
    pub(super) fn sample_leadership(&mut self) {
        for host_id in 0..self.hosts.len() {
            // When the node resumes, it may finish an iteration with a stale clock reading.
            if self.hosts[host_id].paused_until > self.now {
                self.voter_checks[host_id].log_end_samples.clear();
            }
            let (leader_term, last_index) =
                (self.observed[host_id].leader_term, self.observed[host_id].last_id.index);
            let stable = self.stable_leadership(host_id);
            let state = &mut self.voter_checks[host_id];
            state.log_end_samples.push_back((leader_term, last_index));
            if state.log_end_samples.len() > SAMPLE_COUNT {
                state.log_end_samples.pop_front();
            }
            state.stable_leadership = stable;
        }
    }

    /// Returns the term and configuration index of a leader that no node has a reason to replace: a
    /// majority of voters has just received a message from it, there are no faults, no node is in a
    /// later term, and no leadership transfer or membership change is in progress.
    ///
    /// Contact is measured at the voters, because their responses may have been sent before the
    /// faults ended. Even an aborted transfer rules out the whole term, because its `TimeoutNow`
    /// may still arrive.
    fn stable_leadership(&self, host_id: usize) -> Option<(Term, Index)> {
        let term = self.observed[host_id].leader_term?;
        if self.voter_checks[host_id].last_transfer_term == Some(term) {
            return None;
        }
        let is_undisturbed =
            matches!(self.phase, SimulationPhase::Healed | SimulationPhase::Draining)
                && self.observed.iter().all(|observed| observed.term <= term);
        let driver = self.hosts[host_id].server.as_ref().filter(|_| is_undisturbed)?.driver()?;
        let status = driver.raft().status();
        let (config_index, configuration) = driver.raft().configuration();
        if status.transfer_target.is_some()
            || configuration.is_joint()
            || configuration.is_prepared()
        {
            return None;
        }
        let contact_window = self.faults.election_timeout / 3;
        let local_member = self.ledgers.member(host_id)?;
        let has_recent_contact = |member: Member| {
            (0..self.hosts.len()).any(|voter| {
                let last_contact = self.voter_checks[voter].last_leader_contact;
                self.ledgers.member(voter) == Some(member)
                    && self.is_running(voter)
                    && self.observed[voter].term == term
                    && last_contact.is_some_and(|at| self.now < at + contact_window)
            })
        };
        let is_voter = configuration.is_voter(local_member);
        let has_quorum_contact =
            is_quorum(configuration, |info| info.identity().is_some_and(has_recent_contact));
        (is_voter && has_quorum_contact).then_some((term, config_index))
    }

    /// Called when a leader transfers leadership, for any reason.
    pub(crate) fn on_leadership_transfer(&mut self, host_id: usize) {
        let term = self.hosts[host_id].raft().and_then(|raft| raft.leadership_term());
        let state = &mut self.voter_checks[host_id];
        (state.stable_leadership, state.last_transfer_term) = (None, term);
        self.maybe_delay_leadership_transfer(host_id);
    }

    /// Checks a node after an event loop iteration.
    pub(crate) fn check_voters(&mut self, host_id: usize) -> Result<(), CheckError> {
        let Some(raft) = self.hosts[host_id].raft() else { return Ok(()) };
        let (index, configuration) = raft.configuration();
        let (leader_term, term) = (raft.leadership_term(), self.observed[host_id].term);
        // A former leader may not have received anything from the current term's leader yet.
        let since_contact = raft.term_and_leader().1.and_then(|_| raft.since_leader_contact());
        let since_contact = since_contact.map(|elapsed| elapsed.as_nanos() as u64);
        let last_contact = since_contact.map(|elapsed| self.now.saturating_sub(elapsed));
        let state = &mut self.voter_checks[host_id];
        let is_new_config = std::mem::replace(&mut state.config_index, index) != index;
        state.last_leader_contact = last_contact;
        if let Some((stable_term, config_index)) = state.stable_leadership
            && leader_term.is_none()
        {
            state.stable_leadership = None;
            if term > stable_term && config_index == index {
                return Err(format!(
                    "term {term} deposed the reachable leader of term {stable_term} without any \
                     fault"
                ));
            }
        }
        // If a leader has just entered a joint configuration, its incoming voters must have caught
        // up.
        let Some(term) = leader_term.filter(|_| is_new_config && configuration.is_joint()) else {
            return Ok(());
        };
        let has_led_throughout = state.log_end_samples.len() == SAMPLE_COUNT
            && state.log_end_samples.iter().all(|(leader_term, _)| *leader_term == Some(term));
        let Some((_, old_last_index)) =
            state.log_end_samples.front().copied().filter(|_| has_led_throughout)
        else {
            return Ok(());
        };
        for info in
            configuration.members().iter().filter(|info| info.standing == MemberRole::Incoming)
        {
            let ledger = info.identity().and_then(|member| {
                self.ledgers.for_member(member).max_by_key(|ledger| ledger.last_id())
            });
            let last_index = ledger.map_or(Index::ZERO, |ledger| ledger.last_id().index);
            if last_index < old_last_index && info.identity() != self.ledgers.member(host_id) {
                return Err(format!(
                    "node {} becomes a voter with a log up to {last_index}, but the leader's log \
                     already ended at {old_last_index} more than three election timeouts ago",
                    info.id
                ));
            }
        }
        Ok(())
    }
}
