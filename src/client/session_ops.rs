//! Requests about sessions.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Inspection, Query, Response, SessionState};
use raft_wire::Consistency;

use super::outcome::response_decoder;
use super::session::{Session, session_state_request};
use super::session_reopen::ReopenState;
use super::{Client, ClientError, ReadResponse, SequenceOutcome, WriteResponse};

/// Sessions by name, with what the cluster remembers of each.
pub type NamedSessions = Vec<(Vec<u8>, SessionState)>;

impl Client {
    /// Reads what the cluster remembers of a session.
    pub fn session_state(
        &mut self,
        name: &[u8],
    ) -> Result<ReadResponse<Option<SessionState>>, ClientError> {
        let request = session_state_request(name, self.options().consistency)?;
        self.read(request, response_decoder(extract_session_state))
    }

    /// Reads what the cluster remembers of the sessions whose names come after this one, in the
    /// order of their names: [`MAX_KEYS`](raft_state::kv::MAX_KEYS) sessions, or all that are left.
    pub fn sessions(&mut self, after: &[u8]) -> Result<ReadResponse<NamedSessions>, ClientError> {
        self.query_store(&Query::Sessions { behind: after }, |response| match response {
            Response::Sessions(sessions) => {
                Some(sessions.iter().map(|(name, state)| (name.to_vec(), *state)).collect())
            }
            _ => None,
        })
    }

