//! Raft's safety invariants, which must hold after every step. Only the state that a step has
//! changed is checked. Durability is checked against the *ledgers*, the simulator's own record of
//! each node's completed disk writes.

pub(super) mod admission;
mod configurations;
mod durability;
pub(super) mod durability_ledger;
pub(super) mod forks;
pub(super) mod leader_checks;
mod leases;
pub(super) mod ledger_set;
mod queue_limits;
pub(super) mod quorum;
pub(super) mod retries;
pub(super) mod stale_reads;
pub(super) mod tap;
pub(super) mod voter_checks;

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_consensus::Raft;
use raft_model::{Configuration, Index, LogId, Member, MemberInfo, Term, TermRun};
use raft_server::driver::Driver;

use self::configurations::ConfigurationTracker;
use self::durability_ledger::DurabilityLedger;
use self::ledger_set::LedgerSet;
use self::quorum::is_quorum;

/// The last observed state of a host's process.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedState {
    pub(crate) term: Term,
    pub(crate) leader_term: Option<Term>,
    pub(crate) last_id: LogId,
    pub(crate) commit: Index,
    pub(crate) applied: LogId,
    pub(crate) config_index: Index,
    /// The configuration that was in effect, and its index.
    configuration: Option<(Index, Rc<Configuration>)>,
    /// The index up to which the process considers its log durable.
    durable_index: Index,
    /// The last term in the log and its first index, as of the last check.
    last_run: Option<TermRun>,
    /// Whether the process has just started, so that its commit and applied indexes may be lower
    /// than before.
    has_just_started: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GrantedVote {
    pub(crate) voter: Member,
    pub(crate) term: Term,
    pub(crate) candidate: Member,
}

/// Accumulates observations from all nodes, and checks that they are consistent.
#[derive(Debug, Default)]
pub(crate) struct ClusterChecker {
    /// The leader of each term.
    leaders: BTreeMap<Term, Member>,
    /// The first index of each term, and the term of the preceding entry.
    term_starts: BTreeMap<Term, (Index, Term)>,
    /// The term of each committed entry. Element 0 belongs to log index 1.
    committed_terms: Vec<Term>,
    /// The commit index that the leader of each term reached.
    commit_by_term: BTreeMap<Term, Index>,
    /// The state hash at each index at which a node was checked.
    state_hashes: BTreeMap<Index, u128>,
    /// The vote of each member in each term.
    votes: BTreeMap<(Member, Term), Member>,
    pub(crate) configurations: ConfigurationTracker,
}

/// Describes an invariant that doesn't hold.
pub(crate) type CheckError = String;

impl ClusterChecker {
    pub(crate) fn commit_index(&self) -> Index {
        Index(self.committed_terms.len() as u64)
    }

    /// The term of the committed entry at an index, if there is one.
    pub(crate) fn committed_term(&self, index: Index) -> Option<Term> {
        let position = usize::try_from(index.0).ok()?.checked_sub(1)?;
        self.committed_terms.get(position).copied()
    }

    /// Records a vote, and checks that the voter hasn't voted for another candidate in that term.
    pub(crate) fn record_vote(&mut self, vote: GrantedVote) -> Result<(), CheckError> {
        let GrantedVote { voter, term, candidate } = vote;
        let first_candidate = *self.votes.entry((voter, term)).or_insert(candidate);
        if first_candidate != candidate {
            return Err(format!(
                "one vote per term: node {} votes for {} in term {term}, after {}",
                voter.id, candidate.id, first_candidate.id
            ));
        }
        Ok(())
    }

    /// Checks a node after an event loop iteration.
    pub(crate) fn check_node(
        &mut self,
        host_id: usize,
        driver: &Driver,
        observed: &mut ObservedState,
        ledgers: &LedgerSet,
    ) -> Result<(), CheckError> {
        let raft = driver.raft();
        raft.check_invariants();
        let (term, _) = raft.term_and_leader();
        let (leader_term, last, commit) =
            (raft.leadership_term(), raft.last_log_id(), raft.commit_index());
        if term < observed.term || (commit < observed.commit && !observed.has_just_started) {
            return Err(format!(
                "term or commit index decreased: {} {} after {} {}",
                term, commit, observed.term, observed.commit
            ));
        }
        // In a single iteration, a node may win an election or commit entries, and then adopt the
        // next configuration.
        let previous_config = observed.configuration.as_ref().map(|(_, config)| Rc::clone(config));
        let previous_config = previous_config.as_deref().unwrap_or(raft.configuration().1);
        if leader_term != observed.leader_term
            && let Some(term) = leader_term
        {
            self.check_election(raft, term, previous_config)?;
        }
        let last_run = raft.term_runs().next_back();
        if last_run != observed.last_run {
            self.check_log_matching(raft)?;
        }
        if raft.durable_index() != observed.durable_index || last_run != observed.last_run {
            check_claimed_durability(raft, &ledgers[host_id])?;
        }
        let commit_changed = commit != observed.commit;
        (observed.last_run, observed.durable_index) = (last_run, raft.durable_index());
        (observed.term, observed.leader_term, observed.last_id, observed.commit) =
            (term, leader_term, last, commit);
        if commit_changed {
            self.check_commit(host_id, raft, commit, (ledgers, previous_config))?;
        }
        let (index, config) = raft.configuration();
        // Check that at most one configuration is uncommitted. This uses the cluster's commit
        // index, since a follower that lags may not know yet what is committed.
        let cluster_commit = self.commit_index();
        // The previous configuration may have been truncated in the same iteration.
        let is_previous_retained = || {
            let previous = raft.configuration_as_of(index.previous());
            previous.is_none_or(|(previous_index, _)| previous_index >= observed.config_index)
        };
        if index > observed.config_index
            && observed.config_index > cluster_commit
            && is_previous_retained()
        {
            return Err(format!(
                "two configurations that aren't committed: {} and {index}, commit {cluster_commit}",
                observed.config_index
            ));
        }
        if observed.configuration.as_ref().is_none_or(|(known_index, _)| *known_index != index) {
            let config = Rc::new(config.clone());
            self.check_new_configuration(raft, index, &config, ledgers.member(host_id))?;
            observed.configuration = Some((index, config));
        }
        observed.config_index = index;
        self.check_applied(driver, observed)
    }

