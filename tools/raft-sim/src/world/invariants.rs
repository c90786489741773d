//! What must be true of the cluster after every step. Only what a step has changed is checked.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_consensus::Raft;
use raft_model::{Configuration, Index, LogId, Member, MemberInfo, Term, TermRun};
use raft_server::driver::Driver;

use super::configurations::Configurations;
use super::ledger::Ledger;
use super::ledgers::Ledgers;
use super::majorities::decides;

/// The last seen state of a machine's process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) term: Term,
    pub(crate) leads: Option<Term>,
    pub(crate) last: LogId,
    pub(crate) commit: Index,
    pub(crate) applied: LogId,
    pub(crate) configuration: Index,
    /// The configuration that was in force, and its index.
    members: Option<(Index, Rc<Configuration>)>,
    /// Up to where the process believes that its log is durable.
    durable: Index,
    /// Where the latest term of its log began at the last check.
    top: Option<TermRun>,
    /// Whether the process has just started, so that it counts committed and applied entries anew.
    is_fresh: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Vote {
    pub(crate) voter: Member,
    pub(crate) term: Term,
    pub(crate) candidate: Member,
}

/// What is known of the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// The leader of each term.
    leaders: BTreeMap<Term, Member>,
    /// Where the entries of each term begin, and the term before.
    terms: BTreeMap<Term, (Index, Term)>,
    /// The terms of the committed entries, by index from 1. There is none at 0.
    committed: Vec<Term>,
    /// Up to where the leaders of each term had committed the log.
    committed_in: BTreeMap<Term, Index>,
    /// The state hash at each index at which a node was checked.
    states: BTreeMap<Index, u128>,
    /// The vote of each member in each term.
    votes: BTreeMap<(Member, Term), Member>,
    pub(crate) configurations: Configurations,
}

/// Describes an invariant that doesn't hold.
pub(crate) type Broken = String;

impl Cluster {
    pub(crate) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// The term of the committed entry at an index, if there is one.
    pub(crate) fn committed_term(&self, index: Index) -> Option<Term> {
        let place = usize::try_from(index.0).ok()?.checked_sub(1)?;
        self.committed.get(place).copied()
    }

    /// A node grants a vote.
    pub(crate) fn voted(&mut self, vote: Vote) -> Result<(), Broken> {
        let Vote { voter, term, candidate } = vote;
        let known = *self.votes.entry((voter, term)).or_insert(candidate);
        if known != candidate {
            return Err(format!(
                "one vote per term: node {} votes for {} in term {term}, after {}",
                voter.id, candidate.id, known.id
            ));
        }
        Ok(())
    }

    /// Checks a node after one of its turns.
    pub(crate) fn look(
        &mut self,
        machine: usize,
        driver: &Driver,
        seen: &mut Seen,
        ledgers: &Ledgers,
    ) -> Result<(), Broken> {
        let raft = driver.raft();
        raft.check();
        let (term, _) = raft.term_and_leader();
        let (leads, last, commit) = (raft.leads(), raft.last(), raft.commit());
        if term < seen.term || (commit < seen.commit && !seen.is_fresh) {
            return Err(format!(
                "terms and commit never go back: {} {} after {} {}",
                term, commit, seen.term, seen.commit
            ));
        }
        // In one turn a node may win an election or commit something, and enter the next
        // configuration.
        let entered = seen.members.as_ref().map(|(_, members)| Rc::clone(members));
        let entered = entered.as_deref().unwrap_or(raft.configuration().1);
        if leads != seen.leads
            && let Some(term) = leads
        {
            self.elected(raft, term, entered)?;
        }
        let top = raft.runs().next_back();
        if top != seen.top {
            self.log_changed(raft)?;
        }
        if raft.durable() != seen.durable || top != seen.top {
            believed(raft, &ledgers[machine])?;
        }
        let has_committed = commit != seen.commit;
        (seen.top, seen.durable) = (top, raft.durable());
        (seen.term, seen.leads, seen.last, seen.commit) = (term, leads, last, commit);
        if has_committed {
            self.commit(machine, raft, commit, (ledgers, entered))?;
        }
        let (index, members) = raft.configuration();
        // A follower that lags may not know yet what is committed.
        let committed = self.committed();
        // The last configuration may have been cut off in the same turn.
        let is_kept = || {
            let before = raft.configuration_as_of(index.previous());
            before.is_none_or(|(at, _)| at >= seen.configuration)
        };
        if index > seen.configuration && seen.configuration > committed && is_kept() {
            return Err(format!(
                "two configurations that aren't committed: {} and {index}, commit {committed}",
                seen.configuration
            ));
        }
        if seen.members.as_ref().is_none_or(|(known, _)| *known != index) {
            let members = Rc::new(members.clone());
            self.entered(raft, index, &members, ledgers.member(machine))?;
            seen.members = Some((index, members));
        }
        seen.configuration = index;
        self.applied(driver, seen)
    }

