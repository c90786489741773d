//! The sessions that are remembered, with their answers.
//!
//! A session is a name and an opening time. Each of its commands carries a number. The answer is
//! remembered, so a retry with the same number gets that answer and isn't carried out again.
//! Nothing here reads a clock: the log decides which sessions expire, and when.

mod difference;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{Index, LogId, LogTime};

pub(crate) use self::difference::SessionChange;
use super::activity::Activity;
use super::hash::{answer_element, element};
use super::refusal::CommandRefusal;
use super::state::{NumberOutcome, SessionState};
use super::{ANSWER_OVERHEAD, SESSION_WINDOW};
use crate::machine::command::{SessionId, SessionPart};
use crate::machine::fields::MAX_REMEMBERED_BYTES;
use crate::machine::key::Key;
use crate::machine::prefetch::prefetch;
use crate::machine::settings::{MIN_ANSWER_BYTES, Settings};
use crate::machine::snapshot::{AnswerRecord, SessionRecord};
use crate::machine::tree::{Tree, Value};

/// The lowest number of a closed session: above every number that a command can have.
pub(crate) const CLOSED: u64 = u64::MAX;

// If no other session has answers, a session never drops one that its client still waits for.
const _: () =
    assert!(SESSION_WINDOW * (MAX_REMEMBERED_BYTES + ANSWER_OVERHEAD) <= MIN_ANSWER_BYTES);

/// Why a session that is in one map is in the others, too.
const SAME: &str = "all maps hold the same sessions";

/// When a session expires, and the entry of its last activity.
pub type Due = (LogTime, Index);

/// All sessions that are remembered. Cloning it takes no time.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    table: Tree<Key, Session>,
    pub(crate) activity: Activity,
    /// The sessions with their own timeout.
    by_due: Tree<Due, Key>,
    /// The latest opening time of an evicted session. No session opens with this time or an earlier
    /// one.
    forgotten: LogTime,
    answer_bytes: u64,
    sum: u128,
    /// The sessions that have ended and whose keys are still to be deleted.
    ended: Vec<Key>,
    /// How many sessions and answers were removed since the last [`Sessions::take_removed`]. The
    /// one answer that most commands drop isn't counted.
    removed: usize,
}

#[derive(Clone, Debug)]
struct Session {
    opened_at: LogTime,
    lowest: u64,
    active_index: Index,
    active_at: LogTime,
    /// The session's own timeout, if it has one.
    timeout: Option<Duration>,
    /// The user who has opened it, until it is closed.
    owner: Option<Arc<str>>,
    /// Whether keys belong to it.
    has_keys: bool,
    answers: Tree<u64, RememberedAnswer>,
}

#[derive(Clone, Debug)]
struct RememberedAnswer {
    id: LogId,
    answer: Arc<[u8]>,
}

impl Value for Session {}

impl Value for Key {}

impl Value for RememberedAnswer {
    fn prefetch_count(&self) {
        // The count lies just before the bytes.
        prefetch(&self.answer, 1);
    }
}

/// The entry that is being applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Moment {
    pub(crate) id: LogId,
    pub(crate) time: LogTime,
}

/// What to do with a command of a session that isn't refused.
#[derive(Debug)]
pub(crate) enum Admission {
    /// It is the first with its number: carry it out and remember the answer.
    Fresh,
    /// This entry has carried it out before, with this answer.
    Repeated { id: LogId, answer: Arc<[u8]> },
}

/// Whether a command may open a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    /// It may not.
    No,
    /// It may, unless another session of the same name is open.
    IfFree,
    /// It may, and replaces an earlier session of the same name.
    Replacing,
}

/// Whether the session of a command exists already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    Known,
    New,
}

impl Sessions {
    /// Decides whether the command of `part` is to be carried out. A refusal changes nothing.
    pub(crate) fn admit(
        &mut self,
        part: &SessionPart<'_>,
        owner: Option<&str>,
        now: Moment,
    ) -> Result<Admission, CommandRefusal> {
        let opening = if part.number == 1 { Opening::IfFree } else { Opening::No };
        match self.look_up(part.id, opening, now)? {
            Lookup::New => {
                self.insert(part.id, 1, None, owner, now);
                Ok(Admission::Fresh)
            }
            Lookup::Known => self.admit_known(part, now),
        }
    }

