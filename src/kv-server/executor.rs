//! Executes Redis command batches and etcd requests for the driver, checks their users'
//! permissions, and encodes the replies.
//!
//! A read is first tried inline, on the event loop. If it is too expensive, it is rerun as a job on
//! the executor thread. Writes always run as a job, on a clone of the state. Each write produces a
//! log entry that holds its effects, and a reply that the driver withholds until that entry is
//! applied.

mod write;

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_commands::etcd::{self, ChunkedRange, ReadLimits, ReadOutcome};
use raft_commands::redis::{
    self, Batch, BatchDecodeError, BatchReadResponse, ChunkedReply, ExecutionEnv,
    ReadDeferredError, ScriptEngine, StoreSizeLimits,
};
use raft_model::{DecodeError, EntryRef, Index, LogId, LogTime};
use raft_server::driver::{
    AuthorizeError, Denial, ExecutionResult, Executor, ExecutorRead, ExecutorRequest,
    ExecutorWrites, Job, MemoryBudget, ReadOutput, ReadReply, RequestError, Requester,
    ResponseParts, StreamingResponse, TryReadError, executor_job,
};
use raft_state::kv::effect::{EXECUTE_ETCD_TAG, EXECUTE_REDIS_TAG};
use raft_state::kv::{Machine, SessionHeader, State};
use raft_state::machine::fields::reader_after_tag;
use raft_wire::{encode_read_reply, start_read_part};

use self::write::{ExecutedWrite, execute_write};
use super::{PreparedStores, StoreService, authorize};

/// Larger queries aren't even decoded on the event loop.
const MAX_INLINE_QUERY_BYTES: usize = 512 << 10;

/// Larger responses are sent in parts of this size.
const RESPONSE_PART_BYTES: usize = 4 << 20;

/// A write job stops once its results exceed `memory budget / RESULT_BUDGET_DIVISOR`, so that each
/// request can use nearly the whole budget.
const RESULT_BUDGET_DIVISOR: usize = 8;

/// The memory that a writing script can use even on a full node. Job queue libraries drain a queue
/// with one script, which first fetches all job ids. This amount is enough for 100,000 ids.
const MIN_SCRIPT_MEMORY_BYTES: usize = 72 << 20;

/// The script engine, which the executor thread locks for the duration of a job.
pub(super) type SharedScriptEngine = Arc<Mutex<dyn ScriptEngine>>;

pub(super) fn new_script_engine() -> SharedScriptEngine {
    #[cfg(feature = "lua")]
    return Arc::new(Mutex::new(raft_commands::lua::ProcessRunner::default()));
    #[cfg(not(feature = "lua"))]
    Arc::new(Mutex::new(()))
}

/// Whether an encoded command or query needs execution: it is a Redis batch or an etcd request.
pub(super) fn needs_execution(bytes: &[u8]) -> bool {
    bytes.first() == Some(&EXECUTE_REDIS_TAG) || is_etcd_request(bytes)
}

pub(super) fn is_etcd_request(bytes: &[u8]) -> bool {
    bytes.first() == Some(&EXECUTE_ETCD_TAG)
}

/// Decodes the session header of a write. Also returns the offset at which the request body starts.
pub(super) fn decode_session(
    command: &[u8],
) -> Result<(Option<SessionHeader<'_>>, usize), DecodeError> {
    let tag = if is_etcd_request(command) { EXECUTE_ETCD_TAG } else { EXECUTE_REDIS_TAG };
    let mut reader = reader_after_tag(tag, "operation", command)?;
    Ok((SessionHeader::decode(&mut reader)?, reader.offset()))
}

/// The clock for `SLOWLOG`. It is only read for gates that request slow-command reports, which
/// simulated gates don't.
fn slowlog_clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

impl StoreService {
    fn execution_env(&self) -> ExecutionEnv {
        let (subscriptions, blocked_clients) = self.hub.client_counts();
        let cursors = self.scan_cursors.clone();
        ExecutionEnv {
            subscriptions,
            blocked_clients,
            cursors,
            clock: slowlog_clock,
            ..ExecutionEnv::default()
        }
    }
}

impl Executor for StoreService {
    fn needs_execution(&self, request: &[u8]) -> bool {
        needs_execution(request)
    }

