//! The path of a write from its arrival to the log. It continues in `apply.rs`.
//!
//! A write waits in the queue of the `flow` component until the log has room. It is checked
//! (`admission.rs`) against the log at that time, and also before a wait. A run of writes comes from
//! a client's receive buffer or from the queue, or is a single request.

use bytes::Bytes;
use raft_consensus::RaftError;
use raft_model::{EntryKind, Time};
use raft_state::machine::custom::split_term_fence;
use raft_wire::{FrameReader, RejectionCode};

use super::Driver;
use super::admission::{Command, RunRules, Verdict};
use super::clients::RequestError;
use super::consensus::{ClientId, RaftHandle, Waiter};
use super::flow::{Lane, Load, Quota, Room, Run, WaitingWrite};
use super::members::has_lowest_level;

const ROOM_FOR_REJECTED_WRITES: Load = Load { bytes: 4 << 20, entries: u64::MAX };

/// Writes that have just arrived.
impl Driver {
    /// Takes up to `max_count` writes from the front of `reader`, and returns their number. The
    /// effect is the same as that of one [`DriverInput::Request`](super::DriverInput) for each. The
    /// run ends before a write that doesn't simply become an entry.
    pub fn append_buffered_writes(
        &mut self,
        now: Time,
        client: ClientId,
        reader: &mut FrameReader,
        max_count: usize,
    ) -> usize {
        self.consensus.advance_clock(now);
        let Some(first) = reader.peek_short_write() else { return 0 };
        let first_bytes = first.len();
        if self.replica.needs_execution(first)
            || !self.consensus.is_leader()
            || self.flow.awaits_retry(client)
        {
            return 0;
        }
        self.prepare_to_append();
        let rules = self.run_rules(client, reader.pending_bytes() as u64);
        let max_count = max_count.min(self.clients.request_allowance(client));
        let room = self.room_for_new_writes(Lane::Direct);
        let count = if room.takes(Load::default(), first_bytes) {
            self.append_from(reader, client, rules, room.for_at_most(max_count))
        } else {
            self.enqueue_from(reader, client, rules, max_count)
        };
        self.clients.record_requests(client, count);
        count
    }

    fn append_from(
        &mut self,
        reader: &mut FrameReader,
        client: ClientId,
        mut rules: RunRules,
        room: Room,
    ) -> usize {
        let (now, limits) = (self.consensus.now(), *self.consensus.limits());
        let mut run = Run::new(&mut self.consensus, room, now);
        let safe_deadline = self.flow.safe_deadline(now);
        reader.consume_writes(|write| {
            let command = Command::new(write.command);
            let waiter = Waiter::new(client, write.id, write.timeout_ms, now, &limits);
            run.has_room_for(command.bytes)
                && waiter.deadline > safe_deadline
                && self.becomes_entry(&mut rules, command)
                && self.append(&mut run, &mut rules, waiter, EntryKind::COMMAND, command).is_ok()
        });
        self.flow.finish_run(&self.consensus, run)
    }

    fn enqueue_from(
        &mut self,
        reader: &mut FrameReader,
        client: ClientId,
        mut rules: RunRules,
        max_count: usize,
    ) -> usize {
        let (now, limits) = (self.consensus.now(), *self.consensus.limits());
        let max_count = max_count.min(self.flow.run_allowance(reader.pending_bytes()));
        let mut writes = Vec::new();
        reader.consume_writes(|write| {
            let is_taken = writes.len() < max_count
                && self.becomes_entry(&mut rules, Command::new(write.command));
            if is_taken {
                let waiter = Waiter::new(client, write.id, write.timeout_ms, now, &limits);
                let command = Bytes::copy_from_slice(write.command);
                writes.push(WaitingWrite::new(waiter, command, self.replica.applied_index()));
            }
            is_taken
        });
        let count = writes.len();
        self.flow.enqueue_run(writes, reader.pending_bytes() > 0);
        count
    }

    #[inline(always)]
    fn becomes_entry(&mut self, rules: &mut RunRules, command: Command<'_>) -> bool {
        matches!(self.check_write(rules, command, None), Ok(Verdict::Append(EntryKind::COMMAND)))
    }

