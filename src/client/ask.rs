//! Requests. This file alone decides which of them may be sent again.

use std::time::Duration;

use raft_model::{Configuration, Index, NodeId, SnapshotId, Term};
#[cfg(feature = "etcd")]
use raft_state::etcd::{Poll, Request};
use raft_state::kv::effect::{EXECUTE, EXECUTE_ETCD};
use raft_state::kv::{
    Command, Inspection, KeyRange, Lookup, MAX_COMMAND_BYTES, PermissionChange, Permissions, Query,
    Scan, SessionPart, UserQuery, WatchQuery, is_name,
};
use raft_state::machine::own;
use raft_wire::{
    Consistency, LogQuestion, MAX_CALLS_BYTES, NodeQuestion, ReplyBody, RequestBody, encode_read,
    encode_write,
};

use super::channel::milliseconds;
use super::{Channel, Failure, Reason};

/// A request: a command, a query, or a question about the node itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask(Kind);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Kind {
    /// An encoded command. `once`: it takes effect once, however often it is sent.
    Change { command: Vec<u8>, once: bool },
    /// An encoded query.
    Question { query: Vec<u8>, consistency: Consistency },
    /// Every other request, as it is sent.
    Other(Box<RequestBody>),
}

impl Ask {
    /// A request to carry out a command.
    ///
    /// # Errors
    ///
    /// If the command is longer than any node accepts.
    pub fn command(command: &Command<'_>) -> Result<Ask, Failure> {
        let encoded = encode(|out| command.encode(out))?;
        let once = !matches!(
            command,
            Command::Change { session: None, .. } | Command::Transact { session: None, .. }
        );
        Ok(Ask(Kind::Change { command: encoded, once }))
    }

    /// A request to answer a query.
    ///
    /// # Errors
    ///
    /// If the query is longer than any node accepts.
    pub fn query(query: &Query<'_>, consistency: Consistency) -> Result<Ask, Failure> {
        Ok(Ask(Kind::Question { query: encode(|out| query.encode(out))?, consistency }))
    }

    /// A request to carry out a command of the state machine of this name. It is answered with
    /// [`ReplyBody::Done`], which `machine::own::decode_reply` reads.
    ///
    /// # Errors
    ///
    /// If no machine can have this name, or the command is longer than any node accepts.
    pub fn propose(
        session: Option<SessionPart<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<Ask, Failure> {
        check_machine(machine)?;
        let command = encode(|out| own::encode_command(session.as_ref(), machine, command, out))?;
        Ok(Ask(Kind::Change { command, once: session.is_some() }))
    }

    /// Like [`Ask::propose`], but only the leader of this term takes it.
    pub(super) fn propose_in_term(
        term: Term,
        session: Option<SessionPart<'_>>,
        machine: &str,
        command: &[u8],
    ) -> Result<Ask, Failure> {
        check_machine(machine)?;
        let command = encode(|out| {
            own::put_term(term, out);
            own::encode_command(session.as_ref(), machine, command, out);
        })?;
        Ok(Ask(Kind::Change { command, once: session.is_some() }))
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
    ) -> Result<Ask, Failure> {
        check_machine(machine)?;
        let query = encode(|out| own::encode_query(machine, query, out))?;
        Ok(Ask(Kind::Question { query, consistency }))
    }

    /// A request that the leader executes an encoded batch of Redis commands.
    #[doc(hidden)]
    pub fn execute(session: Option<SessionPart<'_>>, batch: &[u8]) -> Result<Ask, Failure> {
        let command = encode_up_to(MAX_CALLS_BYTES, |out| {
            out.push(EXECUTE);
            SessionPart::encode(session.as_ref(), out);
            out.extend_from_slice(batch);
        })?;
        Ok(Ask(Kind::Change { command, once: session.is_some() }))
    }

    /// The same for a batch that changes nothing.
    #[doc(hidden)]
    pub fn execute_read(batch: &[u8], consistency: Consistency) -> Result<Ask, Failure> {
        let query = encode_up_to(MAX_CALLS_BYTES, |out| {
            out.push(EXECUTE);
            out.extend_from_slice(batch);
        })?;
        Ok(Ask(Kind::Question { query, consistency }))
    }

    /// A request that the leader executes a call of etcd's API.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_write(session: Option<SessionPart<'_>>, request: &Request) -> Result<Ask, Failure> {
        let command = encode(|out| {
            out.push(EXECUTE_ETCD);
            SessionPart::encode(session.as_ref(), out);
            put_message(request, out);
        })?;
        Ok(Ask(Kind::Change { command, once: session.is_some() }))
    }

