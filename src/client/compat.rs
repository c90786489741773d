//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use std::io::{Read, Write};
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use raft_model::*;
use raft_state::kv::{Command, ExpiryPolicy, Operation, Query, SessionState, WatchQuery};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;
use raft_wire::{AdminRequest, Consistency, RequestBody};

use super::*;

/// The aliases in `raft_node::client`.
pub mod client {
    pub use super::rules::*;
    #[cfg(feature = "tls")]
    pub use crate::ClientAuthFiles as AccessFiles;
    #[cfg(feature = "history")]
    pub use crate::KeyHistory as History;
    #[cfg(feature = "tokio")]
    pub use crate::SequenceGuard as Number;
    pub use crate::{
        CachedResponse as Remembered, ClientAuth as Access, ClientAuthError as AccessError,
        ClientError as Failure, ClientSetup as Setup, CommandResult as Outcome,
        ConnectionError as Broken, DialRequest as Dial, IncrementResult as Sum,
        InspectionResult as Inspected, KeyExpiry as KeyLife, LeaderInfo as Leader,
        LeaderProbe as Lookout, LockWaiter as Place, NodeInfo as NodeFacts,
        PipelineResponse as Received, ReadResponse as Seen, RejectedError as Refused,
        RejectionReason as Reason, ScanInterruptedError as Interrupted,
        SequenceOutcome as NumberOutcome, StepResult as Sight, SwapResult as Swap,
        TransactionResult as Transacted, UnknownOutcomeError as Unknown,
        UnknownOutcomeReason as Doubt, WatchBatch as Told, WatchError as WatchEnd,
        WriteResponse as Done, WriteResult as Changed, query_each_node as ask_each,
    };
}

/// The aliases in `raft_node::client::rules`.
pub mod rules {
    pub use crate::rules::{
        CallAction as Next, CallEvent as Event, ClientRequest as Ask, ConnectError as Unopened,
        ConnectionLostError as Lost, HandshakeOptions as Greeting, LeaderFinder as Finder,
        Sequencer as Numbering, WatchAction as WatchNext, WatchCall as Watching,
    };
}

#[doc(hidden)]
impl Call {
    pub fn gather(&self, channel: &mut Channel, id: u64) {
        self.write_request(channel, id);
    }
}

#[cfg(feature = "tokio")]
#[doc(hidden)]
impl AsyncClient {
    pub async fn put_for(
        &self,
        key: &[u8],
        value: &[u8],
        lifetime: ExpiryPolicy,
    ) -> Result<WriteResponse<u64>, ClientError> {
        self.put_with_expiry(key, value, lifetime).await
    }

    pub async fn keep_session(&self) -> Result<(), ClientError> {
        self.keep_session_alive().await
    }

    pub fn with(setup: ClientSetup) -> AsyncClient {
        Self::from_setup(setup)
    }
}

#[doc(hidden)]
impl Channel {
    pub fn change(&mut self, id: u64, timeout: Duration, command: &Command<'_>) {
        self.queue_command(id, timeout, command)
    }

    pub fn question(
        &mut self,
        id: u64,
        timeout: Duration,
        consistency: Consistency,
        query: &Query<'_>,
    ) {
        self.queue_query(id, timeout, consistency, query)
    }

    pub fn request(&mut self, id: u64, timeout: Duration, body: RequestBody) {
        self.queue_request(id, timeout, body)
    }
}

#[doc(hidden)]
impl Client {
    pub fn snapshot_piece(&mut self, id: SnapshotId, offset: u64) -> Result<Bytes, ClientError> {
        self.snapshot_chunk(id, offset)
    }

    pub fn ask_node(&mut self, request: &AdminRequest) -> Result<Bytes, ClientError> {
        self.admin_request(request)
    }

    pub fn as_one_call<T>(
        &mut self,
        requests: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.with_shared_deadline(requests)
    }

    pub fn within<T>(
        &mut self,
        limit: Duration,
        requests: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.with_time_limit(limit, requests)
    }

    pub fn with(setup: ClientSetup) -> Client {
        Self::from_setup(setup)
    }

    pub fn put_for(
        &mut self,
        key: &[u8],
        value: &[u8],
        lifetime: ExpiryPolicy,
    ) -> Result<WriteResponse<u64>, ClientError> {
        self.put_with_expiry(key, value, lifetime)
    }

    pub fn set_lifetime(
        &mut self,
        key: &[u8],
        lifetime: ExpiryPolicy,
    ) -> Result<WriteResponse<bool>, ClientError> {
        self.set_expiry(key, lifetime)
    }

    pub fn lifetime(&mut self, key: &[u8]) -> Result<ReadResponse<Option<KeyExpiry>>, ClientError> {
        self.expiry(key)
    }

