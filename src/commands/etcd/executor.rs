//! The entry points by which a node runs a gate's etcd request.
//!
//! - [`execute`] is for a request that may write. The leader runs it on the executor thread, on a clone of its
//!   state. The request's *effects*, its elementary writes, become the next entry of the log.
//! - [`read`] is for a request that changes nothing. It runs on the event loop with a small budget of work. If
//!   that isn't enough, it runs again on the executor thread with the whole budget.
//!
//! Both make an encoded [`Answer`]. A request that fails has changed nothing, and its answer has the problem.

use prost::Message;
use raft_model::{LogId, LogTime};
use raft_state::kv::effect::{EXECUTED_ANSWER, EffectLog};
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Execution, KeyRange, SessionPart, State, UserCommand};
use raft_state::machine::state::Common;

use super::check::check_txn;
use super::messages::{ResponseHeader, TxnRequest};
use super::problem::{NO_MEMORY, Problem};
use super::range::Budget;
use super::txn::{Run, Target};
use super::{Answer, RangeParts, Request, TxnLimit, range_of};

/// After a request with more bytes of effects than this, the executor thread ends its job, to let other writes in.
/// Even a short request can have that many, such as the deletion of a range.
const ENOUGH_BYTES: usize = 1 << 20;

/// The most expired keys that are checked against the ranges of a read. If more have expired, the read is assumed
/// to show one.
const COMPARED_KEYS: usize = 64;

/// An answer without its header, and what is left of the budget.
type AnswerAndBudget = (Result<Answer, Problem>, Budget);

/// What a write may add to the store.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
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
        let budget = if self.is_on_event_loop { Budget::QUICK } else { Budget::WHOLE };
        budget.within(self.memory_bytes)
    }
}

/// What has become of a read.
#[derive(Debug)]
pub enum ReadOutcome {
    /// The encoded [`Answer`].
    Whole(Vec<u8>),
    /// The answer to a lone range on the executor thread.
    InParts(RangeParts),
    /// The encoded answer says that the read needs more memory than it may take.
    NoMemory(Vec<u8>),
    /// It is too much for the event loop. The caller repeats it on the executor thread.
    Slow,
}

/// Executes a request as the entry `at`. `state` becomes what every node has after that entry. `sender` has the
/// request's session, if any, and its user, if permissions are on.
pub fn execute(
    state: &mut State,
    at: (LogId, LogTime),
    sender: (Option<SessionPart<'_>>, Option<UserCommand<'_>>),
    request: &Request,
    environment: &Environment,
) -> Execution {
    let mut has_lacked_memory = false;
    let mut copied_bytes = 0;
    let mut done = state.execute(at, sender, |store, context, log, _session_room| {
        // If an operation fails, the earlier ones are rolled back by restoring a clone of the store. While the
        // clone exists, each change must copy what it touches, so a single operation runs without one.
        let mut transactions = request.txn.iter().flat_map(TxnRequest::with_nested);
        let has_several = |txn: &TxnRequest| txn.success.len().max(txn.failure.len()) > 1;
        let may_need_rollback = transactions.any(has_several);
        let before = may_need_rollback.then(|| store.clone());
        let store_bytes = store.size() as usize;
        let target = Target::Write(store, log, environment);
        let granted = Budget::WHOLE.within(environment.memory_bytes);
        let (answer, budget) = run(target, context.common, request, granted);
        if let Some(before) = before.filter(|_| answer.is_err()) {
            *store = before;
            *log = EffectLog::default();
        }
        has_lacked_memory = answer.as_ref().is_err_and(|problem| *problem == NO_MEMORY);
        // Each effect may have copied a page, and the clone has its key and its value.
        copied_bytes = (log.count() * PAGE_BYTES).min(store_bytes) + log.len();
        // After so much work, the job ends.
        let is_enough = budget.has_spent_more_than_quick() || log.len() > ENOUGH_BYTES;
        (encode(answer, context.common), is_enough)
    });
    done.has_lacked_memory = has_lacked_memory;
    done.copied_bytes = copied_bytes;
    done
}

