//! Requests. This file alone decides which of them may be sent again.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::{Channel, Failure, Reason};
use crate::kv::{
    Command, Inspection, KeyRange, Lookup, MAX_COMMAND_BYTES, PermissionChange, Permissions, Query,
    Scan, UserQuery, WatchQuery,
};
use crate::model::{Configuration, Index, NodeId, SnapshotId};
use crate::wire::{Consistency, LogQuestion, NodeQuestion, ReplyBody, RequestBody};

/// A request: a command, a query, or a question about the node itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask(Kind);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Kind {
    /// An encoded command. `once`: it takes effect once, however often it is sent.
    Change {
        command: Vec<u8>,
        once: bool,
    },
    /// An encoded query.
    Question {
        query: Vec<u8>,
        consistency: Consistency,
    },
    Status,
    Ping,
    Transfer(Option<NodeId>),
    TakeSnapshot,
    Snapshots,
    SnapshotChunk {
        snapshot: SnapshotId,
        offset: u64,
    },
    ChangeMembers {
        expected: Index,
        members: Configuration,
    },
    Log(LogQuestion),
    /// An encoded scan or inspection that returns all of its pages.
    Pages {
        query: Vec<u8>,
        consistency: Consistency,
    },
    Watch {
        from: Option<Index>,
        query: WatchQuery,
    },
}

impl Ask {
    /// A request to carry out a command.
    ///
    /// # Errors
    ///
    /// If the command is longer than any node accepts.
    pub fn command(command: &Command<'_>) -> Result<Ask, Failure> {
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        check_length(&encoded)?;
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
        let mut encoded = Vec::new();
        query.encode(&mut encoded);
        check_length(&encoded)?;
        Ok(Ask(Kind::Question { query: encoded, consistency }))
    }

    /// A request to look up keys. It is answered with [`ReplyBody::Answer`], which
    /// [`KeyState::decode_all`](crate::kv::KeyState::decode_all) reads.
    ///
    /// # Errors
    ///
    /// If the query is longer than any node accepts.
    pub fn lookup(lookup: &Lookup<'_>, consistency: Consistency) -> Result<Ask, Failure> {
        let mut encoded = Vec::new();
        lookup.encode(&mut encoded);
        check_length(&encoded)?;
        Ok(Ask(Kind::Question { query: encoded, consistency }))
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
    /// [`KnownUsers::decode_answer`](crate::kv::KnownUsers::decode_answer) reads.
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
        Ask(Kind::Status)
    }

    /// A request that does nothing. Its answer shows that the node is up.
    #[must_use]
    pub fn ping() -> Ask {
        Ask(Kind::Ping)
    }

    /// A request to transfer leadership to this node, or to any.
    #[must_use]
    pub fn transfer(to: Option<NodeId>) -> Ask {
        Ask(Kind::Transfer(to))
    }

    /// A request that every node takes a snapshot.
    #[must_use]
    pub fn take_snapshot() -> Ask {
        Ask(Kind::TakeSnapshot)
    }

    /// A request for the list of snapshots that the node keeps.
    #[must_use]
    pub fn snapshots() -> Ask {
        Ask(Kind::Snapshots)
    }

    /// A request for the bytes of a snapshot file, beginning at `offset`.
    #[must_use]
    pub fn snapshot_chunk(snapshot: SnapshotId, offset: u64) -> Ask {
        Ask(Kind::SnapshotChunk { snapshot, offset })
    }

    /// A request to change the members to these. The leader refuses it unless the configuration at
    /// index `expected` is still in force.
    #[must_use]
    pub fn change_members(expected: Index, members: Configuration) -> Ask {
        Ask(Kind::ChangeMembers { expected, members })
    }

    /// A request for entries of the node's log.
    #[must_use]
    pub fn log(question: LogQuestion) -> Ask {
        Ask(Kind::Log(question))
    }

    /// A request for all pages of a scan, as of one index. Each page is a reply of its own: a
    /// [`ReplyBody::Part`], except for the last.
    ///
    /// # Errors
    ///
    /// If the scan is longer than any node accepts.
    pub fn pages(scan: &Scan<'_>, consistency: Consistency) -> Result<Ask, Failure> {
        let mut encoded = Vec::new();
        Query::Scan(*scan).encode(&mut encoded);
        check_length(&encoded)?;
        Ok(Ask(Kind::Pages { query: encoded, consistency }))
    }

    /// A request to inspect keys and sessions. Its pages are replies like those of [`Ask::pages`],
    /// which [`InspectedPage::decode`](crate::kv::InspectedPage::decode) reads.
    ///
    /// # Errors
    ///
    /// If the inspection is longer than any node accepts.
    pub fn inspection(
        inspection: &Inspection<'_>,
        consistency: Consistency,
    ) -> Result<Ask, Failure> {
        let mut encoded = Vec::new();
        inspection.encode(&mut encoded);
        check_length(&encoded)?;
        Ok(Ask(Kind::Pages { query: encoded, consistency }))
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
        Ask(Kind::Watch { from, query })
    }

    /// Whether any node can answer, not only the leader.
    #[must_use]
    pub fn is_for_any(&self) -> bool {
        match &self.0 {
            Kind::Change { .. } | Kind::Transfer(_) | Kind::TakeSnapshot => false,
            Kind::ChangeMembers { .. } => false,
            // A follower asks the leader for the read index, but only the leader has a lease.
            Kind::Question { consistency, .. } | Kind::Pages { consistency, .. } => {
                *consistency != Consistency::Lease
            }
            Kind::Status | Kind::Ping | Kind::Snapshots | Kind::SnapshotChunk { .. } => true,
            Kind::Log(_) | Kind::Watch { .. } => true,
        }
    }

