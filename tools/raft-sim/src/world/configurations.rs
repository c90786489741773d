//! The configurations that may be in force, as seen when nodes enter them.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_model::{Configuration, Index, LogId, Member, Term};

/// The place of a bootstrap entry. At first there may be several.
const BOOTSTRAP: LogId = LogId { term: Term::ZERO, index: Index(1) };

/// The latest committed configuration, and all that were seen after it.
#[derive(Debug, Default)]
pub(crate) struct Configurations {
    committed: Option<(Index, Rc<Configuration>)>,
    /// Those that may still be committed.
    open: BTreeMap<LogId, Rc<Configuration>>,
    /// All that leaders have created.
    made: BTreeMap<LogId, Rc<Configuration>>,
    /// All bootstrap entries, also those that have given way to another.
    bootstrapped: Vec<Rc<Configuration>>,
}

impl Configurations {
    /// A leader has created a configuration, or a node has stored a bootstrap entry.
    pub(crate) fn is_made(&mut self, id: LogId, members: &Rc<Configuration>) {
        if id != BOOTSTRAP {
            self.made.entry(id).or_insert_with(|| Rc::clone(members));
        } else if !self.bootstrapped.contains(members) {
            self.bootstrapped.push(Rc::clone(members));
        }
    }

    /// Whether a leader has created this one. If it is in a snapshot, only its index is known.
    pub(crate) fn has_made(
        &self,
        id: Option<LogId>,
        index: Index,
        members: &Configuration,
    ) -> bool {
        let is_it = |made: &Rc<Configuration>| made.as_ref() == members;
        if index == BOOTSTRAP.index {
            return self.bootstrapped.iter().any(is_it);
        }
        match id {
            Some(id) => self.made.get(&id).is_some_and(is_it),
            None => {
                let mut there = self.made.iter().filter(|(id, _)| id.index == index);
                there.any(|(_, made)| is_it(made))
            }
        }
    }

    /// A node enters a configuration that isn't known to be committed.
    pub(crate) fn entered(&mut self, id: LogId, members: &Rc<Configuration>) {
        let entered = self.open.entry(id).or_insert_with(|| Rc::clone(members));
        if id == BOOTSTRAP {
            // A node that gives up its bootstrap entry enters another one.
            *entered = Rc::clone(members);
        }
    }

    /// This bootstrap entry is the final one, because something after it is committed.
    pub(crate) fn stays(&mut self, bootstrap: &Configuration) {
        self.open.insert(BOOTSTRAP, Rc::new(bootstrap.clone()));
    }

    /// Everything up to `commit` is committed. `term` returns the term of an entry.
    pub(crate) fn committed_up_to(&mut self, commit: Index, term: impl Fn(Index) -> Option<Term>) {
        let reached: Vec<LogId> =
            self.open.keys().copied().filter(|id| id.index <= commit).collect();
        for id in reached {
            let members = self.open.remove(&id);
            let is_later = self.committed.as_ref().is_none_or(|(index, _)| *index < id.index);
            if let Some(members) = members.filter(|_| is_later && term(id.index) == Some(id.term)) {
                self.committed = Some((id.index, members));
            }
        }
    }

    /// The latest configuration that is known to be committed, and its index.
    pub(crate) fn committed(&self) -> Option<(Index, &Configuration)> {
        self.committed.as_ref().map(|(index, members)| (*index, members.as_ref()))
    }

    /// Whether the removal of this member is final.
    pub(crate) fn was_removed(&self, member: Member) -> bool {
        self.committed().is_some_and(|(_, members)| members.was_removed(member))
    }

    /// Whether it is final that this node is a member.
    pub(crate) fn is_member(&self, member: Member) -> bool {
        self.committed().is_some_and(|(_, configuration)| configuration.member(member).is_some())
    }

    /// All configurations that may be in force.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Configuration> {
        let committed = self.committed.iter().map(|(_, members)| members.as_ref());
        committed.chain(self.open.values().map(Rc::as_ref))
    }

    /// Whether this member is in any of them.
    pub(crate) fn may_be_member(&self, member: Member) -> bool {
        self.all().any(|configuration| configuration.member(member).is_some())
    }
}
