//! The requests of clients, the answers, and their times.

use std::collections::BTreeMap;

use raft_model::{Index, LogId, LogTime};
use raft_state::kv::{self, Answer, Item, Refusal, Scan, SessionId};

#[cfg(feature = "store")]
use super::batches::Batches;
use super::changes::{changes, reads};
use super::lifetimes::Lifetimes;
use super::values::{Content, Key, Names, Sight};
use super::{Check, CheckReport, Leaders, Payments, indexes, real_time, sums};

/// The requests of a cluster's clients and the answers to them.
///
/// All times are in microseconds of simulated time. A call and a return at the same time overlap. A
/// call that hasn't returned when the history is checked has an unknown outcome.
///
/// ```
/// use raft_node::kv::{Answer, Operation};
/// use raft_node::model::{Index, LogId, Term};
/// use raft_sim::check::{Freshness, History, Request};
///
/// let mut history = History::new();
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// let put = history.call(10, 1, Request::Change { operation, number: None });
/// history.done(put, 20, LogId::new(Term(1), Index(2)), &Answer::Put { version: 1 });
///
/// let get = history.call(30, 2, Request::Get { keys: &[b"k"], freshness: Freshness::Fresh });
/// history.seen(get, 40, Index(2), &Answer::Values(vec![None]));
/// let report = history.check();
/// println!("{report}");
/// ```
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(super) operations: Vec<Operation>,
    pub(super) keys: Names,
    pub(super) texts: Names,
    numbers: BTreeMap<(Vec<u8>, LogTime, u64), u32>,
    /// Transactions are checked by their own rules.
    pub payments: Payments,
    /// So is the key that says which client leads.
    pub leaders: Leaders,
    /// And so are batches of Redis commands.
    #[cfg(feature = "store")]
    pub(crate) batches: Batches,
    /// And the times of entries.
    pub(crate) lifetimes: Lifetimes,
}

/// One call of a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Call(pub(super) u32);

/// A request.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A change of a key.
    Change {
        /// The change.
        operation: kv::Operation<'a>,
        /// The number that makes the change take effect once. Calls with the same number are the
        /// same change.
        number: Option<Number<'a>>,
    },
    /// A read of some keys.
    Get {
        /// The keys.
        keys: &'a [&'a [u8]],
        /// How fresh the values must be.
        freshness: Freshness,
    },
    /// A page of keys.
    Scan {
        /// The page.
        scan: Scan<'a>,
        /// How fresh the page must be.
        freshness: Freshness,
    },
}

/// The number of a change in a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Number<'a> {
    /// The session.
    pub session: SessionId<'a>,
    /// The number.
    pub number: u64,
}

/// How fresh the result of a read must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// It shows every change that was done before the read was called.
    Fresh,
    /// It shows the state at one index, which may be old.
    Stale,
}

/// A call and its outcome.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) client: u32,
    pub(super) called_us: u64,
    /// When the call returned, if it has.
    pub(super) ended_us: Option<u64>,
    pub(super) asked: Asked,
    pub(super) outcome: Completion,
}

#[derive(Clone, Debug)]
pub(super) enum Asked {
    Change { key: Key, change: Change, number: Option<u32> },
    Get { keys: Vec<Key>, freshness: Freshness },
    Scan { page: Page, freshness: Freshness },
    Contents,
}

#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) prefix: Vec<u8>,
    pub(super) from: Vec<u8>,
    pub(super) limit: u32,
}

/// A change of one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Change {
    Put(Content),
    Delete,
    Swap { expected: Expected, value: Content },
    Increment(i64),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Expected {
    Absent,
    Value(Content),
    Version(u64),
}

#[derive(Clone, Debug)]
pub(super) enum Completion {
    /// The call hasn't returned, or its outcome is unknown.
    Unknown,
    /// The call had no effect.
    Refused,
    /// The result of a change. `at` is absent if the state machine refused the change: then no
    /// answer names an entry.
    Done { at: Option<LogId>, result: WriteResult },
    /// A read showed the state at this index.
    Seen { index: Index, sights: Vec<(Key, Sight)>, end: End },
    /// The answer doesn't belong to the request.
    Absurd(String),
}

/// The answer to a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteResult {
    Put { version: u64 },
    Deleted { existed: bool },
    Swapped { version: u64 },
    NotSwapped(Sight),
    Incremented { value: i64, version: u64 },
    NotANumber,
    Overflow,
}

