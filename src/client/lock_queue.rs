//! The rules of distributed locks, for the blocking and the async client. Each client that wants a
//! lock joins a queue as a *waiter*: it writes one key, which is attached to its session. The first
//! waiter holds the lock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_model::Index;
use raft_state::kv::{
    CommandRejection, Comparand, CompareOp, Condition, Query, Scan, Settings, TransactionBuilder,
};
use raft_wire::{Consistency, ReplyBody};

use crate::blocking::sessions::extract_session_state;
use crate::request::outcome::response_decoder;
use crate::session::session_state_request;
use crate::{ClientError, ClientRequest, Page, ReadResponse, Record, RejectionReason};

/// Separates the lock name from the waiter id in a waiter's key.
const WAITER_INFIX: &[u8] = b"/lock-";

/// The number of hexadecimal digits in a waiter id.
const WAITER_ID_DIGITS: usize = 16;

/// The maximum number of candidate waiter keys kept per scan. Usually the first candidate is a real
/// waiter.
const MAX_CANDIDATES: usize = 32;

/// The keys of one lock.
#[derive(Debug)]
pub(crate) struct LockQueue {
    prefix: Vec<u8>,
}

impl LockQueue {
    pub(crate) fn new(name: &[u8]) -> LockQueue {
        LockQueue { prefix: [name, WAITER_INFIX].concat() }
    }

    /// Returns the key and the session name for a new waiter.
    pub(crate) fn new_waiter(&self) -> (Vec<u8>, Vec<u8>) {
        let id = format!("{:0WAITER_ID_DIGITS$x}", rand::random::<u64>());
        let key = [&self.prefix[..], id.as_bytes()].concat();
        let session = self.session_name(&key).expect("the key is well-formed").to_vec();
        (key, session)
    }

    /// Starts a search for the waiter just ahead of the one with the token `before`, or else for the
    /// holder.
    pub(crate) fn search(
        &self,
        before: Option<Index>,
        consistency: Consistency,
    ) -> WaiterSearch<'_> {
        WaiterSearch {
            queue: self,
            before,
            consistency,
            is_queued: false,
            cursor: Some(Vec::new()),
            read_index: None,
            candidates: BTreeMap::new(),
            skipped_distance: 0,
        }
    }

    /// Returns the name of the waiter's session, which has the same id as its key. Returns `None` if
    /// `key` isn't a well-formed waiter key.
    fn session_name<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let id = key.strip_prefix(&self.prefix[..])?;
        let is_hex_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_well_formed = id.len() == WAITER_ID_DIGITS && id.iter().all(is_hex_digit);
        let slash_index = self.prefix.len() - WAITER_INFIX.len();
        is_well_formed.then(|| &key[slash_index + 1..])
    }
}

/// The result of a [`WaiterSearch`].
pub(crate) struct NearestWaiter {
    pub(crate) record: Option<Record>,
    /// The index at which the queue was read.
    pub(crate) read_index: Index,
}

/// Scans the queue, and then checks the sessions of the nearest keys until one is open. Waiters may
/// come and go between pages, but a new one is always ordered after all existing ones.
pub(crate) struct WaiterSearch<'a> {
    queue: &'a LockQueue,
    before: Option<Index>,
    consistency: Consistency,
    /// Whether the waiter `before` was found.
    is_queued: bool,
    /// The start of the next page. `None` while the candidates are checked.
    cursor: Option<Vec<u8>>,
    /// The read index of the scan's first page.
    read_index: Option<Index>,
    /// Keyed by distance, which is unique because each waiter was written by a different entry.
    candidates: BTreeMap<u64, Record>,
    /// The candidates up to this distance have turned out not to be waiters.
    skipped_distance: u64,
}

impl WaiterSearch<'_> {
    pub(crate) fn next_request(&self) -> Result<ClientRequest, ClientError> {
        if let Some(from) = &self.cursor {
            let scan = Scan { prefix: &self.queue.prefix, from, ..Scan::ALL };
            return ClientRequest::query(&Query::Scan(scan), self.consistency);
        }
        let nearest = self.candidates.values().next();
        let session = nearest.and_then(|record| self.queue.session_name(&record.key));
        session_state_request(session.expect("a candidate remains"), self.consistency)
    }

    /// Returns `None` if another request is needed. Fails if the waiter `before` is gone.
    pub(crate) fn handle_reply(
        &mut self,
        reply: ReplyBody,
    ) -> Result<Option<NearestWaiter>, ClientError> {
        if self.cursor.is_some() {
            self.add_page(ReadResponse::decode(reply, response_decoder(Page::from_response))?);
            let is_empty = self.cursor.is_none() && self.candidates.is_empty();
            return is_empty.then(|| self.finish(None)).transpose();
        }
        let session = ReadResponse::decode(reply, response_decoder(extract_session_state))?.answer;
        let (distance, record) = self.candidates.pop_first().expect("a candidate was checked");
        if session.is_some_and(|state| !state.is_closed()) {
            return self.finish(Some(record)).map(Some);
        }
        // The key only looks like a waiter, for example because it was imported, or the waiter has
        // left in the meantime.
        self.skipped_distance = distance;
        if self.candidates.is_empty() {
            (self.cursor, self.read_index) = (Some(Vec::new()), None);
        }
        Ok(None)
    }

    fn add_page(&mut self, page: ReadResponse<Page>) {
        self.read_index.get_or_insert(page.read_index);
        self.cursor = page.answer.cursor;
        for record in page.answer.records {
            if self.queue.session_name(&record.key).is_none() {
                continue;
            }
            let index = record.mod_index;
            self.is_queued |= self.before == Some(index);
            let distance = self.before.map_or(index.0, |token| token.0.saturating_sub(index.0));
            if distance > self.skipped_distance {
                self.candidates.insert(distance, record);
            }
            if self.candidates.len() > MAX_CANDIDATES {
                self.candidates.pop_last();
            }
        }
    }

    fn finish(&self, record: Option<Record>) -> Result<NearestWaiter, ClientError> {
        if self.before.is_some() && !self.is_queued {
            return Err(lock_lost_error());
        }
        Ok(NearestWaiter { record, read_index: self.read_index.expect("a page was read") })
    }
}

/// How long a key that is attached to its own session outlives the last renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyTtl(pub(crate) Duration);

impl KeyTtl {
    /// Caps `ttl` at the cluster's session timeout.
    pub(crate) fn new(ttl: Duration) -> KeyTtl {
        KeyTtl(ttl.min(Settings::default().session_timeout))
    }

    /// Until when the key certainly exists after a write that was sent at `sent_at`. A tenth of the
    /// TTL allows for clock drift.
    pub(crate) fn alive_until(self, sent_at: Instant) -> Instant {
        sent_at + self.0 * 9 / 10
    }

    /// The time until the renewal, which is due after a third of the guaranteed time.
    pub(crate) fn until_renewal(self, alive_until: Instant) -> Duration {
        alive_until.saturating_duration_since(Instant::now()).saturating_sub(self.0 * 6 / 10)
    }
}

/// Builds the transaction that renews a key. Any command in a session keeps it alive. This one also
/// checks that the key hasn't changed since the entry `written_at`.
pub(crate) fn renewal(key: &[u8], written_at: Index) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let operand = Comparand::ModIndex(written_at);
    builder.require(&Condition { key, sign: CompareOp::Equal, operand });
    builder
}

/// The error for a waiter that no longer exists.
pub(crate) fn lock_lost_error() -> ClientError {
    ClientError::rejected(RejectionReason::Store(CommandRejection::SessionForgotten), Vec::new())
}
