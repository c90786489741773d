//! One user's unsent batches: which batch a command joins, and when a batch is sent.
//!
//! A client's command joins a batch through [`Outboxes::join_batch`]. Its later commands can only join
//! the same batch, which keeps them in order. The batch is sent when a cluster connection is idle.
//! However, a small write batch *lingers* briefly while another one is in flight, so that more
//! commands share its log entry.
//!
//! A *direct* batch is a store transaction, and accepts only simple writes. In an *executed* batch,
//! the leader runs arbitrary commands.

mod groups;
mod lookahead;
mod probes;
mod reads;
mod slow_calls;

use std::collections::VecDeque;
use std::time::Duration;

use raft_commands::redis::report::ReportRequest;
use raft_model::Time;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::groups::CommitGroups;
use self::lookahead::{SMALL_PIPELINE_BYTES, needs_other_kind};
use self::probes::BusyQueues;
pub(crate) use self::probes::needs_logged_attempt;
use self::reads::EXPRESS_AFTER;
use self::slow_calls::{MIN_SLOW_TIME, SlowCalls};
use super::clients::{ClientState, Clients};
use super::environment::Environment;
use super::registry::UnconfirmedRange;
use super::types::{
    Batch, BatchCommand, BatchKind, BatchWeight, CallJob, ClientId, Disposition, WorkItem,
};
use super::users::{PerUser, UserId};
use crate::cluster::MAX_SMALL_WRITE_BYTES;

/// While this many batches of its kind are in flight, a small batch waits for more commands.
const TARGET_IN_FLIGHT: usize = 1;

/// Replaces [`TARGET_IN_FLIGHT`] for a batch with scripts. Executing them takes about as long as a commit,
/// so the leader executes the second batch while the first one commits.
const SCRIPT_TARGET_IN_FLIGHT: usize = 2;

/// A batch lingers no longer than this, unless [`MAX_SMALL_BATCHES_IN_FLIGHT`] are in flight. Without this
/// limit, on slow networks or disks each command would wait for two commits: the previous batch's
/// and its own.
const LINGER_TIME: Duration = Duration::from_millis(2);

const MAX_SMALL_BATCHES_IN_FLIGHT: usize = 8;

/// A [`BatchKind::Info`] batch times out after `timeout / INFO_TIMEOUT_DIVISOR`, since its commands
/// can proceed without a response.
const INFO_TIMEOUT_DIVISOR: u32 = 4;

/// The unsent batches of all users.
#[derive(Debug)]
pub(crate) struct Outboxes {
    by_user: PerUser<Outbox>,
    next_batch_id: u64,
    /// When a write batch last had to wait because no node could accept it.
    writes_delayed_at: Option<Time>,
    /// The source of the seeds with which nodes execute commands such as `SPOP`.
    rng: StdRng,
    pub(crate) busy_queues: BusyQueues,
    pub(crate) slow_calls: SlowCalls,
    /// A simulation must not depend on the nodes' real clocks.
    is_simulated: bool,
    /// Cleared for the simulator's comparisons.
    pub(crate) gathers_writes: bool,
}

/// One user's unsent batches, oldest first.
#[derive(Debug, Default)]
struct Outbox {
    /// The batches that need a log entry.
    writes: VecDeque<Batch>,
    reads: VecDeque<Batch>,
    groups: CommitGroups,
}

impl Outboxes {
    pub(crate) fn new() -> Outboxes {
        let rng = StdRng::from_seed(rand::random());
        Outboxes {
            by_user: PerUser::default(),
            next_batch_id: 1,
            writes_delayed_at: None,
            rng,
            busy_queues: BusyQueues::default(),
            slow_calls: SlowCalls::default(),
            is_simulated: false,
            gathers_writes: true,
        }
    }

    pub(crate) fn make_deterministic(&mut self, seed: u64) {
        self.is_simulated = true;
        self.rng = StdRng::seed_from_u64(seed);
    }

    pub(crate) fn add_user(&mut self, user: UserId) {
        self.by_user.add(user);
    }

    pub(crate) fn remove_user(&mut self, user: UserId) {
        self.by_user.remove(user);
    }

    pub(crate) const fn writes_delayed_at(&self) -> Option<Time> {
        self.writes_delayed_at
    }