    fn is_slow_query(&self, query: &[u8]) -> bool {
        self.state_machine.might_skip_many_hidden_keys(query)
    }

    fn try_read(&self, read: &ExecutorRead) -> Result<ReadOutput, TryReadError> {
        let max_inline_bytes = if is_etcd_request(&read.request.bytes) {
            etcd::MAX_INLINE_REQUEST_BYTES
        } else {
            MAX_INLINE_QUERY_BYTES
        };
        // A query that needs no execution gets here only if `is_slow` holds for it.
        if read.request.bytes.len() > max_inline_bytes || !needs_execution(&read.request.bytes) {
            return Err(TryReadError::TooSlow);
        }
        execute_read(&self.state_machine, read, self.execution_env(), None).map_err(|reason| {
            match reason {
                ReadDeferredError::PendingExpiry => TryReadError::ExpiredKey,
                ReadDeferredError::NeedsExecutor => TryReadError::TooSlow,
            }
        })
    }

    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        self.script_engine.try_lock().ok()?.take_slowest_script()
    }

    fn interpreter_bytes(&self) -> u64 {
        self.script_engine
            .try_lock()
            .map_or(0, |script_engine| script_engine.retained_bytes() as u64)
    }

    fn read_job(&self, read: ExecutorRead) -> Job {
        let state = self.state_machine.view();
        let env = self.execution_env();
        let script_engine = Arc::clone(&self.script_engine);
        executor_job(move |_| {
            let mut script_engine = script_engine
                .lock()
                .expect("the lock can't be poisoned: a panic exits the process");
            let output = execute_read(&state, &read, env, Some(&mut *script_engine));
            script_engine.finish_job();
            script_engine.stop_if_oversized();
            vec![ExecutionResult::Read(
                output.expect("a read job sees no expired keys and is never deferred as slow"),
            )]
        })
    }

    fn is_heavy_entry(&self, entry: EntryRef<'_>, min_effects: usize) -> bool {
        !self.prepared_stores.has_usable(entry.id(), self.store())
            && raft_state::kv::ExecutedCommand::from_entry(entry).is_some_and(|executed| {
                executed.effect_count() >= min_effects && self.store().should_prepare(&executed)
            })
    }

    fn heavy_entry_job(&self, batch: raft_model::Batch) -> Job {
        let mut state_machine = Machine::from_state(self.state_machine.view());
        executor_job(move |_| {
            let entry = batch.iter().next().expect("batches are never empty");
            let prepared = state_machine.apply_for_adoption(entry);
            Vec::from_iter(prepared.map(|prepared| ExecutionResult::Prepared(Box::new(prepared))))
        })
    }

    fn write_job(&self, writes: ExecutorWrites) -> Job {
        let store_bytes = self.store().memory_usage();
        let size_limits = StoreSizeLimits {
            max_bytes: store_bytes.saturating_add_signed(writes.headroom.for_all),
            max_bytes_for_records: store_bytes.saturating_add_signed(writes.headroom.for_records),
            max_bytes_for_locks: store_bytes.saturating_add_signed(writes.headroom.for_locks),
            max_bytes_for_consumers: store_bytes
                .saturating_add_signed(writes.headroom.for_consumers),
            is_disk_bound: writes.headroom.is_volume_limited,
        };
        let env = ExecutionEnv {
            size_limits,
            min_script_bytes: MIN_SCRIPT_MEMORY_BYTES,
            max_value_bytes: writes.max_value_bytes,
            max_script_time: writes.max_script_time,
            ..self.execution_env()
        };
        let state_machine = Machine::from_state(self.state_machine.view());
        let script_engine = Arc::clone(&self.script_engine);
        let prepared_stores = self.prepared_stores.clone();
        executor_job(move |_| {
            let mut script_engine = script_engine
                .lock()
                .expect("the lock can't be poisoned: a panic exits the process");
            let results =
                execute_writes(state_machine, prepared_stores, &writes, env, &mut *script_engine);
            script_engine.finish_job();
            script_engine.stop_if_oversized();
            results
        })
    }
}

/// Resolves the request's identity against the users and roles in `state`. Returns `None` if the
/// client is unrestricted.
fn resolve_requester(request: &ExecutorRequest, state: &State) -> Option<Requester> {
    let identity = request.identity.as_ref().filter(|_| state.permissions().is_enabled())?;
    Some(Requester::new(identity, state.permissions()))
}

