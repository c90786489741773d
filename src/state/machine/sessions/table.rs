//! The session table and its response cache.
//!
//! A session is identified by a name and an open time. Each of its commands carries a sequence
//! number. The response is cached, so a retry with the same sequence number gets that response and
//! isn't executed again. Nothing here reads a clock: the log determines which sessions expire, and
//! when.

mod admission;
mod diff;
mod map;
mod relocation;
mod responses;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{Index, LogId, LogTime};

pub(crate) use self::diff::SessionChange;
use self::map::SessionMap;
pub(crate) use self::relocation::SessionCursor;
use self::responses::{ResponseRing, ResponseTotals};
use super::activity::ActivityIndex;
use super::rejection::CommandRejection;
use super::state::{SequenceOutcome, SessionState};
use super::{CACHED_RESPONSE_OVERHEAD, SESSION_WINDOW};
use crate::machine::command::SessionId;
use crate::machine::fields::MAX_CACHED_RESPONSE_BYTES;
use crate::machine::key::Key;
use crate::machine::settings::{MIN_RESPONSE_CACHE_BYTES, Settings};
use crate::machine::snapshot::{ResponseRecord, SessionRecord};
use crate::machine::tree::{Tree, TreeValue};

/// The `lowest_seq` of a closed session, which is above every valid sequence number.
pub(crate) const CLOSED_SEQ: u64 = u64::MAX;

// If no other session has cached responses, a session never evicts a response that its client still
// awaits.
const _: () = assert!(
    SESSION_WINDOW * (MAX_CACHED_RESPONSE_BYTES + CACHED_RESPONSE_OVERHEAD)
        <= MIN_RESPONSE_CACHE_BYTES
);

/// Dropping this many responses that a client has received is about as much work as a put.
const ACKNOWLEDGED_PER_STEP: usize = 32;

/// The `expect` message for the invariant that all indexes contain the same sessions.
const INDEXES_IN_SYNC: &str = "all maps hold the same sessions";

/// A session's expiry time, and a log index that orders it by its last activity.
pub type SessionDeadline = (LogTime, Index);

/// All known sessions. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct SessionTable {
    by_name: SessionMap,
    /// The sessions ordered by their last activity.
    pub(crate) activity: ActivityIndex,
    /// The sessions that have a per-session timeout, ordered by deadline.
    by_deadline: Tree<SessionDeadline, Key>,
    /// The latest open time of an evicted session. No session can be opened with this time or an
    /// earlier one.
    eviction_watermark: LogTime,
    response_totals: ResponseTotals,
    /// A log time and a cluster-wide timeout with which no session in the indexes has expired.
    expiry_checked_for: Option<(LogTime, Duration)>,
    /// The sessions that have ended and whose keys are still to be deleted.
    ended_sessions: Vec<Key>,
    removal_steps: usize,
}

#[derive(Clone, Debug, Default)]
struct Session {
    opened_at: LogTime,
    /// The lowest sequence number whose response the client still awaits, or `CLOSED_SEQ`.
    lowest_seq: u64,
    /// The index of the last entry that belonged to the session.
    active_index: Index,
    active_at: LogTime,
    /// Stands for `active_index` in the indexes. It isn't updated during a run of the session's
    /// entries with one log time, which changes neither the order of the sessions nor a deadline.
    indexed_at: Index,
    /// The per-session timeout, if any.
    timeout: Option<Duration>,
    /// The user who opened the session. Cleared when it is closed.
    owner: Option<Arc<str>>,
    /// The nonce of the command that created the session, if it had one.
    nonce: Option<u64>,
    /// Whether any keys are attached to the session.
    has_keys: bool,
    responses: ResponseRing,
}

impl TreeValue for Session {}

impl TreeValue for Key {}

/// The id and log time of the entry being applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntryStamp {
    pub(crate) id: LogId,
    pub(crate) time: LogTime,
}

