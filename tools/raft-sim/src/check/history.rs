//! Records client requests, their responses and the times of both, and runs the checks on them.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::{Index, LogId, LogTime};
use raft_state::kv::{self, CommandRejection, Item, Response, Scan, SessionId};

use super::expiry::ExpiryChecker;
use super::records::{collect_reads, collect_writes};
#[cfg(feature = "store")]
use super::redis_batches::RedisBatchHistory;
use super::values::{InternedValue, Interner, KeyId, KeyObservation};
use super::{
    CheckKind, CheckReport, LeaderKeyHistory, PaymentHistory, index_order, linearizability, sums,
};

/// The requests of a cluster's clients and their responses.
///
/// All times are in microseconds of simulated time. A call and a return at the same time count as
/// concurrent. A call that hasn't returned when the history is checked has an unknown outcome.
///
/// ```
/// use raft_node::kv::{Operation, Response};
/// use raft_node::model::{Index, LogId, Term};
/// use raft_sim::check::{Freshness, History, Request};
///
/// let mut history = History::new();
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// let put = history.record_call(10, 1, Request::Write { operation, seq: None });
/// history.record_write(put, 20, LogId::new(Term(1), Index(2)), &Response::Put { version: 1 });
///
/// let request = Request::Get { keys: &[b"k"], freshness: Freshness::Fresh };
/// let get = history.record_call(30, 2, request);
/// history.record_read(get, 40, Index(2), &Response::Values(vec![None]));
/// let report = history.check();
/// println!("{report}");
/// ```
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(super) calls: Vec<RecordedCall>,
    pub(super) keys: Interner,
    /// The non-numeric values.
    pub(super) texts: Interner,
    /// Maps `(session name, session open time, sequence number)` to an id that all retries of a
    /// write share.
    request_ids: BTreeMap<(Vec<u8>, LogTime, u64), u32>,
    /// The history of payment transactions, which has its own check.
    pub payments: PaymentHistory,
    /// The history of the key with which clients elect a leader, which has its own check.
    pub leader_key: LeaderKeyHistory,
    /// The opening times with which clients have opened the session that they compete for.
    pub(crate) contested_sessions: BTreeSet<LogTime>,
    /// The history of Redis command batches, which has its own check.
    #[cfg(feature = "store")]
    pub(crate) redis_batches: RedisBatchHistory,
    /// The timing of log entries, used to check that nothing expires early.
    pub(crate) expiry: ExpiryChecker,
}

/// Identifies a call within a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CallId(pub(super) u32);

/// A client request to record in a history.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A write to one key.
    Write {
        /// The write operation.
        operation: kv::Operation<'a>,
        /// The session sequence number that deduplicates the write. Calls with the same sequence
        /// number are retries of the same write.
        seq: Option<SessionSeq<'a>>,
    },
    /// A read of one or more keys.
    Get {
        /// The keys to read.
        keys: &'a [&'a [u8]],
        /// How fresh the values must be.
        freshness: Freshness,
    },
    /// A scan of one page of keys.
    Scan {
        /// The range and limits of the page.
        scan: Scan<'a>,
        /// How fresh the page must be.
        freshness: Freshness,
    },
}

/// A session and the sequence number of a write within it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionSeq<'a> {
    /// The session.
    pub session: SessionId<'a>,
    /// The sequence number.
    pub seq: u64,
}

/// How fresh the result of a read must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// The read reflects every write that completed before the read was called.
    Fresh,
    /// The read reflects the state at a single index, which may be old.
    Stale,
}

/// A call and its outcome.
#[derive(Clone, Debug)]
pub(super) struct RecordedCall {
    pub(super) client: u32,
    pub(super) called_us: u64,
    /// When the call returned, if it has.
    pub(super) returned_us: Option<u64>,
    pub(super) request: RecordedRequest,
    pub(super) outcome: CallCompletion,
}

