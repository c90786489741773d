//! Finds out whether a waiter is the first in its lock's queue.
//!
//! A waiter joins behind all existing ones. So one scan finds every waiter that can ever be ahead of
//! those it has seen, and later *checks* only need to read a few keys.

use std::collections::BTreeMap;

use raft_model::Index;
use raft_state::kv::{Query, Scan};
use raft_wire::{Consistency, ReplyBody};

use crate::blocking::keys::extract_values;
use crate::blocking::sessions::extract_session_state;
use crate::lock_queue::LockQueue;
use crate::request::outcome::response_decoder;
use crate::{ClientError, ClientRequest, Page, ReadResponse};

/// The maximum number of keys that are remembered from a scan.
const MAX_KNOWN_KEYS: usize = 1024;

/// The maximum number of predecessors that one request reads.
const MAX_CHECKED_KEYS: usize = 32;

/// A waiter's place in a queue.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The entry that wrote the waiter's key.
    pub(super) token: Index,
    /// `None` for an observer, which has no key.
    pub(super) key: Option<Vec<u8>>,
}

pub(super) enum Finding {
    First,
    /// The waiter's own key was deleted or overwritten.
    Gone,
    /// A waiter that is ahead had this key at `read_index`.
    Behind {
        key: Vec<u8>,
        read_index: Index,
    },
}

/// A check in progress.
#[derive(Debug)]
pub(super) struct Check {
    place: Place,
    step: Step,
}

impl Check {
    pub(super) const fn is_for_observer(&self) -> bool {
        self.place.key.is_none()
    }
}

#[derive(Debug)]
enum Step {
    Scan(ScanProgress),
    /// Reads the waiter's own key, and then those that these entries wrote, nearest first.
    Get(Vec<Index>),
    /// A key only looks like a waiter if its session isn't open, for example if it was imported.
    Session {
        predecessor: Index,
        read_index: Index,
    },
}

#[derive(Debug, Default)]
struct ScanProgress {
    cursor: Vec<u8>,
    /// That of the first page.
    read_index: Option<Index>,
    keys: BTreeMap<Index, Vec<u8>>,
    has_own_key: bool,
}

#[derive(Debug)]
pub(super) struct QueueReader {
    queue: LockQueue,
    /// The keys of all waiters up to the entry `complete_through`, and of some that have left.
    keys: BTreeMap<Index, Vec<u8>>,
    complete_through: Index,
}

impl QueueReader {
    pub(super) const fn new(queue: LockQueue) -> QueueReader {
        QueueReader { queue, keys: BTreeMap::new(), complete_through: Index::ZERO }
    }

    /// Creates a reader that sees only one waiter of the queue.
    pub(super) fn for_one_key(queue: LockQueue, token: Index, key: Vec<u8>) -> QueueReader {
        QueueReader { queue, keys: BTreeMap::from([(token, key)]), complete_through: token }
    }

    pub(super) fn start_check(&self, place: Place) -> Check {
        let step = self.get_step(&place);
        let needs_scan = self.nearest(&place).is_none() && !self.covers(&place);
        Check { step: if needs_scan { Step::Scan(ScanProgress::default()) } else { step }, place }
    }

    fn get_step(&self, place: &Place) -> Step {
        let predecessors = self.keys.range(..place.token).rev().take(MAX_CHECKED_KEYS);
        Step::Get(predecessors.map(|(index, _)| *index).collect())
    }

    fn nearest(&self, place: &Place) -> Option<Index> {
        self.keys.range(..place.token).next_back().map(|(index, _)| *index)
    }

    fn covers(&self, place: &Place) -> bool {
        place.token <= self.complete_through.next()
    }

    /// The key of the predecessor that the next request may confirm.
    pub(super) fn predecessor(&self, check: &Check) -> Option<&[u8]> {
        let Step::Session { predecessor, .. } = &check.step else { return None };
        Some(&self.keys[predecessor])
    }