/// How to handle a command that its session has admitted.
#[derive(Debug)]
pub(crate) enum Admission<'a> {
    /// The sequence number is new: execute the command and cache the response.
    FirstAttempt,
    /// An earlier entry has already executed the command.
    Retry(ResponseRecord<'a>),
}

/// Whether a command may open a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// The session must already exist.
    Never,
    /// Open the session, unless another session with the same name is open.
    IfFree,
    /// Open the session, replacing an earlier session with the same name.
    Replace,
}

/// Whether the session of a command exists already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionLookup {
    Existing,
    New,
}

impl SessionTable {
    /// Opens a session explicitly, or keeps it alive if it is open already. A command with a
    /// `nonce` never joins a session that another command created, since both clients would then
    /// use the same sequence numbers.
    pub(crate) fn open(
        &mut self,
        id: SessionId<'_>,
        timeout: Option<Duration>,
        nonce: Option<u64>,
        owner: Option<&str>,
        now: EntryStamp,
    ) -> Result<(), CommandRejection> {
        match self.look_up(id, OpenMode::Replace, now)? {
            // Sequence numbers start at 1.
            SessionLookup::New => self.create(id, 1, timeout, nonce, owner, now),
            SessionLookup::Existing => {
                let session = self.by_name.get(id.name).expect("the session was just looked up");
                if session.lowest_seq == CLOSED_SEQ {
                    return Err(CommandRejection::SessionForgotten);
                }
                if nonce.is_some() && nonce != session.nonce {
                    return Err(CommandRejection::SessionInUse { opened_at: id.opened_at });
                }
                self.reindex(id.name, |session| {
                    session.timeout = timeout;
                    session.mark_active(now);
                });
            }
        }
        Ok(())
    }

    /// Closes a session, so that none of its commands takes effect and it can't be reopened. It
    /// stays in the table as a tombstone until it expires or is evicted.
    /// Removing it and raising `eviction_watermark` immediately would reject clients that are about
    /// to open a session with a slightly earlier time.
    pub(crate) fn close(
        &mut self,
        id: SessionId<'_>,
        now: EntryStamp,
    ) -> Result<(), CommandRejection> {
        match self.look_up(id, OpenMode::IfFree, now) {
            Ok(SessionLookup::New) => self.create(id, CLOSED_SEQ, None, None, None, now),
            Ok(SessionLookup::Existing) => {
                // A client retries the close after a lost response, but the session must end only
                // once.
                self.ended_sessions.extend(self.opened_at(id.name).map(|_| Key::new(id.name)));
                self.advance_window(id.name, CLOSED_SEQ);
                self.reindex(id.name, |session| {
                    // A closed session has nothing to protect, and any user may take its name.
                    session.owner = None;
                    session.mark_active(now);
                });
            }
            Err(CommandRejection::SessionForgotten) => {}
            Err(other) => return Err(other),
        }
        Ok(())
    }

    /// Whether [`SessionTable::expire_next`] is worth calling. Most entries have the same log time
    /// as their predecessor.
    #[inline]
    pub(crate) fn may_have_expired(&self, settings: &Settings, now: LogTime) -> bool {
        self.by_name.len() > 0 && self.expiry_checked_for != Some((now, settings.session_timeout))
    }

    /// Evicts the next session that has expired, and returns whether there was one. An etcd lease
    /// is stored as a session. With `has_lease_limits`, the cluster-wide timeout doesn't apply to a
    /// lease that has its own timeout.
    pub(crate) fn expire_next(
        &mut self,
        settings: &Settings,
        has_lease_limits: bool,
        now: LogTime,
    ) -> bool {
        if self.next_deadline(settings, has_lease_limits).is_none_or(|deadline| deadline > now) {
            self.expiry_checked_for = Some((now, settings.session_timeout));
            return false;
        }
        let name = match self.by_deadline.first() {
            Some(((deadline, _), name)) if *deadline <= now => name,
            _ => {
                self.activity
                    .least_recently_active(has_lease_limits)
                    .expect("a session has expired")
                    .1
            }
        };
        self.evict(&name.clone());
        true
    }

