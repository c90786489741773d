//! Commands and queries for a program's own state machine, in place of the key-value store.
//!
//! Each call has two forms. The typed one encodes with CBOR, and needs the feature `serde`. The one that ends
//! in `_bytes` leaves the encoding to the caller. The node wraps the machine's reply, to tell it from its own
//! answers, and `own::decode_reply` unwraps it.

#[cfg(feature = "serde")]
use raft_model::log_target;
use raft_model::{DecodeError, Term};
use raft_state::kv::{self, Query, Response};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;
use raft_state::machine::custom;

use super::outcome::{ResponseDecoder, UNEXPECTED_RESPONSE};
use super::session_reopen::SessionDependency;
use super::{Client, ClientError, ClientRequest, ReadResponse, SequenceOutcome, WriteResponse};

/// The reply that a session remembers for a number, or else why there is none.
pub type CachedResponse<T> = Result<WriteResponse<T>, SequenceOutcome>;

impl Client {
    /// Has the cluster apply a command of its state machine `M`, and returns the machine's reply. In a
    /// session the command takes effect exactly once, like every other change.
    ///
    /// # Errors
    ///
    /// A cluster with another machine refuses. If the reply can't be decoded, the failure is
    /// [`ClientError::Unknown`]: don't send the command again.
    #[cfg(feature = "serde")]
    pub fn propose<M: SerdeMachine>(
        &mut self,
        command: &M::Command,
    ) -> Result<WriteResponse<M::Reply>, ClientError> {
        let command = to_cbor(command)?;
        self.write_sequenced(
            SessionDependency::None,
            |sequencer| sequencer.propose(M::NAME, &command),
            from_cbor,
        )
    }

    /// Asks the cluster's state machine `M`, with the consistency of the options.
    #[cfg(feature = "serde")]
    pub fn query<M: SerdeMachine>(
        &mut self,
        query: &M::Query,
    ) -> Result<ReadResponse<M::Answer>, ClientError> {
        let request =
            ClientRequest::query_bytes(M::NAME, &to_cbor(query)?, self.options().consistency)?;
        self.read(request, from_cbor)
    }

    /// Like `propose`, for the [`Machine`](raft_state::machine::Machine) of this name, which has
    /// encodings of its own.
    pub fn propose_bytes(
        &mut self,
        machine: &str,
        command: &[u8],
    ) -> Result<WriteResponse<Vec<u8>>, ClientError> {
        self.write_sequenced(
            SessionDependency::Opaque,
            |sequencer| sequencer.propose(machine, command),
            decode_reply_bytes,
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
    ) -> Result<WriteResponse<Vec<u8>>, ClientError> {
        self.write_sequenced(
            SessionDependency::Opaque,
            |sequencer| {
                sequencer.build_request(|session| {
                    ClientRequest::propose_in_term(term, session, machine, command)
                })
            },
            decode_reply_bytes,
        )
    }

    /// Like [`Client::propose_bytes_in_term`], for the state machine `M`.
    #[cfg(feature = "serde")]
    pub fn propose_in_term<M: SerdeMachine>(
        &mut self,
        term: Term,
        command: &M::Command,
    ) -> Result<WriteResponse<M::Reply>, ClientError> {
        let command = to_cbor(command)?;
        self.write_sequenced(
            SessionDependency::None,
            |sequencer| {
                sequencer.build_request(|session| {
                    ClientRequest::propose_in_term(term, session, M::NAME, &command)
                })
            },
            from_cbor,
        )
    }

    /// Like `query`, for a machine with encodings of its own.
    pub fn query_bytes(
        &mut self,
        machine: &str,
        query: &[u8],
    ) -> Result<ReadResponse<Vec<u8>>, ClientError> {
        let request = ClientRequest::query_bytes(machine, query, self.options().consistency)?;
        self.read(request, decode_reply_bytes)
    }

    /// Like [`Client::outcome`], for a command of the state machine `M`. A reply that was too long to be
    /// remembered is [`SequenceOutcome::Forgotten`].
    #[cfg(feature = "serde")]
    pub fn cached_response<M: SerdeMachine>(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<M::Reply>>, ClientError> {
        self.cached_response_with(session, seq, from_cbor)
    }

    /// Like `remembered`, for a machine with encodings of its own.
    pub fn cached_response_bytes(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<Vec<u8>>>, ClientError> {
        self.cached_response_with(session, seq, decode_reply_bytes)
    }

    /// Asks what the session `name` remembers for a sequence number, and decodes the reply if there is one.
    fn cached_response_with<T>(
        &mut self,
        name: &[u8],
        seq: u64,
        decode: ResponseDecoder<T>,
    ) -> Result<ReadResponse<CachedResponse<T>>, ClientError> {
        // The closure returns `None` for an answer that can't be understood.
        self.query_store(&Query::Outcome { name, number: seq }, |answer| {
            let Response::Outcome(outcome) = *answer else { return None };
            if let kv::SequenceOutcome::Done { id, answer } = outcome
                && custom::decode_reply(answer).is_some()
            {
                let answer = decode(answer).ok()?;
                return Some(Ok(WriteResponse { id, answer }));
            }
            // The session has no reply of the machine for this number.
            SequenceOutcome::from_response(&outcome).map(Err)
        })
    }
}

/// The machine's own bytes within an answer.
pub(super) fn decode_reply_bytes(response: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let reply = custom::decode_reply(response).ok_or(UNEXPECTED_RESPONSE)?;
    Ok(reply.to_vec())
}

#[cfg(feature = "serde")]
pub(super) fn to_cbor(request: &impl serde::Serialize) -> Result<Vec<u8>, ClientError> {
    custom::to_cbor(request).map_err(|error| {
        ClientError::invalid_request(format!("the request can't be encoded: {error}"))
    })
}

#[cfg(feature = "serde")]
pub(super) fn from_cbor<T: serde::de::DeserializeOwned>(response: &[u8]) -> Result<T, DecodeError> {
    let reply = custom::decode_reply(response).ok_or(UNEXPECTED_RESPONSE)?;
    custom::from_cbor(reply).map_err(|error| {
        // `DecodeError` can't carry this text, so it is logged.
        log::warn!(target: log_target::CLIENT, "the reply of the state machine can't be decoded: {:?}", error.to_string());
        UNEXPECTED_RESPONSE
    })
}
