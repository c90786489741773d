//! Commands and queries for a custom state machine, which replaces the key-value store.
//!
//! Each call has two forms. The typed form encodes with CBOR and requires the `serde` feature. The
//! `_bytes` form leaves the encoding to the caller. The node wraps the state machine's reply to
//! distinguish it from the node's own responses, and `custom::decode_reply` unwraps it.
//!
//! A `SessionDependency` describes the state that a command ties to its session's lifetime. It is
//! `None` for the typed form, because a `SerdeMachine` is never notified when a session ends. For
//! the `_bytes` form it is `Opaque`: only the state machine knows.

#[cfg(feature = "serde")]
use raft_model::log_target;
use raft_model::{DecodeError, Term};
use raft_state::kv::{self, Query, Response};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;
use raft_state::machine::custom;
#[cfg(feature = "serde")]
use serde::{Serialize, de::DeserializeOwned};

use crate::request::outcome::{ResponseDecoder, UNEXPECTED_RESPONSE};
use crate::session::reopen::SessionDependency;
use crate::{Client, ClientError, ClientRequest, ReadResponse, SequenceOutcome, WriteResponse};

/// The reply that a session has cached for a sequence number, or the reason why there is none.
pub type CachedResponse<T> = Result<WriteResponse<T>, SequenceOutcome>;

impl Client {
    /// Applies a command to the cluster's state machine `M`, and returns its reply. In a session
    /// the command takes effect exactly once, like any other write.
    ///
    /// # Errors
    ///
    /// A cluster that runs a different state machine rejects the command. If the reply can't be
    /// decoded, the error is [`ClientError::Unknown`]; don't resend the command.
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

    /// Queries the cluster's state machine `M`, with the configured consistency level.
    #[cfg(feature = "serde")]
    pub fn query<M: SerdeMachine>(
        &mut self,
        query: &M::Query,
    ) -> Result<ReadResponse<M::Answer>, ClientError> {
        let request =
            ClientRequest::query_bytes(M::NAME, &to_cbor(query)?, self.options().consistency)?;
        self.read(request, from_cbor)
    }

    /// Like `propose`, for the [`Machine`](raft_state::machine::Machine) named `machine`, which has
    /// its own encoding.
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

    /// Like [`Client::propose_bytes`], but the command takes effect only if it is appended in
    /// `term`. Use this for a decision that your application made as the leader of that term.
    ///
    /// # Errors
    ///
    /// In any other term the command is rejected. If the term ends during the call, the outcome may
    /// be unknown even in a session, because no later leader accepts the retry.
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

    /// Like `query`, for a state machine with its own encoding.
    pub fn query_bytes(
        &mut self,
        machine: &str,
        query: &[u8],
    ) -> Result<ReadResponse<Vec<u8>>, ClientError> {
        let request = ClientRequest::query_bytes(machine, query, self.options().consistency)?;
        self.read(request, decode_reply_bytes)
    }

    /// Like [`Client::outcome`], for a command of the state machine `M`. A reply that was too large
    /// to cache is reported as [`SequenceOutcome::Forgotten`].
    #[cfg(feature = "serde")]
    pub fn cached_response<M: SerdeMachine>(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<M::Reply>>, ClientError> {
        self.cached_response_with(session, seq, from_cbor)
    }

    /// Like `cached_response`, for a state machine with its own encoding.
    pub fn cached_response_bytes(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<Vec<u8>>>, ClientError> {
        self.cached_response_with(session, seq, decode_reply_bytes)
    }

    /// Looks up a sequence number in the session `name`, and decodes the cached reply if there is
    /// one.
    fn cached_response_with<T>(
        &mut self,
        name: &[u8],
        seq: u64,
        decode: ResponseDecoder<T>,
    ) -> Result<ReadResponse<CachedResponse<T>>, ClientError> {
        // The closure returns `None` for a response that can't be decoded.
        self.query_store(&Query::Outcome { name, number: seq }, |response| {
            let Response::Outcome(outcome) = *response else { return None };
            if let kv::SequenceOutcome::Done { id, answer } = outcome
                && custom::decode_reply(answer).is_some()
            {
                let answer = decode(answer).ok()?;
                return Some(Ok(WriteResponse { id, answer }));
            }
            // The session has no state machine reply for this sequence number.
            SequenceOutcome::from_response(&outcome).map(Err)
        })
    }
}

/// Extracts the state machine's reply from a response.
pub(crate) fn decode_reply_bytes(response: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let reply = custom::decode_reply(response).ok_or(UNEXPECTED_RESPONSE)?;
    Ok(reply.to_vec())
}

#[cfg(feature = "serde")]
pub(crate) fn to_cbor<T: Serialize + DeserializeOwned>(
    request: &T,
) -> Result<Vec<u8>, ClientError> {
    custom::cbor::lossy::encode_request(request).map_err(|error| {
        ClientError::invalid_request(format!("the request can't be encoded: {error}"))
    })
}

#[cfg(feature = "serde")]
pub(crate) fn from_cbor<T: Serialize + DeserializeOwned>(
    response: &[u8],
) -> Result<T, DecodeError> {
    let reply = custom::decode_reply(response).ok_or(UNEXPECTED_RESPONSE)?;
    custom::cbor::decode_response(reply).map_err(|error| {
        // `DecodeError` can't carry this text, so it is logged.
        log::warn!(target: log_target::CLIENT, "the reply of the state machine can't be decoded: {:?}", error.to_string());
        UNEXPECTED_RESPONSE
    })
}
