//! Tracks the cluster configurations that may be in effect, as observed when nodes adopt them.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_model::{Configuration, Index, LogId, Member, Term};

/// The id of a bootstrap entry. Initially, several rival entries may share it.
const BOOTSTRAP_ID: LogId = LogId { term: Term::ZERO, index: Index(1) };

/// The latest committed configuration, and all configurations observed after it.
#[derive(Debug, Default)]
pub(crate) struct ConfigurationTracker {
    committed: Option<(Index, Rc<Configuration>)>,
    /// The configurations that may still be committed.
    uncommitted: BTreeMap<LogId, Rc<Configuration>>,
    /// All configurations that leaders have created.
    created: BTreeMap<LogId, Rc<Configuration>>,
    /// The configurations of all bootstrap entries, including abandoned ones.
    bootstraps: Vec<Rc<Configuration>>,
}

impl ConfigurationTracker {
    /// Records that a leader created a configuration, or that a node stored a bootstrap entry.
    pub(crate) fn record_created(&mut self, id: LogId, configuration: &Rc<Configuration>) {
        if id != BOOTSTRAP_ID {
            self.created.entry(id).or_insert_with(|| Rc::clone(configuration));
        } else if !self.bootstraps.contains(configuration) {
            self.bootstraps.push(Rc::clone(configuration));
        }
    }

    /// Whether a leader created this configuration. `id` is `None` if it comes from a snapshot,
    /// where only its index is known.
    pub(crate) fn was_created(
        &self,
        id: Option<LogId>,
        index: Index,
        configuration: &Configuration,
    ) -> bool {
        let is_match = |created: &Rc<Configuration>| created.as_ref() == configuration;
        if index == BOOTSTRAP_ID.index {
            return self.bootstraps.iter().any(is_match);
        }
        match id {
            Some(id) => self.created.get(&id).is_some_and(is_match),
            None => {
                let mut at_index = self.created.iter().filter(|(id, _)| id.index == index);
                at_index.any(|(_, created)| is_match(created))
            }
        }
    }

    /// Records that a node adopted a configuration that isn't known to be committed.
    pub(crate) fn record_adopted(&mut self, id: LogId, configuration: &Rc<Configuration>) {
        let adopted = self.uncommitted.entry(id).or_insert_with(|| Rc::clone(configuration));
        if id == BOOTSTRAP_ID {
            // A node that abandons its bootstrap entry adopts another one with the same id.
            *adopted = Rc::clone(configuration);
        }
    }

    /// Marks this bootstrap entry as final, because a later entry is committed.
    pub(crate) fn finalize_bootstrap(&mut self, bootstrap: &Configuration) {
        self.uncommitted.insert(BOOTSTRAP_ID, Rc::new(bootstrap.clone()));
    }

    /// Records that all entries up to `commit_index` are committed. `term_at` returns the term of an
    /// entry.
    pub(crate) fn advance_commit(
        &mut self,
        commit_index: Index,
        term_at: impl Fn(Index) -> Option<Term>,
    ) {
        let decided_ids: Vec<LogId> =
            self.uncommitted.keys().copied().filter(|id| id.index <= commit_index).collect();
        for id in decided_ids {
            let configuration = self.uncommitted.remove(&id);
            let is_later = self.committed.as_ref().is_none_or(|(index, _)| *index < id.index);
            if let Some(configuration) =
                configuration.filter(|_| is_later && term_at(id.index) == Some(id.term))
            {
                self.committed = Some((id.index, configuration));
            }
        }
    }

    /// The latest configuration that is known to be committed, and its index.
    pub(crate) fn committed(&self) -> Option<(Index, &Configuration)> {
        self.committed.as_ref().map(|(index, configuration)| (*index, configuration.as_ref()))
    }

    /// Whether the removal of this member is committed.
    pub(crate) fn was_removed(&self, member: Member) -> bool {
        self.committed().is_some_and(|(_, configuration)| configuration.was_removed(member))
    }

    /// Whether this member is in the committed configuration.
    pub(crate) fn is_member(&self, member: Member) -> bool {
        self.committed().is_some_and(|(_, configuration)| configuration.member(member).is_some())
    }

    /// Returns all configurations that may be in effect.
    pub(crate) fn possibly_active(&self) -> impl Iterator<Item = &Configuration> {
        let committed = self.committed.iter().map(|(_, configuration)| configuration.as_ref());
        committed.chain(self.uncommitted.values().map(Rc::as_ref))
    }

    /// Whether this member is in any configuration that may be in effect.
    pub(crate) fn may_be_member(&self, member: Member) -> bool {
        self.possibly_active().any(|configuration| configuration.member(member).is_some())
    }
}