/// The response to a read, either fully encoded or produced part by part.
enum ReadPayload {
    Complete(Vec<u8>),
    Streamed(Box<dyn ResponseParts>),
}

impl ReadPayload {
    /// Rejects the read with a retryable error if pending replies leave too little memory for this
    /// one.
    fn check_memory_budget(self, budget: MemoryBudget) -> Result<ReadPayload, ExecuteReadError> {
        let bytes = match &self {
            ReadPayload::Complete(response) => response.len(),
            ReadPayload::Streamed(parts) => parts.owned_bytes(),
        };
        if budget.must_defer_reply(bytes) {
            return Err(ExecuteReadError::Rejected(RequestError::ReplyMemoryExhausted));
        }
        Ok(self)
    }
}

/// The reason why a read produced no response.
enum ExecuteReadError {
    Rejected(RequestError),
    /// The driver will retry the read.
    Deferred(ReadDeferredError),
}

#[derive(Debug)]
struct EtcdResponseParts(ChunkedRange);

impl ResponseParts for EtcdResponseParts {
    fn encode_next(&mut self, out: &mut BytesMut) -> usize {
        self.0.write_next_chunk(out);
        // There is no lookup work to report, since the job has already found the keys.
        0
    }

    fn remaining_bytes(&self) -> usize {
        self.0.remaining_bytes()
    }

    fn owned_bytes(&self) -> usize {
        self.0.owned_bytes()
    }
}

#[derive(Debug)]
struct RedisResponseParts(ChunkedReply);

impl ResponseParts for RedisResponseParts {
    fn encode_next(&mut self, out: &mut BytesMut) -> usize {
        self.0.write_next_chunk(out)
    }

    fn remaining_bytes(&self) -> usize {
        self.0.remaining_bytes()
    }

    fn owned_bytes(&self) -> usize {
        self.0.owned_bytes()
    }

    fn shared_bytes(&self) -> usize {
        self.0.shared_bytes()
    }
}