    /// Queues a batch that is already complete.
    pub(crate) fn push(&mut self, batch: Batch) {
        self.by_user[batch.user].queue_mut(batch.kind).push_back(batch);
    }

    /// Takes the write batch that should be sent next. `in_flight` returns the number of in-flight
    /// batches of the same class as a given one, or `None` if that class may send no more. While
    /// there are any, a batch that can still grow waits for more commands.
    ///
    /// The class with the fewest batches in flight goes first, and within it the oldest batch. But
    /// a batch that has used up half of its timeout goes last. Otherwise an overloaded gate would
    /// send only batches that are about to time out.
    ///
    /// Writes also wait for the subscription changes that preceded them. `unconfirmed` holds the
    /// sequence numbers of the changes that the leader hasn't confirmed yet. For example, Celery
    /// subscribes to a result and immediately sends its job on another connection, and a new leader
    /// might receive the job first.
    pub(crate) fn poll_write(
        &mut self,
        user: UserId,
        in_flight: impl Fn(&Batch) -> Option<usize>,
        unconfirmed: Option<UnconfirmedRange>,
        env: &Environment,
    ) -> Option<Batch> {
        let (outbox, now) = (&mut self.by_user[user], env.now());
        if let Some(unconfirmed) = unconfirmed {
            outbox.hold_until_confirmed(unconfirmed.last);
        }
        outbox.groups.observe(now, &outbox.writes);
        let is_gathering =
            self.gathers_writes && outbox.groups.deadline().is_some_and(|deadline| deadline > now);
        // All slow batches have the same limit, or the less slow ones would starve the others.
        let slowest = outbox.writes.iter().filter_map(|batch| batch.slow_call_time).max();
        let rank_if_ready = |(index, batch): (usize, &Batch)| {
            let (in_flight, remaining) = (in_flight(batch)?, batch.deadline.since(now));
            let min_time = match batch.weight() {
                BatchWeight::Light => Duration::ZERO,
                // An overloaded leader may take 650 ms, which is nearly a quarter of the default timeout.
                BatchWeight::Bulk if in_flight > 0 => 2 * env.min_useful_time(),
                _ => env.min_useful_time(),
            };
            if remaining < min_time
                || batch
                    .slow_call_time
                    .and(slowest)
                    .is_some_and(|time| !slow_calls::has_room(in_flight, time))
            {
                return None;
            }
            if let Some(unconfirmed) = unconfirmed
                && let Some(awaited_seq) = batch.awaited_confirmation
                && unconfirmed.first <= awaited_seq
            {
                // A subscription that the batch waits for isn't confirmed yet.
                return None;
            }
            // New commands join only the last batch of their class.
            let has_successor =
                outbox.writes.range(index + 1..).any(|next| next.is_same_class(batch));
            let is_worth_sending =
                batch.is_closed || batch.is_exclusive || batch.is_half_full() || has_successor;
            let has_scripts = !batch.calls.scripts.is_empty();
            let max_in_flight = if is_gathering && batch.weight() == BatchWeight::Light {
                0
            } else if batch.linger_deadline <= now {
                MAX_SMALL_BATCHES_IN_FLIGHT
            } else if has_scripts {
                SCRIPT_TARGET_IN_FLIGHT
            } else {
                TARGET_IN_FLIGHT
            };
            let is_stale = remaining < env.timeout() / 2;
            (is_worth_sending || in_flight < max_in_flight).then_some((is_stale, in_flight, index))
        };
        let (_, _, index) = outbox.writes.iter().enumerate().filter_map(rank_if_ready).min()?;
        outbox.writes.remove(index)
    }

    /// Records that a batch from [`Outboxes::poll_write`] is being sent.
    pub(crate) fn on_write_sent(&mut self, batch: &mut Batch, now: Time) {
        self.by_user[batch.user].groups.on_sent(now, batch);
    }

    pub(crate) fn on_response(&mut self, batch: &mut Batch, now: Time) {
        // The user's last client may have left.
        if let Some(Outbox { writes, groups, .. }) = self.by_user.get_mut(batch.user) {
            groups.on_response(now, batch);
            groups.observe(now, writes);
        }
    }