/// Answers a request that [changes nothing](Request::is_read).
#[must_use]
pub fn read(state: &State, request: &Request, limits: ReadLimits) -> ReadOutcome {
    let target = Target::Read(&state.machine);
    if limits.is_on_event_loop || !request.is_lone_range() {
        return outcome_of(run(target, state, request, limits.budget()), state, limits);
    }
    match run(target, state, request, Budget::IN_PARTS.within(limits.memory_bytes)) {
        (Ok(answer), budget) => {
            let range = answer.txn.and_then(|mut txn| txn.responses.pop()?.response_range);
            let range = range.expect("the request is a range");
            let own_bytes = limits.memory_bytes - budget.memory_bytes;
            ReadOutcome::InParts(RangeParts::new(header_of(state.applied()), range, own_bytes))
        }
        failed => outcome_of(failed, state, limits),
    }
}

/// Whether the answer to a read might show a key whose time to live had ended by `now`. Such keys come from
/// clients other than etcd's. The keys of a lease don't count: they live until an entry ends the lease.
#[must_use]
pub fn might_show_expired(state: &State, request: &Request, now: LogTime) -> bool {
    let expired: Vec<_> = state.living().expired_by(now).take(COMPARED_KEYS + 1).collect();
    if expired.is_empty() {
        return false;
    }
    let may_have_expired = |range: KeyRange| {
        expired.len() > COMPARED_KEYS || expired.iter().any(|key| range.contains(key))
    };
    let transactions = request.txn.iter().flat_map(TxnRequest::with_nested);
    transactions.flat_map(ranges_read_by).any(may_have_expired)
}

/// The keys of a transaction's comparisons and ranges, without those of nested ones.
fn ranges_read_by(txn: &TxnRequest) -> impl Iterator<Item = KeyRange> {
    let compared = txn.compare.iter().map(|compare| range_of(&compare.key, &compare.range_end));
    let ranges = txn.operations().filter_map(|operation| operation.request_range.as_ref());
    compared.chain(ranges.map(|range| range_of(&range.key, &range.range_end)))
}

/// Encodes the answer to a read at once, unless the read must be repeated on the executor thread.
pub(super) fn outcome_of(
    (answer, budget): AnswerAndBudget,
    state: &State,
    limits: ReadLimits,
) -> ReadOutcome {
    if limits.is_on_event_loop && budget.is_exhausted {
        return ReadOutcome::Slow;
    }
    let lacks_memory = answer.as_ref().is_err_and(|problem| *problem == NO_MEMORY);
    let encoded = encode(answer, state);
    if lacks_memory { ReadOutcome::NoMemory(encoded) } else { ReadOutcome::Whole(encoded) }
}

/// Runs a request within a budget.
fn run(target: Target<'_>, common: &Common, request: &Request, budget: Budget) -> AnswerAndBudget {
    let is_lone = request.is_lone;
    let mut run = Run { target, common, budget, is_lone, is_partial: false, deleted_keys: 0 };
    let answer = answer(&mut run, request);
    (answer, run.budget)
}

fn answer(run: &mut Run<'_>, request: &Request) -> Result<Answer, Problem> {
    let mut answer = Answer::default();
    if let Some(txn) = &request.txn {
        check_txn(txn, TxnLimit::new(request.max_txn_ops.into()))?;
        answer.txn = Some(run.txn(txn)?);
        answer.is_partial = run.is_partial;
    } else if let Some(compaction) = &request.compaction {
        run.compact(compaction.revision)?;
    }
    Ok(answer)
}

/// The header of an answer as of this entry.
pub fn header_of(id: LogId) -> Option<ResponseHeader> {
    let revision = id.index.0.cast_signed();
    Some(ResponseHeader { revision, raft_term: id.term.0, ..ResponseHeader::default() })
}

/// Encodes an answer or a problem, with the header of the last applied entry.
fn encode(answer: Result<Answer, Problem>, common: &Common) -> Vec<u8> {
    let answer =
        Answer { header: header_of(common.applied()), ..answer.unwrap_or_else(Answer::from) };
    let mut out = Vec::with_capacity(1 + answer.encoded_len());
    out.push(EXECUTED_ANSWER);
    answer.encode(&mut out).expect("a vector has room");
    out
}
