//! Client sessions and sequence numbers. A write that carries both takes effect once, no matter how
//! often it is sent.

pub(super) mod managed;
pub(super) mod open;
pub(super) mod reopen;

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{
    Command, CommandRejection, MAX_SESSION_NAME_BYTES, Operation, Query, SESSION_WINDOW,
    SessionHeader, SessionId, SessionState, Transaction,
};
use raft_wire::Consistency;

use super::request::ClientRequest;
use super::{ClientError, ReadResponse, RejectionReason, UnknownOutcomeReason};

/// Assigns sequence numbers to a client's writes, so that each takes effect once no matter how
/// often it is sent. The sequence number comes from the open session, or from
/// [`Sequencer::set_next_seq`]. Without either, writes are unsequenced.
///
/// ```
/// use raft_node::client::{Sequencer, Session};
/// use raft_node::kv::Operation;
/// use raft_node::model::LogTime;
///
/// let put = Operation::Put { key: b"k", value: b"v" };
/// let mut sequencer = Sequencer::default();
/// assert!(!sequencer.write_request(put)?.is_repeatable());
/// sequencer.set_session(Session::new(b"worker-1", LogTime(77)));
/// assert!(sequencer.write_request(put)?.is_repeatable());
/// # Ok::<(), raft_node::client::ClientError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sequencer {
    session: Option<Session>,
    /// Set by `set_next_seq`. It takes precedence over `session` for one write.
    next_override: Option<SeqOverride>,
}

impl Sequencer {
    /// Starts sequencing writes in `session`, which must already be open.
    pub fn set_session(&mut self, session: Session) {
        self.session = Some(session);
    }

    /// Stops sequencing writes, and returns the session that was open.
    pub fn take_session(&mut self) -> Option<Session> {
        self.session.take()
    }

    /// Assigns `seq` in the session `name` to the next write. `response` holds the cluster's state
    /// for that session. If the session doesn't exist, sequence number 1 opens it.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`] if the cluster no longer has the session, so there is no way to
    /// know whether `seq` was used.
    pub fn set_next_seq(
        &mut self,
        name: &[u8],
        seq: u64,
        response: &ReadResponse<Option<SessionState>>,
    ) -> Result<(), ClientError> {
        let (opened_at, lowest_cached) = match response.answer {
            Some(state) => (state.opened_at, state.lowest),
            None if seq == 1 => (response.log_time, 1),
            None => {
                let unknown_reason =
                    UnknownOutcomeReason::Forgotten(CommandRejection::SessionForgotten);
                return Err(ClientError::unknown(unknown_reason, Vec::new()));
            }
        };
        let session = Session::new(name, opened_at);
        let lowest_seq = lowest_seq_to_cache(lowest_cached, seq);
        self.next_override = Some(SeqOverride { session, seq, lowest_seq });
        Ok(())
    }

    /// Undoes [`Sequencer::set_next_seq`].
    pub(super) fn clear_next_seq(&mut self) {
        self.next_override = None;
    }