    /// Pops the name of a session that has ended or was replaced.
    pub(crate) fn pop_ended(&mut self) -> Option<Key> {
        self.ended_sessions.pop()
    }

    /// Returns the work of removing sessions and responses since the last call, in steps.
    pub(crate) const fn take_removal_steps(&mut self) -> usize {
        std::mem::replace(&mut self.removal_steps, 0)
    }

    /// Whether the entry at `index` was the last one of a session, which must exist.
    pub(super) fn is_active_at(&self, name: &Key, index: Index) -> bool {
        self.by_name.get(name.as_bytes()).expect(INDEXES_IN_SYNC).active_index == index
    }

    /// Whether the named session had attached keys after the previous command.
    pub(super) fn has_keys(&self, name: &[u8]) -> bool {
        self.by_name.get(name).is_some_and(|session| session.has_keys)
    }

    /// Records whether the named session has attached keys. Does nothing if it doesn't exist.
    pub(crate) fn set_has_keys(&mut self, name: &[u8], has_keys: bool) {
        if self.by_name.get(name).is_some_and(|session| session.has_keys != has_keys) {
            self.reindex(name, |session| session.has_keys = has_keys);
        }
    }

    /// When the next session expires.
    pub(crate) fn next_deadline(
        &self,
        settings: &Settings,
        has_lease_limits: bool,
    ) -> Option<LogTime> {
        // This runs in every iteration, and many clusters have no sessions.
        if self.by_name.len() == 0 {
            return None;
        }
        let default_deadline = self
            .activity
            .least_recently_active(has_lease_limits)
            .map(|(active_at, _)| active_at + settings.session_timeout);
        default_deadline
            .into_iter()
            .chain(self.by_deadline.first().map(|((deadline, _), _)| *deadline))
            .min()
    }

    /// Whether any session has attached keys or its own timeout.
    pub(crate) fn has_ttls(&self) -> bool {
        self.by_deadline.len() > 0 || self.activity.has_keys()
    }

    /// Returns the state of the named session.
    pub(crate) fn state(&self, name: &[u8]) -> Option<SessionState> {
        self.by_name.get(name).map(Session::state)
    }