    fn admit_known(
        &mut self,
        part: &SessionPart<'_>,
        now: Moment,
    ) -> Result<Admission, CommandRefusal> {
        let session = self.table.get(part.id.name).expect("it was just looked up");
        if session.lowest == CLOSED {
            return Err(CommandRefusal::SessionForgotten);
        }
        if part.number < session.lowest {
            return Err(CommandRefusal::NumberForgotten { lowest: session.lowest });
        }
        let lowest = session.lowest.max(part.lowest);
        if part.number - lowest >= SESSION_WINDOW {
            return Err(CommandRefusal::AboveWindow { lowest });
        }
        let repeated = session.answers.get(&part.number).cloned();
        self.touch(part.id.name, lowest, now);
        Ok(match repeated {
            Some(RememberedAnswer { id, answer }) => Admission::Repeated { id, answer },
            None => Admission::Fresh,
        })
    }

    /// Remembers the answer to the command of `part`, which was just carried out. If all answers
    /// together now exceed `most_bytes`, this session drops earlier ones; the others keep theirs.
    pub(crate) fn remember(
        &mut self,
        part: &SessionPart<'_>,
        now: Moment,
        answer: &[u8],
        most_bytes: u64,
    ) {
        let remembered = RememberedAnswer { id: now.id, answer: answer.into() };
        self.add_answer(part.id.name, part.number, remembered);
        if self.answer_bytes > most_bytes {
            self.drop_answers(part, self.answer_bytes - most_bytes, now);
        }
    }

    /// Drops the session's answers to lower numbers than that of `part`, the lowest first, until
    /// this has freed `bytes` or none is left.
    fn drop_answers(&mut self, part: &SessionPart<'_>, bytes: u64, now: Moment) {
        let session = self.table.get(part.id.name).expect("it has just got an answer");
        let (mut lowest, mut dropped) = (session.lowest, 0);
        for (&number, remembered) in session.answers.iter() {
            if number >= part.number || dropped >= bytes {
                break;
            }
            dropped += remembered.weight();
            lowest = number + 1;
        }
        self.touch(part.id.name, lowest, now);
    }

    /// Opens a session explicitly, or keeps it alive if it is open already.
    pub(crate) fn open(
        &mut self,
        id: SessionId<'_>,
        timeout: Option<Duration>,
        owner: Option<&str>,
        now: Moment,
    ) -> Result<(), CommandRefusal> {
        match self.look_up(id, Opening::Replacing, now)? {
            Lookup::New => self.insert(id, 1, timeout, owner, now),
            Lookup::Known => {
                let lowest = self.table.get(id.name).expect("it was just looked up").lowest;
                if lowest == CLOSED {
                    return Err(CommandRefusal::SessionForgotten);
                }
                // In this order, because `touch` files the session by its timeout.
                self.set_timeout(id.name, timeout);
                self.touch(id.name, lowest, now);
            }
        }
        Ok(())
    }

    /// Closes a session: from now on none of its commands takes effect, nor does its opening. The
    /// closed session is remembered until it expires or is evicted like any other. Dropping it and
    /// raising `forgotten` at once would refuse clients that are about to open a session with a
    /// slightly earlier time.
    pub(crate) fn close(&mut self, id: SessionId<'_>, now: Moment) -> Result<(), CommandRefusal> {
        match self.look_up(id, Opening::IfFree, now) {
            Ok(Lookup::New) => self.insert(id, CLOSED, None, None, now),
            Ok(Lookup::Known) => {
                // A client repeats this after a lost answer, and the session ends only once.
                self.ended.extend(self.opened_at(id.name).map(|_| Key::new(id.name)));
                self.touch(id.name, CLOSED, now);
            }
            Err(CommandRefusal::SessionForgotten) => {}
            Err(other) => return Err(other),
        }
        Ok(())
    }

    /// Evicts the next session that has expired, and returns whether there was one.
    pub(crate) fn expire_next(
        &mut self,
        settings: &Settings,
        has_lease_limits: bool,
        now: LogTime,
    ) -> bool {
        if self.due(settings, has_lease_limits).is_none_or(|due| due > now) {
            return false;
        }
        let name = match self.by_due.first() {
            Some(((due, _), name)) if *due <= now => name,
            _ => self.activity.first(has_lease_limits).expect("it is due").1,
        };
        self.evict(&name.clone());
        true
    }