    /// Withdraws the retry of a client's blocking command, which is the client's only call. Returns
    /// false if the retry was already sent.
    pub(crate) fn withdraw(&mut self, user: UserId, id: ClientId) -> bool {
        let Outbox { writes, reads, .. } = &mut self.by_user[user];
        [writes, reads].into_iter().any(|queue| {
            let was_removed = queue.iter_mut().any(|batch| batch.remove_last_call(id));
            queue.retain(|batch| batch.command_count() > 0);
            was_removed
        })
    }

    /// Removes the user's batches whose clients have all disconnected.
    pub(crate) fn drop_abandoned(&mut self, user: UserId, clients: &Clients) {
        let has_client = |batch: &Batch| batch.clients().any(|id| clients.find(id).is_some());
        self.by_user[user].writes.retain(has_client);
        self.by_user[user].reads.retain(has_client);
    }

    /// When a batch next times out, or stops waiting for more commands.
    pub(crate) fn deadline(&self, env: &Environment) -> Option<Time> {
        let deadlines = |outbox: &Outbox| [outbox.deadline(), outbox.linger_deadline(env.now())];
        self.by_user.iter().flat_map(|(_, outbox)| deadlines(outbox)).flatten().min()
    }

    /// Removes and returns any user's batch whose deadline has passed.
    pub(crate) fn pop_expired(&mut self, now: Time) -> Option<Batch> {
        self.by_user.values_mut().find_map(|outbox| outbox.pop_expired(now))
    }

    pub(crate) fn users_with_unsent_batches(&self, last_served: UserId) -> Vec<UserId> {
        let has_unsent =
            |(id, outbox): &(UserId, &Outbox)| outbox.deadline().is_some() && *id != UserId::GATE;
        let mut ids: Vec<UserId> =
            self.by_user.iter().filter(has_unsent).map(|(id, _)| id).collect();
        let next = ids.partition_point(|id| *id <= last_served);
        ids.rotate_left(next);
        ids
    }

    /// The batch that has the client's earlier commands, if it wasn't sent yet.
    pub(crate) fn unsent_batch(&mut self, slot: usize, clients: &Clients) -> Option<&mut Batch> {
        let ClientState::InBatch(batch_id) = clients[slot].state else { return None };
        let Outbox { writes, reads, .. } = &mut self.by_user[clients[slot].user];
        writes.iter_mut().rev().chain(reads.iter_mut().rev()).find(|batch| batch.id == batch_id)
    }

    /// Chooses the batch kind for a command that would use `preferred` on its own. An executed
    /// batch accepts all commands, so the rest of a pipeline of mixed kinds goes there, in one
    /// round trip.
    pub(crate) fn choose_batch_kind(
        &mut self,
        slot: usize,
        preferred: BatchKind,
        clients: &Clients,
    ) -> BatchKind {
        let batch_kind = self.unsent_batch(slot, clients).map(|batch| batch.kind);
        let client = &clients[slot];
        let is_executed = match (batch_kind, client.input.buffered()) {
            (Some(kind), _) => kind == BatchKind::Executed,
            (None, []) => false,
            // A long pipeline shows that it is mixed when a command has to wait for another kind.
            (None, rest) => {
                preferred == BatchKind::Executed
                    || client.needs_other_batch_kind
                    || needs_other_kind(rest, preferred)
            }
        };
        if is_executed { BatchKind::Executed } else { preferred }
    }

