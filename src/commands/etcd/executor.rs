//! The entry points through which a node runs an etcd request from a gate.
//!
//! - [`execute`] handles a request that may write. The leader runs it on the executor thread, on a
//!   clone of its state. The request's effects become the next log entry.
//! - [`read`] handles a read-only request. It runs on the event loop with a small work budget. If
//!   that isn't enough, it runs again on the executor thread with the full budget.
//!
//! Both produce an encoded [`EtcdResponse`]. A failed request changes nothing, and its response
//! contains the error.

use prost::Message;
use raft_model::{LogId, LogTime};
use raft_state::kv::effect::{EXECUTED_RESPONSE_TAG, EffectLog};
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{ExecutionResult, KeyRange, SessionHeader, State, UserCommand};
use raft_state::machine::state::CommonState;

use super::error::{EtcdError, NO_MEMORY};
use super::messages::{ResponseHeader, TxnRequest};
use super::range::Budget;
use super::txn::{StoreAccess, TxnExecutor};
use super::validation::check_txn;
use super::{ChunkedRange, EtcdResponse, Request, TxnLimit, to_key_range};

/// If a request's effects exceed this size, the executor thread ends its current job, so that other
/// writes can run. Even a small request, such as a range deletion, can produce that much.
const YIELD_AFTER_BYTES: usize = 1 << 20;

/// The maximum number of expired keys that are checked against a read's ranges. If more keys have
/// expired, the read is assumed to include one.
const MAX_EXPIRED_KEYS_CHECKED: usize = 64;

/// A response without its header, and the remaining budget.
type ResponseAndBudget = (Result<EtcdResponse, EtcdError>, Budget);

/// The size and memory limits of a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    /// The maximum length of a put's value.
    pub max_value_bytes: u64,
    /// The maximum size of the store.
    pub max_bytes: u64,
    /// The maximum size of the store for a put that may belong to a lock: `max_bytes` plus a
    /// reserve.
    pub max_bytes_for_locks: u64,
    /// The memory available for executing the request and building its response.
    pub memory_bytes: usize,
}

/// Where a read runs, and how much memory it may use.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    pub is_on_event_loop: bool,
    /// The memory available for executing the read and building its response.
    pub memory_bytes: usize,
}

impl ReadLimits {
    /// Returns the budget for a response that is not chunked.
    pub(super) const fn budget(self) -> Budget {
        let budget = if self.is_on_event_loop { Budget::EVENT_LOOP } else { Budget::FULL };
        budget.with_memory_limit(self.memory_bytes)
    }
}

/// The outcome of a read.
#[derive(Debug)]
pub enum ReadOutcome {
    /// The encoded [`EtcdResponse`].
    Complete(Vec<u8>),
    /// The response to a `Range` request outside a transaction that ran on the executor thread.
    Chunked(ChunkedRange),
    /// An encoded error response: the read needs more memory than it may use.
    OutOfMemory(Vec<u8>),
    /// The read is too expensive for the event loop. The caller retries it on the executor thread.
    NeedsExecutor,
}

/// Executes a request as the log entry with the given id and log time. Afterwards `state` equals
/// the state of every node that has applied that entry. `sender` holds the request's session, if
/// any, and its user, if permissions are enabled.
pub fn execute(
    state: &mut State,
    id_and_time: (LogId, LogTime),
    sender: (Option<SessionHeader<'_>>, Option<UserCommand<'_>>),
    request: &Request,
    limits: &WriteLimits,
) -> ExecutionResult {
    let mut ran_out_of_memory = false;
    // An estimate of the memory that the new store doesn't share with its predecessor.
    let mut copied_bytes = 0;
    let mut execution =
        state.execute(id_and_time, sender, |store, context, effect_log, _session_capacity| {
            // If an operation fails, the earlier ones are rolled back by restoring a clone of the
            // store. While the clone exists, every write must copy the data it touches, so a single
            // operation runs without a clone.
            let mut transactions = request.txn.iter().flat_map(TxnRequest::self_and_nested);
            let has_multiple_operations =
                |txn: &TxnRequest| txn.success.len().max(txn.failure.len()) > 1;
            let may_need_rollback = transactions.any(has_multiple_operations);
            let original_store = may_need_rollback.then(|| store.clone());
            let store_bytes = store.memory_usage() as usize;
            let access = StoreAccess::Write(store, effect_log, limits);
            let initial_budget = Budget::FULL.with_memory_limit(limits.memory_bytes);
            let (response, budget) = run_request(access, context.common, request, initial_budget);
            if let Some(original_store) = original_store.filter(|_| response.is_err()) {
                *store = original_store;
                *effect_log = EffectLog::default();
            }
            ran_out_of_memory = response.as_ref().is_err_and(|error| *error == NO_MEMORY);
            // Each effect may have copied a page, and adds its key and value to the cloned store.
            copied_bytes =
                (effect_log.effect_count() * PAGE_BYTES).min(store_bytes) + effect_log.len();
            // An expensive request ends the executor's job.
            let should_yield =
                budget.exceeds_event_loop_budget() || effect_log.len() > YIELD_AFTER_BYTES;
            (encode_response(response, context.common), should_yield)
        });
    execution.ran_out_of_memory = ran_out_of_memory;
    execution.copied_bytes = copied_bytes;
    execution
}

