//! Decides whether and when this node accepts a write, for both write paths: the general one asks
//! about one write, and the fast one about a whole run.
//!
//! *When* is up to the `flow` component: a write waits in its queue until the log has room.
//! *Whether* is decided after that, against the log at that time, and also before a wait for
//! room. A run doesn't show its commands. So a rule that needs the command is either part of
//! `RunRules`, or defers the run, whose writes then come back one by one.

use bytes::Bytes;
use raft_consensus::RaftError;
use raft_model::{BatchBuilder, EntryKind, Index, LogId};
use raft_wire::{RejectionCode, RequestBody};

use super::Driver;
use super::capacity::held_reply_bytes;
use super::clients::{RequestError, Requester};
use super::consensus::{ClientId, Waiter};
use super::flow::{Lane, Load, WaitingWrite, WriteId};

/// An upper bound on what a run adds to the memory estimate, per byte of its frames. The overhead
/// of cached entries, and their user's name, dominate for the shortest frames.
const MEMORY_PER_FRAME_BYTE: u64 = 14;

/// An upper bound on what naming its user adds to an entry.
const MAX_USER_BYTES: usize = 260;

/// After a write on the general path, no run can be appended until the core's outputs are processed.
/// That happens after this many such writes.
const MAX_SINGLE_WRITES: usize = 64;

const ROOM_FOR_REJECTED_WRITES: Load = Load { bytes: 4 << 20, entries: u64::MAX };

/// The writes that ask for admission.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writes<'a> {
    One(ClientId, &'a Bytes),
    /// Any commands that pass `RunRules`, in frames of this total size.
    Run {
        frame_bytes: u64,
    },
}

/// What to do with writes that aren't rejected.
#[derive(Clone, Copy, Debug)]
pub(super) enum Admission {
    /// Log them as entries of this kind.
    Append(EntryKind),
    /// Let the executor turn the write into an entry.
    Execute,
    /// Ask again about the writes of a run, one by one.
    Defer,
}

/// Whether the client will retry a write, and expects that its later writes don't pass it.
fn is_retried_in_order(lane: Lane, result: &Result<(), RequestError>) -> bool {
    lane.is_ordered() && result.as_ref().is_err_and(|error| error.code() == RejectionCode::Busy)
}

/// When a write is admitted.
impl Driver {
    /// Admits a write that has just arrived, or lets it wait for its turn.
    pub(super) fn handle_write(
        &mut self,
        waiter: Waiter,
        command: Bytes,
    ) -> Result<(), RequestError> {
        if self.join_earlier_attempt(waiter, &command, None)? {
            return Ok(());
        }
        let needs_execution = self.replica.needs_execution(&command);
        let lane = if needs_execution { Lane::Executor } else { Lane::Direct };
        self.flow.check_order(lane, &waiter)?;
        let result = self.admit_or_enqueue(waiter, lane, command);
        if is_retried_in_order(lane, &result) {
            self.flow.keep_order_after(self.consensus.now(), &waiter);
        }
        result
    }

    fn admit_or_enqueue(
        &mut self,
        waiter: Waiter,
        lane: Lane,
        command: Bytes,
    ) -> Result<(), RequestError> {
        if self.is_turn_of(waiter.client, lane) && self.fits_log(&command) {
            return self.start_write(waiter, command);
        }
        // A write that would only be rejected needn't wait, unless the reason is about to pass.
        if !self.execution.blocks_proposals() && !self.is_changing_permissions() {
            self.admit(Writes::One(waiter.client, &command))?;
        }
        self.flow.enqueue(lane, WaitingWrite::new(waiter, command, self.replica.applied_index()))
    }

    /// Whether the client's next write in this lane needn't wait.
    #[inline]
    pub(super) fn is_turn_of(&self, client: ClientId, lane: Lane) -> bool {
        self.flow.may_bypass_queue(client, lane)
            && self.open_lanes(self.flow.room()).contains(&lane)
    }

    /// The waiting write whose turn it is, if there is room for it.
    fn next_admissible(&self) -> Option<(Lane, &WaitingWrite)> {
        self.flow.next_waiting(self.open_lanes(self.flow.room())).or_else(|| {
            let lanes = self.open_lanes(self.flow.headroom());
            lanes.iter().find_map(|lane| self.flow.next_if_small(*lane))
        })
    }