    /// The same for a call that changes nothing.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    pub fn etcd_read(request: &Request, consistency: Consistency) -> Result<Ask, Failure> {
        let query = encode(|out| {
            out.push(EXECUTE_ETCD);
            put_message(request, out);
        })?;
        Ok(Ask(Kind::Question { query, consistency }))
    }

    /// A request for changes, which one [`ReplyBody::Answer`] with an encoded `Changes` answers. It goes to
    /// the leader, which has them first, and whose journal no installed snapshot has just emptied.
    #[cfg(feature = "etcd")]
    #[doc(hidden)]
    #[must_use]
    pub fn poll(poll: &Poll) -> Ask {
        let mut query = vec![EXECUTE_ETCD];
        put_message(poll, &mut query);
        Ask::encoded_pages(query, Consistency::Lease)
    }

    /// A request that makes the connection a gate's link to the leader, with the encoded update for that.
    #[doc(hidden)]
    #[must_use]
    pub fn link(update: Vec<u8>) -> Ask {
        Ask::new(RequestBody::Scan { consistency: Consistency::Lease, query: update.into() })
    }

    /// The same numbered change, with another session part.
    pub(super) fn moved_to(&self, session: &SessionPart<'_>) -> Ask {
        const OWN_ENCODING: &str = "this client has encoded the change";
        let Kind::Change { command, .. } = &self.0 else {
            unreachable!("only changes have numbers")
        };
        // The session part follows the machine's name, or else the byte with the kind of the command.
        let (_, named) = own::split_term(command);
        let part_start = match own::split_name(named).expect(OWN_ENCODING) {
            (Some(_), after_name) => command.len() - after_name.len(),
            (None, _) => 1,
        };
        let (_, rest) = own::split_command(&command[part_start..]).expect(OWN_ENCODING);
        let mut moved = command[..part_start].to_vec();
        SessionPart::encode(Some(session), &mut moved);
        moved.extend_from_slice(rest);
        Ask(Kind::Change { command: moved, once: true })
    }

    /// Whether a node executes it. Then a long answer comes in parts, which belong together.
    pub(super) fn is_executed(&self) -> bool {
        matches!(self.first_byte(), Some(&(EXECUTE | EXECUTE_ETCD)))
    }

    /// Whether a node that works on it may have nothing to say for long: it is large, has a script,
    /// waits for changes, or is for a program's own machine.
    pub(super) fn may_be_long(&self) -> bool {
        self.is_executed() || matches!(self.first_byte(), Some(&(own::OWN | own::IN_TERM)))
    }

    fn first_byte(&self) -> Option<&u8> {
        match (&self.0, self.body()) {
            (Kind::Change { command: bytes, .. } | Kind::Question { query: bytes, .. }, _) => {
                bytes.first()
            }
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
    pub fn lookup(lookup: &Lookup<'_>, consistency: Consistency) -> Result<Ask, Failure> {
        Ok(Ask(Kind::Question { query: encode(|out| lookup.encode(out))?, consistency }))
    }

    /// A request to change the users and roles. It is answered with [`ReplyBody::Done`], which
    /// [`PermissionChange::decode_answer`] reads.
    #[must_use]
    pub fn permission_change(change: &PermissionChange<'_>) -> Ask {
        let mut command = Vec::new();
        change.encode(&mut command);
        Ask(Kind::Change { command, once: false })
    }

    /// A request for the users and roles. It is answered with [`ReplyBody::Answer`], which
    /// [`Permissions::decode_answer`] reads.
    #[must_use]
    pub fn permissions(consistency: Consistency) -> Ask {
        Ask(Kind::Question { query: Permissions::query(), consistency })
    }

    /// A request to tell who is who. It is answered with [`ReplyBody::Answer`], which
    /// [`KnownUsers::decode_answer`](raft_state::kv::KnownUsers::decode_answer) reads.
    #[must_use]
    pub fn known_users(query: &UserQuery, consistency: Consistency) -> Ask {
        let mut encoded = Vec::new();
        query.encode(&mut encoded);
        Ask(Kind::Question { query: encoded, consistency })
    }

    /// A question about the node that answers. It is answered with [`ReplyBody::Answer`].
    #[must_use]
    pub fn about_node(question: &NodeQuestion) -> Ask {
        let mut encoded = Vec::new();
        question.encode(&mut encoded);
        Ask(Kind::Question { query: encoded, consistency: Consistency::Stale })
    }

    /// A request for the status of the node.
    #[must_use]
    pub fn status() -> Ask {
        Ask::new(RequestBody::Status)
    }

    /// A request that does nothing. Its answer shows that the node is up.
    #[must_use]
    pub fn ping() -> Ask {
        Ask::new(RequestBody::Ping)
    }

    /// A request to transfer leadership to this node, or to any.
    #[must_use]
    pub fn transfer(to: Option<NodeId>) -> Ask {
        Ask::new(RequestBody::Transfer(to))
    }

    /// A request that every node takes a snapshot.
    #[must_use]
    pub fn take_snapshot() -> Ask {
        Ask::new(RequestBody::TakeSnapshot)
    }

    /// A request for the list of snapshots that the node keeps.
    #[must_use]
    pub fn snapshots() -> Ask {
        Ask::new(RequestBody::Snapshots)
    }

    /// A request for the bytes of a snapshot file, beginning at `offset`.
    #[must_use]
    pub fn snapshot_chunk(snapshot: SnapshotId, offset: u64) -> Ask {
        Ask::new(RequestBody::SnapshotPiece { snapshot, offset })
    }

    /// A request to change the members to these. The leader refuses it unless the configuration at
    /// index `expected` is still in force.
    #[must_use]
    pub fn change_members(expected: Index, members: Configuration) -> Ask {
        Ask::new(RequestBody::ChangeMembers { expected, members })
    }

    /// A request for entries of the node's log.
    #[must_use]
    pub fn log(question: LogQuestion) -> Ask {
        Ask::new(RequestBody::Log(question))
    }

    /// A request for all pages of a scan, as of one index. Each page is a reply of its own: a
    /// [`ReplyBody::Part`], except for the last.
    ///
    /// # Errors
    ///
    /// If the scan is longer than any node accepts.
    pub fn pages(scan: &Scan<'_>, consistency: Consistency) -> Result<Ask, Failure> {
        let query = encode(|out| Query::Scan(*scan).encode(out))?.into();
        Ok(Ask::new(RequestBody::Scan { consistency, query }))
    }

    /// A request to inspect keys and sessions. Its pages are replies like those of [`Ask::pages`],
    /// which [`InspectedPage::decode`](raft_state::kv::InspectedPage::decode) reads.
    ///
    /// # Errors
    ///
    /// If the inspection is longer than any node accepts.
    pub fn inspection(
        inspection: &Inspection<'_>,
        consistency: Consistency,
    ) -> Result<Ask, Failure> {
        let query = encode(|out| inspection.encode(out))?.into();
        Ok(Ask::new(RequestBody::Scan { consistency, query }))
    }

    /// A request for all pages of the answer to an encoded query.
    pub(super) fn encoded_pages(query: Vec<u8>, consistency: Consistency) -> Ask {
        Ask::new(RequestBody::Scan { consistency, query: query.into() })
    }

    /// A request for every change of these keys by the entry `from` and later ones, or from now on
    /// if it is `None`. Further replies follow the first one.
    #[must_use]
    pub fn watch(from: Option<Index>, keys: KeyRange) -> Ask {
        Ask::watch_as(from, WatchQuery { keys, is_detailed: false })
    }

    /// Like [`Ask::watch`], with the form of the changes.
    #[must_use]
    pub fn watch_as(from: Option<Index>, query: WatchQuery) -> Ask {
        let mut keys = Vec::new();
        query.encode(&mut keys);
        Ask::new(RequestBody::Watch { from, keys: keys.into() })
    }

    fn new(body: RequestBody) -> Ask {
        Ask(Kind::Other(Box::new(body)))
    }

    /// The request, unless it is a command or a query with one answer.
    fn body(&self) -> Option<&RequestBody> {
        let Kind::Other(body) = &self.0 else { return None };
        Some(body)
    }

    /// Whether any node can answer, not only the leader.
    #[must_use]
    pub fn is_for_any(&self) -> bool {
        match (&self.0, self.body()) {
            // A follower asks the leader for the read index, but only the leader has a lease.
            (Kind::Question { consistency, .. }, _)
            | (_, Some(RequestBody::Scan { consistency, .. })) => {
                *consistency != Consistency::Lease
            }
            (_, Some(RequestBody::TakeSnapshot)) => false,
            _ => !self.has_effect(),
        }
    }

    /// Whether it is about the node that answers, so that another node would answer something else.
    pub(super) fn is_local(&self) -> bool {
        use RequestBody::{Log, Ping, SnapshotPiece, Snapshots, Status};
        match &self.0 {
            Kind::Question { query, .. } => NodeQuestion::decode(query).is_ok(),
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
            (Kind::Change { once, .. }, _) => *once,
            // The second attempt finds the change done, or is refused because `expected` is no
            // longer in force.
            (_, Some(RequestBody::ChangeMembers { .. })) => true,
            _ => !self.has_effect(),
        }
    }

    /// Whether the answer may take long although all is well. Then no other node is asked
    /// meanwhile.
    pub(super) fn takes_its_time(&self) -> bool {
        matches!(self.body(), Some(RequestBody::TakeSnapshot))
    }

    /// Whether an attempt with unknown outcome may have changed something.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        match self.body() {
            // One more snapshot changes nothing but the time when the log is removed.
            Some(RequestBody::TakeSnapshot) => false,
            Some(RequestBody::Transfer(_) | RequestBody::ChangeMembers { .. }) => true,
            _ => matches!(self.0, Kind::Change { .. }),
        }
    }

    /// Whether this version's own nodes can read the command or query. If a node calls it malformed
    /// all the same, the node runs an earlier version.
    pub(super) fn is_well_formed(&self) -> bool {
        match &self.0 {
            _ if self.is_executed() => true,
            Kind::Change { command, .. } => {
                Command::decode(command).is_ok() || PermissionChange::decode(command).is_ok()
            }
            Kind::Question { query, .. } => {
                Query::decode(query).is_ok()
                    || Lookup::decode(query).is_ok()
                    || Permissions::is_query(query)
                    || UserQuery::decode(query).is_ok()
                    || NodeQuestion::decode(query).is_ok()
            }
            Kind::Other(body) => match &**body {
                RequestBody::Scan { query, .. } => Inspection::decode(query).is_ok(),
                RequestBody::Watch { keys, .. } => {
                    WatchQuery::decode(keys).is_ok_and(|query| query.is_detailed)
                }
                _ => false,
            },
        }
    }

    /// The length of its command or query.
    pub(super) fn bytes(&self) -> usize {
        match &self.0 {
            Kind::Change { command, .. } => command.len(),
            Kind::Question { query, .. } => query.len(),
            Kind::Other(_) => 0,
        }
    }

    /// Whether it watches keys.
    pub(super) fn is_watch(&self) -> bool {
        matches!(self.body(), Some(RequestBody::Watch { .. }))
    }

    /// Whether a reply of this kind can be the answer.
    pub(super) fn is_answered_by(&self, reply: &ReplyBody) -> bool {
        let body = match &self.0 {
            Kind::Change { .. } => return matches!(reply, ReplyBody::Done { .. }),
            Kind::Question { .. } => return matches!(reply, ReplyBody::Answer { .. }),
            Kind::Other(body) => &**body,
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
        let (timeout_ms, out) = (milliseconds(timeout), &mut channel.output);
        match &self.0 {
            Kind::Change { command, .. } => encode_write(id, timeout_ms, command, out),
            Kind::Question { query, consistency } => {
                encode_read(id, timeout_ms, *consistency, query, out)
            }
            Kind::Other(body) => channel.request(id, timeout, (**body).clone()),
        }
    }
}

#[cfg(feature = "etcd")]
fn put_message(message: &impl prost::Message, out: &mut Vec<u8>) {
    out.reserve(message.encoded_len());
    message.encode(out).expect("a vector has room");
}

fn check_machine(name: &str) -> Result<(), Failure> {
    let wrong = || Failure::unsent(format!("no state machine can have the name {name:?}"));
    is_name(name).then_some(()).ok_or_else(wrong)
}

/// Encodes a command or query, and refuses one that is longer than any node accepts.
fn encode(encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, Failure> {
    encode_up_to(MAX_COMMAND_BYTES, encode)
}

fn encode_up_to(max_bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, Failure> {
    // Most requests fit, and need only this one allocation.
    let mut encoded = Vec::with_capacity(256);
    encode(&mut encoded);
    let bytes = encoded.len();
    if bytes <= max_bytes {
        return Ok(encoded);
    }
    Err(Failure::refused(Reason::TooLarge { bytes }, Vec::new()))
}
