//! Runs a batch of calls from a gate.
//!
//! - [`execute`] handles a batch that may write. The leader runs it on the executor thread, on a
//!   clone of its state. The batch's effects become the next log entry.
//! - [`read_chunked`] handles a read-only batch. It runs on the event loop with a small work
//!   budget. If that isn't enough for the first call, it runs again on the executor thread with the
//!   full budget.
//!
//! The calls run in order, and each ends in one of three ways:
//!
//! 1. It completes with a reply, which may be an error, or with the keys that its client must wait
//!    for. Its effects are kept.
//! 2. It is *aborted*, for example by a limit. Its effects are rolled back, and its outcome is an
//!    error.
//! 3. It is *deferred*, because the batch must yield or has run out of budget or memory. Neither it
//!    nor the later calls leave effects or outcomes, and the gate resends them all. The first call
//!    is never deferred.
//!
//! A [chunked](super::chunked) reply ends its batch, and the later calls are deferred. An
//! [express](Batch::express) read *skips* a call with a large reply instead, and continues.

mod reporter;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, LogId, LogTime, SplitMix64, Term};
use raft_state::kv::effect::EXECUTED_RESPONSE_TAG;
use raft_state::kv::execution::can_cache_response;
use raft_state::kv::{
    AccessRight, ExecutionResult, Role, SessionHeader, State, Store, UserCommand,
};

pub(super) use self::reporter::ReportBuilder;
use super::batch::put_log_line;
use super::chunked::{BatchReadResponse, ChunkedReply, LongReply};
use super::error::{AbortError, CommandError, NO_MEMORY, NOT_PERMITTED, Result};
use super::keyspace::{
    Budget, CALLS_PER_UNPATCHED_CALL, EFFECT_STEPS, Keyspace, MAX_CHANGES, MemoryBudget,
    NotificationOverflow, PATCH_BUDGET_BYTES, RemovalCounter, StoreAccess,
};
use super::notifications::NotificationFlags;
use super::reserves::{StoreSizeLimits, WriteFootprint};
use super::table::find_command;
use super::{
    ArgError, Args, Batch, Call, CallOutcome, ClientCounts, Reply, ScriptEngine, Subscriptions,
    truncate_for_error,
};

/// The budget of a batch on the executor thread, and thus the maximum for one call: about a second
/// of work. A *step* is about the work of visiting one element, and a *change* that of applying one
/// small effect.
const FULL_BUDGET: Budget =
    Budget { steps: 20_000_000, reply_bytes: 64 << 20, changes: MAX_CHANGES };

/// The budget of a read on the event loop: about a millisecond of work.
const EVENT_LOOP_BUDGET: Budget = Budget { steps: 20_000, reply_bytes: 2 << 20, changes: 0 };

/// After this many steps, or this many bytes of replies and effects, a batch defers its remaining
/// calls.
const YIELD_AFTER_STEPS: usize = 40_000;
const YIELD_AFTER_BYTES: usize = 1 << 20;

/// What a call of an express batch may read and return.
const MAX_EXPRESS_REPLY_BYTES: usize = 4 << 10;

/// The inputs that commands need in addition to the replicated state.
#[derive(Clone, Debug)]
pub struct ExecutionEnv {
    /// The user's roles; `None` if permissions are disabled.
    pub roles: Option<Vec<Arc<Role>>>,
    /// `MaxValueSize`.
    pub max_value_bytes: u64,
    /// How long Lua may compute for the scripts of a call.
    pub max_script_time: Duration,
    /// How large the store may become.
    pub size_limits: StoreSizeLimits,
    /// The bytes that `INFO` reports as `used_memory` and `maxmemory`. They are set only for reads.
    pub used_memory: u64,
    pub max_memory: Option<u64>,
    /// The memory available for executing the batch and building its response.
    pub memory_bytes: usize,
    /// While a script runs, the memory limit is `max(memory_bytes, min_script_bytes)`.
    pub min_script_bytes: usize,
    /// The number of subscribers of each channel and pattern, across all gates.
    pub subscriptions: Subscriptions,
    /// The number of clients that are blocked on each key, or have been woken for one of its
    /// elements.
    pub blocked_clients: ClientCounts,
    /// The node's cache of `SCAN` cursors.
    pub cursors: super::CursorCache,
    /// Reads a monotonic clock. It is used only to report slow calls.
    pub clock: fn() -> Duration,
    /// Output: set when a call lacks a permission. The caller takes the flag to report the denial.
    pub permission_denied: Cell<bool>,
    /// Output: set when a call gets the reply [`NO_MEMORY`].
    pub ran_out_of_memory: Cell<bool>,
}

