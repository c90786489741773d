//! Defragments the memory of a state in passes, each of which [relocates](crate::machine::relocation)
//! every block. A pass takes many short steps, between which the state may change.

use std::collections::VecDeque;
use std::mem;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use super::expiry_index::ExpiryCursor;
use super::records::RecordCursor;
use super::store::journal::JournalCursor;
use super::{Machine, Store};
use crate::machine::relocation::Relocator;
use crate::machine::sessions::SessionCursor;

/// The progress of defragmentation on one node. It isn't part of the replicated state.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Defragmenter {
    pass: Pass,
    /// The [placement](Store::placement) that each recent step has replaced, and the step's size.
    steps: VecDeque<(Weak<()>, usize)>,
}

#[derive(Debug, Default)]
struct Pass {
    relocator: Relocator,
    records: RecordCursor,
    expiry_index: ExpiryCursor,
    journal: JournalCursor,
    sessions: SessionCursor,
}

impl Defragmenter {
    /// Continues the pass, or starts one, for about as long as copying `max_bytes` takes. Breaks
    /// unless the pass is complete.
    pub fn step(&mut self, machine: &mut Machine, max_bytes: usize) -> ControlFlow<()> {
        self.steps.drain(..self.released_step_count());
        let replaced = machine.store_mut().renew_placement();
        self.steps.push_back((replaced, max_bytes));

        let Pass { relocator, records, expiry_index, journal, sessions } = &mut self.pass;
        let state = &mut machine.state.0;
        relocator.start_step(max_bytes);
        state.machine.records.relocate(records, relocator)?;
        state.machine.expiry_index.relocate(expiry_index, relocator)?;
        state.machine.journal.relocate(journal, relocator)?;
        state.common.sessions.relocate(sessions, relocator)?;
        self.pass = Pass::default();
        ControlFlow::Continue(())
    }

    /// An estimate of the bytes that exist twice, because a clone of the store retains the blocks
    /// that later steps have copied.
    #[must_use]
    pub fn duplicated_bytes(&self) -> usize {
        self.steps.iter().skip(self.released_step_count()).map(|(_, bytes)| bytes).sum()
    }

    /// The number of `steps` that precede the oldest clone.
    fn released_step_count(&self) -> usize {
        self.steps.iter().take_while(|(placement, _)| placement.strong_count() == 0).count()
    }
}

impl Store {
    /// Distinguishes the store from its existing clones, and returns their placement.
    fn renew_placement(&mut self) -> Weak<()> {
        Arc::downgrade(&mem::take(&mut self.placement))
    }
}

impl Machine {
    /// Defragments memory by copying the values of the keys > `after` to new allocations, for about
    /// as long as copying `max_bytes` takes. The allocator places the copies in gaps, which frees
    /// sparsely used memory. The state is unchanged. Returns the last key that was moved, or `None`
    /// if no keys remain. Of a collection that takes longer, only a part is moved.
    ///
    /// Call it only while no view exists: a view would keep the old copies alive.
    pub fn relocate_values(&mut self, after: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
        let store = self.store_mut();
        store.renew_placement();
        store.records.relocate_after(after, max_bytes).map(<[u8]>::to_vec)
    }
}