/// A request whose keys, values and sequence number have been interned.
#[derive(Clone, Debug)]
pub(super) enum RecordedRequest {
    Write {
        key: KeyId,
        op: WriteOp,
        request_id: Option<u32>,
    },
    Get {
        keys: Vec<KeyId>,
        freshness: Freshness,
    },
    Scan {
        page: PageBounds,
        freshness: Freshness,
    },
    /// Not a client request: the read of a node's complete state at the end of the run.
    FinalState,
}

/// The range and the item limit of a scan request.
#[derive(Clone, Debug)]
pub(super) struct PageBounds {
    pub(super) prefix: Vec<u8>,
    pub(super) from: Vec<u8>,
    pub(super) limit: u32,
}

/// A write operation on one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WriteOp {
    Put(InternedValue),
    Delete,
    Swap { expected: SwapCondition, value: InternedValue },
    Increment(i64),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum SwapCondition {
    Absent,
    Value(InternedValue),
    Version(u64),
}

#[derive(Clone, Debug)]
pub(super) enum CallCompletion {
    /// The call hasn't returned, or its outcome is unknown.
    Unknown,
    /// The call had no effect.
    Rejected,
    /// A write was applied. `entry_id` is `None` if the state machine rejected the write, in which
    /// case the response names no entry.
    Applied { entry_id: Option<LogId>, result: WriteResult },
    /// A read observed the state at `index`.
    Read { index: Index, observations: Vec<(KeyId, KeyObservation)>, coverage: ReadCoverage },
    /// The response doesn't match the request.
    Mismatched(String),
}

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteResult {
    Put { version: u64 },
    Deleted { existed: bool },
    Swapped { version: u64 },
    NotSwapped(KeyObservation),
    Incremented { value: i64, version: u64 },
    NotANumber,
    Overflow,
}

/// Which keys a read covers.
#[derive(Clone, Debug)]
pub(super) enum ReadCoverage {
    /// Only the keys that the read names.
    NamedKeys,
    /// All keys up to the end of the scanned range.
    FullRange,
    /// All keys in the scanned range that sort below this cursor.
    Below(Vec<u8>),
}

impl CallId {
    /// Returns the zero-based position of the call in its history.
    #[must_use]
    pub const fn as_usize(self) -> usize {
        self.0 as usize
    }
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new() -> History {
        History::default()
    }

    /// The number of calls.
    #[must_use]
    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether there are no calls.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Records that a client starts a call.
    pub fn record_call(&mut self, time_us: u64, client: u32, request: Request<'_>) -> CallId {
        let recorded = match request {
            Request::Write { operation, seq } => RecordedRequest::Write {
                key: self.intern_key(operation.key()),
                op: self.intern_write(&operation),
                request_id: seq.map(|seq| self.intern_request_id(&seq)),
            },
            Request::Get { keys, freshness } => {
                let keys = keys.iter().map(|key| self.intern_key(key)).collect();
                RecordedRequest::Get { keys, freshness }
            }
            Request::Scan { scan, freshness } => {
                let (prefix, from) = (scan.prefix.to_vec(), scan.from.to_vec());
                RecordedRequest::Scan {
                    page: PageBounds { prefix, from, limit: scan.limit },
                    freshness,
                }
            }
        };
        let outcome = CallCompletion::Unknown;
        let call = RecordedCall {
            client,
            called_us: time_us,
            returned_us: None,
            request: recorded,
            outcome,
        };
        self.calls.push(call);
        let position = self.calls.len() - 1;
        CallId(u32::try_from(position).expect("a history has fewer than 2^32 calls"))
    }

    /// Records that the entry `entry_id` applied a write.
    pub fn record_write(
        &mut self,
        call_id: CallId,
        time_us: u64,
        entry_id: LogId,
        response: &Response<'_>,
    ) {
        let request = &self.calls[call_id.as_usize()].request;
        let outcome = match self.intern_write_result(request.clone(), response) {
            Some(result) => CallCompletion::Applied { entry_id: Some(entry_id), result },
            None => CallCompletion::Mismatched(format!("{response:?}")),
        };
        self.record_return(call_id, time_us, outcome);
    }