impl Default for ExecutionEnv {
    fn default() -> ExecutionEnv {
        ExecutionEnv {
            roles: None,
            max_value_bytes: 1 << 20,
            max_script_time: Duration::from_secs(2),
            size_limits: StoreSizeLimits::UNLIMITED,
            used_memory: 0,
            max_memory: None,
            memory_bytes: usize::MAX,
            min_script_bytes: 0,
            subscriptions: Subscriptions::default(),
            blocked_clients: ClientCounts::default(),
            cursors: super::CursorCache::default(),
            clock: || Duration::ZERO,
            permission_denied: Cell::new(false),
            ran_out_of_memory: Cell::new(false),
        }
    }
}

/// A batch that may write, with its sender.
#[derive(Debug)]
pub struct BatchRequest<'a> {
    /// The session that caches the response, in case the gate retries the batch.
    pub session: Option<SessionHeader<'a>>,
    /// The user who sent the batch, if permissions are enabled. The wrapped command is ignored.
    pub user: Option<UserCommand<'a>>,
    pub batch: &'a Batch,
}

/// Executes a request as the entry `id` with log time `time`. Afterwards `state` equals the state
/// of every node that has applied that entry.
pub fn execute(
    state: &mut State,
    (id, time): (LogId, LogTime),
    request: &BatchRequest<'_>,
    env: &ExecutionEnv,
    engine: Option<&mut (dyn ScriptEngine + 'static)>,
) -> ExecutionResult {
    let mut trailer = Vec::new();
    let mut copied_bytes = 0;
    let sender = (request.session, request.user);
    let mut execution =
        state.execute((id, time), sender, |store, context, effect_log, session_capacity| {
            let original_store = store.clone();
            let access = StoreAccess::Write(store, effect_log, id.index);
            let mut keyspace =
                Keyspace::new(access, context.time(), request.batch, env, engine, FULL_BUDGET);
            keyspace.notifications = NotificationFlags::from_store(&original_store);
            let mode = ExecutionMode::Write { original_store: &original_store, session_capacity };
            let (outcomes, _) =
                keyspace.run_batch(mode).expect("only a read-only batch can be deferred");
            // After an expensive batch, the executor thread runs no further batches in this job, so
            // that other writes can run.
            let should_yield = keyspace.should_yield(FULL_BUDGET, outcomes.len());
            keyspace.put_trailer(id.term, &mut trailer);
            copied_bytes = keyspace.memory.writes.copied_bytes();
            (outcomes, should_yield)
        });
    execution.copied_bytes = copied_bytes;
    execution.ran_out_of_memory = env.ran_out_of_memory.take();
    // The trailer is added only now, so that the session doesn't cache it.
    if let Some(response) = &mut execution.response {
        extend_exact(response, &trailer);
    }
    execution
}

/// Appends without over-allocating. A plain `extend` would double the capacity of a long response.
fn extend_exact(response: &mut Vec<u8>, trailer: &[u8]) {
    response.reserve_exact(trailer.len());
    response.extend_from_slice(trailer);
}

/// Why a read can't be served yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadDeferredError {
    /// The read found a key that has expired since the last entry, and must wait for the next
    /// entry.
    PendingExpiry,
    /// The read is too expensive for the event loop, or contains a script.
    NeedsExecutor,
}