    pub(super) fn next_request(&self, check: &Check) -> ClientRequest {
        let query = match &check.step {
            Step::Scan(scan) => {
                Query::Scan(Scan { keys_only: true, ..self.queue.scan(&scan.cursor) })
            }
            Step::Get(predecessors) => {
                let keys = predecessors.iter().map(|index| &self.keys[index]);
                Query::Get { keys: check.place.key.iter().chain(keys).map(Vec::as_slice).collect() }
            }
            Step::Session { predecessor, .. } => {
                let name = self.queue.session_name(&self.keys[predecessor]);
                Query::Session { name: name.expect("only well-formed keys are kept") }
            }
        };
        ClientRequest::query(&query, Consistency::Linearizable)
            .expect("a few keys fit in a request")
    }

    /// Returns `None` if the check needs another request.
    pub(super) fn handle_reply(
        &mut self,
        Check { place, step }: &mut Check,
        reply: ReplyBody,
    ) -> Result<Option<Finding>, ClientError> {
        let (read_index, has_own_key, is_nearest_read) = match step {
            Step::Scan(scan) => {
                let page = ReadResponse::decode(reply, response_decoder(Page::from_response))?;
                let Some(read_index) = self.add_page(scan, place, page) else { return Ok(None) };
                (read_index, scan.has_own_key, true)
            }
            Step::Get(predecessors) => self.forget_departed(place, predecessors, reply)?,
            Step::Session { predecessor, read_index } => {
                let session = ReadResponse::decode(reply, response_decoder(extract_session_state))?;
                if session.answer.is_some_and(|state| !state.is_closed()) {
                    let key = self.keys[predecessor].clone();
                    return Ok(Some(Finding::Behind { key, read_index: *read_index }));
                }
                self.keys.remove(predecessor);
                *step = self.get_step(place);
                // An observer has no key of its own to read.
                return Ok(place.key.is_none().then_some(Finding::First));
            }
        };
        *step = match self.nearest(place) {
            _ if !has_own_key => return Ok(Some(Finding::Gone)),
            None if self.covers(place) => return Ok(Some(Finding::First)),
            Some(predecessor) if is_nearest_read => Step::Session { predecessor, read_index },
            _ => Step::Scan(ScanProgress::default()),
        };
        Ok(None)
    }

    /// Returns the scan's read index once it is complete.
    fn add_page(
        &mut self,
        scan: &mut ScanProgress,
        place: &Place,
        page: ReadResponse<Page>,
    ) -> Option<Index> {
        let read_index = *scan.read_index.get_or_insert(page.read_index);
        // Earlier keys have turned out not to be waiters, and might fill the map again.
        let first_index = self.keys.keys().next().copied().unwrap_or(self.complete_through.next());
        for record in page.answer.records {
            scan.has_own_key |= record.mod_index == place.token;
            if (first_index..=read_index).contains(&record.mod_index)
                && self.queue.session_name(&record.key).is_some()
            {
                scan.keys.insert(record.mod_index, record.key);
            }
            if scan.keys.len() > MAX_KNOWN_KEYS {
                scan.keys.pop_last();
            }
        }
        if let Some(cursor) = page.answer.cursor {
            scan.cursor = cursor;
            return None;
        }
        self.keys = std::mem::take(&mut scan.keys);
        let last_if_full = self.keys.keys().nth(MAX_KNOWN_KEYS - 1).copied();
        self.complete_through = last_if_full.unwrap_or(read_index);
        Some(read_index)
    }

    /// Handles the reply to a `Get` step. Returns its read index, whether the waiter's key is
    /// intact, and whether that of a predecessor is.
    fn forget_departed(
        &mut self,
        place: &Place,
        predecessors: &[Index],
        reply: ReplyBody,
    ) -> Result<(Index, bool, bool), ClientError> {
        let key_count = place.key.iter().len() + predecessors.len();
        let read =
            ReadResponse::decode(reply, response_decoder(|got| extract_values(got, key_count)))?;
        // With large values, the reply may end early.
        let mut mod_indexes = read.answer.into_iter().map(|value| Some(value?.mod_index));
        let has_own_key = place.key.is_none() || mod_indexes.next() == Some(Some(place.token));
        let mut has_predecessor = false;
        for (predecessor, mod_index) in predecessors.iter().zip(mod_indexes) {
            if mod_index == Some(*predecessor) {
                has_predecessor = true;
            } else {
                self.keys.remove(predecessor);
            }
        }
        Ok((read.read_index, has_own_key, has_predecessor))
    }
}