    /// Checks that a configuration that a node adopts was created by a leader at the same index.
    fn check_new_configuration(
        &mut self,
        raft: &Raft,
        index: Index,
        config: &Rc<Configuration>,
        local_member: Option<Member>,
    ) -> Result<(), CheckError> {
        let entry_id = raft.log_id_at(index);
        let is_creator = |id: LogId| {
            // Entry 1 is the bootstrap entry, which precedes any leader.
            id.index <= Index(1)
                || local_member.is_some() && self.leaders.get(&id.term).copied() == local_member
        };
        if let Some(id) = entry_id.filter(|id| is_creator(*id)) {
            self.configurations.record_created(id, config);
        }
        if index > Index::ZERO && !self.configurations.was_created(entry_id, index, config) {
            return Err(format!("no leader created the configuration at {entry_id:?}: {config:?}"));
        }
        // Configurations in a snapshot are committed.
        let id = entry_id.or_else(|| Some(LogId::new(self.committed_term(index)?, index)));
        if let Some(id) = id {
            self.configurations.record_adopted(id, config);
        }
        self.commit_configurations();
        Ok(())
    }

    /// Passes the current commit index to the configuration tracker.
    fn commit_configurations(&mut self) {
        let committed_terms = &self.committed_terms;
        let term_at = |index: Index| committed_terms.get(index.0 as usize - 1).copied();
        self.configurations.advance_commit(Index(committed_terms.len() as u64), term_at);
    }

    /// Checks Election Safety and Leader Completeness for a new leader.
    fn check_election(
        &mut self,
        raft: &Raft,
        term: Term,
        previous_config: &Configuration,
    ) -> Result<(), CheckError> {
        let (_, Some(leader)) = raft.term_and_leader() else {
            return Err("the leader doesn't report itself as leader".to_owned());
        };
        let known_leader = *self.leaders.entry(term).or_insert(leader);
        if known_leader != leader {
            return Err(format!(
                "one leader per term: {known_leader:?} and {leader:?} lead term {term}"
            ));
        }
        self.check_vote_quorum(raft, leader, term, previous_config)?;
        // A leader that learns of its election late needn't have the entries committed in later
        // terms.
        let Some((_, committed)) = self.commit_by_term.range(..term).next_back() else {
            return Ok(());
        };
        let expected = LogId::new(self.committed_terms[committed.0 as usize - 1], *committed);
        if raft.log_base().index <= *committed && raft.log_id_at(*committed) != Some(expected) {
            return Err(format!(
                "leader completeness: the leader of term {term} has {:?} where {expected} is \
                 committed",
                raft.log_id_at(*committed)
            ));
        }
        Ok(())
    }

    /// Checks that a quorum voted for the leader of this term. The leader's vote for itself needn't
    /// be sent.
    fn check_vote_quorum(
        &self,
        raft: &Raft,
        leader: Member,
        term: Term,
        previous_config: &Configuration,
    ) -> Result<(), CheckError> {
        let has_voted = |member: &MemberInfo| {
            let voted_for_leader =
                |voter| voter == leader || self.votes.get(&(voter, term)) == Some(&leader);
            member.identity().is_some_and(voted_for_leader)
        };
        let (_, config) = raft.configuration();
        if !is_quorum(config, has_voted) && !is_quorum(previous_config, has_voted) {
            return Err(format!("{leader:?} leads term {term} without the votes of a quorum"));
        }
        Ok(())
    }

