//! Tracks the configurations in the log (dissertation, chapter 4), and fills *vacancies*: the slots
//! of initial members that were absent at bootstrap.

use std::collections::VecDeque;

use raft_model::{
    Bootstrap, Configuration, ConfigurationEntry, DecodeError, EntryKind, EntryRef, Index, Member,
    MemberInfo,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::{Output, RaftError, RequestToken};
use super::quorum::VoterSets;

/// The configurations in the log, each with its index. The latest takes effect as soon as it is
/// appended. If it is truncated, the previous one takes effect again.
#[derive(Clone, Debug)]
pub(super) struct ConfigurationStack {
    /// Of the configurations at or below the applied index, only the last is kept.
    stack: VecDeque<(Index, Configuration)>,
    /// The voters of the last configuration.
    voters: VoterSets,
}

impl ConfigurationStack {
    /// # Panics
    ///
    /// If `configurations` isn't sorted by index.
    pub(super) fn new(configurations: Vec<(Index, Configuration)>) -> ConfigurationStack {
        assert!(
            configurations.windows(2).all(|pair| pair[0].0 < pair[1].0),
            "configurations out of order"
        );
        let mut stack = VecDeque::from(configurations);
        if stack.is_empty() {
            stack.push_back((Index::ZERO, Configuration::default()));
        }
        let mut this = ConfigurationStack { stack, voters: VoterSets::default() };
        this.voters = VoterSets::new(this.current());
        this
    }

    pub(super) fn current(&self) -> &Configuration {
        &self.stack.back().expect("the stack is never empty").1
    }

    /// The log index of the current configuration.
    pub(super) fn current_index(&self) -> Index {
        self.stack.back().expect("the stack is never empty").0
    }

    /// The log index of the oldest retained configuration, which comes from the bootstrap entry,
    /// the log's base or the last applied configuration entry. It is committed, so it is never
    /// overwritten.
    pub(super) fn oldest_index(&self) -> Index {
        self.stack.front().expect("the stack is never empty").0
    }

    pub(super) const fn voters(&self) -> &VoterSets {
        &self.voters
    }

    /// The configuration in effect at `index`. `None` if it was pruned, which only happens to
    /// applied configurations.
    pub(super) fn as_of(&self, index: Index) -> Option<(Index, &Configuration)> {
        let found = self.stack.iter().rev().find(|(entry_index, _)| *entry_index <= index);
        found.map(|(entry_index, configuration)| (*entry_index, configuration))
    }

    /// The latest committed configuration, which can't be truncated.
    pub(super) fn committed(&self, commit_index: Index) -> (Index, &Configuration) {
        let (index, configuration) = &self.stack[self.committed_position(commit_index)];
        (*index, configuration)
    }

    /// The configurations that may end up in effect: the latest committed one and all later ones.
    fn possibly_active(&self, commit_index: Index) -> impl Iterator<Item = &Configuration> {
        self.stack
            .range(self.committed_position(commit_index)..)
            .map(|(_, configuration)| configuration)
    }

    /// The number of configurations after `commit_index`.
    pub(super) fn count_above(&self, commit_index: Index) -> usize {
        self.stack.iter().filter(|(index, _)| *index > commit_index).count()
    }

    fn committed_position(&self, commit_index: Index) -> usize {
        let committed_count = self.stack.partition_point(|(index, _)| *index <= commit_index);
        committed_count.saturating_sub(1)
    }

    fn push(&mut self, index: Index, configuration: Configuration) {
        assert!(
            index > self.current_index(),
            "a configuration at {index} after {}",
            self.current_index()
        );
        self.voters = VoterSets::new(&configuration);
        self.stack.push_back((index, configuration));
    }

    /// Removes the configurations after `last_kept`. Returns whether the current configuration
    /// changed.
    fn truncate(&mut self, last_kept: Index) -> bool {
        let old_len = self.stack.len();
        while self.stack.len() > 1 && self.current_index() > last_kept {
            self.stack.pop_back();
        }
        let has_changed = self.stack.len() != old_len;
        if has_changed {
            self.voters = VoterSets::new(self.current());
        }
        has_changed
    }

    /// Drops configurations that are superseded by an applied one, which can't be truncated.
    pub(super) fn prune(&mut self, last_applied: Index) {
        while self.stack.get(1).is_some_and(|(index, _)| *index <= last_applied) {
            self.stack.pop_front();
        }
    }
}

/// Decodes the configuration in a bootstrap or configuration entry. Returns `None` for other kinds.
pub(super) fn decode_configuration(
    entry: EntryRef<'_>,
) -> Result<Option<Configuration>, DecodeError> {
    match entry.kind() {
        EntryKind::BOOTSTRAP => Ok(Some(Bootstrap::decode(entry.payload())?.configuration)),
        EntryKind::CONFIGURATION => {
            Ok(Some(ConfigurationEntry::decode(entry.payload())?.configuration))
        }
        _ => Ok(None),
    }
}

impl Raft {
    /// Whether this node is a voter in the current configuration.
    pub(super) fn is_voter(&self) -> bool {
        self.configurations.voters().contains(self.config.local_member)
    }

    /// Whether this node may campaign: it is a voter in the latest committed configuration or a
    /// later one. A node that loses its vote through an uncommitted entry must still campaign. It
    /// may be the only voter of the old configuration that has this entry, in which case it rejects
    /// all candidates without the entry (dissertation, section 4.2.2). It doesn't count its own
    /// vote, since it isn't a current voter.
    ///
    /// A learner campaigns if a candidate with a less up-to-date log has requested its vote and
    /// there is still no leader. That candidate may have an uncommitted configuration in which this
    /// node is a voter. The candidate then can't win without this node, and no other node can win
    /// without the candidate.
    pub(super) fn is_promotable(&self) -> bool {
        // A node abstains from elections while it may have lost durable state.
        if self.is_abstaining() {
            return false;
        }
        let is_member = self.configurations.current().member(self.config.local_member).is_some();
        if is_member && self.has_seen_stale_candidate && self.leader().is_none() {
            return true;
        }
        self.configurations
            .possibly_active(self.commit_index)
            .any(|configuration| configuration.is_voter(self.config.local_member))
    }

    /// All other members, voters and learners.
    pub(super) fn peers(&self) -> Vec<Member> {
        let members = self.configurations.current().members().iter();
        members
            .filter_map(MemberInfo::identity)
            .filter(|member| *member != self.config.local_member)
            .collect()
    }

    pub(super) fn push_configuration(&mut self, index: Index, configuration: Configuration) {
        self.configurations.push(index, configuration);
        self.on_configuration_changed();
    }

    pub(super) fn truncate_configurations(&mut self, last_kept: Index) {
        if self.configurations.truncate(last_kept) {
            self.on_configuration_changed();
        }
    }

    /// Replaces all configurations after a log reset. The new one is committed and can't be
    /// truncated.
    pub(super) fn reset_configurations(&mut self, committed: (Index, Configuration)) {
        let current = (self.configurations.current_index(), self.configurations.current());
        let is_unchanged = current == (committed.0, &committed.1);
        self.configurations = ConfigurationStack::new(vec![committed]);
        if !is_unchanged {
            self.on_configuration_changed();
        }
    }

    fn on_configuration_changed(&mut self) {
        let (index, configuration) =
            (self.configurations.current_index(), self.configurations.current().clone());
        self.outputs.push_back(Output::Event(Event::ConfigurationChanged { index, configuration }));
        self.prune_connections();
        let peers = self.peers();
        let (next_index, now) = (self.log.last_index().next(), self.now);
        if let Role::Leader(leader_state) = &mut self.role {
            leader_state.update_peers(&peers, next_index, now);
        }
    }

    /// Fills the vacancy of `member.id`. Every voter set keeps its size and its existing members,
    /// so any old majority overlaps with any new majority. Joint consensus is therefore not needed.
    pub(super) fn fill_vacancy(&mut self, token: RequestToken, member: Member, address: String) {
        if let Some(reason) = self.fill_vacancy_error(member) {
            self.outputs.push_back(Output::Rejected { token, reason });
            return;
        }
        let current = self.configurations.current();
        let members = current.members().iter().map(|info| {
            let is_vacant = info.id == member.id && info.incarnation.is_none();
            let incarnation = if is_vacant { Some(member.incarnation) } else { info.incarnation };
            let address = if is_vacant { address.clone() } else { info.address.clone() };
            MemberInfo { incarnation, address, ..*info }
        });
        let next = current.transition_to(members.collect());
        self.append_configuration(Some(token), next, None);
    }

    fn fill_vacancy_error(&self, member: Member) -> Option<RaftError> {
        let Role::Leader(leader_state) = &self.role else {
            return Some(RaftError::NotLeader(self.leader()));
        };
        if leader_state.transfer.is_some() {
            return Some(RaftError::TransferInProgress);
        }
        if self.check_change_allowed(leader_state).is_err() {
            return Some(RaftError::NotReady);
        }
        let configuration = self.configurations.current();
        let is_vacant = |info: &MemberInfo| info.id == member.id && info.incarnation.is_none();
        let is_known_member =
            configuration.member(member).is_some() || configuration.was_removed(member);
        (is_known_member || !configuration.members().iter().any(is_vacant))
            .then_some(RaftError::NoVacancy)
    }
}
