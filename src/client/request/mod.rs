//! Encoded client requests and their properties. Only this module decides which requests are safe
//! to retry.

pub(super) mod arguments;
pub(super) mod call;
pub(super) mod outcome;
pub(super) mod rejection;
pub(super) mod reply_limits;
pub(super) mod tracker;
pub(super) mod watch_call;

use std::time::Duration;

use raft_model::{Configuration, Index, LogTime, NodeId, SnapshotId, Term};
#[cfg(feature = "etcd")]
use raft_state::etcd::{PollRequest, Request};
use raft_state::kv::effect::{EXECUTE_ETCD_TAG, EXECUTE_REDIS_TAG};
use raft_state::kv::{
    Command, Inspection, KeyRange, Lookup, MAX_COMMAND_BYTES, PermissionChange, Permissions, Query,
    Scan, SessionHeader, SessionId, UserQuery, WatchQuery, is_valid_name,
};
use raft_state::machine::command::Envelope;
use raft_state::machine::custom;
use raft_wire::{
    AdminRequest, Consistency, LogRequest, MAX_REDIS_BATCH_BYTES, ReplyBody, RequestBody,
    encode_read, encode_write,
};

use super::connection::channel::to_timeout_ms;
use super::{Channel, ClientError, RejectionReason};

/// An encoded request: a command, a query, or an admin request about the node itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRequest(RequestKind);

#[derive(Clone, PartialEq, Eq, Debug)]
enum RequestKind {
    /// An encoded command. If `is_idempotent`, it takes effect once no matter how often it is sent.
    Write { command: Vec<u8>, is_idempotent: bool },
    /// An encoded query.
    Read { query: Vec<u8>, consistency: Consistency },
    /// Any other request, in its wire representation.
    Other(Box<RequestBody>),
}

impl ClientRequest {
    /// Creates a request that executes a command.
    ///
    /// # Errors
    ///
    /// If the command exceeds the maximum request size.
    pub fn command(command: &Command<'_>) -> Result<ClientRequest, ClientError> {
        let encoded = encode_payload(|out| command.encode(out))?;
        let is_idempotent = !matches!(
            command,
            Command::Change { session: None, .. } | Command::Transact { session: None, .. }
        );
        Ok(ClientRequest(RequestKind::Write { command: encoded, is_idempotent }))
    }

