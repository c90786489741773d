//! The blocking client's session operations. A session deduplicates retried writes, and can own
//! keys that expire with it.
//!
//! `open_session`, `keep_session_alive` and `close_session` manage the client's own session, in
//! which `sequencer` numbers its writes. `create_session`, `ensure_session`, `renew_session` and
//! `end_session` act on any session by name.
//!
//! A session is identified by its name and its `opened_at` time. Opening it again with the same
//! pair renews it.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Inspection, Query, Response, SessionState};
use raft_wire::Consistency;

use crate::request::arguments::check_session_timeout;
use crate::request::outcome::response_decoder;
use crate::session::open::{is_nonce_unsupported, needs_later_time};
use crate::session::reopen::ReopenState;
use crate::session::{Session, session_state_request};
use crate::{Client, ClientError, ReadResponse, SequenceOutcome, WriteResponse};

/// A list of session names with their states.
pub type NamedSessions = Vec<(Vec<u8>, SessionState)>;

impl Client {
    /// Reads the state of a session.
    pub fn session_state(
        &mut self,
        name: &[u8],
    ) -> Result<ReadResponse<Option<SessionState>>, ClientError> {
        let request = session_state_request(name, self.options().consistency)?;
        self.read(request, response_decoder(extract_session_state))
    }

    /// Lists the sessions whose names sort after `after`, in name order. Returns
    /// [`MAX_KEYS`](raft_state::kv::MAX_KEYS) sessions, or all remaining ones if there are fewer.
    pub fn sessions(&mut self, after: &[u8]) -> Result<ReadResponse<NamedSessions>, ClientError> {
        self.query_store(&Query::Sessions { behind: after }, |response| match response {
            Response::Sessions(sessions) => {
                Some(sessions.iter().map(|(name, state)| (name.to_vec(), *state)).collect())
            }
            _ => None,
        })
    }

    /// Reads the outcome of a sequence number in a session, whichever client used it. For a custom
    /// state machine, see [`Client::cached_response_bytes`].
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

