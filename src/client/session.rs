//! Sessions: a change with a session and a number takes effect once, however often it is sent.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{
    Command, MAX_SESSION_NAME_BYTES, Operation, Query, Refusal, SESSION_WINDOW, SessionId,
    SessionPart, SessionState, Transaction,
};
use raft_wire::Consistency;

use super::ask::Ask;
use super::{Doubt, Failure, Reason, Seen};

/// Numbers the changes of a client, so that each takes effect once, however often it is sent. The
/// number of a change comes from the open session, or from [`Numbering::number_next`]. Without
/// either, changes have no number.
///
/// ```
/// use raft_node::client::{Numbering, Session};
/// use raft_node::kv::Operation;
/// use raft_node::model::LogTime;
///
/// let put = Operation::Put { key: b"k", value: b"v" };
/// let mut numbering = Numbering::default();
/// assert!(!numbering.change(put)?.is_repeatable());
/// numbering.begin(Session::new(b"me", LogTime(77)));
/// assert!(numbering.change(put)?.is_repeatable());
/// # Ok::<(), raft_node::client::Failure>(())
/// ```
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Numbering {
    session: Option<Session>,
    next: Option<Numbered>,
}

impl Numbering {
    /// Continues with a session that is open.
    pub fn begin(&mut self, session: Session) {
        self.session = Some(session);
    }

    /// Stops numbering changes. Returns the session that was open.
    pub fn end(&mut self) -> Option<Session> {
        self.session.take()
    }

    /// Gives the next change this number in the session of this name. `seen` is what the cluster
    /// remembers of that session. If it remembers nothing, number 1 opens the session.
    ///
    /// # Errors
    ///
    /// [`Failure::Unknown`] if the cluster no longer remembers the session: then nobody can tell
    /// whether the number was used.
    pub fn number_next(
        &mut self,
        name: &[u8],
        number: u64,
        seen: &Seen<Option<SessionState>>,
    ) -> Result<(), Failure> {
        let (opened_at, remembered) = match seen.answer {
            Some(state) => (state.opened_at, state.lowest),
            None if number == 1 => (seen.log_time, 1),
            None => {
                let doubt = Doubt::Forgotten(Refusal::SessionForgotten);
                return Err(Failure::unknown(doubt, Vec::new()));
            }
        };
        let session = Session::new(name, opened_at);
        let lowest = lowest_kept(remembered, number);
        self.next = Some(Numbered { session, number, lowest });
        Ok(())
    }

    /// Makes a request from a change, with the next number.
    ///
    /// # Errors
    ///
    /// If the change is longer than any node accepts.
    pub fn change(&mut self, operation: Operation<'_>) -> Result<Ask, Failure> {
        self.ask(|session| Ask::command(&Command::Change { session, operation }))
    }

    /// Makes a request from a transaction, with the next number.
    ///
    /// # Errors
    ///
    /// If the transaction is longer than any node accepts.
    pub fn transact(&mut self, transaction: &Transaction<'_>) -> Result<Ask, Failure> {
        self.ask(|session| Ask::command(&Command::Transact { session, transaction: *transaction }))
    }

    /// Makes a request from a command of the state machine of this name, with the next number.
    ///
    /// # Errors
    ///
    /// Those of [`Ask::propose`].
    pub fn propose(&mut self, machine: &str, command: &[u8]) -> Result<Ask, Failure> {
        self.ask(|session| Ask::propose(session, machine, command))
    }

    /// Makes a request from an encoded batch of Redis commands, with the next number.
    #[doc(hidden)]
    pub fn execute(&mut self, batch: &[u8]) -> Result<Ask, Failure> {
        self.ask(|session| Ask::execute(session, batch))
    }

    /// Makes any request, with the next number.
    #[doc(hidden)]
    pub fn ask(
        &mut self,
        ask: impl FnOnce(Option<SessionPart<'_>>) -> Result<Ask, Failure>,
    ) -> Result<Ask, Failure> {
        if let Some(Numbered { session, number, lowest }) = self.next.take() {
            return ask(Some(session.part(number, lowest)));
        }
        let Some(session) = &mut self.session else {
            return ask(None);
        };
        // The client only waits for this number: it knows the outcomes of earlier ones, or has
        // given them up.
        let number = session.take();
        ask(Some(session.part(number, number)))
    }

    /// Whether the next change gets its number from the open session, and not from the caller.
    pub(super) const fn owns_next_number(&self) -> bool {
        self.session.is_some() && self.next.is_none()
    }

    /// The session that is open.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }
}

/// Makes a request for what the cluster remembers of the session of this name.
pub(super) fn ask_state(name: &[u8], consistency: Consistency) -> Result<Ask, Failure> {
    if !(1..=MAX_SESSION_NAME_BYTES as usize).contains(&name.len()) {
        return Err(Failure::refused(Reason::SessionName, Vec::new()));
    }
    Ask::query(&Query::Session { name }, consistency)
}

/// A session: its name, and when it was opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    name: Vec<u8>,
    opened_at: LogTime,
    timeout: Option<Duration>,
    /// The number of the next change.
    next: u64,
}

