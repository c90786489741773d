//! A short way to write a history.

use raft_model::{Index, LogId, LogTime, Term};
use raft_state::kv::{Answer, Expected, Item, Operation, Refusal, SessionId};

use crate::check::{Call, Check, Freshness, History, Number, Request};

/// A history. The key is `k` unless the test names another.
#[must_use]
pub(super) struct Story(pub(super) History);

pub(super) fn story() -> Story {
    Story(History::new())
}

pub(super) fn item(value: &[u8], version: u64, index: u64) -> Item<'_> {
    Item { value, version, mod_index: Index(index) }
}

/// Swaps the value for `b`.
pub(super) fn swap(expected: Expected<'static>) -> Operation<'static> {
    Operation::CompareAndSwap { key: b"k", expected, value: b"b" }
}

impl Story {
    pub(super) fn call(mut self, from: u64, request: Request<'_>) -> Story {
        self.0.call(from, 1, request);
        self
    }

    pub(super) fn change(self, from: u64, operation: Operation<'_>) -> Story {
        self.call(from, Request::Change { operation, number: None })
    }

    /// A change with the number 1 of a session.
    pub(super) fn numbered(self, from: u64, operation: Operation<'_>) -> Story {
        let session = SessionId { name: b"s", opened_at: LogTime(1) };
        self.call(from, Request::Change { operation, number: Some(Number { session, number: 1 }) })
    }

    fn last(&self) -> Call {
        Call(self.0.len() as u32 - 1)
    }

    /// The last call is done, by an entry of term 1.
    pub(super) fn done(self, to: u64, index: u64, answer: Answer<'_>) -> Story {
        self.done_in(1, to, index, answer)
    }

    pub(super) fn done_in(mut self, term: u64, to: u64, index: u64, answer: Answer<'_>) -> Story {
        self.0.done(self.last(), to, LogId::new(Term(term), Index(index)), &answer);
        self
    }

    pub(super) fn seen(mut self, to: u64, index: u64, answer: Answer<'_>) -> Story {
        self.0.seen(self.last(), to, Index(index), &answer);
        self
    }

    pub(super) fn refused(mut self, to: u64, why: Option<Refusal>) -> Story {
        self.0.refused(self.last(), to, why);
        self
    }

    pub(super) fn put(self, from: u64, to: u64, value: &str, version: u64, index: u64) -> Story {
        self.perhaps(from, value).done(to, index, Answer::Put { version })
    }

    /// A put without an answer.
    pub(super) fn perhaps(self, from: u64, value: &str) -> Story {
        self.change(from, Operation::Put { key: b"k", value: value.as_bytes() })
    }

    pub(super) fn delete(self, from: u64, to: u64, existed: bool, index: u64) -> Story {
        let story = self.change(from, Operation::Delete { key: b"k" });
        story.done(to, index, Answer::Deleted { existed })
    }

    pub(super) fn increment(
        self,
        from: u64,
        to: u64,
        value: i64,
        version: u64,
        index: u64,
    ) -> Story {
        let story = self.change(from, Operation::Increment { key: b"k", by: 1 });
        story.done(to, index, Answer::Incremented { value, version })
    }

    pub(super) fn get(self, from: u64, to: u64, item: Option<Item<'_>>, index: u64) -> Story {
        self.asks(from, Freshness::Fresh).seen(to, index, Answer::Values(vec![item]))
    }

    /// A read without an answer.
    pub(super) fn asks(self, from: u64, freshness: Freshness) -> Story {
        self.call(from, Request::Get { keys: &[b"k"], freshness })
    }

    pub(super) fn contents(mut self, time_us: u64, index: u64, item: Option<Item<'_>>) -> Story {
        self.0.contents(time_us, Index(index), item.map(|item| (&b"k"[..], item)));
        self
    }

    #[track_caller]
    pub(super) fn is_legal(&self) {
        let report = self.0.check();
        assert!(report.is_legal(), "{report}");
    }

    /// Both the order of the indexes and real time alone show that the history is wrong.
    #[track_caller]
    pub(super) fn is_found_twice(&self) {
        self.is_found_by(Check::Indexes);
        self.is_found_by(Check::RealTime);
    }

    #[track_caller]
    pub(super) fn is_found_by(&self, check: Check) {
        let report = self.0.check();
        assert!(report.findings.iter().any(|found| found.check == check), "{report}");
    }
}
