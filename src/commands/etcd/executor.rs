//! The entry points by which a node runs a gate's etcd request.
//!
//! - [`execute`] is for a request that may write. The leader runs it on the executor thread, on a clone of its
//!   state. The request's *effects*, its elementary writes, become the next entry of the log.
//! - [`read`] is for a request that changes nothing. It runs on the event loop with a small budget of work. If
//!   that isn't enough, it runs again on the executor thread with the whole budget.
//!
//! Both make an encoded [`EtcdResponse`]. A request that fails has changed nothing, and its answer has the problem.

use prost::Message;
use raft_model::{LogId, LogTime};
use raft_state::kv::effect::{EXECUTED_RESPONSE, EffectLog};
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{ExecutionResult, KeyRange, SessionHeader, State, UserCommand};
use raft_state::machine::state::CommonState;

use super::error::{EtcdError, NO_MEMORY};
use super::messages::{ResponseHeader, TxnRequest};
use super::range::Budget;
use super::txn::{StoreAccess, TxnExecutor};
use super::validation::check_txn;
use super::{ChunkedRange, EtcdResponse, Request, TxnLimit, to_key_range};

/// After a request with more bytes of effects than this, the executor thread ends its job, to let other writes in.
/// Even a short request can have that many, such as the deletion of a range.
const YIELD_AFTER_BYTES: usize = 1 << 20;

/// The most expired keys that are checked against the ranges of a read. If more have expired, the read is assumed
/// to show one.
const MAX_EXPIRED_KEYS_CHECKED: usize = 64;

/// An answer without its header, and what is left of the budget.
type ResponseAndBudget = (Result<EtcdResponse, EtcdError>, Budget);

/// What a write may add to the store.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    /// The longest value of a put.
    pub max_value_bytes: u64,
    /// How large the store may become.
    pub max_bytes: u64,
    /// The same for a put that may belong to a lock: `max_bytes` plus a reserve.
    pub max_bytes_for_locks: u64,
    /// How much memory the request may take for its work and its answer.
    pub memory_bytes: usize,
}

/// Where a read runs, and what it may take.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    pub is_on_event_loop: bool,
    /// How much memory it may take for its work and its answer.
    pub memory_bytes: usize,
}

impl ReadLimits {
    /// The budget for an answer that is encoded at once.
    pub(super) const fn budget(self) -> Budget {
        let budget = if self.is_on_event_loop { Budget::EVENT_LOOP } else { Budget::FULL };
        budget.with_memory_limit(self.memory_bytes)
    }
}

/// What has become of a read.
#[derive(Debug)]
pub enum ReadOutcome {
    /// The encoded [`EtcdResponse`].
    Complete(Vec<u8>),
    /// The answer to a lone range on the executor thread.
    Chunked(ChunkedRange),
    /// The encoded answer says that the read needs more memory than it may take.
    OutOfMemory(Vec<u8>),
    /// It is too much for the event loop. The caller repeats it on the executor thread.
    NeedsExecutor,
}

/// Executes a request as the entry `id_and_time`. `state` becomes what every node has after that entry. `sender` has the
/// request's session, if any, and its user, if permissions are on.
pub fn execute(
    state: &mut State,
    id_and_time: (LogId, LogTime),
    sender: (Option<SessionHeader<'_>>, Option<UserCommand<'_>>),
    request: &Request,
    limits: &WriteLimits,
) -> ExecutionResult {
    let mut ran_out_of_memory = false;
    let mut copied_bytes = 0;
    let mut execution =
        state.execute(id_and_time, sender, |store, context, log, _session_capacity| {
            // If an operation fails, the earlier ones are rolled back by restoring a clone of the store. While the
            // clone exists, each change must copy what it touches, so a single operation runs without one.
            let mut transactions = request.txn.iter().flat_map(TxnRequest::self_and_nested);
            let has_multiple_operations =
                |txn: &TxnRequest| txn.success.len().max(txn.failure.len()) > 1;
            let may_need_rollback = transactions.any(has_multiple_operations);
            let original_store = may_need_rollback.then(|| store.clone());
            let store_bytes = store.memory_usage() as usize;
            let access = StoreAccess::Write(store, log, limits);
            let initial_budget = Budget::FULL.with_memory_limit(limits.memory_bytes);
            let (response, budget) = run_request(access, context.common, request, initial_budget);
            if let Some(original_store) = original_store.filter(|_| response.is_err()) {
                *store = original_store;
                *log = EffectLog::default();
            }
            ran_out_of_memory = response.as_ref().is_err_and(|error| *error == NO_MEMORY);
            // Each effect may have copied a page, and the clone has its key and its value.
            copied_bytes = (log.effect_count() * PAGE_BYTES).min(store_bytes) + log.len();
            // After so much work, the job ends.
            let should_yield = budget.exceeds_event_loop_budget() || log.len() > YIELD_AFTER_BYTES;
            (encode_response(response, context.common), should_yield)
        });
    execution.ran_out_of_memory = ran_out_of_memory;
    execution.copied_bytes = copied_bytes;
    execution
}