    /// The lanes that take a write now, if the window has this much room.
    fn open_lanes(&self, room: Load) -> &'static [Lane] {
        let will_reject = self.consensus.is_stopping()
            || self
                .consensus
                .raft()
                .proposal_error(0)
                .is_some_and(|error| error != RaftError::Busy);
        // A write that will be rejected needs no room in the log, but may wait for the executor.
        let room = if will_reject { ROOM_FOR_REJECTED_WRITES } else { room };
        let room = room.saturating_sub(self.execution.queued_writes());
        // A running executor job may depend on the current end of the log.
        if self.execution.blocks_proposals() || !Load::default().is_below(room) {
            &[]
        } else if self
            .execution
            .can_take_write(self.replica.applied_index(), self.flow.unapplied_bytes())
        {
            &[Lane::Direct, Lane::Executor]
        } else {
            &[Lane::Direct]
        }
    }

    /// Whether the entry of a command stays within `MaxUnpersistedBytes`. The window doesn't ensure
    /// that, because entries can be applied before this node's own disk has them.
    fn fits_log(&self, command: &[u8]) -> bool {
        let user_bytes =
            if self.access.needs_authorization(&self.replica) { MAX_USER_BYTES } else { 0 };
        let bytes = BatchBuilder::entry_bytes(command) + user_bytes;
        self.consensus.raft().proposal_error(bytes as u64) != Some(RaftError::Busy)
    }

    /// Admits waiting writes while the log has room. Returns whether any left the queue.
    pub(super) fn admit_waiting_writes(&mut self) -> bool {
        self.flow.observe_log(&mut self.consensus, &self.replica);
        let waiting_count = self.flow.waiting_write_count();
        let mut single_count = 0;
        while self.flow.waiting_write_count() > 0
            && single_count < MAX_SINGLE_WRITES
            && !self.is_changing_permissions()
            && let Some((lane, next)) = self.next_admissible()
            && self.fits_log(&next.command)
        {
            let client = next.waiter.client;
            if lane == Lane::Direct {
                if single_count == 0 && self.append_waiting_run(client) {
                    continue;
                }
                single_count += 1;
            }
            let WaitingWrite { waiter, command, applied_before, .. } =
                self.flow.dequeue(client, lane).expect("the write is waiting");
            let result = match self.join_earlier_attempt(waiter, &command, Some(applied_before)) {
                Ok(false) => self.start_write(waiter, command),
                joined => joined.map(drop),
            };
            if let Err(error) = &result {
                self.clients.reject(client, waiter.request_id, error);
            }
            if is_retried_in_order(lane, &result) {
                self.flow.keep_order_after(self.consensus.now(), &waiter);
                self.flow.shed_waiting(self.consensus.now(), &mut self.clients, client);
            }
        }
        self.flow.waiting_write_count() < waiting_count
    }

    /// Whether this leader would reject a write until it has applied a change of users or roles. A
    /// waiting write would lose its turn.
    fn is_changing_permissions(&self) -> bool {
        self.consensus.is_active_leader()
            && self.access.has_unapplied_changes(self.replica.applied_index())
    }

    /// Gives a retry the outcome of an earlier attempt that is in the log. For a retry that has
    /// waited, that includes an attempt that was applied in the meantime, after `applied_before`.
    /// Returns false if there is no such attempt.
    fn join_earlier_attempt(
        &mut self,
        waiter: Waiter,
        command: &Bytes,
        applied_before: Option<Index>,
    ) -> Result<bool, RequestError> {
        let Driver { consensus, clients, replica, access, flow, .. } = self;
        let (Some(term), Some(write)) = (consensus.leader_term(), WriteId::of(None, command))
        else {
            return Ok(false);
        };
        let author = access.entry_author(clients, replica, waiter.client);
        let write = WriteId { user: author.as_deref().and_then(Requester::user), ..write };
        let pending = flow.find_earlier_attempt(replica, write);
        let applied =
            applied_before.filter(|index| *index < replica.applied_index()).and_then(|index| {
                let cached = replica.common_state().cached_response(&write.session, write.user);
                cached.filter(|(entry, _)| entry.index > index)
            });
        if pending.is_none() && applied.is_none() {
            return Ok(false);
        }
        let body = RequestBody::Write(command.clone());
        access.authorize_request(consensus, clients, replica, waiter.client, &body)?;
        if let Some((entry, response)) = applied {
            clients.complete_write(consensus.now(), waiter, entry, response);
            clients.finish_write_replies();
        } else if let Some(index) = pending {
            flow.join(LogId::new(term, index), waiter);
        }
        Ok(true)
    }
}

/// Whether a write is admitted.
impl Driver {
    /// Applies the admission rules. Their order determines which rejection a client gets.
    // Inlining leaves each path with only the branches for its kind of `Writes`.
    #[inline(always)]
    pub(super) fn admit(&mut self, writes: Writes<'_>) -> Result<Admission, RequestError> {
        let Driver { consensus, clients, log, replica, access, snapshots, capacity, .. } = self;
        if access.needs_authorization(replica) {
            match writes {
                Writes::One(client, command) => {
                    let body = RequestBody::Write(command.clone());
                    access.authorize_request(consensus, clients, replica, client, &body)?;
                }
                Writes::Run { .. } if access.can_authorize_runs(replica) => {}
                Writes::Run { .. } => return Ok(Admission::Defer),
            }
        }
        let ((kind, required_level), run_memory) = match writes {
            Writes::One(_, command) => (replica.classify_command(consensus, command)?, 0),
            Writes::Run { frame_bytes } => {
                ((EntryKind::COMMAND, 0), frame_bytes * MEMORY_PER_FRAME_BYTE)
            }
        };
        if consensus.is_stopping() {
            return Err(RequestError::Stopping);
        }
        if consensus.is_leader() {
            capacity.check_log_space(consensus, log, snapshots)?;
            let reply_bytes = held_reply_bytes(clients, replica, &self.execution);
            let extra_memory = reply_bytes as u64 + run_memory;
            if !capacity.has_spare_capacity(consensus, log, replica, snapshots, extra_memory) {
                let Writes::One(_, command) = writes else { return Ok(Admission::Defer) };
                capacity.check_growth(consensus, log, replica, snapshots, reply_bytes, command)?;
            }
        }
        self.members.check_feature_level(consensus, replica, required_level)?;
        Ok(match writes {
            Writes::One(_, command) if replica.needs_execution(command) => Admission::Execute,
            _ => Admission::Append(kind),
        })
    }
}