    /// Builds a request for a write operation, with the next sequence number.
    ///
    /// # Errors
    ///
    /// If the write exceeds the maximum request size.
    pub fn write_request(
        &mut self,
        operation: Operation<'_>,
    ) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| {
            ClientRequest::command(&Command::Change { session, operation })
        })
    }

    /// Builds a request for a transaction, with the next sequence number.
    ///
    /// # Errors
    ///
    /// If the transaction exceeds the maximum request size.
    pub fn transact(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| {
            ClientRequest::command(&Command::Transact { session, transaction: *transaction })
        })
    }

    /// Builds a request for a command of the custom state machine `machine`, with the next sequence
    /// number.
    ///
    /// # Errors
    ///
    /// The same as for [`ClientRequest::propose`].
    pub fn propose(&mut self, machine: &str, command: &[u8]) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| ClientRequest::propose(session, machine, command))
    }

    /// Builds a request for an encoded batch of Redis commands, with the next sequence number.
    #[doc(hidden)]
    pub fn execute(&mut self, batch: &[u8]) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| ClientRequest::execute(session, batch))
    }

    /// Builds an arbitrary request with the next sequence number.
    #[doc(hidden)]
    pub fn build_request(
        &mut self,
        make_request: impl FnOnce(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>,
    ) -> Result<ClientRequest, ClientError> {
        if let Some(SeqOverride { session, seq, lowest_seq }) = self.next_override.take() {
            return make_request(Some(session.header(seq, lowest_seq)));
        }
        let Some(session) = &mut self.session else {
            return make_request(None);
        };
        // This is also the lowest pending sequence number: the client knows the outcomes of all
        // earlier writes, or has given up on them.
        let seq = session.take_seq();
        make_request(Some(session.header(seq, seq)))
    }

    /// Whether the next write gets its sequence number from the open session rather than from the
    /// caller.
    pub(super) const fn owns_next_seq(&self) -> bool {
        self.session.is_some() && self.next_override.is_none()
    }

    /// Whether the next write has a sequence number.
    pub(super) const fn has_next_seq(&self) -> bool {
        self.session.is_some() || self.next_override.is_some()
    }

    /// The open session, if any.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }
}

/// Builds a request that reads the state of the session `name`.
pub(super) fn session_state_request(
    name: &[u8],
    consistency: Consistency,
) -> Result<ClientRequest, ClientError> {
    if !(1..=MAX_SESSION_NAME_BYTES as usize).contains(&name.len()) {
        return Err(ClientError::rejected(RejectionReason::SessionName, Vec::new()));
    }
    ClientRequest::query(&Query::Session { name }, consistency)
}

/// A client session, identified by its name and the log time at which it was opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    name: Vec<u8>,
    opened_at: LogTime,
    timeout: Option<Duration>,
    /// The sequence number of the next write.
    next_seq: u64,
}

impl Session {
    /// Creates a session that starts at the log time `opened_at`, which must come from the cluster.
    /// See [`Session::state_request`].
    #[must_use]
    pub fn new(name: &[u8], opened_at: LogTime) -> Session {
        Session { name: name.to_vec(), opened_at, timeout: None, next_seq: 1 }
    }

    /// Sets how much log time may pass without a write before the session expires, from 1 second to
    /// 366 days. The cluster's session timeout applies if it is shorter.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Session {
        Session { timeout, ..self }
    }

    /// Builds a request that reads the state of the session `name`. The log time of the response
    /// can be used to open a new session.
    ///
    /// # Errors
    ///
    /// If the name is empty or too long.
    pub fn state_request(name: &[u8]) -> Result<ClientRequest, ClientError> {
        // Sequence numbers derived from a stale state would be wrong.
        session_state_request(name, Consistency::Linearizable)
    }

    /// Builds a request that opens the session, replacing any earlier session with the same name.
    /// If a session has the same name and opening time, the request renews it, whoever opened it.
    /// So unless the name is unique, use [`Session::open_with_nonce`] to create a session.
    ///
    /// # Errors
    ///
    /// If the request exceeds the maximum request size.
    pub fn open(&self) -> Result<ClientRequest, ClientError> {
        ClientRequest::command(&Command::OpenSession { id: self.id(), timeout: self.timeout })
    }

    /// Like [`Session::open`], but fails if another client has opened the same session, because it
    /// read the same log time. The rejection is [`CommandRejection::SessionInUse`]; read the log
    /// time again, and open a new session. `nonce` must be random, and the same for every retry.
    ///
    /// A cluster below feature level 12 rejects the request as unsupported.
    ///
    /// # Errors
    ///
    /// If the request exceeds the maximum request size.
    pub fn open_with_nonce(&self, nonce: u64) -> Result<ClientRequest, ClientError> {
        ClientRequest::open_with_nonce(self.id(), self.timeout, nonce)
    }

    /// Builds a request that closes the session.
    ///
    /// # Errors
    ///
    /// If the request exceeds the maximum request size.
    pub fn close(&self) -> Result<ClientRequest, ClientError> {
        ClientRequest::command(&Command::CloseSession(self.id()))
    }

    /// Returns a later session with the same name, whose first write gets `next_seq`.
    pub(super) fn successor(&self, opened_at: LogTime, next_seq: u64) -> Session {
        Session { opened_at, next_seq, ..self.clone() }
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(super) const fn opened_at(&self) -> LogTime {
        self.opened_at
    }

    pub(super) const fn has_timeout(&self) -> bool {
        self.timeout.is_some()
    }

    fn id(&self) -> SessionId<'_> {
        SessionId { name: &self.name, opened_at: self.opened_at }
    }

    pub(super) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Allocates the next sequence number.
    pub(super) fn take_seq(&mut self) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        seq
    }

    /// Whether the cluster would accept the next sequence number, while `lowest_seq` is the oldest
    /// pending write.
    pub(super) fn has_capacity(&self, lowest_seq: u64) -> bool {
        self.next_seq < lowest_seq.saturating_add(SESSION_WINDOW)
    }

    /// The session header to send with write `seq`, while `lowest_seq` is the oldest pending write.
    pub(super) fn header(&self, seq: u64, lowest_seq: u64) -> SessionHeader<'_> {
        SessionHeader { id: self.id(), number: seq, lowest: lowest_seq.min(seq) }
    }
}