/// Which keys a read covers.
#[derive(Clone, Debug)]
pub(super) enum End {
    /// Only the keys that it names.
    Named,
    /// All keys of the page up to the page's end.
    Last,
    /// All keys of the page below this one.
    Below(Vec<u8>),
}

impl Call {
    /// The place of the call in its history, from 0.
    #[must_use]
    pub const fn place(self) -> usize {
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
        self.operations.len()
    }

    /// Whether there are no calls.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// A client calls.
    pub fn call(&mut self, time_us: u64, client: u32, request: Request<'_>) -> Call {
        let asked = match request {
            Request::Change { operation, number } => Asked::Change {
                key: self.key(operation.key()),
                change: self.change(&operation),
                number: number.map(|number| self.number(&number)),
            },
            Request::Get { keys, freshness } => {
                let keys = keys.iter().map(|key| self.key(key)).collect();
                Asked::Get { keys, freshness }
            }
            Request::Scan { scan, freshness } => {
                let (prefix, from) = (scan.prefix.to_vec(), scan.from.to_vec());
                Asked::Scan { page: Page { prefix, from, limit: scan.limit }, freshness }
            }
        };
        let outcome = Completion::Unknown;
        let operation = Operation { client, called_us: time_us, ended_us: None, asked, outcome };
        self.operations.push(operation);
        let number = self.operations.len() - 1;
        Call(u32::try_from(number).expect("a history has less than 2^32 calls"))
    }

    /// A change was applied by the entry `at`.
    pub fn done(&mut self, call: Call, time_us: u64, at: LogId, answer: &Answer<'_>) {
        let asked = &self.operations[call.place()].asked;
        let outcome = match self.result(asked.clone(), answer) {
            Some(result) => Completion::Done { at: Some(at), result },
            None => Completion::Absurd(format!("{answer:?}")),
        };
        self.end(call, time_us, outcome);
    }

    /// A read was answered from the state at `index`.
    pub fn seen(&mut self, call: Call, time_us: u64, index: Index, answer: &Answer<'_>) {
        let asked = self.operations[call.place()].asked.clone();
        let outcome = match (&asked, answer) {
            (Asked::Get { keys, .. }, Answer::Values(items))
                if (1..=keys.len()).contains(&items.len()) =>
            {
                let sight = |(key, item): (&Key, &Option<Item<'_>>)| {
                    (*key, Sight::of_item(*item, &mut self.texts))
                };
                let sights = keys.iter().zip(items).map(sight).collect();
                Completion::Seen { index, sights, end: End::Named }
            }
            (Asked::Scan { page, .. }, Answer::Page { items, cursor })
                if page.allows(items, *cursor) =>
            {
                let mut sights = Vec::with_capacity(items.len());
                for item in items {
                    let sight = Sight::of_page_item(item, &mut self.texts);
                    sights.push((self.key(item.key), sight));
                }
                let end = cursor.map_or(End::Last, |cursor| End::Below(cursor.to_vec()));
                Completion::Seen { index, sights, end }
            }
            _ => Completion::Absurd(format!("{answer:?}")),
        };
        self.end(call, time_us, outcome);
    }

    /// A call had no effect and never will. `why` is the reason of the state machine, if it refused
    /// the change when it was applied.
    pub fn refused(&mut self, call: Call, time_us: u64, why: Option<Refusal>) {
        let outcome = match why {
            Some(Refusal::NotANumber) => {
                Completion::Done { at: None, result: WriteResult::NotANumber }
            }
            Some(Refusal::Overflow) => Completion::Done { at: None, result: WriteResult::Overflow },
            _ => Completion::Refused,
        };
        self.end(call, time_us, outcome);
    }

    /// The outcome of a call is unknown: it may take effect at any time from the call on, or never.
    pub fn unknown(&mut self, call: Call, time_us: u64) {
        self.end(call, time_us, Completion::Unknown);
    }

