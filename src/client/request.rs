//! Requests. This file alone decides which of them may be sent again.

use std::time::Duration;

use raft_model::{Configuration, Index, NodeId, SnapshotId, Term};
#[cfg(feature = "etcd")]
use raft_state::etcd::{PollRequest, Request};
use raft_state::kv::effect::{EXECUTE, EXECUTE_ETCD};
use raft_state::kv::{
    Command, Inspection, KeyRange, Lookup, MAX_COMMAND_BYTES, PermissionChange, Permissions, Query,
    Scan, SessionHeader, UserQuery, WatchQuery, is_valid_name,
};
use raft_state::machine::custom;
use raft_wire::{
    AdminRequest, Consistency, LogRequest, MAX_REDIS_BATCH_BYTES, ReplyBody, RequestBody,
    encode_read, encode_write,
};

use super::channel::to_timeout_ms;
use super::{Channel, ClientError, RejectionReason};

/// A request: a command, a query, or a question about the node itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRequest(RequestKind);

#[derive(Clone, PartialEq, Eq, Debug)]
enum RequestKind {
    /// An encoded command. `once`: it takes effect once, however often it is sent.
    Write { command: Vec<u8>, is_idempotent: bool },
    /// An encoded query.
    Read { query: Vec<u8>, consistency: Consistency },
    /// Every other request, as it is sent.
    Other(Box<RequestBody>),
}

impl ClientRequest {
    /// A request to carry out a command.
    ///
    /// # Errors
    ///
    /// If the command is longer than any node accepts.
    pub fn command(command: &Command<'_>) -> Result<ClientRequest, ClientError> {
        let encoded = encode(|out| command.encode(out))?;
        let is_idempotent = !matches!(
            command,
            Command::Change { session: None, .. } | Command::Transact { session: None, .. }
        );
        Ok(ClientRequest(RequestKind::Write { command: encoded, is_idempotent }))
    }

    /// A request to answer a query.
    ///
    /// # Errors
    ///
    /// If the query is longer than any node accepts.
    pub fn query(
        query: &Query<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        Ok(ClientRequest(RequestKind::Read {
            query: encode(|out| query.encode(out))?,
            consistency,
        }))
    }