    /// Admits a single write, or lets it wait for its turn.
    pub(super) fn handle_write(
        &mut self,
        waiter: Waiter,
        bytes: Bytes,
    ) -> Result<(), RequestError> {
        self.prepare_to_append();
        let lane = if self.replica.needs_execution(&bytes) { Lane::Executor } else { Lane::Direct };
        let (mut rules, command) = (self.run_rules(waiter.client, 0), Command::new(&bytes));
        let verdict = self.check_write(&mut rules, command, None);
        let is_retry = matches!(verdict, Ok(Verdict::Join(_)));
        if !is_retry {
            // A session must outlast the shortage for which the writes before it were rejected.
            self.flow.check_order(lane, &waiter, command.is_renewal())?;
        }
        let room = self.room_for_new_writes(lane);
        let mut run = Run::new(&mut self.consensus, room, waiter.received_at);
        // A write that would only be rejected needn't wait, unless the reason is about to pass.
        let may_pass = self.execution.blocks_proposals() || self.is_changing_permissions();
        let result = match verdict {
            Ok(verdict) if is_retry => {
                self.start_write(&mut run, &mut rules, waiter, &bytes, verdict)
            }
            Ok(verdict) if run.has_room_for(&bytes) => self
                .flow
                .check_deadline(lane, &waiter)
                .and_then(|()| self.start_write(&mut run, &mut rules, waiter, &bytes, verdict)),
            Err(error) if !may_pass || run.has_room_for(&bytes) => Err(error),
            _ => {
                let applied = self.replica.applied_index();
                self.flow.enqueue(lane, WaitingWrite::new(waiter, bytes, applied))
            }
        };
        self.flow.finish_run(&self.consensus, run);
        if result.as_ref().is_err_and(|error| is_retried_in_order(lane, error)) {
            self.flow.keep_order_after(self.consensus.now(), &waiter);
        }
        result
    }
}

/// Writes that have waited.
impl Driver {
    /// Admits waiting writes while the log has room. Returns whether any left the queue.
    pub(super) fn admit_waiting_writes(&mut self) -> bool {
        self.flow.observe_log(&mut self.consensus, &self.replica, self.access.last_change());
        let waiting_count = self.flow.waiting_write_count();
        while self.flow.waiting_write_count() > 0
            && !self.is_changing_permissions()
            && let Some((client, lane, quota)) = self.next_turn()
            && self.serve_turn(client, lane, quota)
        {}
        self.flow.waiting_write_count() < waiting_count
    }

    /// The client whose writes are next in fair order, among the lanes that have room.
    fn next_turn(&self) -> Option<(ClientId, Lane, Quota)> {
        let turn = |(lane, write): (Lane, &WaitingWrite), quota| {
            let has_room = self.room(lane, quota).takes(Load::default(), write.command.len());
            has_room.then_some((write.waiter.client, lane, quota))
        };
        let open_lanes =
            Lane::ALL.into_iter().filter(|lane| !self.room(*lane, Quota::Window).is_full());
        let mut small = Lane::ALL.into_iter().filter_map(|lane| self.flow.next_small(lane));
        let next = self.flow.next_waiting(open_lanes).and_then(|next| turn(next, Quota::Window));
        next.or_else(|| small.find_map(|next| turn(next, Quota::Headroom)))
    }

    /// Admits the writes that make up a client's turn. Returns whether the log had room for any.
    fn serve_turn(&mut self, client: ClientId, lane: Lane, quota: Quota) -> bool {
        self.prepare_to_append();
        let (turn, writes) = self.flow.start_turn(client, lane);
        let (mut rules, room) = (self.run_rules(client, turn.bytes), self.room(lane, quota));
        let mut run = Run::new(&mut self.consensus, room, writes[0].waiter.received_at);
        run.quota = quota;
        let (mut served_count, mut to_retry) = (0, None);
        for write in writes.iter().take(turn.entries as usize) {
            let WaitingWrite { waiter, ref command, applied_before, .. } = *write;
            if to_retry.is_some() || !run.has_room_for(command) {
                break;
            }
            served_count += 1;
            let result = self
                .check_write(&mut rules, Command::new(command), Some(applied_before))
                .and_then(|it| self.start_write(&mut run, &mut rules, waiter, command, it));
            if let Err(error) = result {
                self.clients.reject(client, waiter.request_id, &error);
                to_retry = is_retried_in_order(lane, &error).then_some(waiter);
            }
        }
        self.flow.finish_run(&self.consensus, run);
        self.flow.finish_turn(client, lane, writes, served_count);
        if let Some(waiter) = to_retry {
            self.flow.keep_order_after(self.consensus.now(), &waiter);
            self.flow.shed_waiting(self.consensus.now(), &mut self.clients, client);
        }
        served_count > 0
    }

