//! A builder for writing test histories concisely.

use raft_model::{Index, LogId, LogTime, Term};
use raft_state::kv::{CommandRejection, ExpectedState, Item, Operation, Response, SessionId};

use crate::check::{CallId, CheckKind, Freshness, History, Request, SessionSeq};

/// Builds a history call by call. The key is `k` unless the test names another.
#[must_use]
pub(super) struct HistoryBuilder(pub(super) History);

pub(super) fn new_history() -> HistoryBuilder {
    HistoryBuilder(History::new())
}

pub(super) fn item(value: &[u8], version: u64, mod_index: u64) -> Item<'_> {
    Item { value, version, mod_index: Index(mod_index) }
}

/// Returns a compare-and-swap that sets `k` to `b`.
pub(super) fn swap(expected: ExpectedState<'static>) -> Operation<'static> {
    Operation::CompareAndSwap { key: b"k", expected, value: b"b" }
}

impl HistoryBuilder {
    pub(super) fn start_call(mut self, called_us: u64, request: Request<'_>) -> HistoryBuilder {
        self.0.record_call(called_us, 1, request);
        self
    }

    pub(super) fn start_write(self, called_us: u64, operation: Operation<'_>) -> HistoryBuilder {
        self.start_call(called_us, Request::Write { operation, seq: None })
    }

    /// Starts a write with sequence number 1 in a session.
    pub(super) fn start_session_write(
        self,
        called_us: u64,
        operation: Operation<'_>,
    ) -> HistoryBuilder {
        let session = SessionId { name: b"s", opened_at: LogTime(1) };
        self.start_call(
            called_us,
            Request::Write { operation, seq: Some(SessionSeq { session, seq: 1 }) },
        )
    }

    fn last_call(&self) -> CallId {
        CallId(self.0.len() as u32 - 1)
    }

    /// Completes the last call with an entry in term 1.
    pub(super) fn finish_write(
        self,
        returned_us: u64,
        index: u64,
        response: Response<'_>,
    ) -> HistoryBuilder {
        self.finish_write_in_term(1, returned_us, index, response)
    }

    pub(super) fn finish_write_in_term(
        mut self,
        term: u64,
        returned_us: u64,
        index: u64,
        response: Response<'_>,
    ) -> HistoryBuilder {
        self.0.record_write(
            self.last_call(),
            returned_us,
            LogId::new(Term(term), Index(index)),
            &response,
        );
        self
    }

    pub(super) fn finish_read(
        mut self,
        returned_us: u64,
        index: u64,
        response: Response<'_>,
    ) -> HistoryBuilder {
        self.0.record_read(self.last_call(), returned_us, Index(index), &response);
        self
    }

    pub(super) fn reject(
        mut self,
        returned_us: u64,
        rejection: Option<CommandRejection>,
    ) -> HistoryBuilder {
        self.0.record_rejection(self.last_call(), returned_us, rejection);
        self
    }

    pub(super) fn put(
        self,
        called_us: u64,
        returned_us: u64,
        value: &str,
        version: u64,
        index: u64,
    ) -> HistoryBuilder {
        self.start_put(called_us, value).finish_write(returned_us, index, Response::Put { version })
    }

    /// Starts a put. Its outcome is unknown unless the test completes it.
    pub(super) fn start_put(self, called_us: u64, value: &str) -> HistoryBuilder {
        self.start_write(called_us, Operation::Put { key: b"k", value: value.as_bytes() })
    }

    pub(super) fn delete(
        self,
        called_us: u64,
        returned_us: u64,
        existed: bool,
        index: u64,
    ) -> HistoryBuilder {
        let builder = self.start_write(called_us, Operation::Delete { key: b"k" });
        builder.finish_write(returned_us, index, Response::Deleted { existed })
    }

    pub(super) fn increment(
        self,
        called_us: u64,
        returned_us: u64,
        value: i64,
        version: u64,
        index: u64,
    ) -> HistoryBuilder {
        let builder = self.start_write(called_us, Operation::Increment { key: b"k", by: 1 });
        builder.finish_write(returned_us, index, Response::Incremented { value, version })
    }

    pub(super) fn get(
        self,
        called_us: u64,
        returned_us: u64,
        item: Option<Item<'_>>,
        index: u64,
    ) -> HistoryBuilder {
        self.start_get(called_us, Freshness::Fresh).finish_read(
            returned_us,
            index,
            Response::Values(vec![item]),
        )
    }

    /// Starts a read, without a response.
    pub(super) fn start_get(self, called_us: u64, freshness: Freshness) -> HistoryBuilder {
        self.start_call(called_us, Request::Get { keys: &[b"k"], freshness })
    }

    pub(super) fn final_state(
        mut self,
        time_us: u64,
        index: u64,
        item: Option<Item<'_>>,
    ) -> HistoryBuilder {
        self.0.record_final_state(time_us, Index(index), item.map(|item| (&b"k"[..], item)));
        self
    }

    #[track_caller]
    pub(super) fn assert_legal(&self) {
        let report = self.0.check();
        assert!(report.is_legal(), "{report}");
    }

    /// Asserts that the index check and the real-time check each detect a violation.
    #[track_caller]
    pub(super) fn assert_violates_indexes_and_real_time(&self) {
        self.assert_violates(CheckKind::Indexes);
        self.assert_violates(CheckKind::RealTime);
    }

    #[track_caller]
    pub(super) fn assert_violates(&self, check: CheckKind) {
        let report = self.0.check();
        assert!(report.violations.iter().any(|violation| violation.check == check), "{report}");
    }
}
