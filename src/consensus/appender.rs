//! Appends a run of entries to the leader's log, with one check of its role for all of them.

use raft_model::{EntryHeader, EntryKind, Index, IndexRange, LogId, LogTime, Term, Time};

use super::core::{Raft, Role};
use super::interface::{Input, RaftError};

/// The right to append a run of entries. It ends with the core's next input or poll.
#[derive(Debug)]
pub struct AppendPermit {
    term: Term,
    time: LogTime,
    pending_bytes: u64,
    max_pending_bytes: u64,
}

impl AppendPermit {
    /// Whether the log takes another entry of `bytes` encoded bytes.
    #[inline]
    #[must_use]
    pub const fn has_room_for(&self, bytes: u64) -> bool {
        fits(self.pending_bytes, bytes, self.max_pending_bytes)
    }
}

/// A log without pending entries takes one of any size.
pub(super) const fn fits(pending_bytes: u64, bytes: u64, max_pending_bytes: u64) -> bool {
    pending_bytes == 0 || pending_bytes + bytes <= max_pending_bytes
}

impl Raft {
    /// Starts a run of entries. They must not overtake a queued output, so take those first, with
    /// [`Raft::pop_queued_output`].
    pub fn start_run(&mut self, now: Time) -> Result<AppendPermit, RaftError> {
        self.handle(now, Input::ClockUpdate);
        match self.proposal_error(0) {
            Some(error) => Err(error),
            None if !self.outputs.is_empty() => Err(RaftError::NotReady),
            None => Ok(AppendPermit {
                term: self.durability.current_term(),
                time: self.clock.read(),
                pending_bytes: self.pending_bytes(),
                max_pending_bytes: self.config.max_unpersisted_bytes,
            }),
        }
    }

    /// Appends an entry of `bytes` encoded bytes. The caller must add it to its own log at once.
    #[inline]
    pub fn append(
        &mut self,
        permit: &mut AppendPermit,
        kind: EntryKind,
        bytes: u64,
    ) -> Result<EntryHeader, RaftError> {
        debug_assert!(
            !matches!(kind, EntryKind::NOOP | EntryKind::BOOTSTRAP | EntryKind::CONFIGURATION),
            "the caller can't append an entry of kind {kind:?}"
        );
        // A leader that steps down emits an event.
        assert!(self.needs_flush && self.outputs.is_empty(), "the permit has ended");
        if !permit.has_room_for(bytes) {
            return Err(RaftError::Busy);
        }
        permit.pending_bytes += bytes;
        let id = LogId::new(permit.term, self.log.push(permit.term, bytes));
        Ok(EntryHeader { kind, id, time: permit.time })
    }

    /// Lets a leader's entries after `index` wait for more, to share their write and their messages.
    /// They cause neither, but may go with those of earlier entries. The hold ends with the next
    /// entry or call, and with the leadership.
    pub fn hold_entries_after(&mut self, index: Index) {
        let last = self.log.last_index();
        let Role::Leader(leader_state) = &mut self.role else { return };
        let held = (index < last).then(|| IndexRange { first: index.next(), last });
        self.needs_flush |= leader_state.held != held;
        leader_state.held = held;
    }

    /// The last entry that isn't held.
    pub(super) fn released_index(&self) -> Index {
        let last = self.log.last_index();
        let Role::Leader(leader_state) = &self.role else { return last };
        let held = leader_state.held.filter(|held| held.last == last);
        held.map_or(last, |held| held.first.previous())
    }
}
