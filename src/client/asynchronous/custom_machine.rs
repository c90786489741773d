//! The async client's calls to custom state machines.

use raft_model::Term;
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;

use super::AsyncClient;
use crate::blocking::custom_machine::decode_reply_bytes;
#[cfg(feature = "serde")]
use crate::blocking::custom_machine::{from_cbor, to_cbor};
use crate::session::reopen::SessionDependency;
use crate::{ClientError, ClientRequest, ReadResponse, WriteResponse};

impl AsyncClient {
    /// Applies a command to the cluster's state machine `M`, as
    /// [`Client::propose`](crate::Client::propose) does.
    #[cfg(feature = "serde")]
    pub async fn propose<M: SerdeMachine>(
        &self,
        command: &M::Command,
    ) -> Result<WriteResponse<M::Reply>, ClientError> {
        let command = to_cbor(command)?;
        let reply = self
            .write(SessionDependency::None, |session| {
                ClientRequest::propose(session, M::NAME, &command)
            })
            .await?;
        WriteResponse::decode(reply, from_cbor)
    }

    /// Queries the cluster's state machine `M`, with the configured consistency level.
    #[cfg(feature = "serde")]
    pub async fn query<M: SerdeMachine>(
        &self,
        query: &M::Query,
    ) -> Result<ReadResponse<M::Answer>, ClientError> {
        let request =
            ClientRequest::query_bytes(M::NAME, &to_cbor(query)?, self.options().consistency)?;
        ReadResponse::decode(self.execute(request).await?, from_cbor)
    }

    /// Like `propose`, for the state machine named `machine`, which has its own encoding.
    pub async fn propose_bytes(
        &self,
        machine: &str,
        command: &[u8],
    ) -> Result<WriteResponse<Vec<u8>>, ClientError> {
        let reply = self
            .write(SessionDependency::Opaque, |session| {
                ClientRequest::propose(session, machine, command)
            })
            .await?;
        WriteResponse::decode(reply, decode_reply_bytes)
    }

    /// See [`Client::propose_bytes_in_term`](crate::Client::propose_bytes_in_term).
    pub async fn propose_bytes_in_term(
        &self,
        term: Term,
        machine: &str,
        command: &[u8],
    ) -> Result<WriteResponse<Vec<u8>>, ClientError> {
        let reply = self
            .write(SessionDependency::Opaque, |session| {
                ClientRequest::propose_in_term(term, session, machine, command)
            })
            .await?;
        WriteResponse::decode(reply, decode_reply_bytes)
    }

    /// Like `propose_bytes_in_term`, for the state machine `M`.
    #[cfg(feature = "serde")]
    pub async fn propose_in_term<M: SerdeMachine>(
        &self,
        term: Term,
        command: &M::Command,
    ) -> Result<WriteResponse<M::Reply>, ClientError> {
        let command = to_cbor(command)?;
        let reply = self
            .write(SessionDependency::None, |session| {
                ClientRequest::propose_in_term(term, session, M::NAME, &command)
            })
            .await?;
        WriteResponse::decode(reply, from_cbor)
    }

    /// Like `query`, for a state machine with its own encoding.
    pub async fn query_bytes(
        &self,
        machine: &str,
        query: &[u8],
    ) -> Result<ReadResponse<Vec<u8>>, ClientError> {
        let request = ClientRequest::query_bytes(machine, query, self.options().consistency)?;
        ReadResponse::decode(self.execute(request).await?, decode_reply_bytes)
    }
}
