//! Lets the retry of a write *join* the entry of its earlier attempt, so that it isn't replicated
//! again. This only saves work: the session table still detects every duplicate that is applied.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use raft_model::{EntryKind, Index, LogId, LogTime, Time};
use raft_state::machine::command::{Envelope, SessionHeader};
use raft_state::machine::key::are_equal;
use raft_state::machine::sessions::SESSION_WINDOW;
use raft_state::machine::users::UserCommand;

use crate::driver::consensus::{Waiter, earliest};

/// Sessions without unapplied writes are dropped once there are at least this many sessions.
const MIN_SWEEP_LEN: usize = 64;

/// What identifies a write across its attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteId<'a> {
    /// The user that the write's entry names.
    pub(crate) user: Option<&'a str>,
    pub(crate) session: SessionHeader<'a>,
}

impl<'a> WriteId<'a> {
    /// `None` unless the entry has a command with a sequence number.
    pub(crate) fn of_entry(kind: EntryKind, payload: &'a [u8]) -> Option<WriteId<'a>> {
        let (user, command) = match kind {
            EntryKind::USER_COMMAND => {
                UserCommand::decode(payload).ok().map(|it| (Some(it.user), it.command))?
            }
            _ => (None, payload),
        };
        let Ok(Envelope::Command(Some(session))) = Envelope::decode(command) else { return None };
        Some(WriteId { user, session })
    }

    /// No user has an empty name.
    fn user_bytes(&self) -> &'a [u8] {
        self.user.unwrap_or_default().as_bytes()
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct SessionKey {
    opened_at: LogTime,
    name: Vec<u8>,
    user: Vec<u8>,
}

#[derive(Debug, Default)]
struct SessionWrites {
    /// The sequence number and index of each write, in log order.
    entries: VecDeque<(u64, Index)>,
    highest_seq: u64,
}

/// The numbered writes that this leader has appended in its current term.
#[derive(Debug, Default)]
pub(super) struct NumberedWrites {
    /// The session of the latest write. It is kept outside the map, so that a pipeline needs no
    /// searches.
    current: (SessionKey, SessionWrites),
    others: BTreeMap<SessionKey, SessionWrites>,
    sweep_at_len: usize,
}

impl NumberedWrites {
    /// The entry above `applied` that has this write.
    #[inline]
    pub(super) fn find(&mut self, write: WriteId<'_>, applied: Index) -> Option<Index> {
        let session = self.select(write, applied);
        if write.session.number > session.highest_seq {
            return None;
        }
        let entry = session.entries.iter().find(|(seq, _)| *seq == write.session.number);
        entry.map(|(_, index)| *index)
    }

    #[inline]
    pub(super) fn insert(&mut self, write: WriteId<'_>, index: Index, applied: Index) {
        let session = self.select(write, applied);
        // Only an invalid client has more writes pending. The limit keeps `find` short.
        if session.entries.len() as u64 == SESSION_WINDOW {
            session.entries.pop_front();
        }
        session.entries.push_back((write.session.number, index));
        session.highest_seq = session.highest_seq.max(write.session.number);
    }

    /// The unapplied writes of the session.
    #[inline]
    fn select(&mut self, write: WriteId<'_>, applied: Index) -> &mut SessionWrites {
        let (key, id) = (&self.current.0, write.session.id);
        if key.opened_at != id.opened_at
            || !are_equal(&key.name, id.name)
            || !are_equal(&key.user, write.user_bytes())
        {
            self.switch_session(write, applied);
        }
        let session = &mut self.current.1;
        while session.entries.front().is_some_and(|(_, index)| *index <= applied) {
            session.entries.pop_front();
        }
        session
    }

    fn switch_session(&mut self, write: WriteId<'_>, applied: Index) {
        let (id, user) = (write.session.id, write.user_bytes().to_vec());
        let key = SessionKey { opened_at: id.opened_at, name: id.name.to_vec(), user };
        let next = self.others.remove_entry(&key).unwrap_or((key, SessionWrites::default()));
        let (key, session) = mem::replace(&mut self.current, next);
        let is_pending = |session: &SessionWrites| {
            session.entries.back().is_some_and(|(_, index)| *index > applied)
        };
        if is_pending(&session) {
            self.others.insert(key, session);
        }
        if self.others.len() >= self.sweep_at_len {
            self.others.retain(|_, session| is_pending(session));
            self.sweep_at_len = MIN_SWEEP_LEN + 2 * self.others.len();
        }
    }
}

/// The retries that wait for the entry of an earlier attempt.
#[derive(Debug, Default)]
pub(super) struct JoinedRetries {
    by_entry: BTreeMap<LogId, Vec<Waiter>>,
    /// A lower bound on their deadlines.
    deadline: Option<Time>,
}

impl JoinedRetries {
    pub(super) fn push(&mut self, entry: LogId, waiter: Waiter) {
        self.by_entry.entry(entry).or_default().push(waiter);
        self.deadline = earliest([self.deadline, Some(waiter.deadline)]);
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    #[inline(always)]
    pub(super) fn take(&mut self, entry: LogId) -> Option<Vec<Waiter>> {
        if self.by_entry.is_empty() { None } else { self.by_entry.remove(&entry) }
    }

    pub(super) fn take_if(&mut self, mut is_taken: impl FnMut(&Waiter) -> bool) -> Vec<Waiter> {
        let mut taken = Vec::new();
        self.by_entry.retain(|_, waiters| {
            taken.extend(waiters.extract_if(.., |waiter| is_taken(waiter)));
            !waiters.is_empty()
        });
        self.deadline = self.by_entry.values().flatten().map(|waiter| waiter.deadline).min();
        taken
    }
}
