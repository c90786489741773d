//! The fast path, which admits a *run* of one client's pipelined writes together. A run goes from
//! the receive buffer straight to the log or, if it has to wait, through the fair queue.
//!
//! This path only ever accepts. It ends at a write that needs a decision of its own, which then
//! takes the general path.

use bytes::Bytes;
use raft_consensus::CommandAppender;
use raft_model::{BatchBuilder, EntryHeader, EntryKind, Time};
use raft_state::machine::command::SessionHeader;
use raft_wire::{BorrowedWrite, FrameReader};

use super::{FlowControl, Load, WaitingWrite, WriteId};
use crate::driver::access::{AccessControl, RunAuthor};
use crate::driver::consensus::{ClientId, NodeLimits, RaftHandle, Waiter, earliest};
use crate::driver::log::Log;
use crate::driver::replica::Replica;

/// The admission rules that depend on the command.
pub(crate) struct RunRules {
    client: ClientId,
    now: Time,
    limits: NodeLimits,
    feature_level: u32,
    /// `None` unless permissions are enforced.
    author: Option<RunAuthor>,
}

impl RunRules {
    pub(crate) fn new(
        consensus: &RaftHandle,
        replica: &Replica,
        client: ClientId,
        author: Option<RunAuthor>,
    ) -> RunRules {
        let feature_level = replica.common_state().feature_level();
        RunRules {
            client,
            now: consensus.now(),
            limits: *consensus.limits(),
            feature_level,
            author,
        }
    }

    #[inline(always)]
    fn waiter(&self, write: BorrowedWrite<'_>) -> Waiter {
        Waiter::new(self.client, write.id, write.timeout_ms, self.now, &self.limits)
    }

    #[inline(always)]
    fn write_id<'a>(&'a self, session: Option<SessionHeader<'a>>) -> Option<WriteId<'a>> {
        Some(WriteId { session: session?, user: self.author.as_ref().and_then(RunAuthor::user) })
    }

    /// Whether the command is valid, permitted, and no retry of a pending write.
    #[inline(always)]
    fn accepts(
        &mut self,
        replica: &Replica,
        flow: &mut FlowControl,
        command: &[u8],
        session: Option<SessionHeader<'_>>,
    ) -> bool {
        let name = session.map(|header| header.id.name);
        replica.is_plain_command(command, &self.limits, self.feature_level)
            && self
                .author
                .as_mut()
                .is_none_or(|author| author.permits(command, name, replica.machine()))
            && self
                .write_id(session)
                .is_none_or(|id| flow.find_earlier_attempt(replica, id).is_none())
    }
}

/// A run that is being appended to the log.
pub(crate) struct RunAppender<'a> {
    core: CommandAppender<'a>,
    log: &'a mut Log,
    replica: &'a mut Replica,
    access: &'a mut AccessControl,
    flow: &'a mut FlowControl,
    rules: RunRules,
    size: Load,
    max_size: Load,
}

impl<'a> RunAppender<'a> {
    /// Starts a run within `max_size`. `None` if the core takes none now.
    pub(crate) fn new(
        consensus: &'a mut RaftHandle,
        log: &'a mut Log,
        replica: &'a mut Replica,
        access: &'a mut AccessControl,
        flow: &'a mut FlowControl,
        rules: RunRules,
        max_size: Load,
    ) -> Option<RunAppender<'a>> {
        let (core, size) = (consensus.command_appender()?, Load::default());
        Some(RunAppender { core, log, replica, access, flow, rules, size, max_size })
    }

    /// Appends writes from the front of `reader`, and returns their size.
    pub(crate) fn append_buffered(mut self, reader: &mut FrameReader) -> Load {
        reader.consume_writes(|write| {
            self.append(self.rules.waiter(write), write.command, session_of(write.command))
        });
        self.size
    }

    /// Appends the client's first waiting writes, and returns their size.
    pub(crate) fn append_waiting(mut self) -> Load {
        let writes = self.flow.queue.start_turn(self.rules.client);
        for write in &writes {
            let session = session_of(&write.command);
            if self.is_applied(session) || !self.append(write.waiter, &write.command, session) {
                break;
            }
        }
        self.flow.queue.finish_turn(self.rules.client, writes, self.size.entries as usize);
        self.size
    }

    /// Returns false if the run ends before this write.
    #[inline(always)]
    fn append(
        &mut self,
        waiter: Waiter,
        command: &[u8],
        session: Option<SessionHeader<'_>>,
    ) -> bool {
        if !self.size.is_below(self.max_size)
            || !self.rules.accepts(self.replica, self.flow, command, session)
        {
            return false;
        }
        let (kind, payload) = match &mut self.rules.author {
            Some(author) => (EntryKind::USER_COMMAND, author.entry_payload(command)),
            None => (EntryKind::COMMAND, command),
        };
        let bytes = BatchBuilder::entry_bytes(payload) as u64;
        let Some(header) = self.core.append(bytes) else { return false };
        let header = EntryHeader { kind, ..header };
        if self.size.entries == 0 {
            self.access.append(header, payload);
            self.log.append(self.rules.now, header, None, payload);
        } else {
            self.log.append_to_run(header, payload);
        }
        self.replica.register_waiter(header.id, waiter);
        self.flow.on_write_appended(self.replica, self.rules.write_id(session), header.id.index);
        self.size.add_entry(bytes);
        true
    }

    /// Whether an earlier attempt has been applied, perhaps while this one waited.
    fn is_applied(&self, session: Option<SessionHeader<'_>>) -> bool {
        self.rules.write_id(session).is_some_and(|id| {
            self.replica.common_state().cached_response(&id.session, id.user).is_some()
        })
    }
}

#[inline(always)]
fn session_of(command: &[u8]) -> Option<SessionHeader<'_>> {
    WriteId::of(None, command).map(|id| id.session)
}

impl FlowControl {
    /// Moves up to `max_count` writes from `reader` into the queue, and returns their number.
    pub(crate) fn enqueue_run(
        &mut self,
        replica: &Replica,
        mut rules: RunRules,
        reader: &mut FrameReader,
        max_count: usize,
    ) -> usize {
        if self.shedding.contains_key(&rules.client) {
            return 0;
        }
        let max_count = max_count.min(self.queue.run_allowance(reader.pending_bytes()));
        let mut writes = Vec::new();
        reader.consume_writes(|write| {
            let is_accepted = writes.len() < max_count
                && rules.accepts(replica, self, write.command, session_of(write.command));
            if is_accepted {
                let command = Bytes::copy_from_slice(write.command);
                writes.push(WaitingWrite::new(
                    rules.waiter(write),
                    command,
                    replica.applied_index(),
                ));
            }
            is_accepted
        });
        let count = writes.len();
        let expires_at = self.queue.push_run(writes, reader.pending_bytes() > 0);
        self.earliest_expiry = earliest([self.earliest_expiry, expires_at]);
        count
    }
}