/// Executes a read: an etcd request, a Redis batch, or a scan that was too slow for the event loop.
/// `script_engine` is `None` on the event loop, where a read may only take about a millisecond.
fn execute_read(
    state: &State,
    read: &ExecutorRead,
    mut env: ExecutionEnv,
    script_engine: Option<&mut (dyn ScriptEngine + 'static)>,
) -> Result<ReadOutput, ReadDeferredError> {
    let &ExecutorRead { ref request, log_time, staleness, .. } = read;
    let requester = resolve_requester(request, state);
    let mut queue_delay = None;
    let result = if !needs_execution(&request.bytes) {
        let mut page = BytesMut::new();
        state.query(&request.bytes, &mut page).expect("the query was already decoded as a scan");
        Ok(ReadPayload::Complete(page.into()))
    } else if is_etcd_request(&request.bytes) {
        let is_on_event_loop = script_engine.is_none();
        execute_etcd_read(state, read, requester.as_ref(), is_on_event_loop)
    } else {
        env.roles = requester.map(Requester::into_roles);
        execute_redis_read(state, read, &mut env, script_engine, &mut queue_delay)
    };

    let read_index = state.applied().index;
    let mut denial = take_denial(&env);
    let mut frames = BytesMut::new();
    let lacked_memory =
        matches!(result, Err(ExecuteReadError::Rejected(RequestError::ReplyMemoryExhausted)));
    match result {
        Ok(ReadPayload::Complete(response)) => {
            let last_part =
                encode_leading_parts(request.id, (read_index, log_time), &response, &mut frames);
            encode_read_reply(request.id, read_index, log_time, staleness, last_part, &mut frames);
        }
        Ok(ReadPayload::Streamed(parts)) => {
            let response = StreamingResponse { read_index, log_time, staleness, parts };
            return Ok(ReadOutput {
                reply: ReadReply::Streaming(response),
                denial,
                lacked_memory,
                queue_delay,
            });
        }
        Err(ExecuteReadError::Rejected(error)) => {
            error.encode(request.id, &mut frames);
            if let RequestError::Denied(new_denial) = error {
                denial = Some(new_denial);
            }
        }
        Err(ExecuteReadError::Deferred(reason)) => return Err(reason),
    }
    Ok(ReadOutput { reply: ReadReply::Frames(frames), denial, lacked_memory, queue_delay })
}

/// Returns the query without its leading tag byte.
fn query_body(read: &ExecutorRead) -> Bytes {
    read.request.bytes.slice(1..)
}

/// Executes a Redis batch that was sent as a read.
fn execute_redis_read(
    state: &State,
    read: &ExecutorRead,
    env: &mut ExecutionEnv,
    script_engine: Option<&mut (dyn ScriptEngine + 'static)>,
    queue_delay: &mut Option<Duration>,
) -> Result<ReadPayload, ExecuteReadError> {
    let decoded = Batch::decode_with_limit(&query_body(read), read.memory_budget.bytes);
    let (batch, memory_bytes) = decoded.map_err(|reason| match reason {
        BatchDecodeError::Malformed(error) => {
            ExecuteReadError::Rejected(RequestError::Malformed { subject: "query", error })
        }
        BatchDecodeError::OutOfMemory if script_engine.is_none() => {
            ExecuteReadError::Deferred(ReadDeferredError::NeedsExecutor)
        }
        BatchDecodeError::OutOfMemory => {
            ExecuteReadError::Rejected(out_of_memory_error(read.memory_budget))
        }
    })?;
    *queue_delay = batch.express.map(|it| Duration::from_millis(it.queue_delay_ms.into()));
    env.memory_bytes = memory_bytes;
    env.max_script_time = read.max_script_time;
    (env.used_memory, env.max_memory) = read.memory_gauge;
    let response = redis::read_chunked(state, read.log_time, &batch, env, script_engine);
    let response = response.map_err(ExecuteReadError::Deferred)?;
    if env.ran_out_of_memory.get() && read.memory_budget.can_grow {
        return Err(ExecuteReadError::Rejected(RequestError::ReplyMemoryExhausted));
    }
    let payload = match response {
        BatchReadResponse::Complete(response) => ReadPayload::Complete(response),
        BatchReadResponse::Chunked(parts) => {
            ReadPayload::Streamed(Box::new(RedisResponseParts(parts)))
        }
    };
    payload.check_memory_budget(read.memory_budget)
}

/// Executes an etcd request that was sent as a read.
fn execute_etcd_read(
    state: &State,
    read: &ExecutorRead,
    requester: Option<&Requester>,
    is_on_event_loop: bool,
) -> Result<ReadPayload, ExecuteReadError> {
    let request = decode_and_authorize_etcd(query_body(read), requester, state)
        .map_err(ExecuteReadError::Rejected)?;
    if !request.is_read_only() {
        return Err(ExecuteReadError::Rejected(RequestError::MalformedCall));
    }
    let limits = ReadLimits { is_on_event_loop, memory_bytes: read.memory_budget.bytes };
    let outcome = if request.is_lease_query() {
        // An admin sees the leases of all users. Other users only see their own.
        let non_admin = requester.filter(|requester| !requester.is_admin());
        let owner = non_admin.and_then(Requester::user);
        etcd::read_leases((state, read.log_time), &request, owner, limits)
    } else if etcd::might_return_expired(state, &request, read.log_time) {
        return Err(ExecuteReadError::Deferred(ReadDeferredError::PendingExpiry));
    } else {
        etcd::read(state, &request, limits)
    };
    match outcome {
        ReadOutcome::OutOfMemory(_) if read.memory_budget.can_grow => {
            Err(ExecuteReadError::Rejected(RequestError::ReplyMemoryExhausted))
        }
        ReadOutcome::Complete(response) | ReadOutcome::OutOfMemory(response) => {
            ReadPayload::Complete(response).check_memory_budget(read.memory_budget)
        }
        ReadOutcome::Chunked(parts) => ReadPayload::Streamed(Box::new(EtcdResponseParts(parts)))
            .check_memory_budget(read.memory_budget),
        ReadOutcome::NeedsExecutor => {
            Err(ExecuteReadError::Deferred(ReadDeferredError::NeedsExecutor))
        }
    }
}

/// Returns the error for a request that exceeds its memory budget. It is retryable if the budget
/// may grow.
const fn out_of_memory_error(budget: MemoryBudget) -> RequestError {
    if budget.can_grow {
        RequestError::ReplyMemoryExhausted
    } else {
        RequestError::ExceedsMemoryLimit
    }
}

/// Returns a denial for the audit trail if a command of the last Redis batch was denied, and resets
/// `permission_denied`.
fn take_denial(env: &ExecutionEnv) -> Option<Denial> {
    env.permission_denied.take().then_some(Denial::Partial { reason: redis::DENIAL_REASON })
}

/// Decodes an etcd request, and checks the permissions for every operation that it may perform.
fn decode_and_authorize_etcd(
    encoded: Bytes,
    requester: Option<&Requester>,
    state: &State,
) -> Result<etcd::Request, RequestError> {
    let request = etcd::Request::parse(encoded).ok_or(RequestError::MalformedCall)?;
    match requester.map(|requester| authorize::check_etcd_request(requester, &request, state)) {
        Some(Err(AuthorizeError::Denied(denial))) => Err(RequestError::Denied(denial)),
        Some(Err(AuthorizeError::Malformed(_))) => Err(RequestError::MalformedCall),
        Some(Ok(())) | None => Ok(request),
    }
}

/// Appends a frame for each part of `response` except the last, and returns the last part.
pub(super) fn encode_leading_parts<'a>(
    request_id: u64,
    (index, log_time): (Index, LogTime),
    mut response: &'a [u8],
    out: &mut BytesMut,
) -> &'a [u8] {
    // A generous estimate, so that the buffer needn't grow again.
    let framing_bytes = response.len() / 1024 + 64;
    out.reserve(response.len() + framing_bytes);
    // The pattern requires a non-empty remainder, so the last part is left for the caller.
    while let Some((part, rest @ [_, ..])) = response.split_at_checked(RESPONSE_PART_BYTES) {
        let frame = start_read_part(request_id, index, log_time, None, out);
        out.extend_from_slice(part);
        let is_last = false;
        frame.finish(is_last, out);
        response = rest;
    }
    response
}