    /// A node enters another configuration. A leader must have created it, at the same index.
    fn entered(
        &mut self,
        raft: &Raft,
        index: Index,
        members: &Rc<Configuration>,
        me: Option<Member>,
    ) -> Result<(), Broken> {
        let own = raft.id(index);
        let is_maker = |id: LogId| {
            id.index <= Index(1) || me.is_some() && self.leaders.get(&id.term).copied() == me
        };
        if let Some(id) = own.filter(|id| is_maker(*id)) {
            self.configurations.is_made(id, members);
        }
        if index > Index::ZERO && !self.configurations.has_made(own, index, members) {
            return Err(format!(
                "configurations are made by leaders: none made {own:?}, and here is {members:?}"
            ));
        }
        // Configurations in a snapshot are committed.
        let id = own.or_else(|| Some(LogId::new(self.committed_term(index)?, index)));
        if let Some(id) = id {
            self.configurations.entered(id, members);
        }
        self.settle();
        Ok(())
    }

    /// Takes in the configurations that may have been committed by now.
    fn settle(&mut self) {
        let committed = &self.committed;
        let term = |index: Index| committed.get(index.0 as usize - 1).copied();
        self.configurations.committed_up_to(Index(committed.len() as u64), term);
    }

    fn elected(&mut self, raft: &Raft, term: Term, entered: &Configuration) -> Result<(), Broken> {
        let (_, Some(me)) = raft.term_and_leader() else {
            return Err("a leader that doesn't know itself".to_owned());
        };
        let known = *self.leaders.entry(term).or_insert(me);
        if known != me {
            return Err(format!("one leader per term: {known:?} and {me:?} lead term {term}"));
        }
        self.has_votes(raft, me, term, entered)?;
        // A leader that was elected long ago and learns of it late needn't have later entries.
        let Some((_, committed)) = self.committed_in.range(..term).next_back() else {
            return Ok(());
        };
        let expected = LogId::new(self.committed[committed.0 as usize - 1], *committed);
        if raft.base().index <= *committed && raft.id(*committed) != Some(expected) {
            return Err(format!(
                "leader completeness: the leader of term {term} has {:?} where {expected} is \
                 committed",
                raft.id(*committed)
            ));
        }
        Ok(())
    }

    /// Checks that a quorum granted its votes to a leader in this term. The leader needn't send its
    /// own.
    fn has_votes(
        &self,
        raft: &Raft,
        me: Member,
        term: Term,
        entered: &Configuration,
    ) -> Result<(), Broken> {
        let gave = |member: &MemberInfo| {
            let vote = |voter| voter == me || self.votes.get(&(voter, term)) == Some(&me);
            member.identity().is_some_and(vote)
        };
        let (_, members) = raft.configuration();
        if !decides(members, gave) && !decides(entered, gave) {
            return Err(format!("{me:?} leads term {term} without the votes of a quorum"));
        }
        Ok(())
    }

    /// Log matching: all nodes that have entries of a term have them from the same index on, after
    /// the same entry.
    fn log_changed(&mut self, raft: &Raft) -> Result<(), Broken> {
        let base = raft.base();
        let mut before = base.term;
        for run in raft.runs() {
            if base.index > Index::ZERO && run.term == base.term {
                // The beginning of the term is no longer in the log.
                if self.terms.get(&run.term).is_some_and(|(first, _)| *first > run.first) {
                    return Err(format!("log matching: term {} is here at {base}", run.term));
                }
                continue;
            }
            let (first, known) = *self.terms.entry(run.term).or_insert((run.first, before));
            if (first, known) != (run.first, before) {
                return Err(format!(
                    "log matching: term {} begins at {} after term {before} here, at {first} \
                     after term {known} elsewhere",
                    run.term, run.first
                ));
            }
            before = run.term;
        }
        Ok(())
    }