    /// Records that a read was served from the state at `index`.
    pub fn record_read(
        &mut self,
        call_id: CallId,
        time_us: u64,
        index: Index,
        response: &Response<'_>,
    ) {
        let request = self.calls[call_id.as_usize()].request.clone();
        let outcome = match (&request, response) {
            (RecordedRequest::Get { keys, .. }, Response::Values(items))
                if (1..=keys.len()).contains(&items.len()) =>
            {
                let observation = |(key, item): (&KeyId, &Option<Item<'_>>)| {
                    (*key, KeyObservation::from_item(*item, &mut self.texts))
                };
                let observations = keys.iter().zip(items).map(observation).collect();
                CallCompletion::Read { index, observations, coverage: ReadCoverage::NamedKeys }
            }
            (RecordedRequest::Scan { page, .. }, Response::Page { items, cursor })
                if page.is_valid_response(items, *cursor) =>
            {
                let mut observations = Vec::with_capacity(items.len());
                for item in items {
                    let observation = KeyObservation::from_page_item(item, &mut self.texts);
                    observations.push((self.intern_key(item.key), observation));
                }
                let coverage = cursor
                    .map_or(ReadCoverage::FullRange, |cursor| ReadCoverage::Below(cursor.to_vec()));
                CallCompletion::Read { index, observations, coverage }
            }
            _ => CallCompletion::Mismatched(format!("{response:?}")),
        };
        self.record_return(call_id, time_us, outcome);
    }

    /// Records that a call had no effect and never will. `rejection` is the state machine's reason,
    /// if it rejected the write while applying it.
    pub fn record_rejection(
        &mut self,
        call_id: CallId,
        time_us: u64,
        rejection: Option<CommandRejection>,
    ) {
        // These two rejections reveal something about the key's value, so they are checked like the
        // results of applied writes.
        let outcome = match rejection {
            Some(CommandRejection::NotANumber) => {
                CallCompletion::Applied { entry_id: None, result: WriteResult::NotANumber }
            }
            Some(CommandRejection::Overflow) => {
                CallCompletion::Applied { entry_id: None, result: WriteResult::Overflow }
            }
            _ => CallCompletion::Rejected,
        };
        self.record_return(call_id, time_us, outcome);
    }

    /// Records that the outcome of a call is unknown: it may take effect at any time after the
    /// call, or never.
    pub fn record_unknown(&mut self, call_id: CallId, time_us: u64) {
        self.record_return(call_id, time_us, CallCompletion::Unknown);
    }

