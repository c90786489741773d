//! The rules of distributed locks, for the blocking and the async client. Each client that wants a
//! lock joins a queue as a *waiter*: it writes one key, which is attached to its session. The first
//! waiter holds the lock.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{Index, Time};
use raft_state::kv::{CommandRejection, Query, Scan, Settings};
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

/// Why a call has returned without the lock.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AcquireError {
    /// Another client holds the lock, or is ahead in its queue.
    #[error("the lock wasn't acquired, because another client holds it")]
    Held,
    /// The cluster is unavailable, or the place in the queue was lost.
    #[error(transparent)]
    Failed(#[from] ClientError),
}

/// The keys of one lock.
#[derive(Clone, Debug)]
pub(crate) struct LockQueue {
    prefix: Vec<u8>,
}

impl LockQueue {
    pub(crate) fn new(name: &[u8]) -> LockQueue {
        LockQueue { prefix: [name, WAITER_INFIX].concat() }
    }

    /// Returns the key and the session name for a new waiter.
    pub(crate) fn new_waiter(&self, random: u64) -> (Vec<u8>, Vec<u8>) {
        let id = format!("{random:0WAITER_ID_DIGITS$x}");
        let key = [&self.prefix[..], id.as_bytes()].concat();
        let session = self.session_name(&key).expect("the key is well-formed").to_vec();
        (key, session)
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The scan of the queue's keys from `cursor` on.
    pub(crate) fn scan<'a>(&'a self, cursor: &'a [u8]) -> Scan<'a> {
        Scan { prefix: &self.prefix, from: cursor, ..Scan::ALL }
    }

    /// Returns the name of the waiter's session, which has the same id as its key. Returns `None` if
    /// `key` isn't a well-formed waiter key.
    pub(crate) fn session_name<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let id = key.strip_prefix(&self.prefix[..])?;
        let is_hex_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_well_formed = id.len() == WAITER_ID_DIGITS && id.iter().all(is_hex_digit);
        let slash_index = self.prefix.len() - WAITER_INFIX.len();
        is_well_formed.then(|| &key[slash_index + 1..])
    }
}

/// Scans a queue, and then checks the sessions of the oldest keys until one is open. Waiters may
/// come and go between pages, but a new one is always ordered after all existing ones.
pub(crate) struct HolderSearch {
    queue: LockQueue,
    consistency: Consistency,
    /// The start of the next page. `None` while the candidates are checked.
    cursor: Option<Vec<u8>>,
    candidates: BTreeMap<Index, Record>,
    /// The keys written up to this entry have turned out not to be waiters.
    skipped_through: Index,
}

impl HolderSearch {
    pub(crate) fn new(name: &[u8], consistency: Consistency) -> HolderSearch {
        HolderSearch {
            queue: LockQueue::new(name),
            consistency,
            cursor: Some(Vec::new()),
            candidates: BTreeMap::new(),
            skipped_through: Index::ZERO,
        }
    }

    pub(crate) fn next_request(&self) -> Result<ClientRequest, ClientError> {
        if let Some(cursor) = &self.cursor {
            return ClientRequest::query(&Query::Scan(self.queue.scan(cursor)), self.consistency);
        }
        let oldest = self.candidates.values().next();
        let session = oldest.and_then(|record| self.queue.session_name(&record.key));
        session_state_request(session.expect("a candidate remains"), self.consistency)
    }

    /// Returns `None` if another request is needed, and otherwise the holder, if there is one.
    pub(crate) fn handle_reply(
        &mut self,
        reply: ReplyBody,
    ) -> Result<Option<Option<Record>>, ClientError> {
        if self.cursor.is_some() {
            self.add_page(
                ReadResponse::decode(reply, response_decoder(Page::from_response))?.answer,
            );
            return Ok((self.cursor.is_none() && self.candidates.is_empty()).then_some(None));
        }
        let session = ReadResponse::decode(reply, response_decoder(extract_session_state))?.answer;
        let (index, record) = self.candidates.pop_first().expect("a candidate was checked");
        if session.is_some_and(|state| !state.is_closed()) {
            return Ok(Some(Some(record)));
        }
        // The key only looks like a waiter, for example because it was imported, or the waiter has
        // left in the meantime.
        self.skipped_through = index;
        if self.candidates.is_empty() {
            self.cursor = Some(Vec::new());
        }
        Ok(None)
    }

    fn add_page(&mut self, page: Page) {
        self.cursor = page.cursor;
        for record in page.records {
            if record.mod_index > self.skipped_through
                && self.queue.session_name(&record.key).is_some()
            {
                self.candidates.insert(record.mod_index, record);
            }
            if self.candidates.len() > MAX_CANDIDATES {
                self.candidates.pop_last();
            }
        }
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
    pub(crate) fn alive_until(self, sent_at: Time) -> Time {
        sent_at + self.0 * 9 / 10
    }

    /// A renewal is due after a third of the guaranteed time.
    pub(crate) fn renewal_due_at(self, alive_until: Time) -> Time {
        Time::ZERO + alive_until.since(Time::ZERO + self.0 * 6 / 10)
    }
}

/// The error for a waiter that no longer exists.
pub(crate) fn lock_lost_error() -> ClientError {
    ClientError::rejected(RejectionReason::Store(CommandRejection::SessionForgotten), Vec::new())
}
