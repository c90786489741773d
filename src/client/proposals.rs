//! Commands and queries for a program's own state machine, in place of the key-value store.
//!
//! Each call has two forms. The typed one encodes with CBOR, and needs the feature `serde`. The one that ends
//! in `_bytes` leaves the encoding to the caller. The node wraps the machine's reply, to tell it from its own
//! answers, and `own::decode_reply` unwraps it.

#[cfg(feature = "serde")]
use raft_model::log_target;
use raft_model::{Malformed, Term};
use raft_state::kv::{self, Answer, Query};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;
use raft_state::machine::own;

use super::outcome::{Decoder, UNEXPECTED};
use super::reopening::Bond;
use super::{Ask, Client, Done, Failure, NumberOutcome, Seen};

/// The reply that a session remembers for a number, or else why there is none.
pub type Remembered<T> = Result<Done<T>, NumberOutcome>;

impl Client {
    /// Has the cluster apply a command of its state machine `M`, and returns the machine's reply. In a
    /// session the command takes effect exactly once, like every other change.
    ///
    /// # Errors
    ///
    /// A cluster with another machine refuses. If the reply can't be decoded, the failure is
    /// [`Failure::Unknown`]: don't send the command again.
    #[cfg(feature = "serde")]
    pub fn propose<M: SerdeMachine>(
        &mut self,
        command: &M::Command,
    ) -> Result<Done<M::Reply>, Failure> {
        let command = to_cbor(command)?;
        self.write_numbered(Bond::None, |numbering| numbering.propose(M::NAME, &command), from_cbor)
    }

    /// Asks the cluster's state machine `M`, with the consistency of the options.
    #[cfg(feature = "serde")]
    pub fn query<M: SerdeMachine>(&mut self, query: &M::Query) -> Result<Seen<M::Answer>, Failure> {
        let ask = Ask::query_bytes(M::NAME, &to_cbor(query)?, self.options().consistency)?;
        self.read(ask, from_cbor)
    }

    /// Like `propose`, for the [`Machine`](raft_state::machine::Machine) of this name, which has
    /// encodings of its own.
    pub fn propose_bytes(
        &mut self,
        machine: &str,
        command: &[u8],
    ) -> Result<Done<Vec<u8>>, Failure> {
        self.write_numbered(
            Bond::Opaque,
            |numbering| numbering.propose(machine, command),
            reply_bytes,
        )
    }

    /// Like [`Client::propose_bytes`], but the command takes effect only as an entry of this term. Use it for a
    /// decision that your program has made as that term's leader.
    ///
    /// # Errors
    ///
    /// In another term it is refused. If the term ends during the call, the outcome may be unknown even in a
    /// session, since no later leader takes the retry.
    pub fn propose_bytes_in_term(
        &mut self,
        term: Term,
        machine: &str,
        command: &[u8],
    ) -> Result<Done<Vec<u8>>, Failure> {
        self.write_numbered(
            Bond::Opaque,
            |numbering| {
                numbering.ask(|session| Ask::propose_in_term(term, session, machine, command))
            },
            reply_bytes,
        )
    }

    /// Like [`Client::propose_bytes_in_term`], for the state machine `M`.
    #[cfg(feature = "serde")]
    pub fn propose_in_term<M: SerdeMachine>(
        &mut self,
        term: Term,
        command: &M::Command,
    ) -> Result<Done<M::Reply>, Failure> {
        let command = to_cbor(command)?;
        self.write_numbered(
            Bond::None,
            |numbering| {
                numbering.ask(|session| Ask::propose_in_term(term, session, M::NAME, &command))
            },
            from_cbor,
        )
    }

    /// Like `query`, for a machine with encodings of its own.
    pub fn query_bytes(&mut self, machine: &str, query: &[u8]) -> Result<Seen<Vec<u8>>, Failure> {
        let ask = Ask::query_bytes(machine, query, self.options().consistency)?;
        self.read(ask, reply_bytes)
    }

    /// Like [`Client::outcome`], for a command of the state machine `M`. A reply that was too long to be
    /// remembered is [`NumberOutcome::Forgotten`].
    #[cfg(feature = "serde")]
    pub fn remembered<M: SerdeMachine>(
        &mut self,
        session: &[u8],
        number: u64,
    ) -> Result<Seen<Remembered<M::Reply>>, Failure> {
        self.remembered_with(session, number, from_cbor)
    }

    /// Like `remembered`, for a machine with encodings of its own.
    pub fn remembered_bytes(
        &mut self,
        session: &[u8],
        number: u64,
    ) -> Result<Seen<Remembered<Vec<u8>>>, Failure> {
        self.remembered_with(session, number, reply_bytes)
    }

    /// Asks what the session `name` remembers for a sequence number, and decodes the reply if there is one.
    fn remembered_with<T>(
        &mut self,
        name: &[u8],
        number: u64,
        decode: Decoder<T>,
    ) -> Result<Seen<Remembered<T>>, Failure> {
        // The closure returns `None` for an answer that can't be understood.
        self.query_store(&Query::Outcome { name, number }, |answer| {
            let Answer::Outcome(outcome) = *answer else { return None };
            if let kv::NumberOutcome::Done { id, answer } = outcome
                && own::decode_reply(answer).is_some()
            {
                let answer = decode(answer).ok()?;
                return Some(Ok(Done { id, answer }));
            }
            // The session has no reply of the machine for this number.
            NumberOutcome::from_answer(&outcome).map(Err)
        })
    }
}

/// The machine's own bytes within an answer.
pub(super) fn reply_bytes(answer: &[u8]) -> Result<Vec<u8>, Malformed> {
    let reply = own::decode_reply(answer).ok_or(UNEXPECTED)?;
    Ok(reply.to_vec())
}

#[cfg(feature = "serde")]
pub(super) fn to_cbor(request: &impl serde::Serialize) -> Result<Vec<u8>, Failure> {
    own::to_cbor(request)
        .map_err(|error| Failure::unsent(format!("the request can't be encoded: {error}")))
}

#[cfg(feature = "serde")]
pub(super) fn from_cbor<T: serde::de::DeserializeOwned>(answer: &[u8]) -> Result<T, Malformed> {
    let reply = own::decode_reply(answer).ok_or(UNEXPECTED)?;
    own::from_cbor(reply).map_err(|error| {
        // `Malformed` can't carry this text, so it is logged.
        log::warn!(target: log_target::CLIENT, "the reply of the state machine can't be decoded: {:?}", error.to_string());
        UNEXPECTED
    })
}
