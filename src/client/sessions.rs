//! Requests about sessions.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Answer, Inspection, Query, SessionState};
use raft_wire::Consistency;

use super::outcome::answer;
use super::reopening::Reopening;
use super::session::{Session, ask_state};
use super::{Client, Done, Failure, NumberOutcome, Seen};

/// Sessions by name, with what the cluster remembers of each.
pub type NamedSessions = Vec<(Vec<u8>, SessionState)>;

impl Client {
    /// Reads what the cluster remembers of a session.
    pub fn session_state(&mut self, name: &[u8]) -> Result<Seen<Option<SessionState>>, Failure> {
        let ask = ask_state(name, self.options().consistency)?;
        self.read(ask, answer(session_state))
    }

    /// Reads what the cluster remembers of the sessions whose names come after this one, in the
    /// order of their names: [`MAX_KEYS`](raft_state::kv::MAX_KEYS) sessions, or all that are left.
    pub fn sessions(&mut self, behind: &[u8]) -> Result<Seen<NamedSessions>, Failure> {
        self.query_store(&Query::Sessions { behind }, |answer| match answer {
            Answer::Sessions(sessions) => {
                Some(sessions.iter().map(|(name, state)| (name.to_vec(), *state)).collect())
            }
            _ => None,
        })
    }

    /// Reads the outcome of a number in a session, whichever client used that number. For a program's
    /// own state machine, see [`Client::remembered_bytes`].
    pub fn outcome(&mut self, name: &[u8], number: u64) -> Result<Seen<NumberOutcome>, Failure> {
        let query = Query::Outcome { name, number };
        self.query_store(&query, |answer| match answer {
            Answer::Outcome(outcome) => NumberOutcome::from_answer(outcome),
            _ => None,
        })
    }

    /// Reads the answer that a session remembers for a number, as it is encoded.
    #[doc(hidden)]
    pub fn encoded_outcome(
        &mut self,
        name: &[u8],
        number: u64,
    ) -> Result<Seen<Option<Done<Vec<u8>>>>, Failure> {
        self.query_store(&Query::Outcome { name, number }, |answer| match *answer {
            Answer::Outcome(raft_state::kv::NumberOutcome::Done { id, answer }) => {
                Some(Some(Done { id, answer: answer.to_vec() }))
            }
            Answer::Outcome(_) => Some(None),
            _ => None,
        })
    }

    /// Opens a session, which makes changes safe to retry. From now on the client numbers its
    /// changes, and the cluster applies each number only once. So the client can send a change
    /// again after a lost answer, and does so until the change is done or refused, or the time is
    /// over. A session of the same name is replaced.
    ///
    /// The retries are those within one call. If you call again yourself after
    /// [`Failure::Unknown`], that is a new change with a new number: see [`Client::number_next`].
    ///
    /// If the session expires or is evicted, the next change opens a new one. But a session that the
    /// program relies on ends for good, and changes [fail](Failure::is_by_end_of_session) until you open
    /// another: one with keys, with a timeout of its own, or that you have [kept](Client::keep_session).
    /// So does one that another client has closed or replaced. After [`Client::propose_bytes`], the
    /// machine may have tied something to the session, so one change is refused to report the end.
    pub fn open_session(&mut self, name: &[u8]) -> Result<(), Failure> {
        self.open_session_for(name, None)
    }