    /// Takes one of the sessions that have ended or were replaced.
    pub(crate) fn take_ended(&mut self) -> Option<Key> {
        self.ended.pop()
    }

    /// How many sessions and answers were removed since the last call, without the one answer that
    /// most commands drop.
    pub(crate) const fn take_removed(&mut self) -> usize {
        std::mem::replace(&mut self.removed, 0)
    }

    /// Evicts a session to make room, when there are several: the longest inactive one without
    /// keys, or with keys if there is no other. The one that the entry `now` belongs to stays.
    pub(crate) fn evict_one(&mut self, now: Index, keeps_leases: bool) {
        let name = self.activity.next_to_evict(now, keeps_leases).cloned();
        self.evict(&name.expect("there are several"));
    }

    /// Records whether keys belong to the session of this name, if there is one.
    pub(crate) fn set_has_keys(&mut self, name: &[u8], has_keys: bool) {
        if self.table.get(name).is_none_or(|session| session.has_keys == has_keys) {
            return;
        }
        let session = self.table.get_mut(name).expect("it was just there");
        session.has_keys = has_keys;
        let key = self.activity.remove(!has_keys, session.active_index).expect(SAME);
        self.activity.insert(has_keys, &session.record(name), key);
    }

    /// When the next session expires.
    pub(crate) fn due(&self, settings: &Settings, has_lease_limits: bool) -> Option<LogTime> {
        // This runs for every entry, and many clusters have no sessions.
        if self.table.len() == 0 {
            return None;
        }
        let general =
            self.activity.first(has_lease_limits).map(|(at, _)| at + settings.session_timeout);
        general.into_iter().chain(self.by_due.first().map(|((own, _), _)| *own)).min()
    }

    /// What is remembered of the session of this name.
    pub(crate) fn state(&self, name: &[u8]) -> Option<SessionState> {
        self.table.get(name).map(Session::state)
    }