/// Answers a request that [changes nothing](Request::is_read_only).
#[must_use]
pub fn read(state: &State, request: &Request, limits: ReadLimits) -> ReadOutcome {
    let access = StoreAccess::Read(&state.machine);
    if limits.is_on_event_loop || !request.is_standalone_range() {
        return finish_read(run_request(access, state, request, limits.budget()), state, limits);
    }
    match run_request(
        access,
        state,
        request,
        Budget::CHUNKED.with_memory_limit(limits.memory_bytes),
    ) {
        (Ok(response), budget) => {
            let range = response.txn.and_then(|mut txn| txn.responses.pop()?.response_range);
            let range = range.expect("the request is a range");
            let owned_bytes = limits.memory_bytes - budget.memory_bytes;
            ReadOutcome::Chunked(ChunkedRange::new(
                response_header(state.applied()),
                range,
                owned_bytes,
            ))
        }
        failure => finish_read(failure, state, limits),
    }
}

/// Whether the answer to a read might show a key whose time to live had ended by `now`. Such keys come from
/// clients other than etcd's. The keys of a lease don't count: they live until an entry ends the lease.
#[must_use]
pub fn might_return_expired(state: &State, request: &Request, now: LogTime) -> bool {
    let expired: Vec<_> =
        state.live_view().keys_expired_by(now).take(MAX_EXPIRED_KEYS_CHECKED + 1).collect();
    if expired.is_empty() {
        return false;
    }
    let may_have_expired = |range: KeyRange| {
        expired.len() > MAX_EXPIRED_KEYS_CHECKED || expired.iter().any(|key| range.contains(key))
    };
    let transactions = request.txn.iter().flat_map(TxnRequest::self_and_nested);
    transactions.flat_map(ranges_read_by).any(may_have_expired)
}

/// The keys of a transaction's comparisons and ranges, without those of nested ones.
fn ranges_read_by(txn: &TxnRequest) -> impl Iterator<Item = KeyRange> {
    let compared = txn.compare.iter().map(|compare| to_key_range(&compare.key, &compare.range_end));
    let ranges = txn.operations().filter_map(|operation| operation.request_range.as_ref());
    compared.chain(ranges.map(|range| to_key_range(&range.key, &range.range_end)))
}

/// Encodes the answer to a read at once, unless the read must be repeated on the executor thread.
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
    let is_standalone = request.is_standalone;
    let mut executor =
        TxnExecutor { access, common, budget, is_standalone, is_partial: false, deleted_keys: 0 };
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

/// The header of an answer as of this entry.
pub fn response_header(id: LogId) -> Option<ResponseHeader> {
    let revision = id.index.0.cast_signed();
    Some(ResponseHeader { revision, raft_term: id.term.0, ..ResponseHeader::default() })
}

/// Encodes an answer or a problem, with the header of the last applied entry.
fn encode_response(response: Result<EtcdResponse, EtcdError>, common: &CommonState) -> Vec<u8> {
    let response = EtcdResponse {
        header: response_header(common.applied()),
        ..response.unwrap_or_else(EtcdResponse::from)
    };
    let mut out = Vec::with_capacity(1 + response.encoded_len());
    out.push(EXECUTED_RESPONSE);
    response.encode(&mut out).expect("a vector has room");
    out
}