    /// Reads the outcome of a number in a session, whichever client used that number. For a program's
    /// own state machine, see [`Client::cached_response_bytes`].
    pub fn outcome(
        &mut self,
        name: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<SequenceOutcome>, ClientError> {
        let query = Query::Outcome { name, number: seq };
        self.query_store(&query, |response| match response {
            Response::Outcome(outcome) => SequenceOutcome::from_response(outcome),
            _ => None,
        })
    }

    /// Reads the answer that a session remembers for a number, as it is encoded.
    #[doc(hidden)]
    pub fn encoded_outcome(
        &mut self,
        name: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<Option<WriteResponse<Vec<u8>>>>, ClientError> {
        self.query_store(&Query::Outcome { name, number: seq }, |answer| match *answer {
            Response::Outcome(raft_state::kv::SequenceOutcome::Done { id, answer }) => {
                Some(Some(WriteResponse { id, answer: answer.to_vec() }))
            }
            Response::Outcome(_) => Some(None),
            _ => None,
        })
    }

    /// Opens a session, which makes changes safe to retry. From now on the client numbers its
    /// changes, and the cluster applies each number only once. So the client can send a change
    /// again after a lost answer, and does so until the change is done or refused, or the time is
    /// over. A session of the same name is replaced.
    ///
    /// The retries are those within one call. If you call again yourself after
    /// [`ClientError::Unknown`], that is a new change with a new number: see [`Client::set_next_seq`].
    ///
    /// If the session expires or is evicted, the next change opens a new one. But a session that the
    /// program relies on ends for good, and changes [fail](ClientError::is_session_ended) until you open
    /// another: one with keys, with a timeout of its own, or that you have [kept](Client::keep_session_alive).
    /// So does one that another client has closed or replaced. After [`Client::propose_bytes`], the
    /// machine may have tied something to the session, so one change is refused to report the end.
    pub fn open_session(&mut self, name: &[u8]) -> Result<(), ClientError> {
        self.open_session_for(name, None)
    }

    /// Like [`Client::open_session`], but the session expires after this much log time without a
    /// change or a call of [`Client::keep_session_alive`], from 1 second to 366 days. If the cluster's
    /// session timeout is shorter, that one counts.
    pub fn open_session_for(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(), ClientError> {
        let session = self.open_new_session(name, timeout)?;
        self.reopen_state = ReopenState::for_session(&session);
        self.sequencer.set_session(session);
        Ok(())
    }

    /// Keeps the open session alive when there is nothing to change.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the session has ended, and the keys that lived with it
    /// are gone. After any other failure you can call this again.
    ///
    /// # Panics
    ///
    /// If no session is open.
    pub fn keep_session_alive(&mut self) -> Result<(), ClientError> {
        let session = self.sequencer.session().expect("a session is open");
        self.reopen_state.disable();
        let request = session.open()?;
        self.write(request, response_decoder(extract_opened)).map(|_| ())
    }

    /// Opens a session of this name, or keeps the existing one alive, whoever opened it. It is
    /// meant for programs that number their changes themselves, with [`Client::set_next_seq`]. From
    /// now on the session has this timeout.
    ///
    /// Returns whether the session existed. If it didn't, the cluster doesn't remember the outcomes
    /// of earlier numbers: a change that is sent again with such a number is applied again.
    pub fn ensure_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<bool, ClientError> {
        self.disable_reopening(name);
        self.with_shared_deadline(|client| {
            let ReadResponse { log_time, answer: open_state, .. } =
                client.read_open_session(name)?;
            let opened_at = open_state.map_or(log_time, |state| state.opened_at);
            client.open_session_at(name, opened_at, timeout)?;
            Ok(open_state.is_some())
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
    /// use raft_node::kv::{Action, Comparand, Condition, CompareOp, TransactionBuilder};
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
    /// builder.require(&Condition { key: b"lease", sign: CompareOp::NotEqual, operand });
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
    ) -> Result<Option<WriteResponse<Duration>>, ClientError> {
        self.with_shared_deadline(|client| {
            let ReadResponse { log_time, answer: open_state, .. } =
                client.read_open_session(name)?;
            match open_state {
                Some(_) => Ok(None),
                None => client.open_or_renew_session(name, log_time, Some(timeout)).map(Some),
            }
        })
    }

    /// Keeps the session of this name alive, whoever opened it. Returns after which time without
    /// another renewal it expires, or `None` if no session of this name is open. This never opens a
    /// session again that has ended.
    pub fn renew_session(
        &mut self,
        name: &[u8],
    ) -> Result<Option<WriteResponse<Duration>>, ClientError> {
        self.disable_reopening(name);
        self.with_shared_deadline(|client| {
            let Some(open_state) = client.read_open_session(name)?.answer else { return Ok(None) };
            match client.open_or_renew_session(name, open_state.opened_at, open_state.timeout) {
                Ok(renewal) => Ok(Some(renewal)),
                Err(error) if error.is_session_ended() => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Opens a session or keeps it alive. Returns after which time it expires: `timeout`, or that
    /// of the cluster if it is shorter.
    fn open_or_renew_session(
        &mut self,
        name: &[u8],
        opened_at: LogTime,
        timeout: Option<Duration>,
    ) -> Result<WriteResponse<Duration>, ClientError> {
        // This tells the cluster's timeout. To inspect the session itself, the client would have to
        // be permitted to read its keys.
        let settings = self.inspect_with(&Inspection::default(), Consistency::Linearizable)?;
        let max_timeout = settings.answer.session_timeout;
        let timeout = timeout.map_or(max_timeout, |requested| requested.min(max_timeout));
        let session = Session::new(name, opened_at).with_timeout(Some(timeout));
        let WriteResponse { id, .. } =
            self.write(session.open()?, response_decoder(extract_opened))?;
        Ok(WriteResponse { id, answer: timeout })
    }

    /// Closes the session that this client has opened. Nothing takes effect in it any more, and the
    /// keys that live with it are removed. Without an open session, this does nothing.
    ///
    /// # Errors
    ///
    /// If this fails, the session may still be open, and you can call this again.
    pub fn close_session(&mut self) -> Result<(), ClientError> {
        let Some(session) = self.sequencer.session() else { return Ok(()) };
        let request = session.close()?;
        self.write(request, response_decoder(extract_closed))?;
        self.sequencer.take_session();
        Ok(())
    }

    /// Closes the session of this name, whoever opened it. Returns whether one was open.
    pub fn end_session(&mut self, name: &[u8]) -> Result<bool, ClientError> {
        self.with_shared_deadline(|client| {
            let Some(open_state) = client.read_open_session(name)?.answer else { return Ok(false) };
            client.write(
                Session::new(name, open_state.opened_at).close()?,
                response_decoder(extract_closed),
            )?;
            Ok(true)
        })
    }

    /// Reads what the cluster remembers of the session of this name, if it is open.
    fn read_open_session(
        &mut self,
        name: &[u8],
    ) -> Result<ReadResponse<Option<SessionState>>, ClientError> {
        let response =
            self.read(Session::state_request(name)?, response_decoder(extract_session_state))?;
        Ok(ReadResponse { answer: response.answer.filter(|state| !state.is_closed()), ..response })
    }

    pub(super) fn open_new_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Session, ClientError> {
        self.with_shared_deadline(|client| {
            let opened_at = client
                .read(Session::state_request(name)?, response_decoder(extract_session_state))?
                .log_time;
            client.open_session_at(name, opened_at, timeout)
        })
    }

    /// Opens the successor of a session that has ended, if it may have one. After a failure, the next
    /// change tries again.
    pub(super) fn reopen_session(&mut self, old_session: &Session) -> Option<Session> {
        if !self.reopen_state.try_start() {
            return None;
        }
        let response = self
            .read(
                Session::state_request(old_session.name()).ok()?,
                response_decoder(extract_session_state),
            )
            .ok()?;
        let opened_at = self.reopen_state.successor_opened_at(old_session, &response)?;
        let successor = old_session.successor(opened_at, old_session.next_seq());
        self.write(successor.open().ok()?, response_decoder(extract_opened)).ok()?;
        self.reopen_state = ReopenState::default();
        Some(successor)
    }

    fn open_session_at(
        &mut self,
        name: &[u8],
        opened_at: LogTime,
        timeout: Option<Duration>,
    ) -> Result<Session, ClientError> {
        let session = Session::new(name, opened_at).with_timeout(timeout);
        self.write(session.open()?, response_decoder(extract_opened))?;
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
    /// This first asks the cluster what it remembers of the session. [`ClientError::Unknown`] means
    /// that it no longer remembers the session, so nobody can tell whether the number was used.
    pub fn set_next_seq(&mut self, name: &[u8], seq: u64) -> Result<(), ClientError> {
        let response =
            self.read(Session::state_request(name)?, response_decoder(extract_session_state))?;
        // A successor wouldn't recognise the caller's numbers.
        self.disable_reopening(name);
        self.sequencer.set_next_seq(name, seq, &response)
    }

    /// If this is the name of the client's own session, its end becomes final.
    fn disable_reopening(&mut self, name: &[u8]) {
        if self.sequencer.session().is_some_and(|session| session.name() == name) {
            self.reopen_state.disable();
        }
    }
}

pub(super) const fn extract_session_state(response: &Response<'_>) -> Option<Option<SessionState>> {
    match response {
        Response::Session(state) => Some(*state),
        _ => None,
    }
}

pub(super) const fn extract_closed(response: &Response<'_>) -> Option<()> {
    match response {
        Response::SessionClosed => Some(()),
        _ => None,
    }
}

pub(super) const fn extract_opened(response: &Response<'_>) -> Option<()> {
    match response {
        Response::SessionOpened => Some(()),
        _ => None,
    }
}
