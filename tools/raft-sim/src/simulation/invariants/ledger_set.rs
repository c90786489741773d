//! The durability ledgers of all nodes: the simulator's own record of what each node has on disk.
//! Each incarnation has its own ledger, because a node that has lost its directory returns as a new
//! member with the same node id.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use raft_model::{LogId, Member};

use super::durability_ledger::DurabilityLedger;

/// The ledgers of all hosts and of past incarnations.
#[derive(Debug, Default)]
pub(crate) struct LedgerSet {
    /// For each host, the member that owns its current directory, and that member's ledger. The
    /// member is unknown until the first start on that directory.
    current: Vec<(Option<Member>, DurabilityLedger)>,
    /// The ledgers of the members whose directories are lost.
    retired: BTreeMap<Member, DurabilityLedger>,
}

impl LedgerSet {
    pub(crate) fn new(host_count: usize) -> LedgerSet {
        let current = (0..host_count).map(|_| (None, DurabilityLedger::default())).collect();
        LedgerSet { current, retired: BTreeMap::new() }
    }

    /// Records that a process has started on this host with the directory of `member`.
    pub(crate) fn set_member(&mut self, host_id: usize, member: Member) {
        self.current[host_id].0 = Some(member);
    }

    /// Records that the host's directory is lost, which ends the incarnation of its node.
    pub(crate) fn retire(&mut self, host_id: usize) {
        let (member, ledger) = std::mem::take(&mut self.current[host_id]);
        if let Some(member) = member {
            self.retired.insert(member, ledger);
        }
    }

    /// Discards the host's ledger, because the host now has another member's directory.
    pub(crate) fn clear(&mut self, host_id: usize) {
        self.current[host_id] = (None, DurabilityLedger::default());
    }

    /// Returns the member that owns the directory on this host.
    pub(crate) fn member(&self, host_id: usize) -> Option<Member> {
        self.current[host_id].0
    }

    /// Whether the directory of this member is lost.
    pub(crate) fn is_retired(&self, member: Member) -> bool {
        self.retired.contains_key(&member)
    }

    /// Returns the ledgers of this member and its clones, including that of a lost directory.
    pub(crate) fn for_member(&self, member: Member) -> impl Iterator<Item = &DurabilityLedger> {
        let current = self.current.iter().filter(move |(owner, _)| *owner == Some(member));
        current.map(|(_, ledger)| ledger).chain(self.retired.get(&member))
    }

    /// Returns the id of the last durable entry on each host.
    pub(crate) fn last_ids(&self) -> Vec<LogId> {
        self.current.iter().map(|(_, ledger)| ledger.last_id()).collect()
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
