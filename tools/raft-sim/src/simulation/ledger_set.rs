//! The ledgers of all nodes. Each incarnation has its own, because a node that has lost its
//! directory returns as another member with the same number.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use raft_model::{LogId, Member};

use super::durability_ledger::DurabilityLedger;

/// The ledgers of all machines, and those of past incarnations.
#[derive(Debug, Default)]
pub(crate) struct LedgerSet {
    /// For each machine, the member that owns its present directory, and its ledger. The member
    /// isn't known before the first start with that directory.
    current: Vec<(Option<Member>, DurabilityLedger)>,
    retired: BTreeMap<Member, DurabilityLedger>,
}

impl LedgerSet {
    pub(crate) fn new(host_count: usize) -> LedgerSet {
        let current = (0..host_count).map(|_| (None, DurabilityLedger::default())).collect();
        LedgerSet { current, retired: BTreeMap::new() }
    }

    /// A process begins on this machine, with the directory of this member.
    pub(crate) fn set_member(&mut self, host_id: usize, member: Member) {
        self.current[host_id].0 = Some(member);
    }

    /// The directory of this machine is lost, and the incarnation of its node has ended.
    pub(crate) fn retire(&mut self, host_id: usize) {
        let (member, ledger) = std::mem::take(&mut self.current[host_id]);
        if let Some(member) = member {
            self.retired.insert(member, ledger);
        }
    }

    /// The machine now has the directory of another member.
    pub(crate) fn clear(&mut self, host_id: usize) {
        self.current[host_id] = (None, DurabilityLedger::default());
    }

    /// The member that owns the directory on this machine.
    pub(crate) fn member(&self, host_id: usize) -> Option<Member> {
        self.current[host_id].0
    }

    /// Whether the directory of this member is lost.
    pub(crate) fn is_retired(&self, member: Member) -> bool {
        self.retired.contains_key(&member)
    }

    /// What this member and its clones have on their disks, or had until they were lost.
    pub(crate) fn for_member(&self, member: Member) -> impl Iterator<Item = &DurabilityLedger> {
        let current = self.current.iter().filter(move |(owner, _)| *owner == Some(member));
        current.map(|(_, ledger)| ledger).chain(self.retired.get(&member))
    }

    /// The ends of all logs.
    pub(crate) fn last_ids(&self) -> Vec<LogId> {
        self.current.iter().map(|(_, ledger)| ledger.last()).collect()
    }
}

impl Index<usize> for LedgerSet {
    type Output = DurabilityLedger;

    fn index(&self, host_id: usize) -> &DurabilityLedger {
        &self.current[host_id].1
    }
}

impl IndexMut<usize> for LedgerSet {
    fn index_mut(&mut self, host_id: usize) -> &mut DurabilityLedger {
        &mut self.current[host_id].1
    }
}