    /// Whether the request may be sent again after an attempt with unknown outcome.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match &self.0 {
            Kind::Change { once, .. } => *once,
            Kind::Question { .. } | Kind::Status | Kind::Ping | Kind::Log(_) => true,
            Kind::Pages { .. } | Kind::Watch { .. } => true,
            // One more snapshot changes nothing but the time when the log is removed.
            Kind::TakeSnapshot | Kind::Snapshots | Kind::SnapshotChunk { .. } => true,
            // The second attempt finds the change done, or is refused because `expected` is no
            // longer in force.
            Kind::ChangeMembers { .. } => true,
            Kind::Transfer(_) => false,
        }
    }

    /// Whether the answer may take long although all is well. Then no other node is asked
    /// meanwhile.
    pub(super) fn takes_its_time(&self) -> bool {
        matches!(self.0, Kind::TakeSnapshot)
    }

    /// Whether an attempt with unknown outcome may have changed something.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        match &self.0 {
            Kind::Change { .. } | Kind::Transfer(_) | Kind::ChangeMembers { .. } => true,
            Kind::Question { .. } | Kind::Status | Kind::Ping | Kind::Log(_) => false,
            Kind::Pages { .. } | Kind::Watch { .. } => false,
            Kind::TakeSnapshot | Kind::Snapshots | Kind::SnapshotChunk { .. } => false,
        }
    }

    /// Whether this version's own nodes can read the command or query. If a node calls it malformed
    /// all the same, the node runs an earlier version.
    pub(super) fn is_well_formed(&self) -> bool {
        match &self.0 {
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
            Kind::Pages { query, .. } => Inspection::decode(query).is_ok(),
            Kind::Watch { query, .. } => query.is_detailed,
            _ => false,
        }
    }

    /// Whether it watches keys.
    pub(super) fn is_watch(&self) -> bool {
        matches!(self.0, Kind::Watch { .. })
    }

    /// Whether a reply of this kind can be the answer.
    pub(super) fn is_answered_by(&self, body: &ReplyBody) -> bool {
        matches!(
            (&self.0, body),
            (Kind::Change { .. }, ReplyBody::Done { .. })
                | (Kind::Question { .. }, ReplyBody::Answer { .. })
                | (Kind::Status, ReplyBody::Status(_))
                | (Kind::Ping, ReplyBody::Pong)
                | (Kind::Transfer(_), ReplyBody::Transferred { .. })
                | (Kind::TakeSnapshot | Kind::Snapshots, ReplyBody::Snapshots(_))
                | (Kind::SnapshotChunk { .. }, ReplyBody::Piece(_))
                | (Kind::ChangeMembers { .. }, ReplyBody::Members { .. })
                | (Kind::Log(_), ReplyBody::Log(_))
                | (Kind::Pages { .. }, ReplyBody::Part { .. } | ReplyBody::Answer { .. })
                | (Kind::Watch { .. }, ReplyBody::Events { .. })
        )
    }

    /// Adds the request to the output of the channel, with the number `id`.
    pub(super) fn gather(&self, channel: &mut Channel, id: u64, timeout: Duration) {
        match &self.0 {
            Kind::Change { command, .. } => channel.encoded_change(id, timeout, command),
            Kind::Question { query, consistency } => {
                channel.encoded_question(id, timeout, *consistency, query);
            }
            Kind::Status => channel.request(id, timeout, RequestBody::Status),
            Kind::Ping => channel.request(id, timeout, RequestBody::Ping),
            Kind::Transfer(to) => channel.request(id, timeout, RequestBody::Transfer(*to)),
            Kind::TakeSnapshot => channel.request(id, timeout, RequestBody::TakeSnapshot),
            Kind::Snapshots => channel.request(id, timeout, RequestBody::Snapshots),
            Kind::SnapshotChunk { snapshot, offset } => {
                let (snapshot, offset) = (*snapshot, *offset);
                channel.request(id, timeout, RequestBody::SnapshotPiece { snapshot, offset });
            }
            Kind::ChangeMembers { expected, members } => {
                let (expected, members) = (*expected, members.clone());
                channel.request(id, timeout, RequestBody::ChangeMembers { expected, members });
            }
            Kind::Log(question) => {
                channel.request(id, timeout, RequestBody::Log(question.clone()));
            }
            Kind::Pages { query, consistency } => {
                let (consistency, query) = (*consistency, Bytes::copy_from_slice(query));
                channel.request(id, timeout, RequestBody::Scan { consistency, query });
            }
            Kind::Watch { from, query } => {
                let mut encoded = BytesMut::new();
                query.encode(&mut encoded);
                let body = RequestBody::Watch { from: *from, keys: encoded.freeze() };
                channel.request(id, timeout, body);
            }
        }
    }
}

/// Refuses a command or query that is longer than any node accepts.
pub(super) fn check_length(encoded: &[u8]) -> Result<(), Failure> {
    let bytes = encoded.len();
    if bytes <= MAX_COMMAND_BYTES {
        return Ok(());
    }
    Err(Failure::refused(Reason::TooLarge { bytes }, Vec::new()))
}