    /// A request to carry out a command of the state machine of this name. It is answered with
    /// [`ReplyBody::Done`], which `machine::own::decode_reply` reads.
    ///
    /// # Errors
    ///
    /// If no machine can have this name, or the command is longer than any node accepts.
    pub fn propose(
        session: Option<SessionHeader<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let command =
            encode(|out| custom::encode_command(session.as_ref(), machine, command, out))?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// Like [`ClientRequest::propose`], but only the leader of this term takes it.
    pub(super) fn propose_in_term(
        term: Term,
        session: Option<SessionHeader<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let command = encode(|out| {
            custom::put_term_fence(term, out);
            custom::encode_command(session.as_ref(), machine, command, out);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// A request to answer a query of the state machine of this name. It is answered with
    /// [`ReplyBody::Answer`], which `machine::own::decode_reply` reads.
    ///
    /// # Errors
    ///
    /// If no machine can have this name, or the query is longer than any node accepts.
    pub fn query_bytes(
        machine: &str,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        validate_machine_name(machine)?;
        let query = encode(|out| custom::encode_query(machine, query, out))?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// A request that the leader executes an encoded batch of Redis commands.
    #[doc(hidden)]
    pub fn execute(
        session: Option<SessionHeader<'_>>,
        batch: &[u8],
    ) -> Result<ClientRequest, ClientError> {
        let command = encode_with_limit(MAX_REDIS_BATCH_BYTES, |out| {
            out.push(EXECUTE);
            SessionHeader::encode(session.as_ref(), out);
            out.extend_from_slice(batch);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// The same for a batch that changes nothing.
    #[doc(hidden)]
    pub fn execute_read(
        batch: &[u8],
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode_with_limit(MAX_REDIS_BATCH_BYTES, |out| {
            out.push(EXECUTE);
            out.extend_from_slice(batch);
        })?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// A request that the leader executes a call of etcd's API.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_write(
        session: Option<SessionHeader<'_>>,
        request: &Request,
    ) -> Result<ClientRequest, ClientError> {
        let command = encode(|out| {
            out.push(EXECUTE_ETCD);
            SessionHeader::encode(session.as_ref(), out);
            encode_protobuf(request, out);
        })?;
        Ok(ClientRequest(RequestKind::Write { command, is_idempotent: session.is_some() }))
    }

    /// The same for a call that changes nothing.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_read(
        request: &Request,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode(|out| {
            out.push(EXECUTE_ETCD);
            encode_protobuf(request, out);
        })?;
        Ok(ClientRequest(RequestKind::Read { query, consistency }))
    }

    /// A request for changes, which one [`ReplyBody::Answer`] with an encoded `Changes` answers. It goes to
    /// the leader, which has them first, and whose journal no installed snapshot has just emptied.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    #[must_use]
    pub fn poll(poll: &PollRequest) -> ClientRequest {
        let mut query = vec![EXECUTE_ETCD];
        encode_protobuf(poll, &mut query);
        ClientRequest::encoded_pages(query, Consistency::Lease)
    }

    /// A request that makes the connection a gate's link to the leader, with the encoded update for that.
    #[doc(hidden)]
    #[must_use]
    pub fn link(update: Vec<u8>) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Scan {
            consistency: Consistency::Lease,
            query: update.into(),
        })
    }

    /// The same numbered change, with another session part.
    pub(super) fn with_session(&self, session: &SessionHeader<'_>) -> ClientRequest {
        const ENCODED_LOCALLY: &str = "this client has encoded the change";
        let RequestKind::Write { command, .. } = &self.0 else {
            unreachable!("only changes have numbers")
        };
        // The session part follows the machine's name, or else the byte with the kind of the command.
        let (_, after_term) = custom::split_term_fence(command);
        let part_start = match custom::split_name(after_term).expect(ENCODED_LOCALLY) {
            (Some(_), after_name) => command.len() - after_name.len(),
            (None, _) => 1,
        };
        let (_, rest) = custom::split_command(&command[part_start..]).expect(ENCODED_LOCALLY);
        let mut rewritten = command[..part_start].to_vec();
        SessionHeader::encode(Some(session), &mut rewritten);
        rewritten.extend_from_slice(rest);
        ClientRequest(RequestKind::Write { command: rewritten, is_idempotent: true })
    }

    /// Whether a node executes it. Then a long answer comes in parts, which belong together.
    pub(super) fn is_executed(&self) -> bool {
        matches!(self.first_byte(), Some(&(EXECUTE | EXECUTE_ETCD)))
    }

    /// Whether a node that works on it may have nothing to say for long: it is large, has a script,
    /// waits for changes, or is for a program's own machine.
    pub(super) fn may_run_long(&self) -> bool {
        self.is_executed()
            || matches!(self.first_byte(), Some(&(custom::CUSTOM_TAG | custom::TERM_FENCE_TAG)))
    }

    fn first_byte(&self) -> Option<&u8> {
        match (&self.0, self.body()) {
            (
                RequestKind::Write { command: bytes, .. } | RequestKind::Read { query: bytes, .. },
                _,
            ) => bytes.first(),
            (_, Some(RequestBody::Scan { query, .. })) => query.first(),
            _ => None,
        }
    }

    /// A request to look up keys. It is answered with [`ReplyBody::Answer`], which
    /// [`KeyState::decode_all`](raft_state::kv::KeyState::decode_all) reads.
    ///
    /// # Errors
    ///
    /// If the query is longer than any node accepts.
    pub fn lookup(
        lookup: &Lookup<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        Ok(ClientRequest(RequestKind::Read {
            query: encode(|out| lookup.encode(out))?,
            consistency,
        }))
    }

    /// A request to change the users and roles. It is answered with [`ReplyBody::Done`], which
    /// [`PermissionChange::decode_response`] reads.
    #[must_use]
    pub fn permission_change(change: &PermissionChange<'_>) -> ClientRequest {
        let mut command = Vec::new();
        change.encode(&mut command);
        ClientRequest(RequestKind::Write { command, is_idempotent: false })
    }

    /// A request for the users and roles. It is answered with [`ReplyBody::Answer`], which
    /// [`Permissions::decode_response`] reads.
    #[must_use]
    pub fn permissions(consistency: Consistency) -> ClientRequest {
        ClientRequest(RequestKind::Read { query: Permissions::query(), consistency })
    }

    /// A request to tell who is who. It is answered with [`ReplyBody::Answer`], which
    /// [`UserQueryResponse::decode`](raft_state::kv::UserQueryResponse::decode) reads.
    #[must_use]
    pub fn known_users(query: &UserQuery, consistency: Consistency) -> ClientRequest {
        let mut encoded = Vec::new();
        query.encode(&mut encoded);
        ClientRequest(RequestKind::Read { query: encoded, consistency })
    }

    /// A question about the node that answers. It is answered with [`ReplyBody::Answer`].
    #[must_use]
    pub fn admin(request: &AdminRequest) -> ClientRequest {
        let mut encoded = Vec::new();
        request.encode(&mut encoded);
        ClientRequest(RequestKind::Read { query: encoded, consistency: Consistency::Stale })
    }

    /// A request for the status of the node.
    #[must_use]
    pub fn status() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Status)
    }

    /// A request that does nothing. Its answer shows that the node is up.
    #[must_use]
    pub fn ping() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Ping)
    }

    /// A request to transfer leadership to this node, or to any.
    #[must_use]
    pub fn transfer(to: Option<NodeId>) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Transfer(to))
    }

    /// A request that every node takes a snapshot.
    #[must_use]
    pub fn take_snapshot() -> ClientRequest {
        ClientRequest::from_body(RequestBody::TakeSnapshot)
    }

    /// A request for the list of snapshots that the node keeps.
    #[must_use]
    pub fn snapshots() -> ClientRequest {
        ClientRequest::from_body(RequestBody::Snapshots)
    }

    /// A request for the bytes of a snapshot file, beginning at `offset`.
    #[must_use]
    pub fn snapshot_chunk(snapshot: SnapshotId, offset: u64) -> ClientRequest {
        ClientRequest::from_body(RequestBody::SnapshotPiece { snapshot, offset })
    }

    /// A request to change the members to these. The leader refuses it unless the configuration at
    /// index `expected` is still in force.
    #[must_use]
    pub fn change_members(expected: Index, members: Configuration) -> ClientRequest {
        ClientRequest::from_body(RequestBody::ChangeMembers { expected, members })
    }

    /// A request for entries of the node's log.
    #[must_use]
    pub fn log(request: LogRequest) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Log(request))
    }

    /// A request for all pages of a scan, as of one index. Each page is a reply of its own: a
    /// [`ReplyBody::Part`], except for the last.
    ///
    /// # Errors
    ///
    /// If the scan is longer than any node accepts.
    pub fn pages(scan: &Scan<'_>, consistency: Consistency) -> Result<ClientRequest, ClientError> {
        let query = encode(|out| Query::Scan(*scan).encode(out))?.into();
        Ok(ClientRequest::from_body(RequestBody::Scan { consistency, query }))
    }

    /// A request to inspect keys and sessions. Its pages are replies like those of [`ClientRequest::pages`],
    /// which [`InspectedPage::decode`](raft_state::kv::InspectedPage::decode) reads.
    ///
    /// # Errors
    ///
    /// If the inspection is longer than any node accepts.
    pub fn inspection(
        inspection: &Inspection<'_>,
        consistency: Consistency,
    ) -> Result<ClientRequest, ClientError> {
        let query = encode(|out| inspection.encode(out))?.into();
        Ok(ClientRequest::from_body(RequestBody::Scan { consistency, query }))
    }

    /// A request for all pages of the answer to an encoded query.
    pub(super) fn encoded_pages(query: Vec<u8>, consistency: Consistency) -> ClientRequest {
        ClientRequest::from_body(RequestBody::Scan { consistency, query: query.into() })
    }

    /// A request for every change of these keys by the entry `from` and later ones, or from now on
    /// if it is `None`. Further replies follow the first one.
    #[must_use]
    pub fn watch(from: Option<Index>, keys: KeyRange) -> ClientRequest {
        ClientRequest::watch_query(from, WatchQuery { keys, is_detailed: false })
    }

    /// Like [`ClientRequest::watch`], with the form of the changes.
    #[must_use]
    pub fn watch_query(from: Option<Index>, query: WatchQuery) -> ClientRequest {
        let mut keys = Vec::new();
        query.encode(&mut keys);
        ClientRequest::from_body(RequestBody::Watch { from, keys: keys.into() })
    }

    fn from_body(body: RequestBody) -> ClientRequest {
        ClientRequest(RequestKind::Other(Box::new(body)))
    }

    /// The request, unless it is a command or a query with one answer.
    fn body(&self) -> Option<&RequestBody> {
        let RequestKind::Other(body) = &self.0 else { return None };
        Some(body)
    }

    /// Whether any node can answer, not only the leader.
    #[must_use]
    pub fn can_use_any_node(&self) -> bool {
        match (&self.0, self.body()) {
            // A follower asks the leader for the read index, but only the leader has a lease.
            (RequestKind::Read { consistency, .. }, _)
            | (_, Some(RequestBody::Scan { consistency, .. })) => {
                *consistency != Consistency::Lease
            }
            (_, Some(RequestBody::TakeSnapshot)) => false,
            _ => !self.has_effect(),
        }
    }

    /// Whether it is about the node that answers, so that another node would answer something else.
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

    /// Whether the request may be sent again after an attempt with unknown outcome.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match (&self.0, self.body()) {
            (RequestKind::Write { is_idempotent, .. }, _) => *is_idempotent,
            // The second attempt finds the change done, or is refused because `expected` is no
            // longer in force.
            (_, Some(RequestBody::ChangeMembers { .. })) => true,
            _ => !self.has_effect(),
        }
    }

    /// Whether the answer may take long although all is well. Then no other node is asked
    /// meanwhile.
    pub(super) fn is_take_snapshot(&self) -> bool {
        matches!(self.body(), Some(RequestBody::TakeSnapshot))
    }

    /// Whether an attempt with unknown outcome may have changed something.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        match self.body() {
            // One more snapshot changes nothing but the time when the log is removed.
            Some(RequestBody::TakeSnapshot) => false,
            Some(RequestBody::Transfer(_) | RequestBody::ChangeMembers { .. }) => true,
            _ => matches!(self.0, RequestKind::Write { .. }),
        }
    }

    /// Whether this version's own nodes can read the command or query. If a node calls it malformed
    /// all the same, the node runs an earlier version.
    pub(super) fn is_well_formed(&self) -> bool {
        match &self.0 {
            _ if self.is_executed() => true,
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

    /// The length of its command or query.
    pub(super) fn payload_len(&self) -> usize {
        match &self.0 {
            RequestKind::Write { command, .. } => command.len(),
            RequestKind::Read { query, .. } => query.len(),
            RequestKind::Other(_) => 0,
        }
    }

    /// Whether it watches keys.
    pub(super) fn is_watch(&self) -> bool {
        matches!(self.body(), Some(RequestBody::Watch { .. }))
    }

    /// Whether a reply of this kind can be the answer.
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

    /// Adds the request to the output of the channel, with the number `id`.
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
    message.encode(out).expect("a vector has room");
}

fn validate_machine_name(name: &str) -> Result<(), ClientError> {
    let invalid_name =
        || ClientError::invalid_request(format!("no state machine can have the name {name:?}"));
    is_valid_name(name).then_some(()).ok_or_else(invalid_name)
}

/// Encodes a command or query, and refuses one that is longer than any node accepts.
fn encode(encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, ClientError> {
    encode_with_limit(MAX_COMMAND_BYTES, encode)
}

fn encode_with_limit(
    max_bytes: usize,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Result<Vec<u8>, ClientError> {
    // Most requests fit, and need only this one allocation.
    let mut encoded = Vec::with_capacity(256);
    encode(&mut encoded);
    let bytes = encoded.len();
    if bytes <= max_bytes {
        return Ok(encoded);
    }
    Err(ClientError::rejected(RejectionReason::TooLarge { bytes }, Vec::new()))
}