    fn commit(
        &mut self,
        machine: usize,
        raft: &Raft,
        commit: Index,
        quorum: (&Ledgers, &Configuration),
    ) -> Result<(), Broken> {
        let known = self.committed();
        let checked = known.min(commit);
        if checked > Index::ZERO && checked >= raft.base().index {
            let (expected, here) = (self.committed[checked.0 as usize - 1], raft.id(checked));
            if here != Some(LogId::new(expected, checked)) {
                return Err(format!(
                    "state machine safety: node {} has committed {here:?} at {checked}, others \
                     term {expected}",
                    machine + 1
                ));
            }
        }
        if commit <= known {
            return Ok(());
        }
        self.committed_on_quorum(raft, commit, quorum)?;
        if let Some((Index(1), bootstrap)) = raft.configuration_as_of(Index(1))
            && known == Index::ZERO
        {
            self.configurations.stays(bootstrap);
        }
        for index in known.0 + 1..=commit.0 {
            let Some(id) = raft.id(Index(index)) else {
                return Err(format!("entry {index} is committed and isn't in the log"));
            };
            self.committed.push(id.term);
        }
        if let Some(term) = self.committed.last() {
            self.committed_in.insert(*term, commit);
        }
        self.settle();
        Ok(())
    }

    /// An entry that is committed for the first time must be durable on a quorum.
    fn committed_on_quorum(
        &self,
        raft: &Raft,
        commit: Index,
        (ledgers, entered): (&Ledgers, &Configuration),
    ) -> Result<(), Broken> {
        let Some(id) = raft.id(commit) else {
            return Err(format!("entry {commit} is committed and isn't in the log"));
        };
        let (_, members) = raft.configuration();
        let has = |info: &MemberInfo| {
            info.identity().is_some_and(|member| ledgers.of(member).any(|ledger| ledger.holds(id)))
        };
        if !decides(members, has) && !decides(entered, has) {
            let held = ledgers.ends();
            return Err(format!(
                "{id} is committed and not durable on a quorum: the durable logs end at {held:?}"
            ));
        }
        Ok(())
    }

    fn applied(&mut self, driver: &Driver, seen: &mut Seen) -> Result<(), Broken> {
        let applied = driver.state().applied();
        if driver.is_loading_in_place() || applied == seen.applied && !seen.is_fresh {
            return Ok(());
        }
        if applied.index < seen.applied.index && !seen.is_fresh {
            return Err(format!("applied fell from {} to {applied}", seen.applied));
        }
        seen.applied = applied;
        seen.is_fresh = false;
        if applied.index == Index::ZERO {
            return Ok(());
        }
        if applied.index > self.committed() {
            return Err(format!("{applied} is applied and not committed"));
        }
        let hash = driver.state_hash();
        let known = *self.states.entry(applied.index).or_insert(hash);
        if known != hash {
            return Err(format!("the states at entry {} differ", applied.index));
        }
        Ok(())
    }
}

/// What a node believes to be durable must be durable.
fn believed(raft: &Raft, ledger: &Ledger) -> Result<(), Broken> {
    let (term, _) = raft.written();
    let durable = raft.id(raft.durable()).filter(|id| !ledger.has_held(*id));
    if term > ledger.term() || durable.is_some() {
        return Err(format!(
            "it takes term {term} and the log up to {} for durable, and its disk has {} and {}",
            raft.durable(),
            ledger.term(),
            ledger.last()
        ));
    }
    Ok(())
}

impl Seen {
    /// A process begins with this log.
    pub(crate) fn begin(&mut self, raft: &Raft) {
        let (term, _) = raft.term_and_leader();
        *self = Seen { term, last: raft.last(), is_fresh: true, ..Seen::default() };
    }
}