impl Session {
    /// Creates a session that begins at this log time, which must come from the cluster: see
    /// [`Session::ask`].
    #[must_use]
    pub fn new(name: &[u8], opened_at: LogTime) -> Session {
        Session { name: name.to_vec(), opened_at, timeout: None, next: 1 }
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
    pub fn ask(name: &[u8]) -> Result<Ask, Failure> {
        // Numbers that are based on an older state would be wrong.
        ask_state(name, Consistency::Linearizable)
    }

    /// Makes a request that opens the session. It replaces an earlier one of the same name.
    ///
    /// # Errors
    ///
    /// If the request is longer than any node accepts.
    pub fn open(&self) -> Result<Ask, Failure> {
        Ask::command(&Command::OpenSession { id: self.id(), timeout: self.timeout })
    }

    /// Makes a request that closes the session.
    ///
    /// # Errors
    ///
    /// If the request is longer than any node accepts.
    pub fn close(&self) -> Result<Ask, Failure> {
        Ask::command(&Command::CloseSession(self.id()))
    }

    /// A later session of the same name, whose first change has the number `next`.
    pub(super) fn successor(&self, opened_at: LogTime, next: u64) -> Session {
        Session { opened_at, next, ..self.clone() }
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
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Takes the next number.
    pub(super) fn take(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        number
    }

    /// Whether the next number fits into the window above `lowest`.
    pub(super) fn has_room(&self, lowest: u64) -> bool {
        self.next < lowest.saturating_add(SESSION_WINDOW)
    }

    /// What is sent with the change of this number while the client still waits for `lowest`.
    pub(super) fn part(&self, number: u64, lowest: u64) -> SessionPart<'_> {
        SessionPart { id: self.id(), number, lowest: lowest.min(number) }
    }
}

/// A number that the caller chose, in a session that other processes may use too.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Numbered {
    session: Session,
    number: u64,
    lowest: u64,
}

/// The lowest number that the session must remember, so that the client can ask for the outcomes of
/// as many numbers as possible.
fn lowest_kept(remembered: u64, number: u64) -> u64 {
    remembered.max(number.saturating_sub(SESSION_WINDOW - 1)).clamp(1, number)
}

#[cfg(test)]
mod tests {
    use raft_state::kv::TransactionBuilder;

    use super::*;

    #[test]
    fn numbers_count_up_and_stay_in_the_window() {
        let mut session = Session::new(b"s", LogTime(7));
        assert_eq!(session.take(), 1);
        assert_eq!(session.next(), 2);
        for _ in 2..=SESSION_WINDOW {
            assert!(session.has_room(1));
            session.take();
        }
        assert!(!session.has_room(1));
        assert!(session.has_room(2));
    }

    #[test]
    fn only_what_has_a_number_may_be_sent_again() {
        let builder = TransactionBuilder::default();
        let transaction = builder.transaction().unwrap();
        let put = Operation::Put { key: b"k", value: b"v" };
        let mut numbering = Numbering::default();
        assert!(!numbering.change(put).unwrap().is_repeatable());
        assert!(!numbering.transact(&transaction).unwrap().is_repeatable());
        numbering.begin(Session::new(b"s", LogTime(7)));
        assert!(numbering.change(put).unwrap().is_repeatable());
        assert!(numbering.transact(&transaction).unwrap().is_repeatable());
    }

    #[test]
    fn as_many_answers_as_possible_stay_remembered() {
        assert_eq!(lowest_kept(1, 1), 1);
        assert_eq!(lowest_kept(1, SESSION_WINDOW), 1);
        assert_eq!(lowest_kept(1, SESSION_WINDOW + 5), 6);
        assert_eq!(lowest_kept(90, 100), 90);
        // Number 100 is no longer remembered: the node says so.
        assert_eq!(lowest_kept(200, 100), 100);
    }
}