/// Serves a [read-only](Request::is_read_only) request.
#[must_use]
pub fn read(state: &State, request: &Request, limits: ReadLimits) -> ReadOutcome {
    let access = StoreAccess::Read(&state.machine);
    if limits.is_on_event_loop || !request.is_standalone_range() {
        return finish_read(run_request(access, state, request, limits.budget()), state, limits);
    }
    // The executor thread serves a `Range` request outside a transaction in chunks.
    match run_request(
        access,
        state,
        request,
        Budget::CHUNKED.with_memory_limit(limits.memory_bytes),
    ) {
        (Ok(response), budget) => {
            let range = response.txn.and_then(|mut txn| txn.responses.pop()?.response_range);
            let range = range.expect("the request is a range");
            let used_bytes = limits.memory_bytes - budget.memory_bytes;
            ReadOutcome::Chunked(ChunkedRange::new(
                response_header(state.applied()),
                range,
                used_bytes,
            ))
        }
        failure => finish_read(failure, state, limits),
    }
}

/// Whether a read might return a key whose TTL has elapsed by `now`. Only non-etcd clients create
/// such keys. Keys attached to a lease don't count: they live until a log entry ends the lease.
#[must_use]
pub fn might_return_expired(state: &State, request: &Request, now: LogTime) -> bool {
    let expired_keys: Vec<_> =
        state.live_view().keys_expired_by(now).take(MAX_EXPIRED_KEYS_CHECKED + 1).collect();
    if expired_keys.is_empty() {
        return false;
    }
    let may_contain_expired = |range: KeyRange| {
        expired_keys.len() > MAX_EXPIRED_KEYS_CHECKED
            || expired_keys.iter().any(|key| range.contains(key))
    };
    let transactions = request.txn.iter().flat_map(TxnRequest::self_and_nested);
    transactions.flat_map(ranges_read_by).any(may_contain_expired)
}

/// Returns the key ranges that a transaction compares or reads, excluding nested transactions.
fn ranges_read_by(txn: &TxnRequest) -> impl Iterator<Item = KeyRange> {
    let compared_ranges =
        txn.compare.iter().map(|compare| to_key_range(&compare.key, &compare.range_end));
    let range_requests = txn.operations().filter_map(|operation| operation.request_range.as_ref());
    compared_ranges.chain(range_requests.map(|range| to_key_range(&range.key, &range.range_end)))
}

/// Encodes the complete response to a read, unless the read must be retried on the executor thread.
pub(super) fn finish_read(
    (response, budget): ResponseAndBudget,
    state: &State,
    limits: ReadLimits,
) -> ReadOutcome {
    if limits.is_on_event_loop && budget.is_exhausted {
        return ReadOutcome::NeedsExecutor;
    }
    let is_out_of_memory = response.as_ref().is_err_and(|error| *error == NO_MEMORY);
    let encoded = encode_response(response, state);
    if is_out_of_memory {
        ReadOutcome::OutOfMemory(encoded)
    } else {
        ReadOutcome::Complete(encoded)
    }
}

/// Runs a request within a budget.
fn run_request(
    access: StoreAccess<'_>,
    common: &CommonState,
    request: &Request,
    budget: Budget,
) -> ResponseAndBudget {
    let mut executor = TxnExecutor {
        access,
        common,
        budget,
        is_standalone: request.is_standalone,
        is_continuation: request.is_continuation,
        is_partial: false,
        deleted_key_count: 0,
    };
    let response = dispatch(&mut executor, request);
    (response, executor.budget)
}

fn dispatch(executor: &mut TxnExecutor<'_>, request: &Request) -> Result<EtcdResponse, EtcdError> {
    let mut response = EtcdResponse::default();
    if let Some(txn) = &request.txn {
        check_txn(txn, TxnLimit::new(request.max_txn_ops.into()))?;
        response.txn = Some(executor.execute_txn(txn)?);
        response.is_partial = executor.is_partial;
    } else if let Some(compaction) = &request.compaction {
        executor.compact(compaction.revision)?;
    }
    Ok(response)
}

/// Returns the header of a response that reflects the state after entry `id`.
pub fn response_header(id: LogId) -> Option<ResponseHeader> {
    let revision = id.index.0.cast_signed();
    Some(ResponseHeader { revision, raft_term: id.term.0, ..ResponseHeader::default() })
}

/// Encodes a response or an error, with the header for the last applied entry.
fn encode_response(response: Result<EtcdResponse, EtcdError>, common: &CommonState) -> Vec<u8> {
    let response = EtcdResponse {
        header: response_header(common.applied()),
        ..response.unwrap_or_else(EtcdResponse::from)
    };
    let mut out = Vec::with_capacity(1 + response.encoded_len());
    out.push(EXECUTED_RESPONSE_TAG);
    response.encode(&mut out).expect("encoding into a Vec can't fail");
    out
}
