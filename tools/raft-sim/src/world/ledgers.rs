//! The ledgers of all nodes. Each incarnation has its own, because a node that has lost its
//! directory returns as another member with the same number.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use raft_model::{LogId, Member};

use super::ledger::Ledger;

/// The ledgers of all machines, and those of past incarnations.
#[derive(Debug, Default)]
pub(crate) struct Ledgers {
    /// For each machine, the member that owns its present directory, and its ledger. The member
    /// isn't known before the first start with that directory.
    now: Vec<(Option<Member>, Ledger)>,
    past: BTreeMap<Member, Ledger>,
}

impl Ledgers {
    pub(crate) fn new(machines: usize) -> Ledgers {
        let now = (0..machines).map(|_| (None, Ledger::default())).collect();
        Ledgers { now, past: BTreeMap::new() }
    }

    /// A process begins on this machine, with the directory of this member.
    pub(crate) fn begins(&mut self, machine: usize, member: Member) {
        self.now[machine].0 = Some(member);
    }

    /// The directory of this machine is lost, and the incarnation of its node has ended.
    pub(crate) fn is_over(&mut self, machine: usize) {
        let (member, ledger) = std::mem::take(&mut self.now[machine]);
        if let Some(member) = member {
            self.past.insert(member, ledger);
        }
    }

    /// The machine now has the directory of another member.
    pub(crate) fn forget(&mut self, machine: usize) {
        self.now[machine] = (None, Ledger::default());
    }

    /// The member that owns the directory on this machine.
    pub(crate) fn member(&self, machine: usize) -> Option<Member> {
        self.now[machine].0
    }

    /// Whether the directory of this member is lost.
    pub(crate) fn is_past(&self, member: Member) -> bool {
        self.past.contains_key(&member)
    }

    /// What this member and its clones have on their disks, or had until they were lost.
    pub(crate) fn of(&self, member: Member) -> impl Iterator<Item = &Ledger> {
        let present = self.now.iter().filter(move |(owner, _)| *owner == Some(member));
        present.map(|(_, ledger)| ledger).chain(self.past.get(&member))
    }

    /// The ends of all logs.
    pub(crate) fn ends(&self) -> Vec<LogId> {
        self.now.iter().map(|(_, ledger)| ledger.last()).collect()
    }
}

impl Index<usize> for Ledgers {
    type Output = Ledger;

    fn index(&self, machine: usize) -> &Ledger {
        &self.now[machine].1
    }
}

impl IndexMut<usize> for Ledgers {
    fn index_mut(&mut self, machine: usize) -> &mut Ledger {
        &mut self.now[machine].1
    }
}