/// A sequence number chosen by the caller, in a session that other processes may use too.
#[derive(Clone, PartialEq, Eq, Debug)]
struct SeqOverride {
    session: Session,
    seq: u64,
    lowest_seq: u64,
}

/// The lowest sequence number that the session must keep cached, chosen so that as many outcomes as
/// possible can still be looked up.
fn lowest_seq_to_cache(lowest_cached: u64, seq: u64) -> u64 {
    lowest_cached.max(seq.saturating_sub(SESSION_WINDOW - 1)).clamp(1, seq)
}

#[cfg(test)]
mod tests {
    use raft_state::kv::TransactionBuilder;

    use super::*;

    #[test]
    fn sequence_numbers_increase_within_the_window() {
        let mut session = Session::new(b"s", LogTime(7));
        assert_eq!(session.take_seq(), 1);
        assert_eq!(session.next_seq(), 2);
        for _ in 2..=SESSION_WINDOW {
            assert!(session.has_capacity(1));
            session.take_seq();
        }
        assert!(!session.has_capacity(1));
        assert!(session.has_capacity(2));
    }

    #[test]
    fn only_sequenced_writes_are_repeatable() {
        let builder = TransactionBuilder::default();
        let transaction = builder.transaction().unwrap();
        let put = Operation::Put { key: b"k", value: b"v" };
        let mut sequencer = Sequencer::default();
        assert!(!sequencer.write_request(put).unwrap().is_repeatable());
        assert!(!sequencer.transact(&transaction).unwrap().is_repeatable());
        sequencer.set_session(Session::new(b"s", LogTime(7)));
        assert!(sequencer.write_request(put).unwrap().is_repeatable());
        assert!(sequencer.transact(&transaction).unwrap().is_repeatable());
    }

    #[test]
    fn as_many_responses_as_possible_stay_cached() {
        assert_eq!(lowest_seq_to_cache(1, 1), 1);
        assert_eq!(lowest_seq_to_cache(1, SESSION_WINDOW), 1);
        assert_eq!(lowest_seq_to_cache(1, SESSION_WINDOW + 5), 6);
        assert_eq!(lowest_seq_to_cache(90, 100), 90);
        // Sequence number 100 is no longer cached, which the node will report.
        assert_eq!(lowest_seq_to_cache(200, 100), 100);
    }
}
