//! The stores that this node's executor has prepared for entries that aren't applied yet.

use std::collections::VecDeque;

use crate::kv::{Machine, Prepared};
use crate::model::LogId;

/// In the order of the log. Index and term identify an entry and all before it, so a store stays right for its
/// entry when the leader changes.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedStores(VecDeque<(LogId, Prepared)>);

impl PreparedStores {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the store for the last entry of the log.
    pub(super) fn push(&mut self, id: LogId, prepared: Prepared) {
        // Another leader has replaced the later ones.
        self.0.retain(|(own, _)| own.index < id.index);
        self.0.push_back((id, prepared));
    }

    /// Lets the machine adopt the store for the entry that it applies next, if there is one.
    #[inline]
    pub(super) fn offer(&mut self, id: LogId, machine: &mut Machine) {
        let first = self.0.pop_front_if(|(own, _)| own.index == id.index);
        machine.state.0.machine.prepared = first.filter(|(own, _)| *own == id).map(|(_, it)| it);
    }
}