    /// Returns the batch for a client's next command: the batch with its earlier commands or, if
    /// there are none, the last batch of its class if the command `fits`, or else a new one.
    /// Returns `None` if the client must wait.
    pub(crate) fn join_batch(
        &mut self,
        slot: usize,
        kind: BatchKind,
        (command_bytes, slow_call_time): (usize, Option<Duration>),
        fits: impl Fn(&Batch) -> bool,
        clients: &mut Clients,
        env: &Environment,
    ) -> Option<&mut Batch> {
        if let ClientState::InBatch(_) = clients[slot].state {
            let batch = self.unsent_batch(slot, clients)?;
            let is_same_kind = batch.kind == kind;
            let has_capacity = fits(batch);
            clients[slot].needs_other_batch_kind = !is_same_kind;
            // The batch is looked up again, because the line above has ended its borrow.
            return self.unsent_batch(slot, clients).filter(|_| is_same_kind && has_capacity);
        }
        let client = &mut clients[slot];
        client.needs_other_batch_kind = false;
        let user = client.user;
        let has_more_input = client.input.buffered_len() > 0;
        let is_write = matches!(kind, BatchKind::Direct | BatchKind::Executed);
        let is_bulk = command_bytes + client.input.buffered_len() > MAX_SMALL_WRITE_BYTES;
        // A client with `CLIENT TRACKING NOLOOP` gets no invalidations for its own writes. A change
        // notification identifies only the log entry, so that client needs an *exclusive* batch,
        // which no other client joins.
        if client.skips_own_writes() && is_write {
            let batch = self.new_batch(slot, kind, clients, env);
            (batch.is_exclusive, batch.is_bulk) = (true, is_bulk);
            return Some(batch);
        }
        let queue = self.by_user[user].queue_mut(kind);
        let weight = BatchWeight::new(is_bulk, slow_call_time);
        let last_open = queue.iter().rposition(|batch| {
            let is_same_class = batch.kind == kind && batch.weight() == weight;
            // A new command mustn't inherit the fate of a batch that may never be sent.
            let is_fresh = || batch.deadline.since(env.now()) >= env.timeout() / 2;
            is_same_class
                && (weight == BatchWeight::Light || is_fresh())
                && !batch.is_closed
                && !batch.is_exclusive
        });
        // A pipelining client needs space for its next commands too.
        let fits_pipeline = |batch: &Batch| {
            !batch.is_half_full() && batch.has_capacity_for_call(4 * SMALL_PIPELINE_BYTES)
        };
        let can_join = |batch: &Batch| fits(batch) && (!has_more_input || fits_pipeline(batch));
        let Some(index) = last_open.filter(|index| can_join(&queue[*index])) else {
            let batch = self.new_batch(slot, kind, clients, env);
            batch.is_bulk = is_bulk;
            return Some(batch);
        };
        let batch = &mut self.by_user[user].queue_mut(kind)[index];
        clients[slot].state = ClientState::InBatch(batch.id);
        Some(batch)
    }

    /// Starts a new batch for this client's next command.
    pub(crate) fn new_batch(
        &mut self,
        slot: usize,
        kind: BatchKind,
        clients: &mut Clients,
        env: &Environment,
    ) -> &mut Batch {
        let (timeout, linger_time) = match kind {
            BatchKind::Info => (env.timeout() / INFO_TIMEOUT_DIVISOR, EXPRESS_AFTER),
            BatchKind::Read => (env.timeout(), EXPRESS_AFTER),
            BatchKind::Direct | BatchKind::Executed => (env.timeout(), LINGER_TIME),
        };
        let batch_id = self.allocate_batch_id();
        let client = &mut clients[slot];
        client.state = ClientState::InBatch(batch_id);
        let queue = self.by_user[client.user].queue_mut(kind);
        let mut batch = Batch::new(batch_id, client.user, kind, env.now() + timeout);
        batch.linger_deadline = env.now() + linger_time;
        queue.push_back(batch);
        queue.back_mut().expect("the batch was just pushed")
    }

    /// Completes a batch for sending: adds the wall clock and a random seed for its commands.
    pub(crate) fn seal_batch(&mut self, mut batch: Batch, env: &Environment) -> WorkItem {
        batch.calls.wall_clock_ms = env.unix_millis();
        batch.calls.seed = self.rng.random();
        batch.calls.wants_log = !batch.calls.scripts.is_empty() && is_script_log_enabled();
        let for_scheduling = (batch.kind == BatchKind::Executed).then_some(MIN_SLOW_TIME);
        let thresholds = env.parameters().slow_log_threshold().into_iter().chain(for_scheduling);
        let slow_threshold = thresholds.min().filter(|_| !self.is_simulated);
        batch.calls.report = Some(ReportRequest { slow_threshold });
        WorkItem::Batch(batch)
    }

    pub(crate) fn allocate_batch_id(&mut self) -> u64 {
        self.next_batch_id += 1;
        self.next_batch_id - 1
    }

    /// A write batch is waiting for a leader that accepts it, and so are the batches behind it.
    pub(crate) const fn on_writes_delayed(&mut self, now: Time) {
        self.writes_delayed_at = Some(now);
    }