/// Runs a write job on a clone of the state machine. Returns one result per processed request; the
/// job stops early after an expensive request.
fn execute_writes(
    mut state_machine: Machine,
    mut prepared_stores: PreparedStores,
    writes: &ExecutorWrites,
    mut env: ExecutionEnv,
    script_engine: &mut (dyn ScriptEngine + 'static),
) -> Vec<ExecutionResult> {
    let max_prepared_stores = prepared_stores.remaining_capacity();
    // The new entries will follow the uncommitted entries, so apply those to the clone first.
    let mut response = BytesMut::new();
    for entry in writes.uncommitted.iter().flat_map(raft_model::Batch::iter) {
        response.clear();
        prepared_stores.stage_for_apply(entry.id(), &mut state_machine);
        state_machine
            .apply(entry, &mut response)
            .expect("an entry created by this leader is valid");
    }
    let mut state = state_machine.state;
    let mut results = Vec::new();
    // The memory held by the results so far.
    let mut result_bytes = 0;
    for request in &writes.requests {
        let entry_id = LogId::new(writes.first_entry.term, state.applied().index.next());
        let id_and_time = (entry_id, writes.log_time);
        let budget = writes.memory_budget.reduced_by(result_bytes);
        writes.position.store(results.len(), Ordering::Relaxed);
        let ExecutedWrite { mut result, ends_job } = match execute_write(
            &mut state,
            id_and_time,
            request,
            budget,
            &mut env,
            script_engine,
        ) {
            Ok(executed) => executed,
            Err(error) => {
                ExecutedWrite { result: ExecutionResult::Rejected(error), ends_job: false }
            }
        };
        // A *prepared store* is the clone with the write applied, which the leader adopts instead
        // of applying the effects again. The node keeps only a few of them (see prepared.rs), so
        // further entries get none.
        if results.len() >= max_prepared_stores
            && let ExecutionResult::Entry { prepared, .. } = &mut result
        {
            *prepared = None;
        }
        if let ExecutionResult::Entry { payload, reply, copied_bytes, .. } = &result {
            result_bytes += payload.len() + reply.as_ref().map_or(0, BytesMut::len) + copied_bytes;
        }
        results.push(result);
        if ends_job || result_bytes > writes.memory_budget.bytes / RESULT_BUDGET_DIVISOR {
            break;
        }
    }
    results
}