    /// Reads the response that a session has cached for a sequence number, without decoding it.
    #[doc(hidden)]
    pub fn encoded_outcome(
        &mut self,
        name: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<Option<WriteResponse<Vec<u8>>>>, ClientError> {
        self.query_store(&Query::Outcome { name, number: seq }, |response| match *response {
            Response::Outcome(raft_state::kv::SequenceOutcome::Done { id, answer }) => {
                Some(Some(WriteResponse { id, answer: answer.to_vec() }))
            }
            Response::Outcome(_) => Some(None),
            _ => None,
        })
    }

    /// Opens a session, which makes writes safe to retry. From now on the client assigns a sequence
    /// number to each write, and the cluster applies each number only once. After a lost response,
    /// the client therefore resends the write until it succeeds, is rejected, or times out. Any
    /// session with the same name is replaced, and its writes fail from then on. So give each client
    /// its own name. Below feature level 12, clients that open one name at the same moment may
    /// instead share a session, and lose writes.
    ///
    /// This covers only the retries within one call. If you call again after
    /// [`ClientError::Unknown`], that is a new write with a new sequence number; see
    /// [`Client::set_next_seq`].
    ///
    /// If the session expires or is evicted, the next write opens a new one. The exception is a
    /// session that the application relies on: one that has keys, has an explicit timeout, or was
    /// [kept alive](Client::keep_session_alive). Such a session ends permanently, and writes
    /// [fail](ClientError::is_session_ended) until you open another. The same applies to a session
    /// that another client has closed or replaced. After [`Client::propose_bytes`], the state
    /// machine may have tied state to the session, so one write is rejected to report its end.
    pub fn open_session(&mut self, name: &[u8]) -> Result<(), ClientError> {
        self.open_session_for(name, None)
    }

    /// Like [`Client::open_session`], but the session expires after `timeout` of log time without a
    /// write or a call to [`Client::keep_session_alive`]. The timeout ranges from 1 second to 366
    /// days. The cluster's session timeout applies if it is shorter.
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

    /// Keeps the open session alive when there is nothing to write.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the session has ended, and the keys attached to it are
    /// gone. After any other error you can retry.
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

    /// Opens the session `name`, or renews it if it exists, whoever opened it. The session's
    /// timeout becomes `timeout`. This is meant for applications that assign their own sequence
    /// numbers with [`Client::set_next_seq`].
    ///
    /// Returns whether the session existed. If it didn't, the cluster has no outcomes for earlier
    /// sequence numbers, so a write that is resent with such a number is applied again.
    pub fn ensure_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<bool, ClientError> {
        check_session_timeout(timeout)?;
        self.disable_reopening(name);
        self.with_shared_deadline(|client| {
            let ReadResponse { log_time, answer: open_state, .. } =
                client.read_open_session(name)?;
            let opened_at = open_state.map_or(log_time, |state| state.opened_at);
            let session = Session::new(name, opened_at).with_timeout(timeout);
            client.write(session.open()?, response_decoder(extract_opened))?;
            Ok(open_state.is_some())
        })
    }

    /// Opens a session that acts as a lease for keys, and isn't used for this client's writes. See
    /// [`PutWithSession`](raft_state::kv::Action::PutWithSession). Any client can
    /// [renew](Client::renew_session) it, and [`Client::end_session`] closes it.
    ///
    /// Returns the granted TTL: the lesser of `timeout` and the cluster's session timeout. Returns
    /// `None`, and changes nothing, if a session with this name is already open. If two clients
    /// create the same name concurrently, both may succeed, and the later session replaces the
    /// earlier one.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use std::time::Duration;
    /// use raft_node::client::Client;
    /// use raft_node::kv::{Action, Comparand, Condition, CompareOp, TransactionBuilder};
    /// use raft_node::model::LogTime;
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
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
                None => client.open_and_read_ttl(name, log_time, Some(timeout)).map(Some),
            }
        })
    }

    /// Renews the session `name`, whoever opened it. Returns its new TTL, or `None` if no such
    /// session is open. This never reopens a session that has ended.
    pub fn renew_session(
        &mut self,
        name: &[u8],
    ) -> Result<Option<WriteResponse<Duration>>, ClientError> {
        self.disable_reopening(name);
        self.with_shared_deadline(|client| {
            let Some(open_state) = client.read_open_session(name)?.answer else { return Ok(None) };
            match client.open_and_read_ttl(name, open_state.opened_at, open_state.timeout) {
                Ok(renewal) => Ok(Some(renewal)),
                Err(error) if error.is_session_ended() => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Opens or renews a session. Returns its TTL: the lesser of `timeout` and the cluster's
    /// session timeout.
    fn open_and_read_ttl(
        &mut self,
        name: &[u8],
        opened_at: LogTime,
        timeout: Option<Duration>,
    ) -> Result<WriteResponse<Duration>, ClientError> {
        // An empty inspection returns the cluster's timeout. Inspecting the session itself would
        // require permission to read its keys.
        let inspection = self.inspect_with(&Inspection::default(), Consistency::Linearizable)?;
        let max_timeout = inspection.answer.session_timeout;
        let timeout = timeout.map_or(max_timeout, |requested| requested.min(max_timeout));
        check_session_timeout(Some(timeout))?;
        let session = Session::new(name, opened_at).with_timeout(Some(timeout));
        let WriteResponse { id, .. } =
            self.write(session.open()?, response_decoder(extract_opened))?;
        Ok(WriteResponse { id, answer: timeout })
    }

    /// Closes the session that this client opened. No further write takes effect in it, and the
    /// keys attached to it are removed. Does nothing if no session is open.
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

    /// Closes the session `name`, whoever opened it. Returns whether it was open.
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

    /// Reads the state of the session `name`, treating a closed session as absent.
    fn read_open_session(
        &mut self,
        name: &[u8],
    ) -> Result<ReadResponse<Option<SessionState>>, ClientError> {
        let response =
            self.read(Session::state_request(name)?, response_decoder(extract_session_state))?;
        Ok(ReadResponse { answer: response.answer.filter(|state| !state.is_closed()), ..response })
    }

    /// Reads the current log time, and opens a session with that time as its `opened_at`. Repeats
    /// both while other clients get there first, until the deadline fails a request.
    pub(crate) fn open_new_session(
        &mut self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Session, ClientError> {
        check_session_timeout(timeout)?;
        self.with_shared_deadline(|client| {
            loop {
                let opened_at = client.read_open_session(name)?.log_time;
                let session = Session::new(name, opened_at).with_timeout(timeout);
                match client.claim_session(&session, rand::random()) {
                    Err(error) if needs_later_time(&error, &session) => {}
                    result => return result.map(|()| session),
                }
            }
        })
    }

    /// Opens the successor of an ended session, if that is allowed. After a failure, the next write
    /// tries again.
    pub(crate) fn reopen_session(&mut self, old_session: &Session) -> Option<Session> {
        if !self.reopen_state.try_start_reopen() {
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
        let nonce = self.reopen_state.successor_nonce();
        let result = self.claim_session(&successor, nonce);
        result.map_err(|error| self.reopen_state.on_reopen_failed(&successor, &error)).ok()?;
        self.reopen_state = ReopenState::default();
        Some(successor)
    }

    /// Opens a session for this client's own writes, with `nonce` if the cluster supports that.
    fn claim_session(&mut self, session: &Session, nonce: u64) -> Result<(), ClientError> {
        match self.write(session.open_with_nonce(nonce)?, response_decoder(extract_opened)) {
            Err(error) if is_nonce_unsupported(&error) => {
                self.write(session.open()?, response_decoder(extract_opened))
            }
            result => result,
        }?;
        Ok(())
    }

    /// Assigns the sequence number `seq` in the session `name` to the next write. You can reuse the
    /// same name and number, even from another process: the write is applied only once, as long as
    /// the session has the number cached. A session caches its last 1,024 sequence numbers, until
    /// it is closed or times out for lack of writes. A different write with a used number has no
    /// effect. The store rejects it if the first write is recent, and otherwise repeats that one's
    /// response.
    ///
    /// Sequence number 1 opens the session if it doesn't exist, so reusing number 1 after the
    /// session has expired applies the write again. An application that may retry that late should
    /// open the session with [`Client::ensure_session`] and start at 2. The cluster also remembers
    /// closed sessions, which reject every sequence number until they are reopened in that way.
    ///
    /// # Errors
    ///
    /// This call first reads the session's state. [`ClientError::Unknown`] means that the cluster
    /// no longer has the session, so there is no way to know whether `seq` was used.
    pub fn set_next_seq(&mut self, name: &[u8], seq: u64) -> Result<(), ClientError> {
        let response =
            self.read(Session::state_request(name)?, response_decoder(extract_session_state))?;
        // A successor session wouldn't recognise the caller's sequence numbers.
        self.disable_reopening(name);
        self.sequencer.set_next_seq(name, seq, &response)
    }

    /// Disables automatic reopening if `name` is the client's own session.
    fn disable_reopening(&mut self, name: &[u8]) {
        if self.sequencer.session().is_some_and(|session| session.name() == name) {
            self.reopen_state.disable();
        }
    }
}

pub(crate) const fn extract_session_state(response: &Response<'_>) -> Option<Option<SessionState>> {
    match response {
        Response::Session(state) => Some(*state),
        _ => None,
    }
}

pub(crate) const fn extract_closed(response: &Response<'_>) -> Option<()> {
    match response {
        Response::SessionClosed => Some(()),
        _ => None,
    }
}

pub(crate) const fn extract_opened(response: &Response<'_>) -> Option<()> {
    match response {
        Response::SessionOpened => Some(()),
        _ => None,
    }
}