    /// Creates a request that opens a session with a nonce.
    pub(super) fn open_with_nonce(
        id: SessionId<'_>,
        timeout: Option<Duration>,
        nonce: u64,
    ) -> Result<ClientRequest, ClientError> {
        let command = encode_payload(|out| id.encode_open(timeout, Some(nonce), out))?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: true }))
    }

    /// The requests of `connect`. The read checks the credentials, and binds the client to its
    /// cluster. The dispatcher then asks for the members along with the ping.
    pub(super) fn first_contact(consistency: Consistency) -> [ClientRequest; 2] {
        [ClientRequest::probe_read(consistency), ClientRequest::ping()]
    }

    /// A small read that needs no permission, for its read index or to find a working node.
    pub(super) fn probe_read(consistency: Consistency) -> ClientRequest {
        ClientRequest::query(&Query::Session { name: b"client" }, consistency).expect("it is small")
    }

    /// The opening time in a request that opens a session with a nonce.
    pub(super) fn nonce_open_time(&self) -> Option<LogTime> {
        let RequestKind::Write { command, .. } = &self.0 else { return None };
        match Envelope::decode(command) {
            Ok(Envelope::Open { id, nonce: Some(_), .. }) => Some(id.opened_at),
            _ => None,
        }
    }

    /// Creates a request that runs a query.
    ///
    /// # Errors
    ///
    /// If the query exceeds the maximum request size.
    pub fn query(
        query: &Query<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        Ok(ClientRequest(RequestKind::Read {
            query: encode_payload(|out| query.encode(out))?,
            consistency,
        }))
    }

    /// Creates a request that executes a command on the custom state machine named `machine`. The
    /// reply is a [`ReplyBody::Done`]; decode it with `machine::own::decode_reply`.
    ///
    /// # Errors
    ///
    /// If `machine` isn't a valid name, or the command exceeds the maximum request size.
    pub fn propose(
        session: Option<SessionHeader<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let command =
            encode_payload(|out| custom::encode_command(session.as_ref(), machine, command, out))?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// Like [`ClientRequest::propose`], but only the leader of `term` accepts the command.
    pub(super) fn propose_in_term(
        term: Term,
        session: Option<SessionHeader<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let command = encode_payload(|out| {
            custom::put_term_fence(term, out);
            custom::encode_command(session.as_ref(), machine, command, out);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// Creates a request that queries the custom state machine named `machine`. The reply is a
    /// [`ReplyBody::Answer`]; decode it with `machine::own::decode_reply`.
    ///
    /// # Errors
    ///
    /// If `machine` isn't a valid name, or the query exceeds the maximum request size.
    pub fn query_bytes(
        machine: &str,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let query = encode_payload(|out| custom::encode_query(machine, query, out))?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// Creates a request that executes an encoded batch of Redis commands on the leader.
    #[doc(hidden)]
    pub fn execute(
        session: Option<SessionHeader<'_>>,
        batch: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        let command = encode_with_limit(MAX_REDIS_BATCH_BYTES, |out| {
            out.push(EXECUTE_REDIS_TAG);
            SessionHeader::encode(session.as_ref(), out);
            out.extend_from_slice(batch);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// Like `execute`, for a read-only batch.
    #[doc(hidden)]
    pub fn execute_read(
        batch: &[u8],
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode_with_limit(MAX_REDIS_BATCH_BYTES, |out| {
            out.push(EXECUTE_REDIS_TAG);
            out.extend_from_slice(batch);
        })?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// Creates a request that executes an etcd API call on the leader.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_write(
        session: Option<SessionHeader<'_>>,
        request: &Request,
    ) -> Result<ClientRequest, ClientError> {
        let command = encode_payload(|out| {
            out.push(EXECUTE_ETCD_TAG);
            SessionHeader::encode(session.as_ref(), out);
            encode_protobuf(request, out);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// Like `etcd_write`, for a read-only call.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_read(
        request: &Request,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode_payload(|out| {
            out.push(EXECUTE_ETCD_TAG);
            encode_protobuf(request, out);
        })?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// Creates a request that polls for the changes that etcd watches need. The reply is a single
    /// [`ReplyBody::Answer`] with an encoded `PollResponse`. `Consistency::Lease` routes the
    /// request to the leader, which sees changes first. Unlike a follower, the leader also never
    /// installs a snapshot, which would clear its record of recent changes.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    #[must_use]
    pub fn poll(poll: &PollRequest) -> ClientRequest {
        let mut query = vec![EXECUTE_ETCD_TAG];
        encode_protobuf(poll, &mut query);
        ClientRequest::encoded_pages(query, Consistency::Lease)
    }

    /// Creates a request that turns the connection into a *link*, over which the leader pushes
    /// notifications to a gate. `update` is the encoded link update.
    #[doc(hidden)]
    #[must_use]
    pub fn link(update: Vec<u8>) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Scan {
            consistency: Consistency::Lease,
            query: update.into(),
        })
    }

    /// Returns a copy of this sequenced write with its session header replaced.
    pub(super) fn with_session(&self, session: &SessionHeader<'_>) -> ClientRequest {
        const ENCODED_LOCALLY: &str = "this client encoded the command";
        let RequestKind::Write { command, .. } = &self.0 else {
            unreachable!("only writes have sequence numbers")
        };
        // The session header follows the state machine name if there is one, and the command's tag
        // byte otherwise.
        let (_, after_term) = custom::split_term_fence(command);
        let header_start = match custom::split_machine_name(after_term).expect(ENCODED_LOCALLY) {
            (Some(_), after_name) => command.len() - after_name.len(),
            (None, _) => 1,
        };
        let (_, rest) = custom::split_command(&command[header_start..]).expect(ENCODED_LOCALLY);
        let mut rewritten = command[..header_start].to_vec();
        SessionHeader::encode(Some(session), &mut rewritten);
        rewritten.extend_from_slice(rest);
        ClientRequest(RequestKind::Write { command: rewritten, is_idempotent: true })
    }

    /// Whether this is a Redis or etcd request, which the node runs on its executor thread. Large
    /// responses to these requests arrive in parts that must be joined.
    pub(super) fn is_redis_or_etcd(&self) -> bool {
        matches!(self.payload_tag(), Some(&(EXECUTE_REDIS_TAG | EXECUTE_ETCD_TAG)))
    }

    /// Whether a healthy node may send nothing for a long time while it processes the request. That
    /// can happen if the request is large, runs a script, waits for changes, or targets a custom
    /// state machine.
    pub(super) fn may_run_long(&self) -> bool {
        self.is_redis_or_etcd()
            || matches!(self.payload_tag(), Some(&(custom::CUSTOM_TAG | custom::TERM_FENCE_TAG)))
    }

    /// Whether the request is a command for the log.
    pub(super) const fn is_write(&self) -> bool {
        matches!(self.0, RequestKind::Write { .. })
    }

    /// The first byte of the encoded command or query, which identifies its kind.
    fn payload_tag(&self) -> Option<&u8> {
        match (&self.0, self.body()) {
            (
                RequestKind::Write { command: bytes, .. } | RequestKind::Read { query: bytes, .. },
                _,
            ) => bytes.first(),
            (_, Some(RequestBody::Scan { query, .. })) => query.first(),
            _ => None,
        }
    }

    /// Creates a request that looks up keys. The reply is a [`ReplyBody::Answer`]; decode it with
    /// [`KeyState::decode_all`](raft_state::kv::KeyState::decode_all).
    ///
    /// # Errors
    ///
    /// If the query exceeds the maximum request size.
    pub fn lookup(
        lookup: &Lookup<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        Ok(ClientRequest(RequestKind::Read {
            query: encode_payload(|out| lookup.encode(out))?,
            consistency,
        }))
    }

    /// Creates a request that modifies users and roles. The reply is a [`ReplyBody::Done`]; decode
    /// it with [`PermissionChange::decode_response`].
    #[must_use]
    pub fn permission_change(change: &PermissionChange<'_>) -> ClientRequest {
        let mut command = Vec::new();
        change.encode(&mut command);
        ClientRequest(RequestKind::Write { command, is_idempotent: false })
    }

    /// Creates a request that reads the users and roles. The reply is a [`ReplyBody::Answer`];
    /// decode it with [`Permissions::decode_response`].
    #[must_use]
    pub fn permissions(consistency: Consistency) -> ClientRequest {
        ClientRequest(RequestKind::Read { query: Permissions::query(), consistency })
    }

    /// Creates a request that identifies the client and the owners of some tokens. The reply is a
    /// [`ReplyBody::Answer`]; decode it with
    /// [`UserQueryResponse::decode`](raft_state::kv::UserQueryResponse::decode).
    #[must_use]
    pub fn known_users(query: &UserQuery, consistency: Consistency) -> ClientRequest {
        let mut encoded = Vec::new();
        query.encode(&mut encoded);
        ClientRequest(RequestKind::Read { query: encoded, consistency })
    }

    /// Creates an admin request about the node that receives it. The reply is a
    /// [`ReplyBody::Answer`].
    #[must_use]
    pub fn admin(request: &AdminRequest) -> ClientRequest {
        let mut encoded = Vec::new();
        request.encode(&mut encoded);
        ClientRequest(RequestKind::Read { query: encoded, consistency: Consistency::Stale })
    }

    /// Creates a request for the node's status.
    #[must_use]
    pub fn status() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Status)
    }

    /// Creates a no-op request, whose reply shows that the node is up.
    #[must_use]
    pub fn ping() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Ping)
    }

    /// Creates a request that transfers leadership to `to`, or to any node if `None`.
    #[must_use]
    pub fn transfer(to: Option<NodeId>) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Transfer(to))
    }

    /// Creates a request that makes every node take a snapshot.
    #[must_use]
    pub fn take_snapshot() -> ClientRequest {
        ClientRequest::from_body(RequestBody::TakeSnapshot)
    }

    /// Creates a request that lists the node's retained snapshots.
    #[must_use]
    pub fn snapshots() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Snapshots)
    }

    /// Creates a request for the chunk of a snapshot file that starts at `offset`.
    #[must_use]
    pub fn snapshot_chunk(snapshot: SnapshotId, offset: u64) -> ClientRequest {
        ClientRequest::from_body(RequestBody::SnapshotPiece { snapshot, offset })
    }

    /// Creates a membership change request. The leader rejects it unless the configuration at index
    /// `expected` is still current.
    #[must_use]
    pub fn change_members(expected: Index, members: Configuration) -> ClientRequest {
        ClientRequest::from_body(RequestBody::ChangeMembers { expected, members })
    }

    /// Creates a request for entries of the node's log.
    #[must_use]
    pub fn log(request: LogRequest) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Log(request))
    }

    /// Creates a request for all pages of a scan, read at a single index. Each page is a separate
    /// reply, and all but the last are a [`ReplyBody::Part`].
    ///
    /// # Errors
    ///
    /// If the scan exceeds the maximum request size.
    pub fn pages(scan: &Scan<'_>, consistency: Consistency) -> Result<ClientRequest, ClientError> {
        let query = encode_payload(|out| Query::Scan(*scan).encode(out))?.into();
        Ok(ClientRequest::from_body(RequestBody::Scan { consistency, query }))
    }

    /// Creates a request that inspects keys and sessions. The pages arrive as for
    /// [`ClientRequest::pages`]; decode them with
    /// [`InspectedPage::decode`](raft_state::kv::InspectedPage::decode).
    ///
    /// # Errors
    ///
    /// If the inspection exceeds the maximum request size.
    pub fn inspection(
        inspection: &Inspection<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode_payload(|out| inspection.encode(out))?.into();
        Ok(ClientRequest::from_body(RequestBody::Scan { consistency, query }))
    }

    /// Creates a request for all result pages of an encoded query.
    pub(super) fn encoded_pages(query: Vec<u8>, consistency: Consistency) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Scan { consistency, query: query.into() })
    }

    /// Creates a request that streams every change to `keys`, starting at entry `from`, or now if
    /// `from` is `None`. More replies follow the first one.
    #[must_use]
    pub fn watch(from: Option<Index>, keys: KeyRange) -> ClientRequest {
        ClientRequest::watch_query(from, WatchQuery { keys, is_detailed: false })
    }

    /// Like [`ClientRequest::watch`], but `query` also selects the level of detail.
    #[must_use]
    pub fn watch_query(from: Option<Index>, query: WatchQuery) -> ClientRequest {
        let mut keys = Vec::new();
        query.encode(&mut keys);
        ClientRequest::from_body(RequestBody::Watch { from, keys: keys.into() })
    }

    fn from_body(body: RequestBody) -> ClientRequest {
        ClientRequest(RequestKind::Other(Box::new(body)))
    }

    /// The wire body, or `None` for a command or a single-reply query.
    fn body(&self) -> Option<&RequestBody> {
        let RequestKind::Other(body) = &self.0 else { return None };
        Some(body)
    }

    /// Whether any node can serve the request, not only the leader.
    #[must_use]
    pub fn can_use_any_node(&self) -> bool {
        match (&self.0, self.body()) {
            // A follower can get a read index from the leader, but only the leader holds a lease.
            (RequestKind::Read { consistency, .. }, _)
            | (_, Some(RequestBody::Scan { consistency, .. })) => {
                *consistency != Consistency::Lease
            }
            (_, Some(RequestBody::TakeSnapshot)) => false,
            _ => !self.has_effect(),
        }
    }

    /// Whether the request is about the receiving node, so that another node would respond
    /// differently.
    pub(super) fn is_node_specific(&self) -> bool {
        use RequestBody::{Log, Ping, SnapshotPiece, Snapshots, Status};
        match &self.0 {
            RequestKind::Read { query, .. } => AdminRequest::decode(query).is_ok(),
            _ => matches!(
                self.body(),
                Some(Status | Ping | Snapshots | SnapshotPiece { .. } | Log(_))
            ),
        }
    }

    /// Whether the request is safe to retry after an attempt with an unknown outcome.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match (&self.0, self.body()) {
            (RequestKind::Write { is_idempotent, .. }, _) => *is_idempotent,
            // A retry either finds the change complete, or is rejected because `expected` is no
            // longer current.
            (_, Some(RequestBody::ChangeMembers { .. })) => true,
            _ => !self.has_effect(),
        }
    }

    /// Whether the request takes a snapshot. That can be slow on a healthy node, so the client
    /// doesn't fail over while it waits.
    pub(super) fn is_take_snapshot(&self) -> bool {
        matches!(self.body(), Some(RequestBody::TakeSnapshot))
    }

    /// Whether the request has side effects, so that an attempt with an unknown outcome may have
    /// changed state.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        match self.body() {
            // An extra snapshot only changes when the log is compacted.
            Some(RequestBody::TakeSnapshot) => false,
            Some(RequestBody::Transfer(_) | RequestBody::ChangeMembers { .. }) => true,
            _ => matches!(self.0, RequestKind::Write { .. }),
        }
    }

    /// Whether nodes of this version are known to decode the request. A node that still reports it
    /// as malformed must run an earlier version. Returns `false` for the kinds of request that
    /// aren't checked here.
    pub(super) fn is_known_well_formed(&self) -> bool {
        match &self.0 {
            _ if self.is_redis_or_etcd() => true,
            RequestKind::Write { command, .. } => {
                Command::decode(command).is_ok() || PermissionChange::decode(command).is_ok()
            }
            RequestKind::Read { query, .. } => {
                Query::decode(query).is_ok()
                    || Lookup::decode(query).is_ok()
                    || Permissions::is_query(query)
                    || UserQuery::decode(query).is_ok()
                    || AdminRequest::decode(query).is_ok()
            }
            RequestKind::Other(body) => match &**body {
                RequestBody::Scan { query, .. } => Inspection::decode(query).is_ok(),
                RequestBody::Watch { keys, .. } => {
                    WatchQuery::decode(keys).is_ok_and(|query| query.is_detailed)
                }
                _ => false,
            },
        }
    }

    /// The length of the encoded command or query.
    pub(super) fn payload_len(&self) -> usize {
        match &self.0 {
            RequestKind::Write { command, .. } => command.len(),
            RequestKind::Read { query, .. } => query.len(),
            RequestKind::Other(_) => 0,
        }
    }

    pub(super) fn is_watch(&self) -> bool {
        matches!(self.body(), Some(RequestBody::Watch { .. }))
    }

    /// Whether `reply` is of a kind that this request can receive.
    pub(super) fn matches_reply(&self, reply: &ReplyBody) -> bool {
        let body = match &self.0 {
            RequestKind::Write { .. } => return matches!(reply, ReplyBody::Done { .. }),
            RequestKind::Read { .. } => return matches!(reply, ReplyBody::Answer { .. }),
            RequestKind::Other(body) => &**body,
        };
        matches!(
            (body, reply),
            (RequestBody::Status, ReplyBody::Status(_))
                | (RequestBody::Ping, ReplyBody::Pong)
                | (RequestBody::Transfer(_), ReplyBody::Transferred { .. })
                | (RequestBody::TakeSnapshot | RequestBody::Snapshots, ReplyBody::Snapshots(_))
                | (RequestBody::SnapshotPiece { .. }, ReplyBody::Piece(_))
                | (RequestBody::ChangeMembers { .. }, ReplyBody::Members { .. })
                | (RequestBody::Log(_), ReplyBody::Log(_))
                | (RequestBody::Scan { .. }, ReplyBody::Part { .. } | ReplyBody::Answer { .. })
                | (RequestBody::Watch { .. }, ReplyBody::Events { .. })
        )
    }

    /// Appends the request to the channel's output buffer, with request id `id`.
    pub(super) fn write_request(&self, channel: &mut Channel, id: u64, timeout: Duration) {
        let (timeout_ms, out) = (to_timeout_ms(timeout), &mut channel.output);
        match &self.0 {
            RequestKind::Write { command, .. } => encode_write(id, timeout_ms, command, out),
            RequestKind::Read { query, consistency } => {
                encode_read(id, timeout_ms, *consistency, query, out)
            }
            RequestKind::Other(body) => channel.queue_request(id, timeout, (**body).clone()),
        }
    }
}

#[cfg(feature = "etcd")]
fn encode_protobuf(message: &impl prost::Message, out: &mut Vec<u8>) {
    out.reserve(message.encoded_len());
    message.encode(out).expect("encoding into a Vec can't fail");
}

fn validate_machine_name(name: &str) -> Result<(), ClientError> {
    let invalid_name =
        || ClientError::invalid_request(format!("{name:?} is not a valid state machine name"));
    is_valid_name(name).then_some(()).ok_or_else(invalid_name)
}

/// Encodes a command or query. Fails if it exceeds the maximum request size.
fn encode_payload(encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, ClientError> {
    encode_with_limit(MAX_COMMAND_BYTES, encode)
}

fn encode_with_limit(
    max_bytes: usize,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Result<Vec<u8>, ClientError> {
    // Most requests fit, and need only this one allocation.
    let mut encoded = Vec::with_capacity(256);
    encode(&mut encoded);
    let len = encoded.len();
    if len <= max_bytes {
        return Ok(encoded);
    }
    Err(ClientError::rejected(RejectionReason::TooLarge { bytes: len }, Vec::new()))
}