    /// What is remembered of the sessions after `name`, in the order of their names.
    pub fn states_after(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], SessionState)> {
        let sessions = self.table.from(Bound::Excluded(name));
        sessions.map(|(name, session)| (name.bytes(), session.state()))
    }

    /// The names of the sessions with their own timeout that expire after `due`, the earliest first.
    pub fn due_after(&self, due: Due) -> impl Iterator<Item = (Due, &[u8])> {
        self.by_due.from(Bound::Excluded(&due)).map(|(due, name)| (*due, name.bytes()))
    }

    /// What became of the command with this number.
    pub(crate) fn outcome(&self, name: &[u8], number: u64) -> NumberOutcome<'_> {
        let Some(session) = self.table.get(name) else { return NumberOutcome::Forgotten };
        match session.answers.get(&number) {
            Some(RememberedAnswer { id, answer }) => NumberOutcome::Done { id: *id, answer },
            None if number < session.lowest => NumberOutcome::Forgotten,
            None => NumberOutcome::NotDone,
        }
    }

    /// When the open session of this name was opened, if there is one.
    pub fn opened_at(&self, name: &[u8]) -> Option<LogTime> {
        let open = self.table.get(name).filter(|session| session.lowest != CLOSED);
        open.map(|session| session.opened_at)
    }

    /// The user to whom the session of this name belongs, if it has an owner.
    pub(crate) fn owner(&self, name: &[u8]) -> Option<&str> {
        self.table.get(name)?.owner.as_deref()
    }

    /// How many sessions are remembered, closed ones included.
    pub(crate) fn len(&self) -> u64 {
        self.table.len() as u64
    }

    /// What the remembered answers count for, see [`Settings::max_answer_bytes`].
    pub(crate) const fn answer_bytes(&self) -> u64 {
        self.answer_bytes
    }

    /// The sum of the hashes of all sessions and their answers.
    pub(crate) const fn sum(&self) -> u128 {
        self.sum
    }

    /// The latest opening time of an evicted session.
    pub(crate) const fn forgotten(&self) -> LogTime {
        self.forgotten
    }

    /// The sessions after `name` in the order of their names, each with its answers in the order of
    /// their numbers.
    pub(crate) fn after(
        &self,
        name: &[u8],
    ) -> impl Iterator<Item = (SessionRecord<'_>, impl Iterator<Item = AnswerRecord<'_>>)> {
        self.table.from(Bound::Excluded(name)).map(|(name, session)| {
            let answers = session.answers.iter();
            let answers = answers.map(|(&number, remembered)| remembered.record(number));
            (session.record(name.bytes()), answers)
        })
    }

    /// No sessions, but the latest opening time of an evicted one.
    pub(crate) fn with_forgotten(forgotten: LogTime) -> Sessions {
        Sessions { forgotten, ..Sessions::default() }
    }

    /// Adds a session from a snapshot, still without its answers. Returns false if another one has
    /// the same name or was last active at the same entry.
    pub(crate) fn restore(&mut self, record: &SessionRecord<'_>) -> bool {
        let is_new =
            self.table.get(record.name).is_none() && !self.activity.has(record.active_index);
        if is_new {
            self.add(record);
        }
        is_new
    }

    /// Adds a session without keys and answers.
    fn add(&mut self, record: &SessionRecord<'_>) {
        let name = Key::new(record.name);
        let session = Session {
            opened_at: record.opened_at,
            lowest: record.lowest,
            active_index: record.active_index,
            active_at: record.active_at,
            timeout: record.timeout,
            owner: record.owner.map(Arc::from),
            has_keys: false,
            answers: Tree::default(),
        };
        self.sum = self.sum.wrapping_add(element(record));
        if let Some(due) = session.due() {
            self.by_due.insert(due, name.clone());
        }
        self.activity.insert(session.has_keys, record, name.clone());
        self.table.insert(name, session);
    }

    /// Adds an answer of a session that was restored.
    pub(crate) fn restore_answer(&mut self, name: &[u8], record: &AnswerRecord<'_>) {
        let remembered = RememberedAnswer { id: record.id, answer: record.answer.into() };
        self.add_answer(name, record.number, remembered);
    }

    /// Whether the times of the last activities are in the order of their entries.
    pub(crate) fn is_in_order(&self) -> bool {
        self.activity.is_in_order()
    }

    /// Looks up the session of a command: it exists, or the command may open it, or it is refused.
    pub(crate) fn look_up(
        &self,
        id: SessionId<'_>,
        opening: Opening,
        now: Moment,
    ) -> Result<Lookup, CommandRefusal> {
        let known = self.table.get(id.name);
        match known {
            Some(session) if session.opened_at == id.opened_at => return Ok(Lookup::Known),
            Some(session) if session.opened_at > id.opened_at => {
                return Err(CommandRefusal::SessionForgotten);
            }
            _ => {}
        }
        if id.opened_at <= self.forgotten || opening == Opening::No {
            return Err(CommandRefusal::SessionForgotten);
        }
        if id.opened_at > now.time {
            return Err(CommandRefusal::OpeningAhead { now: now.time });
        }
        match known {
            Some(session) if session.lowest != CLOSED && opening == Opening::IfFree => {
                Err(CommandRefusal::SessionInUse { opened_at: session.opened_at })
            }
            _ => Ok(Lookup::New),
        }
    }

    /// Creates a session and removes an earlier one of the same name. As long as the new one is
    /// remembered, its later opening time is the reason to refuse the earlier one's commands.
    fn insert(
        &mut self,
        id: SessionId<'_>,
        lowest: u64,
        timeout: Option<Duration>,
        owner: Option<&str>,
        now: Moment,
    ) {
        self.remove(id.name);
        let SessionId { name, opened_at } = id;
        self.add(&SessionRecord {
            opened_at,
            lowest,
            active_index: now.id.index,
            active_at: now.time,
            timeout,
            name,
            owner,
        });
    }

    /// Adds an answer to the session of this name, which exists and doesn't have it yet.
    fn add_answer(&mut self, name: &[u8], number: u64, remembered: RememberedAnswer) {
        let session = self.table.get_mut(name).expect("the caller has found or made it");
        self.sum = self.sum.wrapping_add(answer_element(name, &remembered.record(number)));
        self.answer_bytes += remembered.weight();
        session.answers.insert(number, remembered);
    }

    /// Records that a known session is active, and drops the answers below `lowest`.
    fn touch(&mut self, name: &[u8], lowest: u64, now: Moment) {
        let session = self.table.get_mut(name).expect("it was just looked up");
        self.sum = self.sum.wrapping_sub(element(&session.record(name)));
        let mut dropped: usize = 0;
        while let Some((&number, remembered)) = session.answers.first()
            && number < lowest
        {
            self.sum = self.sum.wrapping_sub(answer_element(name, &remembered.record(number)));
            self.answer_bytes -= remembered.weight();
            session.answers.remove(&number);
            dropped += 1;
        }
        // As a rule, each new answer replaces one.
        self.removed += dropped.saturating_sub(1);
        let (before, due_before) = (session.active_index, session.due());
        session.lowest = lowest;
        // A closed session has nothing to protect, and any user may take its name.
        session.owner.take_if(|_| lowest == CLOSED);
        session.active_index = now.id.index;
        session.active_at = now.time;
        self.sum = self.sum.wrapping_add(element(&session.record(name)));
        let (due, has_keys) = (session.due(), session.has_keys);
        let key = self.activity.remove(has_keys, before).expect(SAME);
        if let (Some(before), Some(due)) = (due_before, due) {
            self.by_due.remove(&before);
            self.by_due.insert(due, key.clone());
        }
        self.activity.insert(has_keys, &session.record(name), key);
    }

    /// Sets the timeout of a known session.
    fn set_timeout(&mut self, name: &[u8], timeout: Option<Duration>) {
        let session = self.table.get_mut(name).expect("it was just looked up");
        if session.timeout == timeout {
            return;
        }
        self.sum = self.sum.wrapping_sub(element(&session.record(name)));
        let before = session.due();
        session.timeout = timeout;
        self.sum = self.sum.wrapping_add(element(&session.record(name)));
        let due = session.due();
        if let Some(before) = before {
            self.by_due.remove(&before);
        }
        if let Some(due) = due {
            self.by_due.insert(due, Key::new(name));
        }
    }

    fn evict(&mut self, name: &Key) {
        let session = self.remove(name.bytes()).expect(SAME);
        self.forgotten = self.forgotten.max(session.opened_at);
    }

    fn remove(&mut self, name: &[u8]) -> Option<Session> {
        let session = self.table.remove(name)?;
        self.sum = self.sum.wrapping_sub(element(&session.record(name)));
        for (&number, remembered) in session.answers.iter() {
            self.sum = self.sum.wrapping_sub(answer_element(name, &remembered.record(number)));
            self.answer_bytes -= remembered.weight();
        }
        self.removed += 1 + session.answers.len();
        self.activity.remove(session.has_keys, session.active_index);
        if let Some(due) = session.due() {
            self.by_due.remove(&due);
        }
        // A closed session has no keys left, and the one that replaces it may have keys already.
        if session.lowest != CLOSED {
            self.ended.push(Key::new(name));
        }
        Some(session)
    }
}

impl Session {
    fn record<'a>(&'a self, name: &'a [u8]) -> SessionRecord<'a> {
        SessionRecord {
            opened_at: self.opened_at,
            lowest: self.lowest,
            active_index: self.active_index,
            active_at: self.active_at,
            timeout: self.timeout,
            name,
            owner: self.owner.as_deref(),
        }
    }

    /// The session's key in `by_due`, if it has its own timeout.
    fn due(&self) -> Option<Due> {
        self.timeout.map(|timeout| (self.active_at + timeout, self.active_index))
    }

    fn state(&self) -> SessionState {
        SessionState {
            opened_at: self.opened_at,
            active_at: self.active_at,
            lowest: self.lowest,
            answers: self.answers.len() as u32,
            timeout: self.timeout,
        }
    }
}

impl RememberedAnswer {
    fn record(&self, number: u64) -> AnswerRecord<'_> {
        AnswerRecord { number, id: self.id, answer: &self.answer }
    }

    fn weight(&self) -> u64 {
        self.answer.len() as u64 + ANSWER_OVERHEAD
    }
}