    /// Like [`Client::open_session`], but the session expires after this much log time without a
    /// change or a call of [`Client::keep_session`], from 1 second to 366 days. If the cluster's
    /// session timeout is shorter, that one counts.
    pub fn open_session_for(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(), Failure> {
        let session = self.fresh_session(name, timeout)?;
        self.reopening = Reopening::of(&session);
        self.numbering.begin(session);
        Ok(())
    }

    /// Keeps the open session alive when there is nothing to change.
    ///
    /// # Errors
    ///
    /// If [`Failure::is_by_end_of_session`], the session has ended, and the keys that lived with it
    /// are gone. After any other failure you can call this again.
    ///
    /// # Panics
    ///
    /// If no session is open.
    pub fn keep_session(&mut self) -> Result<(), Failure> {
        let session = self.numbering.session().expect("a session is open");
        self.reopening.forbid();
        let ask = session.open()?;
        self.write(ask, answer(opened)).map(|_| ())
    }

    /// Opens a session of this name, or keeps the existing one alive, whoever opened it. It is
    /// meant for programs that number their changes themselves, with [`Client::number_next`]. From
    /// now on the session has this timeout.
    ///
    /// Returns whether the session existed. If it didn't, the cluster doesn't remember the outcomes
    /// of earlier numbers: a change that is sent again with such a number is applied again.
    pub fn ensure_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<bool, Failure> {
        self.rely_on_session(name);
        self.as_one_call(|client| {
            let Seen { log_time, answer: open, .. } = client.open_state(name)?;
            let opened_at = open.map_or(log_time, |state| state.opened_at);
            client.open_as_of(name, opened_at, timeout)?;
            Ok(open.is_some())
        })
    }

    /// Opens a session that isn't for the changes of this client, but for keys: see
    /// [`PutWithSession`](raft_state::kv::Action::PutWithSession). Any client can
    /// [renew](Client::renew_session) it, and [`Client::end_session`] closes it.
    ///
    /// Returns after which time without a renewal the session expires: `timeout`, or that of the
    /// cluster if it is shorter. Returns `None`, and changes nothing, if a session of this name is
    /// open. If two clients create the same name at the same time, both may succeed, and the later
    /// session replaces the earlier one.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use std::time::Duration;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::{Action, Comparand, Condition, Sign, TransactionBuilder};
    /// use raft_node::model::LogTime;
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// let minute = Duration::from_secs(60);
    /// let created = client.create_session(b"lease", minute)?;
    /// assert_eq!(created.expect("the name is new").answer, minute);
    ///
    /// let mut builder = TransactionBuilder::default();
    /// let operand = Comparand::SessionOpened(LogTime(0));
    /// builder.require(&Condition { key: b"lease", sign: Sign::NotEqual, operand });
    /// builder.then_do(&Action::PutWithSession { key: b"k", value: b"v", session: b"lease" });
    /// assert!(client.transact(&builder.transaction()?)?.answer.matched, "the session is open");
    ///
    /// assert!(client.renew_session(b"lease")?.is_some());
    /// client.end_session(b"lease")?;
    /// assert_eq!(client.get_one(b"k")?.answer, None);
    /// assert!(client.renew_session(b"lease")?.is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_session(
        &mut self,
        name: &[u8],
        timeout: Duration,
    ) -> Result<Option<Done<Duration>>, Failure> {
        self.as_one_call(|client| {
            let Seen { log_time, answer: open, .. } = client.open_state(name)?;
            match open {
                Some(_) => Ok(None),
                None => client.keep_for(name, log_time, Some(timeout)).map(Some),
            }
        })
    }

    /// Keeps the session of this name alive, whoever opened it. Returns after which time without
    /// another renewal it expires, or `None` if no session of this name is open. This never opens a
    /// session again that has ended.
    pub fn renew_session(&mut self, name: &[u8]) -> Result<Option<Done<Duration>>, Failure> {
        self.rely_on_session(name);
        self.as_one_call(|client| {
            let Some(open) = client.open_state(name)?.answer else { return Ok(None) };
            match client.keep_for(name, open.opened_at, open.timeout) {
                Ok(kept) => Ok(Some(kept)),
                Err(failure) if failure.is_by_end_of_session() => Ok(None),
                Err(failure) => Err(failure),
            }
        })
    }

    /// Opens a session or keeps it alive. Returns after which time it expires: `timeout`, or that
    /// of the cluster if it is shorter.
    fn keep_for(
        &mut self,
        name: &[u8],
        opened_at: LogTime,
        timeout: Option<Duration>,
    ) -> Result<Done<Duration>, Failure> {
        // This tells the cluster's timeout. To inspect the session itself, the client would have to
        // be permitted to read its keys.
        let settings = self.inspect_with(&Inspection::default(), Consistency::Linearizable)?;
        let longest = settings.answer.session_timeout;
        let timeout = timeout.map_or(longest, |own| own.min(longest));
        let session = Session::new(name, opened_at).with_timeout(Some(timeout));
        let Done { id, .. } = self.write(session.open()?, answer(opened))?;
        Ok(Done { id, answer: timeout })
    }