    /// Iterates over the states of the sessions after `name`, in name order.
    pub fn states_after(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], SessionState)> {
        self.by_name.iter_after(name).map(|(name, session)| (name, session.state()))
    }

    /// Iterates over the sessions with a per-session timeout that expire after `deadline`, earliest
    /// first.
    pub fn expiring_after(
        &self,
        deadline: SessionDeadline,
    ) -> impl Iterator<Item = (SessionDeadline, &[u8])> {
        self.by_deadline
            .iter_from(Bound::Excluded(&deadline))
            .map(|(deadline, name)| (*deadline, name.as_bytes()))
    }

    /// Returns the outcome of the command with sequence number `seq`.
    pub(crate) fn outcome(&self, name: &[u8], seq: u64) -> SequenceOutcome<'_> {
        let Some(session) = self.by_name.get(name) else { return SequenceOutcome::Forgotten };
        match session.responses.get(seq) {
            Some(ResponseRecord { id, response, .. }) => {
                SequenceOutcome::Done { id, answer: response }
            }
            None if seq < session.lowest_seq => SequenceOutcome::Forgotten,
            None => SequenceOutcome::NotDone,
        }
    }

    /// Returns the open time of the named session, if it is open.
    pub fn opened_at(&self, name: &[u8]) -> Option<LogTime> {
        let open_session =
            self.by_name.get(name).filter(|session| session.lowest_seq != CLOSED_SEQ);
        open_session.map(|session| session.opened_at)
    }

    /// Returns the owner of the named session, if it has one.
    #[inline(always)]
    pub(crate) fn owner(&self, name: &[u8]) -> Option<&str> {
        self.by_name.get(name)?.owner.as_deref()
    }

    /// The number of sessions, including closed ones.
    pub(crate) fn len(&self) -> u64 {
        self.by_name.len() as u64
    }

    /// The bytes that cached responses count toward [`Settings::max_answer_bytes`].
    pub(crate) const fn cached_response_bytes(&self) -> u64 {
        self.response_totals.charged_bytes
    }

    /// The sum of the hashes of all sessions and their cached responses.
    pub(crate) fn hash_sum(&self) -> u128 {
        self.by_name.hash_sum().wrapping_add(self.response_totals.hash_sum)
    }

    /// The latest open time of an evicted session.
    pub(crate) const fn eviction_watermark(&self) -> LogTime {
        self.eviction_watermark
    }

    /// Iterates over the sessions after `name` in name order, each with its cached responses in
    /// sequence order.
    pub(crate) fn records_after(
        &self,
        name: &[u8],
    ) -> impl Iterator<Item = (SessionRecord<'_>, impl Iterator<Item = ResponseRecord<'_>>)> {
        self.by_name.iter_after(name).map(|(name, session)| {
            (session.to_record(name), session.responses.iter().map(|cached| cached.to_record()))
        })
    }

    /// Creates an empty table with the given eviction watermark.
    pub(crate) fn with_eviction_watermark(eviction_watermark: LogTime) -> SessionTable {
        SessionTable { eviction_watermark, ..SessionTable::default() }
    }

    /// Adds a session from a snapshot, without its cached responses. Returns false if another
    /// session has the same name or was last active at the same entry.
    pub(crate) fn restore(&mut self, record: &SessionRecord<'_>) -> bool {
        let is_new =
            self.by_name.get(record.name).is_none() && !self.activity.contains(record.active_index);
        if is_new {
            self.insert_record(record);
        }
        is_new
    }

    /// Inserts a session with no keys and no cached responses.
    fn insert_record(&mut self, record: &SessionRecord<'_>) {
        let name = Key::new(record.name);
        let session = Session {
            opened_at: record.opened_at,
            lowest_seq: record.lowest_seq,
            active_index: record.active_index,
            active_at: record.active_at,
            timeout: record.timeout,
            owner: record.owner.map(Arc::from),
            nonce: record.nonce,
            has_keys: false,
            indexed_at: record.active_index,
            responses: ResponseRing::default(),
        };
        self.expiry_checked_for = None;
        if let Some(deadline) = session.deadline() {
            self.by_deadline.insert(deadline, name.clone());
        }
        self.activity.insert(session.has_keys, record, name.clone());
        self.by_name.insert(name, session);
    }

    /// Adds a response to the named session, which must exist and have none for that number yet.
    #[inline(always)]
    pub(crate) fn insert_response(&mut self, name: &[u8], record: &ResponseRecord<'_>) {
        let session = self.by_name.get_mut(name).expect("the caller found or created the session");
        session.responses.insert(name, record, &mut self.response_totals);
    }

    /// Whether the sessions' activity times never decrease with the log index.
    pub(crate) fn has_monotonic_times(&self) -> bool {
        self.activity.has_monotonic_times()
    }

    /// Looks up a command's session. Fails if it doesn't exist and the command may not open it.
    pub(crate) fn look_up(
        &self,
        id: SessionId<'_>,
        mode: OpenMode,
        now: EntryStamp,
    ) -> Result<SessionLookup, CommandRejection> {
        let existing = self.by_name.get(id.name);
        match existing {
            Some(session) if session.opened_at == id.opened_at => {
                return Ok(SessionLookup::Existing);
            }
            Some(session) if session.opened_at > id.opened_at => {
                return Err(CommandRejection::SessionForgotten);
            }
            _ => {}
        }
        if id.opened_at <= self.eviction_watermark || mode == OpenMode::Never {
            return Err(CommandRejection::SessionForgotten);
        }
        if id.opened_at > now.time {
            return Err(CommandRejection::OpeningAhead { now: now.time });
        }
        match existing {
            Some(session) if session.lowest_seq != CLOSED_SEQ && mode == OpenMode::IfFree => {
                Err(CommandRejection::SessionInUse { opened_at: session.opened_at })
            }
            _ => Ok(SessionLookup::New),
        }
    }

    /// Creates a session, replacing an earlier one with the same name. While the new session is in
    /// the table, its later open time causes the earlier session's commands to be rejected.
    fn create(
        &mut self,
        id: SessionId<'_>,
        lowest_seq: u64,
        timeout: Option<Duration>,
        nonce: Option<u64>,
        owner: Option<&str>,
        now: EntryStamp,
    ) {
        self.remove(id.name);
        let SessionId { name, opened_at } = id;
        self.insert_record(&SessionRecord {
            opened_at,
            lowest_seq,
            active_index: now.id.index,
            active_at: now.time,
            timeout,
            name,
            owner,
            nonce,
        });
    }

    /// Drops the cached responses of an existing session below `lowest_seq`.
    fn advance_window(&mut self, name: &[u8], lowest_seq: u64) {
        let session = self.by_name.get_mut(name).expect("the session was just looked up");
        session.lowest_seq = lowest_seq;
        let dropped_count = session.responses.drop_below(lowest_seq, &mut self.response_totals);
        self.removal_steps += dropped_count / ACKNOWLEDGED_PER_STEP;
    }

    /// Changes an existing session, and moves it to its new place in the indexes.
    fn reindex(&mut self, name: &[u8], change: impl FnOnce(&mut Session)) {
        let session = self.by_name.get_mut(name).expect("the session was just looked up");
        let key =
            self.activity.remove(session.has_keys, session.indexed_at).expect(INDEXES_IN_SYNC);
        if let Some(deadline) = session.deadline() {
            self.by_deadline.remove_existing(&deadline);
        }
        change(session);
        session.indexed_at = session.active_index;
        if let Some(deadline) = session.deadline() {
            self.by_deadline.insert(deadline, key.clone());
        }
        self.activity.insert(session.has_keys, &session.to_record(name), key);
        self.expiry_checked_for = None;
    }

    /// Removes a session, and raises the eviction watermark so that the session can't be reopened.
    pub(crate) fn evict(&mut self, name: &Key) {
        let session = self.remove(name.as_bytes()).expect(INDEXES_IN_SYNC);
        self.eviction_watermark = self.eviction_watermark.max(session.opened_at);
    }

    fn remove(&mut self, name: &[u8]) -> Option<Session> {
        let session = self.by_name.remove(name)?;
        session.responses.iter().for_each(|cached| self.response_totals.subtract(cached));
        self.removal_steps += 1 + session.responses.len();
        self.activity.remove(session.has_keys, session.indexed_at);
        if let Some(deadline) = session.deadline() {
            self.by_deadline.remove(&deadline);
        }
        // A closed session has no keys left, and the one that replaces it may have keys already.
        if session.lowest_seq != CLOSED_SEQ {
            self.ended_sessions.push(Key::new(name));
        }
        Some(session)
    }
}

impl Session {
    const fn mark_active(&mut self, now: EntryStamp) {
        (self.active_index, self.active_at) = (now.id.index, now.time);
    }

    fn to_record<'a>(&'a self, name: &'a [u8]) -> SessionRecord<'a> {
        SessionRecord {
            opened_at: self.opened_at,
            lowest_seq: self.lowest_seq,
            active_index: self.active_index,
            active_at: self.active_at,
            timeout: self.timeout,
            name,
            owner: self.owner.as_deref(),
            nonce: self.nonce,
        }
    }

    /// The session's key in `by_deadline`, if it has a per-session timeout.
    fn deadline(&self) -> Option<SessionDeadline> {
        self.timeout.map(|timeout| (self.active_at + timeout, self.indexed_at))
    }

    fn state(&self) -> SessionState {
        SessionState {
            opened_at: self.opened_at,
            active_at: self.active_at,
            lowest: self.lowest_seq,
            answers: self.responses.len() as u32,
            timeout: self.timeout,
        }
    }
}