    /// The complete state of a node at `index`, read when all clients were done. It must show every
    /// acknowledged change.
    pub fn contents<'a>(
        &mut self,
        time_us: u64,
        index: Index,
        items: impl IntoIterator<Item = (&'a [u8], Item<'a>)>,
    ) {
        let mut sights = Vec::new();
        for (key, item) in items {
            sights.push((self.key(key), Sight::of_item(Some(item), &mut self.texts)));
        }
        self.operations.push(Operation {
            client: 0,
            called_us: time_us,
            ended_us: Some(time_us),
            asked: Asked::Contents,
            outcome: Completion::Seen { index, sights, end: End::Last },
        });
    }

    /// Checks whether a correct store could have given these answers.
    pub fn check(&self) -> CheckReport {
        let mut report = CheckReport::default();
        self.check_form(&mut report);
        let changes = changes(self, &mut report);
        let reads = reads(self);
        let order = indexes::check(self, &changes, &reads, &mut report);
        sums::check(self, &changes, &reads, &mut report);
        real_time::check(self, &changes, &reads, &order, &mut report);
        report
    }

    fn check_form(&self, report: &mut CheckReport) {
        for (place, operation) in self.operations.iter().enumerate() {
            if let Completion::Absurd(_) = operation.outcome {
                let text = "the answer isn't one to what was asked";
                report.found(self, Check::Form, None, text, &[place]);
            }
        }
    }

    fn end(&mut self, call: Call, time_us: u64, outcome: Completion) {
        let operation = &mut self.operations[call.place()];
        assert!(operation.ended_us.is_none(), "a call returns once");
        assert!(operation.called_us <= time_us, "a call returns after it was called");
        operation.ended_us = Some(time_us);
        operation.outcome = outcome;
    }

    fn key(&mut self, key: &[u8]) -> Key {
        Key(self.keys.number(key))
    }

    fn number(&mut self, number: &Number<'_>) -> u32 {
        let SessionId { name, opened_at } = number.session;
        let next = u32::try_from(self.numbers.len()).expect("a history has less than 2^32 calls");
        *self.numbers.entry((name.to_vec(), opened_at, number.number)).or_insert(next)
    }

    fn change(&mut self, operation: &kv::Operation<'_>) -> Change {
        match operation {
            kv::Operation::Put { value, .. } => Change::Put(Content::of(value, &mut self.texts)),
            kv::Operation::Delete { .. } => Change::Delete,
            kv::Operation::CompareAndSwap { expected, value, .. } => {
                let expected = match expected {
                    kv::Expected::Absent => Expected::Absent,
                    kv::Expected::Value(value) => {
                        Expected::Value(Content::of(value, &mut self.texts))
                    }
                    kv::Expected::Version(version) => Expected::Version(*version),
                };
                Change::Swap { expected, value: Content::of(value, &mut self.texts) }
            }
            kv::Operation::Increment { by, .. } => Change::Increment(*by),
            kv::Operation::PutFor { .. } | kv::Operation::SetLifetime { .. } => {
                unreachable!("no client whose calls are recorded has keys go by themselves")
            }
        }
    }

    fn result(&mut self, asked: Asked, answer: &Answer<'_>) -> Option<WriteResult> {
        let Asked::Change { change, .. } = asked else { return None };
        Some(match (change, answer) {
            (Change::Put(_), Answer::Put { version }) => WriteResult::Put { version: *version },
            (Change::Delete, Answer::Deleted { existed }) => {
                WriteResult::Deleted { existed: *existed }
            }
            (Change::Swap { .. }, Answer::Swapped { version }) => {
                WriteResult::Swapped { version: *version }
            }
            (Change::Swap { .. }, Answer::NotSwapped(found)) => {
                WriteResult::NotSwapped(Sight::of_found(found, &mut self.texts))
            }
            (Change::Increment(_), Answer::Incremented { value, version }) => {
                WriteResult::Incremented { value: *value, version: *version }
            }
            (Change::Increment(_), Answer::Refused(Refusal::NotANumber)) => WriteResult::NotANumber,
            (Change::Increment(_), Answer::Refused(Refusal::Overflow)) => WriteResult::Overflow,
            _ => return None,
        })
    }
}

impl Page {
    /// Whether keys and cursor are in order, within the page and not more than requested.
    fn allows(&self, items: &[kv::PageItem<'_>], cursor: Option<&[u8]>) -> bool {
        let keys: Vec<&[u8]> = items.iter().map(|item| item.key).chain(cursor).collect();
        let is_within = |key: &&[u8]| key.starts_with(&self.prefix) && **key >= *self.from;
        items.len() <= self.limit as usize
            && keys.iter().all(is_within)
            && keys.windows(2).all(|pair| pair[0] < pair[1])
    }
}