    /// Closes the session that this client has opened. Nothing takes effect in it any more, and the
    /// keys that live with it are removed. Without an open session, this does nothing.
    ///
    /// # Errors
    ///
    /// If this fails, the session may still be open, and you can call this again.
    pub fn close_session(&mut self) -> Result<(), Failure> {
        let Some(session) = self.numbering.session() else { return Ok(()) };
        let ask = session.close()?;
        self.write(ask, answer(closed))?;
        self.numbering.end();
        Ok(())
    }

    /// Closes the session of this name, whoever opened it. Returns whether one was open.
    pub fn end_session(&mut self, name: &[u8]) -> Result<bool, Failure> {
        self.as_one_call(|client| {
            let Some(open) = client.open_state(name)?.answer else { return Ok(false) };
            client.write(Session::new(name, open.opened_at).close()?, answer(closed))?;
            Ok(true)
        })
    }

    /// Reads what the cluster remembers of the session of this name, if it is open.
    fn open_state(&mut self, name: &[u8]) -> Result<Seen<Option<SessionState>>, Failure> {
        let seen = self.read(Session::ask(name)?, answer(session_state))?;
        Ok(Seen { answer: seen.answer.filter(|state| !state.is_closed()), ..seen })
    }

    pub(super) fn fresh_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Session, Failure> {
        self.as_one_call(|client| {
            let opened_at = client.read(Session::ask(name)?, answer(session_state))?.log_time;
            client.open_as_of(name, opened_at, timeout)
        })
    }

    /// Opens the successor of a session that has ended, if it may have one. After a failure, the next
    /// change tries again.
    pub(super) fn reopen(&mut self, ended: &Session) -> Option<Session> {
        if !self.reopening.request() {
            return None;
        }
        let seen = self.read(Session::ask(ended.name()).ok()?, answer(session_state)).ok()?;
        let opened_at = self.reopening.successor_time(ended, &seen)?;
        let successor = ended.successor(opened_at, ended.next());
        self.write(successor.open().ok()?, answer(opened)).ok()?;
        self.reopening = Reopening::default();
        Some(successor)
    }

    fn open_as_of(
        &mut self,
        name: &[u8],
        opened_at: LogTime,
        timeout: Option<Duration>,
    ) -> Result<Session, Failure> {
        let session = Session::new(name, opened_at).with_timeout(timeout);
        self.write(session.open()?, answer(opened))?;
        Ok(session)
    }

    /// Gives the next change this number in the session of this name. You can use the same name and
    /// number again, also in another process: the change is applied only once, as long as the
    /// session remembers the number. A session remembers its last 1,024 numbers, until it is closed
    /// or has had no change for its timeout.
    ///
    /// Number 1 opens the session if the cluster doesn't remember one. So if you use number 1 again
    /// after the session has expired, the change is applied again. A program that may come back so
    /// late opens the session with [`Client::ensure_session`] and uses numbers from 2 on. A closed
    /// session is remembered too: it refuses every number until it is opened again in that way.
    ///
    /// # Errors
    ///
    /// This first asks the cluster what it remembers of the session. [`Failure::Unknown`] means
    /// that it no longer remembers the session, so nobody can tell whether the number was used.
    pub fn number_next(&mut self, name: &[u8], number: u64) -> Result<(), Failure> {
        let seen = self.read(Session::ask(name)?, answer(session_state))?;
        // A successor wouldn't recognise the caller's numbers.
        self.rely_on_session(name);
        self.numbering.number_next(name, number, &seen)
    }

    /// If this is the name of the client's own session, its end becomes final.
    fn rely_on_session(&mut self, name: &[u8]) {
        if self.numbering.session().is_some_and(|session| session.name() == name) {
            self.reopening.forbid();
        }
    }
}

pub(super) const fn session_state(answer: &Answer<'_>) -> Option<Option<SessionState>> {
    match answer {
        Answer::Session(state) => Some(*state),
        _ => None,
    }
}

pub(super) const fn closed(answer: &Answer<'_>) -> Option<()> {
    match answer {
        Answer::SessionClosed => Some(()),
        _ => None,
    }
}

pub(super) const fn opened(answer: &Answer<'_>) -> Option<()> {
    match answer {
        Answer::SessionOpened => Some(()),
        _ => None,
    }
}
