//! The configurations in the log, and filling a vacancy (dissertation, chapter 4).

use std::collections::VecDeque;

use raft_model::{
    Bootstrap, ByteReader, Configuration, EntryKind, EntryRef, Index, Malformed, Member, MemberInfo,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::io::{Output, Refusal, Token};
use super::quorum::Voters;

/// The configurations in the log, each with its index. The last one is in force as soon as it is
/// appended. If it is cut off, the one before it is in force again.
#[derive(Clone, Debug)]
pub(super) struct Configurations {
    /// Of the configurations at or below the applied index, only the last is kept.
    stack: VecDeque<(Index, Configuration)>,
    /// The voters of the last configuration.
    voters: Voters,
}

impl Configurations {
    /// # Panics
    ///
    /// If they aren't in the order of their indexes.
    pub(super) fn new(configurations: Vec<(Index, Configuration)>) -> Configurations {
        assert!(
            configurations.windows(2).all(|pair| pair[0].0 < pair[1].0),
            "configurations out of order"
        );
        let mut stack = VecDeque::from(configurations);
        if stack.is_empty() {
            stack.push_back((Index::ZERO, Configuration::default()));
        }
        let mut made = Configurations { stack, voters: Voters::default() };
        made.voters = Voters::new(made.current());
        made
    }

    pub(super) fn current(&self) -> &Configuration {
        &self.stack.back().expect("there always is a configuration").1
    }

    /// The log index of the configuration in force.
    pub(super) fn index(&self) -> Index {
        self.stack.back().expect("there always is a configuration").0
    }

    /// The log index of the oldest configuration that is kept: that of the bootstrap entry, of the
    /// base of the log, or of the last one that was applied. It is committed, so it is never
    /// replaced.
    pub(super) fn oldest_index(&self) -> Index {
        self.stack.front().expect("there always is a configuration").0
    }

    pub(super) const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// The configuration that is in force at `index`. `None` if it was dropped, which only happens
    /// to applied ones.
    pub(super) fn as_of(&self, index: Index) -> Option<(Index, &Configuration)> {
        let found = self.stack.iter().rev().find(|(at, _)| *at <= index);
        found.map(|(at, configuration)| (*at, configuration))
    }

    /// The latest committed configuration, where `commit` is the commit index. It can't be cut off.
    pub(super) fn settled(&self, commit: Index) -> (Index, &Configuration) {
        let (index, configuration) = &self.stack[self.settled_at(commit)];
        (*index, configuration)
    }

    /// The configurations that may turn out to be in force: the latest committed one, and all later
    /// ones.
    fn from(&self, commit: Index) -> impl Iterator<Item = &Configuration> {
        self.stack.range(self.settled_at(commit)..).map(|(_, configuration)| configuration)
    }

    /// How many configurations are above `commit`.
    pub(super) fn count_above(&self, commit: Index) -> usize {
        self.stack.iter().filter(|(index, _)| *index > commit).count()
    }

    fn settled_at(&self, commit: Index) -> usize {
        let later = self.stack.partition_point(|(index, _)| *index <= commit);
        later.saturating_sub(1)
    }

    fn push(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.index(), "a configuration at {index} after {}", self.index());
        self.voters = Voters::new(&configuration);
        self.stack.push_back((index, configuration));
    }

    /// The log was cut above `keep`. Returns whether another configuration is in force now.
    fn truncate(&mut self, keep: Index) -> bool {
        let count = self.stack.len();
        while self.stack.len() > 1 && self.index() > keep {
            self.stack.pop_back();
        }
        let changed = self.stack.len() != count;
        if changed {
            self.voters = Voters::new(self.current());
        }
        changed
    }

    /// Drops configurations that are no longer needed, because a later one is applied and can't be
    /// cut off.
    pub(super) fn prune(&mut self, applied: Index) {
        while self.stack.get(1).is_some_and(|(index, _)| *index <= applied) {
            self.stack.pop_front();
        }
    }
}

/// The configuration in an entry, if it is of a kind that has one.
pub(super) fn configuration_of(entry: EntryRef<'_>) -> Result<Option<Configuration>, Malformed> {
    match entry.kind() {
        EntryKind::BOOTSTRAP => Ok(Some(Bootstrap::decode(entry.payload())?.configuration)),
        EntryKind::CONFIGURATION => {
            let mut reader = ByteReader::new(entry.payload());
            let configuration = Configuration::decode(&mut reader)?;
            reader.finish()?;
            Ok(Some(configuration))
        }
        _ => Ok(None),
    }
}

