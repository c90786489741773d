//! Appends a leader's entries, to the core's log and to the entry cache at once. Only the entries
//! that the core creates itself reach the cache in another way.

use raft_consensus::{AppendPermit, RaftError};
use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Time};

use super::Log;
use crate::driver::consensus::RaftHandle;

/// The content of a new entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposal<'a> {
    pub(crate) kind: EntryKind,
    pub(crate) payload: &'a [u8],
    /// The log time at which the executor ran the write, if it did. The entry must have the same
    /// log time, so that the same keys expire.
    pub(crate) executed_at: Option<LogTime>,
}

impl Proposal<'_> {
    #[inline]
    pub(crate) fn entry_bytes(&self) -> u64 {
        BatchBuilder::entry_bytes(self.payload) as u64
    }
}

/// Appends a run of entries. The core must get no input and no poll meanwhile.
#[derive(Debug)]
pub(crate) struct Appender {
    permit: Result<AppendPermit, RaftError>,
    is_first: bool,
}

impl Appender {
    pub(crate) fn new(consensus: &mut RaftHandle) -> Appender {
        Appender { permit: consensus.start_run(), is_first: true }
    }

    /// Whether an entry of this size would exceed `MaxUnpersistedBytes`.
    #[inline]
    pub(crate) fn is_too_full_for(&self, bytes: u64) -> bool {
        match &self.permit {
            Ok(permit) => !permit.has_room_for(bytes),
            Err(error) => *error == RaftError::Busy,
        }
    }

    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        proposal: Proposal<'_>,
    ) -> Result<LogId, RaftError> {
        let permit = self.permit.as_mut().map_err(|error| *error)?;
        let header = consensus.append(permit, proposal.kind, proposal.entry_bytes())?;
        // The entries of a run have the same time.
        if std::mem::take(&mut self.is_first) {
            log.wall_clock.observe(header, consensus.now());
        }
        let time = proposal.executed_at.unwrap_or(header.time);
        log.cache.append(EntryHeader { time, ..header }, proposal.payload);
        Ok(header.id)
    }
}

impl Log {
    /// Appends an entry on behalf of the node itself. Returns its index, unless the core rejects it.
    pub(crate) fn propose_internal(
        &mut self,
        consensus: &mut RaftHandle,
        kind: EntryKind,
        payload: &[u8],
    ) -> Option<Index> {
        let proposal = Proposal { kind, payload, executed_at: None };
        Appender::new(consensus).append(consensus, self, proposal).ok().map(|id| id.index)
    }

    /// Adds an entry that the core has created.
    pub(crate) fn append_from_core(&mut self, now: Time, header: EntryHeader, payload: &[u8]) {
        self.wall_clock.observe(header, now);
        self.cache.append(header, payload);
    }
}