    /// Adds a call to the batch that holds the client's earlier commands or, if there are none, to
    /// the next batch of this kind. Returns `Disposition::Deferred` if the call can't join the
    /// earlier commands.
    pub(crate) fn submit(
        &mut self,
        slot: usize,
        kind: BatchKind,
        mut job: CallJob,
        clients: &mut Clients,
        env: &Environment,
    ) -> Disposition {
        job.call.is_tracked |= clients[slot].should_track_reads(&job);
        let id = clients[slot].id;
        let call_bytes = job.call.encoded_len();
        let is_barrier = job.is_barrier();
        let fits =
            |batch: &Batch| batch.has_capacity_for_call(batch.call_size(call_bytes, &job.scripts));
        let time =
            (kind == BatchKind::Executed).then(|| self.slow_calls.expected_time(&job)).flatten();
        // The rest of a pipeline follows its first command, but mustn't hold the others back.
        let is_first = !matches!(clients[slot].state, ClientState::InBatch(_));
        let Some(batch) = self.join_batch(slot, kind, (call_bytes, time), fits, clients, env)
        else {
            return Disposition::Deferred;
        };
        batch.slow_call_time = batch.slow_call_time.max(time.filter(|_| is_first));
        batch.add(id, BatchCommand::Job(job));
        if is_barrier {
            clients[slot].state = ClientState::Suspended;
        }
        Disposition::Started
    }

    /// Resends a client's call: the next attempt of a blocking command, or the next step of a
    /// flush. The client has no other commands in progress.
    pub(crate) fn resubmit(
        &mut self,
        slot: usize,
        kind: BatchKind,
        job: CallJob,
        clients: &mut Clients,
        env: &Environment,
    ) {
        // An idle client can always join a batch, so `submit` never defers the call.
        clients[slot].state = ClientState::Idle;
        self.submit(slot, kind, job, clients, env);
    }

    /// Sends the commands that `resend_remaining` has held back, once the client has read enough of
    /// its replies.
    pub(crate) fn resume_throttled(
        &mut self,
        slot: usize,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let has_output_capacity = clients[slot].output.len() < clients.max_output_bytes();
        let client = &mut clients[slot];
        if has_output_capacity && let ClientState::Throttled { kind, commands } = &mut client.state
        {
            let id = client.id;
            let kind = *kind;
            let commands = std::mem::take(commands);
            let batch = self.new_batch(slot, kind, clients, env);
            batch.is_closed = true;
            for command in commands {
                batch.add(id, command);
            }
        }
    }
}

impl Outbox {
    const fn queue_mut(&mut self, kind: BatchKind) -> &mut VecDeque<Batch> {
        match kind {
            BatchKind::Direct | BatchKind::Executed => &mut self.writes,
            BatchKind::Read | BatchKind::Info => &mut self.reads,
        }
    }

    /// Makes each write batch wait for the subscription changes up to `seq`, unless the batch
    /// already waits for a confirmation.
    fn hold_until_confirmed(&mut self, seq: u64) {
        for batch in &mut self.writes {
            if batch.awaited_confirmation.is_none() {
                batch.awaited_confirmation = Some(seq);
                // A command that joined later might have to wait for later subscriptions.
                batch.is_closed = true;
            }
        }
    }

    /// The earliest deadline of the batches.
    fn deadline(&self) -> Option<Time> {
        self.writes.iter().chain(&self.reads).map(|batch| batch.deadline).min()
    }

    /// When the next batch stops waiting for more commands.
    fn linger_deadline(&self, now: Time) -> Option<Time> {
        self.writes
            .iter()
            .chain(&self.reads)
            .map(|batch| batch.linger_deadline)
            .chain(self.groups.deadline().filter(|_| !self.writes.is_empty()))
            .filter(|deadline| *deadline > now)
            .min()
    }

    /// Removes and returns a batch whose deadline has passed.
    fn pop_expired(&mut self, now: Time) -> Option<Batch> {
        for queue in [&mut self.writes, &mut self.reads] {
            if let Some(index) = queue.iter().position(|batch| batch.deadline <= now) {
                return queue.remove(index);
            }
        }
        None
    }
}

/// Whether the gate logs the lines that scripts write with `redis.log`.
fn is_script_log_enabled() -> bool {
    log::log_enabled!(log::Level::Debug)
}