    /// Whether this leader would reject a write until it has applied a change of users or roles. A
    /// waiting write would lose its turn.
    fn is_changing_permissions(&self) -> bool {
        self.consensus.is_active_leader()
            && self.access.has_unapplied_changes(self.replica.applied_index())
    }
}

/// The steps that all writes share.
impl Driver {
    /// A new write may pass no waiting one.
    fn room_for_new_writes(&self, lane: Lane) -> Room {
        if self.flow.has_waiting(lane) { Room::default() } else { self.room(lane, Quota::Window) }
    }

    /// How much the log takes from a lane now.
    fn room(&self, lane: Lane, quota: Quota) -> Room {
        let Driver { consensus, replica, flow, execution, .. } = self;
        let is_job_full =
            || !execution.can_take_write(replica.applied_index(), flow.unapplied_bytes());
        // A running executor job may depend on the current end of the log.
        if execution.blocks_proposals() || (lane == Lane::Executor && is_job_full()) {
            return Room::default();
        }
        // Rejected clients would retry at once, and could fill the link that the target needs.
        if consensus.raft().is_handing_over() && !consensus.is_stopping() {
            return Room::default();
        }
        let will_reject = consensus.is_stopping()
            || consensus.raft().proposal_error(0).is_some_and(|error| error != RaftError::Busy);
        // A write that will be rejected needs no room in the log, but may wait for the executor.
        if will_reject {
            return Room::new(ROOM_FOR_REJECTED_WRITES.saturating_sub(execution.queued_writes()));
        }
        if !has_lowest_level(consensus, replica) {
            return Room::default();
        }
        // A long read on the executor must not hold up direct writes.
        flow.room(quota, execution.queued_writes(), lane == Lane::Direct && execution.is_running())
    }

    #[inline(always)]
    fn start_write(
        &mut self,
        run: &mut Run,
        rules: &mut RunRules,
        waiter: Waiter,
        bytes: &Bytes,
        verdict: Verdict,
    ) -> Result<(), RequestError> {
        match verdict {
            Verdict::Append(kind) => {
                let result = self.append(run, rules, waiter, kind, Command::new(bytes));
                result.map_err(|error| RequestError::from_raft_error(error, &self.consensus))?;
            }
            Verdict::Execute => self.execution.queue_write(waiter, bytes.clone(), run.quota),
            Verdict::Join(entry) => self.flow.join(entry, waiter),
            Verdict::Repeat => {
                let write = rules.write_id(Command::new(bytes)).expect("a retry has a number");
                let cached =
                    self.replica.common_state().cached_response(&write.session, write.user);
                let (entry, response) = cached.expect("the response was just found");
                self.clients.complete_write(self.consensus.now(), waiter, entry, response);
                self.clients.finish_write_replies();
            }
        }
        Ok(())
    }

    /// Appends the entry of an accepted command. Its client then waits until the entry is applied.
    #[inline(always)]
    fn append(
        &mut self,
        run: &mut Run,
        rules: &mut RunRules,
        waiter: Waiter,
        kind: EntryKind,
        command: Command<'_>,
    ) -> Result<(), RaftError> {
        let Driver { consensus, clients, log, replica, access, flow, .. } = self;
        let proposal = rules.proposal(kind, command.bytes);
        let index = run.append(consensus, log, replica, proposal, waiter)?.index;
        flow.on_write_appended(replica, rules.write_id(command), index);
        if kind == EntryKind::PERMISSIONS {
            let outbox = consensus.outbox();
            access.on_change_appended(
                outbox,
                clients,
                replica,
                waiter.client,
                index,
                command.bytes,
            );
            // The run's rules no longer hold.
            run.close();
        }
        Ok(())
    }
}

/// Whether the client will retry a write, and expects that its later writes don't pass it.
fn is_retried_in_order(lane: Lane, error: &RequestError) -> bool {
    lane.is_ordered() && error.code() == RejectionCode::Busy
}

/// Checks and unwraps a command that may only be appended in a specific term. It can't wait into a
/// later term, because a node rejects its waiting writes as soon as it stops leading.
pub(super) fn check_term_fence(
    consensus: &RaftHandle,
    command: Bytes,
) -> Result<Bytes, RequestError> {
    let (Some(required), inner) = split_term_fence(&command) else { return Ok(command) };
    let (current, _) = consensus.raft().term_and_leader();
    // A follower in an earlier term can't decide, and redirects to its leader as usual.
    if current > required || (current < required && consensus.raft().leadership_term().is_some()) {
        return Err(RequestError::WrongTerm { expected: required, current });
    }
    Ok(command.slice_ref(inner))
}