/// Serves a read-only batch. The event loop passes no script `engine`, and gets a small budget. On
/// [`ReadDeferredError::NeedsExecutor`], the executor thread retries the read with an engine and
/// the full budget.
pub fn read_chunked(
    state: &State,
    now: LogTime,
    batch: &Batch,
    env: &ExecutionEnv,
    engine: Option<&mut (dyn ScriptEngine + 'static)>,
) -> std::result::Result<BatchReadResponse, ReadDeferredError> {
    let mode = if engine.is_some() { ExecutionMode::Read } else { ExecutionMode::ReadOnEventLoop };
    let budget = if engine.is_some() { FULL_BUDGET } else { EVENT_LOOP_BUDGET };
    let live_view = state.live_view();
    let access = StoreAccess::Read(live_view.store);
    let mut keyspace = Keyspace::new(access, now, batch, env, engine, budget);
    // A read may report a key as absent only if it had expired by the last applied entry.
    keyspace.expiry_cutoff = live_view.cutoff;
    let (mut response, long_reply) = keyspace.run_batch(mode)?;
    let mut trailer = Vec::new();
    keyspace.put_trailer(state.applied().term, &mut trailer);
    let Some(reply) = long_reply else {
        extend_exact(&mut response, &trailer);
        return Ok(BatchReadResponse::Complete(response));
    };
    Ok(BatchReadResponse::Chunked(ChunkedReply::new(response, *reply, trailer)))
}

/// Like [`read_chunked`], but concatenates the chunks. Used by tests and the simulator.
pub fn read(
    state: &State,
    now: LogTime,
    batch: &Batch,
    env: &ExecutionEnv,
    engine: Option<&mut (dyn ScriptEngine + 'static)>,
) -> std::result::Result<Vec<u8>, ReadDeferredError> {
    Ok(match read_chunked(state, now, batch, env, engine)? {
        BatchReadResponse::Complete(response) => response,
        BatchReadResponse::Chunked(chunks) => chunks.into_bytes(),
    })
}

/// The result of a call that wasn't aborted.
enum CompletedCall {
    Outcome(CallOutcome),
    Chunked(Box<LongReply>),
}

/// How a batch is run.
#[derive(Clone, Copy)]
enum ExecutionMode<'a> {
    Write {
        /// A clone of the store from before the batch, for rolling back a call.
        original_store: &'a Store,
        /// The maximum length of a response that the batch's session can cache for a retry.
        session_capacity: usize,
    },
    /// A read on the executor thread, which has the full budget.
    Read,
    /// A first attempt at a read, which gives up if its small budget runs out.
    ReadOnEventLoop,
}

/// A `Keyspace` is the store plus the context of one batch. From the outside in, the layers are
/// `run_batch`, `run_within_limits`, `run_call`, `run_transaction` (only for `EXEC`) and
/// `run_command`.
impl<'a> Keyspace<'a> {
    fn new(
        access: StoreAccess<'a>,
        now: LogTime,
        batch: &'a Batch,
        env: &'a ExecutionEnv,
        engine: Option<&'a mut (dyn ScriptEngine + 'static)>,
        budget: Budget,
    ) -> Keyspace<'a> {
        let store_bytes =
            if let StoreAccess::Write(store, ..) = &access { store.memory_usage() } else { 0 };
        Keyspace {
            access,
            env,
            batch,
            script_engine: engine.map(|engine| engine as &mut dyn ScriptEngine),
            now,
            expiry_cutoff: now,
            database: super::Database::default(),
            may_block: false,
            is_first_attempt: false,
            footprint: WriteFootprint::default(),
            key_effect_count: 0,
            notifications: NotificationFlags::OFF,
            reporter: ReportBuilder::new(batch, env.clock),
            patch_budget: 0,
            budget: Cell::new(budget),
            memory: MemoryBudget::new(env.memory_bytes, store_bytes),
            removals: RemovalCounter::default(),
            notification_overflow: NotificationOverflow::default(),
            rng: Cell::new(SplitMix64::new(batch.seed)),
        }
    }

    /// Runs calls in order until the batch must yield, and returns their encoded outcomes. In a
    /// read, a long reply may follow the outcomes. The gate resends the remaining calls.
    fn run_batch(
        &mut self,
        mode: ExecutionMode<'_>,
    ) -> std::result::Result<(Vec<u8>, Option<Box<LongReply>>), ReadDeferredError> {
        let mut response = vec![EXECUTED_RESPONSE_TAG];
        let initial_budget = self.budget.get();
        let is_on_event_loop = matches!(mode, ExecutionMode::ReadOnEventLoop);
        let is_express =
            self.batch.express.is_some() && !matches!(mode, ExecutionMode::Write { .. });
        for (position, call) in self.batch.calls.iter().enumerate() {
            // The first call must get its outcome, or the gate would send the same batch for ever.
            let may_defer = position > 0;
            let savepoint = self.savepoint();
            let write_usage = self.memory.writes;
            // A script in an earlier call may have raised the memory limit.
            self.memory.limit = self.env.memory_bytes;
            // The earlier replies are now in the response buffer, which is copied when it grows.
            self.memory.reserved.set(2 * response.len());
            let result = if is_express {
                self.run_unless_large(call, savepoint)
            } else {
                self.run_within_limits(call, savepoint)
            };
            if let ExecutionMode::Write { original_store, .. } = mode
                && result.is_err()
            {
                self.rollback_to(original_store, savepoint);
                self.memory.writes = write_usage;
            }
            let outcome = match result {
                Ok(CompletedCall::Outcome(outcome)) => outcome,
                Ok(CompletedCall::Chunked(reply)) => {
                    self.reporter.finish_call(position);
                    return Ok((response, Some(reply)));
                }
                // The call will be the first of the next batch, and have the full budget there.
                Err(
                    AbortError::BudgetExhausted(_)
                    | AbortError::OutOfMemory
                    | AbortError::PendingExpiry,
                ) if may_defer => break,
                Err(AbortError::PendingExpiry) => return Err(ReadDeferredError::PendingExpiry),
                Err(AbortError::BudgetExhausted(_) | AbortError::OutOfMemory)
                    if is_on_event_loop =>
                {
                    return Err(ReadDeferredError::NeedsExecutor);
                }
                Err(AbortError::OutOfMemory) => {
                    self.env.ran_out_of_memory.set(true);
                    CallOutcome::Reply(Reply::Error(NO_MEMORY.into()))
                }
                Err(AbortError::BudgetExhausted(reason)) => CallOutcome::Reply(Reply::error(
                    format_args!("the command {reason}; nothing was done"),
                )),
                Err(AbortError::PermissionDenied) => {
                    self.env.permission_denied.set(true);
                    CallOutcome::Reply(Reply::Error(NOT_PERMITTED.into()))
                }
                Err(AbortError::WithReply(error)) => CallOutcome::Reply(error),
            };
            let previous_len = response.len();
            outcome.encode(&mut response);
            // A session caches a response completely or not at all. If this reply made the response
            // too long, a retry after a failover would also lose the replies to the earlier calls.
            // So the call is rolled back and deferred to the next batch.
            if let ExecutionMode::Write { original_store, session_capacity } = mode
                && may_defer
                && !can_cache_response(response.len(), self.effect_bytes(), session_capacity)
            {
                self.rollback_to(original_store, savepoint);
                response.truncate(previous_len);
                break;
            }
            self.reporter.finish_call(position);
            if self.should_yield(initial_budget, response.len()) {
                break;
            }
        }
        Ok((response, None))
    }

    /// Runs a call of an express batch.
    fn run_unless_large(
        &mut self,
        call: &Call,
        savepoint: usize,
    ) -> std::result::Result<CompletedCall, AbortError> {
        self.budget.set(Budget { reply_bytes: MAX_EXPRESS_REPLY_BYTES, ..self.budget.get() });
        let result = self.run_within_limits(call, savepoint);
        let is_large = match &result {
            Ok(CompletedCall::Outcome(CallOutcome::Reply(reply))) => {
                reply.encoded_len() > MAX_EXPRESS_REPLY_BYTES
            }
            Ok(CompletedCall::Outcome(_)) => false,
            Ok(CompletedCall::Chunked(_)) => true,
            Err(_) => self.budget.get().reply_bytes == 0,
        };
        if !is_large {
            return result;
        }
        // The call is counted when it runs again.
        self.reporter.start_call(&Call::default());
        Ok(CompletedCall::Outcome(CallOutcome::Skipped))
    }

    /// Runs a call whose effects start at `savepoint`, then checks the limits that apply only to a
    /// finished call.
    fn run_within_limits(
        &mut self,
        call: &Call,
        savepoint: usize,
    ) -> std::result::Result<CompletedCall, AbortError> {
        let size_before = self.store().memory_usage();
        let completed = self.run_call(call)?;
        self.env.size_limits.check_growth(
            &self.footprint,
            size_before,
            self.store().memory_usage(),
        )?;
        self.charge_removals(savepoint)?;
        self.append_omission_marker(size_before)?;
        Ok(completed)
    }

    /// Appends the response's *trailer*: the statistics report and the script log, if the gate
    /// requested them.
    fn put_trailer(&mut self, term: Term, response: &mut Vec<u8>) {
        if self.batch.report.is_some() {
            self.reporter.report.expired_keys = self.store().expired_key_count;
            self.reporter.report.term = term;
            self.reporter.report.encode(response);
        }
        let Some(engine) = &mut self.script_engine else { return };
        // Always take the lines, so that they don't leak into the next batch.
        let lines = engine.take_log_lines();
        if self.batch.wants_log {
            lines.iter().for_each(|line| put_log_line(line, response));
        }
    }

    /// Returns the encoded size of the effects so far.
    fn effect_bytes(&self) -> usize {
        if let StoreAccess::Write(_, log, _) = &self.access { log.len() } else { 0 }
    }

    /// Whether the batch should defer its remaining calls, so that other clients can be served.
    fn should_yield(&self, initial_budget: Budget, response_bytes: usize) -> bool {
        initial_budget.steps - self.budget.get().steps > YIELD_AFTER_STEPS
            || response_bytes + self.effect_bytes() > YIELD_AFTER_BYTES
            || self.script_engine.as_ref().is_some_and(|engine| engine.should_yield())
    }

    /// Returns a position in the effect log for [`Keyspace::rollback_to`].
    fn savepoint(&mut self) -> usize {
        if let StoreAccess::Write(_, log, _) = &mut self.access { log.savepoint() } else { 0 }
    }

    /// Rolls back the effects after `savepoint`: restores `original_store`, and replays the effects
    /// of the earlier calls. Cloning before each call would be simpler, but then every call would
    /// pay for copy-on-write, and rollbacks are rare.
    fn rollback_to(&mut self, original_store: &Store, savepoint: usize) {
        let StoreAccess::Write(store, log, index) = &mut self.access else { return };
        if log.len() > savepoint {
            store.clone_from(original_store);
            let mut replayed_effects = 0;
            // Truncate the effect log, and replay the effects that remain.
            for (key, effect) in log.rollback_to(savepoint) {
                store.apply_effect(key, effect, *index);
                replayed_effects += 1;
            }
            // The replay counts as work, but must not fail.
            let budget = self.budget.get();
            let steps = budget.steps.saturating_sub(EFFECT_STEPS * replayed_effects);
            self.budget.set(Budget { steps, ..budget });
            // The call may have changed `notify-keyspace-events`.
            self.notifications = NotificationFlags::from_store(store);
        }
    }

    /// Resets the per-call state.
    fn start_call(&mut self, call: &Call) {
        self.database = call.database;
        self.may_block = !call.is_transaction;
        self.is_first_attempt = call.is_first_attempt;
        self.footprint = WriteFootprint::default();
        self.removals = RemovalCounter::default();
        // A call may omit its notifications only if no earlier call has added effects to the entry.
        self.notification_overflow =
            NotificationOverflow::new(self.effect_bytes() == 0 && !self.notifications.is_off());
        self.reporter.start_call(call);
        // A *patch* logs only the changed bytes of a value. A few randomly chosen calls use no
        // patches; see `CALLS_PER_UNPATCHED_CALL`.
        let logs_whole_values = self.random_below(CALLS_PER_UNPATCHED_CALL) == 0;
        self.patch_budget = if logs_whole_values { 0 } else { PATCH_BUDGET_BYTES };
        if let Some(engine) = &mut self.script_engine {
            engine.start_call();
        }
    }

    /// Runs a call. After an `Err`, the caller must roll it back.
    fn run_call(&mut self, call: &Call) -> std::result::Result<CompletedCall, AbortError> {
        self.start_call(call);
        let result = if call.is_transaction {
            self.run_transaction(call)
        } else {
            self.run_command(&call.commands[0])
        };
        match result {
            Ok(reply) | Err(CommandError::Redis(reply)) => {
                Ok(CompletedCall::Outcome(CallOutcome::Reply(reply)))
            }
            Err(CommandError::Blocked(wait)) => {
                Ok(CompletedCall::Outcome(CallOutcome::Wait(*wait)))
            }
            Err(CommandError::ChunkedReply(reply)) => Ok(CompletedCall::Chunked(reply)),
            Err(CommandError::Unsupported(error)) => Err(AbortError::WithReply(error)),
            Err(CommandError::Abort(abort_error)) => Err(abort_error),
        }
    }

    /// `EXEC`: checks the watched keys, and runs the commands. As in Redis, an ordinary error of one command is just
    /// its reply, and the others still run.
    fn run_transaction(&mut self, call: &Call) -> Result {
        for watched in &call.watched {
            let has_changed =
                self.watched_state(&watched.key)? != (watched.mod_index, watched.expires_at);
            if has_changed {
                return Ok(Reply::NullArray);
            }
        }
        self.reserve_memory(call.commands.len() * size_of::<Reply>())?;
        let mut replies = Vec::with_capacity(call.commands.len());
        for args in &call.commands {
            match self.run_command(args) {
                Ok(reply) | Err(CommandError::Redis(reply)) => replies.push(reply),
                // The whole transaction is rolled back. Clients expect one reply for each command, so the
                // error is repeated for all of them, unless that would make the reply too long.
                Err(
                    CommandError::Unsupported(error)
                    | CommandError::Abort(AbortError::WithReply(error)),
                ) => {
                    let count = call.commands.len();
                    let fits = error.payload_len() * count <= self.budget.get().reply_bytes
                        && (size_of::<Reply>() + error.memory_bytes()) * count
                            <= self.free_memory();
                    let reply = if fits { Reply::Array(vec![error; count]) } else { error };
                    return Err(AbortError::WithReply(reply).into());
                }
                Err(other) => return Err(other),
            }
        }
        Ok(Reply::Array(replies))
    }

    /// Returns the state that `WATCH` compares: the key's modification index and expiry time. Both
    /// are 0 for an absent key.
    pub(super) fn watched_state(&self, key: &[u8]) -> Result<(Index, LogTime)> {
        self.check_permission(AccessRight::Read, key)?;
        Ok(match self.peek(key)? {
            Some((_, mod_index)) => (mod_index, self.expires_at(key).unwrap_or_default()),
            None => (Index::ZERO, LogTime(0)),
        })
    }

    /// Runs one command. The memory of its reply stays reserved.
    pub(super) fn run_command(&mut self, args: &[Bytes]) -> Result {
        self.charge_steps(args.len())?;
        let name = args.first().map_or(&[][..], |name| name);
        let Some((spec, handler)) = find_command(name).and_then(|spec| Some((spec, spec.handler?)))
        else {
            return Err(CommandError::Unsupported(Reply::error(format_args!(
                "unknown command '{}'",
                truncate_for_error(name)
            ))));
        };
        if !spec.accepts_arg_count(args.len()) {
            return Err(ArgError::WrongArity(spec.name).into());
        }
        let key_effects_before = self.key_effect_count;
        let reserved_before = self.memory.reserved.get();
        // These commands don't retain their arguments, so a full node can delete everything that
        // `KEYS` has listed.
        if !matches!(spec.name, "del" | "unlink") {
            self.reserve_args(args)?;
        }
        self.reporter.start_command(spec, args);
        let result = handler(self, &mut Args::with_unchecked_keys(&args[1..], self.database));
        self.memory.reserved.set(reserved_before);
        if let Ok(reply) | Err(CommandError::Redis(reply)) = &result {
            self.reserve_memory(reply.memory_bytes())?;
        }
        if self.key_effect_count != key_effects_before {
            self.footprint.on_write_command(spec.name);
        }
        result
    }
}