    /// Checks the Log Matching property: on all nodes, the entries of a term start at the same
    /// index and follow the same entry.
    fn check_log_matching(&mut self, raft: &Raft) -> Result<(), CheckError> {
        let base = raft.log_base();
        let mut prev_term = base.term;
        for run in raft.term_runs() {
            if base.index > Index::ZERO && run.term == base.term {
                // The start of the term has been compacted away.
                if self.term_starts.get(&run.term).is_some_and(|(first, _)| *first > run.first) {
                    return Err(format!(
                        "log matching: term {} already appears at {base} on this node",
                        run.term
                    ));
                }
                continue;
            }
            let (first, known_prev_term) =
                *self.term_starts.entry(run.term).or_insert((run.first, prev_term));
            if (first, known_prev_term) != (run.first, prev_term) {
                return Err(format!(
                    "log matching: term {} begins at {} after term {prev_term} here, at {first} \
                     after term {known_prev_term} elsewhere",
                    run.term, run.first
                ));
            }
            prev_term = run.term;
        }
        Ok(())
    }

    /// Checks a node's new commit index against the entries known to be committed, and records any
    /// further ones.
    fn check_commit(
        &mut self,
        host_id: usize,
        raft: &Raft,
        commit: Index,
        ledgers_and_previous_config: (&LedgerSet, &Configuration),
    ) -> Result<(), CheckError> {
        let known_commit = self.commit_index();
        let common_commit = known_commit.min(commit);
        if common_commit > Index::ZERO && common_commit >= raft.log_base().index {
            let (expected_term, actual_id) =
                (self.committed_terms[common_commit.0 as usize - 1], raft.log_id_at(common_commit));
            if actual_id != Some(LogId::new(expected_term, common_commit)) {
                return Err(format!(
                    "state machine safety: node {} committed {actual_id:?} at {common_commit}, but \
                     other nodes committed term {expected_term}",
                    host_id + 1
                ));
            }
        }
        if commit <= known_commit {
            return Ok(());
        }
        self.check_durable_on_quorum(raft, commit, ledgers_and_previous_config)?;
        if let Some((Index(1), bootstrap)) = raft.configuration_as_of(Index(1))
            && known_commit == Index::ZERO
        {
            self.configurations.finalize_bootstrap(bootstrap);
        }
        for index in known_commit.0 + 1..=commit.0 {
            let Some(id) = raft.log_id_at(Index(index)) else {
                return Err(format!("entry {index} is committed but isn't in the log"));
            };
            self.committed_terms.push(id.term);
        }
        if let Some(term) = self.committed_terms.last() {
            self.commit_by_term.insert(*term, commit);
        }
        self.commit_configurations();
        Ok(())
    }

    /// Checks that a newly committed entry is durable on a quorum.
    fn check_durable_on_quorum(
        &self,
        raft: &Raft,
        commit: Index,
        (ledgers, previous_config): (&LedgerSet, &Configuration),
    ) -> Result<(), CheckError> {
        let Some(id) = raft.log_id_at(commit) else {
            return Err(format!("entry {commit} is committed but isn't in the log"));
        };
        let (_, config) = raft.configuration();
        let has_entry = |info: &MemberInfo| {
            info.identity()
                .is_some_and(|member| ledgers.for_member(member).any(|ledger| ledger.contains(id)))
        };
        if !is_quorum(config, has_entry) && !is_quorum(previous_config, has_entry) {
            let last_ids = ledgers.last_ids();
            return Err(format!(
                "{id} is committed but not durable on a quorum: the durable logs end at \
                 {last_ids:?}"
            ));
        }
        Ok(())
    }

    fn check_applied(
        &mut self,
        driver: &Driver,
        observed: &mut ObservedState,
    ) -> Result<(), CheckError> {
        let applied = driver.state().applied();
        if driver.is_loading_in_place() || applied == observed.applied && !observed.has_just_started
        {
            return Ok(());
        }
        if applied.index < observed.applied.index && !observed.has_just_started {
            return Err(format!("applied fell from {} to {applied}", observed.applied));
        }
        observed.applied = applied;
        observed.has_just_started = false;
        if applied.index == Index::ZERO {
            return Ok(());
        }
        if applied.index > self.commit_index() {
            return Err(format!("{applied} is applied but not committed"));
        }
        let hash = driver.state_hash();
        let expected_hash = *self.state_hashes.entry(applied.index).or_insert(hash);
        if expected_hash != hash {
            return Err(format!("the states at entry {} differ", applied.index));
        }
        Ok(())
    }
}

/// Checks that the term and entries that a node considers durable really are.
fn check_claimed_durability(raft: &Raft, ledger: &DurabilityLedger) -> Result<(), CheckError> {
    let (term, _) = raft.on_disk_position();
    let missing_entry =
        raft.log_id_at(raft.durable_index()).filter(|id| !ledger.was_ever_durable(*id));
    if term > ledger.term() || missing_entry.is_some() {
        return Err(format!(
            "term {term} and the log up to {} are considered durable, but the disk has term {} \
             and entry {}",
            raft.durable_index(),
            ledger.term(),
            ledger.last_id()
        ));
    }
    Ok(())
}

impl ObservedState {
    /// Resets the observation for a newly started process.
    pub(crate) fn reset(&mut self, raft: &Raft) {
        let (term, _) = raft.term_and_leader();
        *self = ObservedState {
            term,
            last_id: raft.last_log_id(),
            has_just_started: true,
            ..ObservedState::default()
        };
    }
}