    #[cfg(feature = "serde")]
    pub fn remembered<M: SerdeMachine>(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<M::Reply>>, ClientError> {
        self.cached_response::<M>(session, seq)
    }

    pub fn remembered_bytes(
        &mut self,
        session: &[u8],
        seq: u64,
    ) -> Result<ReadResponse<CachedResponse<Vec<u8>>>, ClientError> {
        self.cached_response_bytes(session, seq)
    }

    pub fn keep_session(&mut self) -> Result<(), ClientError> {
        self.keep_session_alive()
    }

    pub fn number_next(&mut self, name: &[u8], seq: u64) -> Result<(), ClientError> {
        self.set_next_seq(name, seq)
    }
}

#[doc(hidden)]
impl ClientError {
    pub fn is_by_full_memory(&self) -> bool {
        self.is_out_of_memory()
    }

    pub fn is_by_end_of_session(&self) -> bool {
        self.is_session_ended()
    }

    pub fn tried(&self) -> &[Attempt] {
        self.attempts()
    }

    pub fn is_by_unknown_user(&self) -> bool {
        self.is_unknown_user()
    }
}

#[doc(hidden)]
impl ClientRequest {
    pub fn snapshot_piece(snapshot: SnapshotId, offset: u64) -> ClientRequest {
        ClientRequest::snapshot_chunk(snapshot, offset)
    }

    pub fn about_node(request: &AdminRequest) -> ClientRequest {
        Self::admin(request)
    }

    pub fn is_for_any(&self) -> bool {
        self.can_use_any_node()
    }

    pub fn watch_as(from: Option<Index>, query: WatchQuery) -> ClientRequest {
        Self::watch_query(from, query)
    }
}

#[doc(hidden)]
impl HandshakeOptions {
    pub fn with(self, auth: &ClientAuth) -> HandshakeOptions {
        self.with_auth(auth)
    }
}

#[doc(hidden)]
impl Lock {
    pub fn queue_up(
        options: Options,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        Self::enqueue(options, name, value, ttl)
    }

    pub fn queue_up_with(
        setup: ClientSetup,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        Self::enqueue_with(setup, name, value, ttl)
    }

    pub fn keep(&mut self) -> Result<(), ClientError> {
        self.renew()
    }

    pub fn place(&self) -> LockWaiter {
        self.waiter()
    }

    pub fn wants_to_be_kept(&self) -> bool {
        self.needs_renewal()
    }
}

#[doc(hidden)]
impl Options {
    pub fn with(self, auth: &ClientAuth) -> ClientSetup {
        self.with_auth(auth)
    }
}

#[doc(hidden)]
impl Pipeline {
    pub fn under_way(&self) -> usize {
        self.in_flight()
    }

    pub fn has_room(&self) -> bool {
        self.has_capacity()
    }

    pub fn received(&mut self) -> Option<PipelineResponse> {
        self.try_receive()
    }
}

#[cfg(feature = "tokio")]
#[doc(hidden)]
impl SequenceGuard {
    pub fn part(&self) -> raft_state::kv::SessionHeader<'_> {
        self.session_header()
    }
}

#[doc(hidden)]
impl Sequencer {
    pub fn begin(&mut self, session: Session) {
        self.set_session(session)
    }

    pub fn end(&mut self) -> Option<Session> {
        self.take_session()
    }

    pub fn number_next(
        &mut self,
        name: &[u8],
        seq: u64,
        response: &ReadResponse<Option<SessionState>>,
    ) -> Result<(), ClientError> {
        self.set_next_seq(name, seq, response)
    }

    pub fn change(&mut self, operation: Operation<'_>) -> Result<ClientRequest, ClientError> {
        self.write_request(operation)
    }
}

#[doc(hidden)]
impl Session {
    pub fn ask(name: &[u8]) -> Result<ClientRequest, ClientError> {
        Self::state_request(name)
    }
}

#[doc(hidden)]
impl WatchCall {
    pub fn gather(&self, channel: &mut Channel, id: u64) {
        self.write_request(channel, id);
    }

    pub const fn with(options: Options, query: WatchQuery, from: Option<Index>) -> WatchCall {
        Self::with_query(options, query, from)
    }

    pub fn connected(
        &mut self,
        finder: &mut LeaderFinder,
        now: Time,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> WatchAction {
        self.on_connected(finder, now, cluster)
    }
}

#[doc(hidden)]
impl<S: Read + Write> Connection<S> {
    pub fn begin(
        handshake: &HandshakeOptions,
        node: Option<NodeId>,
        socket: S,
        address: IpAddr,
    ) -> Result<Connection<S>, ClientAuthError> {
        Self::new(handshake, node, socket, address)
    }
}