    /// Records the complete state of a node at `index`, read after all clients have finished. It
    /// must reflect every acknowledged write.
    pub fn record_final_state<'a>(
        &mut self,
        time_us: u64,
        index: Index,
        items: impl IntoIterator<Item = (&'a [u8], Item<'a>)>,
    ) {
        let mut observations = Vec::new();
        for (key, item) in items {
            observations.push((
                self.intern_key(key),
                KeyObservation::from_item(Some(item), &mut self.texts),
            ));
        }
        self.calls.push(RecordedCall {
            client: 0,
            called_us: time_us,
            returned_us: Some(time_us),
            request: RecordedRequest::FinalState,
            outcome: CallCompletion::Read {
                index,
                observations,
                coverage: ReadCoverage::FullRange,
            },
        });
    }

    /// Checks whether a correct store could have returned the recorded responses.
    pub fn check(&self) -> CheckReport {
        let mut report = CheckReport::default();
        self.check_response_shapes(&mut report);
        let writes = collect_writes(self, &mut report);
        let reads = collect_reads(self);
        let order = index_order::check(self, &writes, &reads, &mut report);
        sums::check(self, &writes, &reads, &mut report);
        linearizability::check(self, &writes, &reads, &order, &mut report);
        report
    }

    fn check_response_shapes(&self, report: &mut CheckReport) {
        for (call_id, call) in self.calls.iter().enumerate() {
            if let CallCompletion::Mismatched(_) = call.outcome {
                let message = "the response doesn't match the request";
                report.add_violation(self, CheckKind::ResponseShape, None, message, &[call_id]);
            }
        }
    }

    fn record_return(&mut self, call_id: CallId, time_us: u64, outcome: CallCompletion) {
        let call = &mut self.calls[call_id.as_usize()];
        assert!(call.returned_us.is_none(), "the call has already returned");
        assert!(call.called_us <= time_us, "the call returned before it started");
        call.returned_us = Some(time_us);
        call.outcome = outcome;
    }

    fn intern_key(&mut self, key: &[u8]) -> KeyId {
        KeyId(self.keys.intern(key))
    }

    fn intern_request_id(&mut self, session_seq: &SessionSeq<'_>) -> u32 {
        let SessionId { name, opened_at } = session_seq.session;
        let next_id =
            u32::try_from(self.request_ids.len()).expect("a history has fewer than 2^32 calls");
        *self.request_ids.entry((name.to_vec(), opened_at, session_seq.seq)).or_insert(next_id)
    }

    fn intern_write(&mut self, operation: &kv::Operation<'_>) -> WriteOp {
        match operation {
            kv::Operation::Put { value, .. } => {
                WriteOp::Put(InternedValue::from_bytes(value, &mut self.texts))
            }
            kv::Operation::Delete { .. } => WriteOp::Delete,
            kv::Operation::CompareAndSwap { expected, value, .. } => {
                let expected = match expected {
                    kv::ExpectedState::Absent => SwapCondition::Absent,
                    kv::ExpectedState::Value(value) => {
                        SwapCondition::Value(InternedValue::from_bytes(value, &mut self.texts))
                    }
                    kv::ExpectedState::Version(version) => SwapCondition::Version(*version),
                };
                WriteOp::Swap { expected, value: InternedValue::from_bytes(value, &mut self.texts) }
            }
            kv::Operation::Increment { by, .. } => WriteOp::Increment(*by),
            kv::Operation::PutFor { .. } | kv::Operation::SetLifetime { .. } => {
                unreachable!("clients whose calls are recorded don't set TTLs")
            }
        }
    }

    fn intern_write_result(
        &mut self,
        request: RecordedRequest,
        response: &Response<'_>,
    ) -> Option<WriteResult> {
        let RecordedRequest::Write { op, .. } = request else { return None };
        Some(match (op, response) {
            (WriteOp::Put(_), Response::Put { version }) => WriteResult::Put { version: *version },
            (WriteOp::Delete, Response::Deleted { existed }) => {
                WriteResult::Deleted { existed: *existed }
            }
            (WriteOp::Swap { .. }, Response::Swapped { version }) => {
                WriteResult::Swapped { version: *version }
            }
            (WriteOp::Swap { .. }, Response::NotSwapped(previous)) => WriteResult::NotSwapped(
                KeyObservation::from_previous_state(previous, &mut self.texts),
            ),
            (WriteOp::Increment(_), Response::Incremented { value, version }) => {
                WriteResult::Incremented { value: *value, version: *version }
            }
            (WriteOp::Increment(_), Response::Refused(CommandRejection::NotANumber)) => {
                WriteResult::NotANumber
            }
            (WriteOp::Increment(_), Response::Refused(CommandRejection::Overflow)) => {
                WriteResult::Overflow
            }
            _ => return None,
        })
    }
}

impl PageBounds {
    /// Whether the keys and the cursor are sorted and within the bounds, and the item count is
    /// within the limit.
    fn is_valid_response(&self, items: &[kv::PageItem<'_>], cursor: Option<&[u8]>) -> bool {
        let keys: Vec<&[u8]> = items.iter().map(|item| item.key).chain(cursor).collect();
        let is_in_bounds = |key: &&[u8]| key.starts_with(&self.prefix) && **key >= *self.from;
        items.len() <= self.limit as usize
            && keys.iter().all(is_in_bounds)
            && keys.windows(2).all(|pair| pair[0] < pair[1])
    }
}
