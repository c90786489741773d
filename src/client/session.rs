//! Sessions: a change with a session and a number takes effect once, however often it is sent.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{
    Command, CommandRejection, MAX_SESSION_NAME_BYTES, Operation, Query, SESSION_WINDOW,
    SessionHeader, SessionId, SessionState, Transaction,
};
use raft_wire::Consistency;

use super::request::ClientRequest;
use super::{ClientError, ReadResponse, RejectionReason, UnknownOutcomeReason};

/// Numbers the changes of a client, so that each takes effect once, however often it is sent. The
/// number of a change comes from the open session, or from [`Sequencer::set_next_seq`]. Without
/// either, changes have no number.
///
/// ```
/// use raft_node::client::{Sequencer, Session};
/// use raft_node::kv::Operation;
/// use raft_node::model::LogTime;
///
/// let put = Operation::Put { key: b"k", value: b"v" };
/// let mut numbering = Sequencer::default();
/// assert!(!numbering.write_request(put)?.is_repeatable());
/// numbering.set_session(Session::new(b"me", LogTime(77)));
/// assert!(numbering.write_request(put)?.is_repeatable());
/// # Ok::<(), raft_node::client::ClientError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sequencer {
    session: Option<Session>,
    next_override: Option<SeqOverride>,
}

impl Sequencer {
    /// Continues with a session that is open.
    pub fn set_session(&mut self, session: Session) {
        self.session = Some(session);
    }

    /// Stops numbering changes. Returns the session that was open.
    pub fn take_session(&mut self) -> Option<Session> {
        self.session.take()
    }

    /// Gives the next change this number in the session of this name. `response` is what the cluster
    /// remembers of that session. If it remembers nothing, number 1 opens the session.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`] if the cluster no longer remembers the session: then nobody can tell
    /// whether the number was used.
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

    /// Makes a request from a change, with the next number.
    ///
    /// # Errors
    ///
    /// If the change is longer than any node accepts.
    pub fn write_request(
        &mut self,
        operation: Operation<'_>,
    ) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| {
            ClientRequest::command(&Command::Change { session, operation })
        })
    }

    /// Makes a request from a transaction, with the next number.
    ///
    /// # Errors
    ///
    /// If the transaction is longer than any node accepts.
    pub fn transact(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| {
            ClientRequest::command(&Command::Transact { session, transaction: *transaction })
        })
    }

    /// Makes a request from a command of the state machine of this name, with the next number.
    ///
    /// # Errors
    ///
    /// Those of [`ClientRequest::propose`].
    pub fn propose(&mut self, machine: &str, command: &[u8]) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| ClientRequest::propose(session, machine, command))
    }

    /// Makes a request from an encoded batch of Redis commands, with the next number.
    #[doc(hidden)]
    pub fn execute(&mut self, batch: &[u8]) -> Result<ClientRequest, ClientError> {
        self.build_request(|session| ClientRequest::execute(session, batch))
    }

    /// Makes any request, with the next number.
    #[doc(hidden)]
    pub fn build_request(
        &mut self,
        make_request: impl FnOnce(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>,
    ) -> Result<ClientRequest, ClientError> {
        if let Some(SeqOverride { session, seq, lowest_seq }) = self.next_override.take() {
            return make_request(Some(session.session_part(seq, lowest_seq)));
        }
        let Some(session) = &mut self.session else {
            return make_request(None);
        };
        // The client only waits for this number: it knows the outcomes of earlier ones, or has
        // given them up.
        let seq = session.take_seq();
        make_request(Some(session.session_part(seq, seq)))
    }

    /// Whether the next change gets its number from the open session, and not from the caller.
    pub(super) const fn owns_next_seq(&self) -> bool {
        self.session.is_some() && self.next_override.is_none()
    }

    /// The session that is open.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }
}

/// Makes a request for what the cluster remembers of the session of this name.
pub(super) fn session_state_request(
    name: &[u8],
    consistency: Consistency,
) -> Result<ClientRequest, ClientError> {
    if !(1..=MAX_SESSION_NAME_BYTES as usize).contains(&name.len()) {
        return Err(ClientError::rejected(RejectionReason::SessionName, Vec::new()));
    }
    ClientRequest::query(&Query::Session { name }, consistency)
}

/// A session: its name, and when it was opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    name: Vec<u8>,
    opened_at: LogTime,
    timeout: Option<Duration>,
    /// The number of the next change.
    next_seq: u64,
}

impl Session {
    /// Creates a session that begins at this log time, which must come from the cluster: see
    /// [`Session::state_request`].
    #[must_use]
    pub fn new(name: &[u8], opened_at: LogTime) -> Session {
        Session { name: name.to_vec(), opened_at, timeout: None, next_seq: 1 }
    }

    /// The same session, but it expires after this much log time without a change, from 1 second to
    /// 366 days. If the cluster's session timeout is shorter, that one counts.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Session {
        Session { timeout, ..self }
    }

    /// Makes a request for what the cluster remembers of the session of this name. The log time of
    /// the answer is the one with which a new session may begin.
    ///
    /// # Errors
    ///
    /// If the name is empty or too long.
    pub fn state_request(name: &[u8]) -> Result<ClientRequest, ClientError> {
        // Numbers that are based on an older state would be wrong.
        session_state_request(name, Consistency::Linearizable)
    }

    /// Makes a request that opens the session. It replaces an earlier one of the same name.
    ///
    /// # Errors
    ///
    /// If the request is longer than any node accepts.
    pub fn open(&self) -> Result<ClientRequest, ClientError> {
        ClientRequest::command(&Command::OpenSession { id: self.id(), timeout: self.timeout })
    }

    /// Makes a request that closes the session.
    ///
    /// # Errors
    ///
    /// If the request is longer than any node accepts.
    pub fn close(&self) -> Result<ClientRequest, ClientError> {
        ClientRequest::command(&Command::CloseSession(self.id()))
    }

    /// A later session of the same name, whose first change has the number `next_seq`.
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

    /// The number of the next change.
    pub(super) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Takes the next number.
    pub(super) fn take_seq(&mut self) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        seq
    }

    /// Whether the next number fits into the window above `lowest_seq`.
    pub(super) fn has_capacity(&self, lowest_seq: u64) -> bool {
        self.next_seq < lowest_seq.saturating_add(SESSION_WINDOW)
    }

    /// What is sent with the change of this number while the client still waits for `lowest_seq`.
    pub(super) fn session_part(&self, seq: u64, lowest_seq: u64) -> SessionHeader<'_> {
        SessionHeader { id: self.id(), number: seq, lowest: lowest_seq.min(seq) }
    }
}

/// A number that the caller chose, in a session that other processes may use too.
#[derive(Clone, PartialEq, Eq, Debug)]
struct SeqOverride {
    session: Session,
    seq: u64,
    lowest_seq: u64,
}

/// The lowest number that the session must remember, so that the client can ask for the outcomes of
/// as many numbers as possible.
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
        // Number 100 is no longer remembered: the node says so.
        assert_eq!(lowest_seq_to_cache(200, 100), 100);
    }
}