impl Raft {
    /// Whether this node votes in the configuration in force.
    pub(super) fn is_voter(&self) -> bool {
        self.configurations.voters().contains(self.config.me)
    }

    /// Whether this node stands for election when there is no leader: it votes in the latest
    /// committed configuration or in a later one. A node that loses its vote with an uncommitted
    /// entry must still stand. It may be the only voter of the old configuration that has this
    /// entry, and it then refuses its vote to all candidates without the entry (dissertation,
    /// section 4.2.2). It doesn't count its own vote, since it isn't among the voters in force.
    ///
    /// A learner stands if a candidate with an older log has asked for its vote and there still is no
    /// leader. That candidate may have an uncommitted configuration in which this node votes, so
    /// that it can't win without this node, and nobody else without the candidate.
    pub(super) fn may_stand(&self) -> bool {
        if self.abstains() {
            return false;
        }
        let is_member = self.configurations.current().member(self.config.me).is_some();
        if is_member && self.has_newer_log && self.leader().is_none() {
            return true;
        }
        self.configurations.from(self.commit).any(|one| one.is_voter(self.config.me))
    }

    /// All other members, voters and learners.
    pub(super) fn others(&self) -> Vec<Member> {
        let members = self.configurations.current().members().iter();
        members
            .filter_map(MemberInfo::identity)
            .filter(|member| *member != self.config.me)
            .collect()
    }

    pub(super) fn enter_configuration(&mut self, index: Index, configuration: Configuration) {
        self.configurations.push(index, configuration);
        self.configuration_changed();
    }

    pub(super) fn leave_configurations_above(&mut self, keep: Index) {
        if self.configurations.truncate(keep) {
            self.configuration_changed();
        }
    }

    /// The log restarts with this configuration, which is committed and can't be cut off.
    pub(super) fn restart_configurations(&mut self, only: (Index, Configuration)) {
        let in_force = (self.configurations.index(), self.configurations.current());
        let is_same = in_force == (only.0, &only.1);
        self.configurations = Configurations::new(vec![only]);
        if !is_same {
            self.configuration_changed();
        }
    }

    fn configuration_changed(&mut self) {
        let (index, configuration) =
            (self.configurations.index(), self.configurations.current().clone());
        self.outputs.push_back(Output::Event(Event::Configuration { index, configuration }));
        self.forget_unknown_peers();
        let others = self.others();
        let (next, now) = (self.log.last_index().next(), self.now);
        if let Role::Leader(leading) = &mut self.role {
            leading.keep_peers(&others, next, now);
        }
    }

    /// Fills the vacancy of `member.id`. Every set of voters keeps its size and its present
    /// members, so any majority before overlaps with any majority after. An ordinary entry is
    /// therefore enough.
    pub(super) fn fill_vacancy(&mut self, token: Token, member: Member, address: String) {
        if let Some(reason) = self.vacancy_refusal(member) {
            self.outputs.push_back(Output::Refused { token, reason });
            return;
        }
        let current = self.configurations.current();
        let members = current.members().iter().map(|info| {
            let vacant = info.id == member.id && info.incarnation.is_none();
            let incarnation = if vacant { Some(member.incarnation) } else { info.incarnation };
            let address = if vacant { address.clone() } else { info.address.clone() };
            MemberInfo { incarnation, address, ..*info }
        });
        let next = current.followed_by(members.collect());
        self.append_configuration(Some(token), next);
    }

    fn vacancy_refusal(&self, member: Member) -> Option<Refusal> {
        let Role::Leader(leading) = &self.role else {
            return Some(Refusal::NotLeader(self.leader()));
        };
        if leading.transfer.is_some() {
            return Some(Refusal::Transferring);
        }
        if self.may_change(leading).is_err() {
            return Some(Refusal::NotYet);
        }
        let configuration = self.configurations.current();
        let vacant = |info: &MemberInfo| info.id == member.id && info.incarnation.is_none();
        let used = configuration.member(member).is_some() || configuration.was_removed(member);
        (used || !configuration.members().iter().any(vacant)).then_some(Refusal::NoVacancy)
    }
}
