//! The open connections, and the queues of those that have work.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::{Bytes, BytesMut};
use raft_wire::{IdentityTags, JoinRequest, PeerState};

use crate::connections::connection::{Connection, ConnectionId, ConnectionStage};
use crate::connections::handshake::PeerRelation;

/// The first connection id. The event loop uses the lower numbers.
const FIRST_CONNECTION_ID: usize = 3;

/// The most connections that are closing.
pub(crate) const MAX_CLOSING_CONNECTIONS: usize = 64;

/// A connection is at most once in each queue. Queues may have the ids of closed connections.
pub(crate) struct ConnectionTable<S> {
    by_id: BTreeMap<ConnectionId, Connection<S>>,
    next_id: usize,
    /// Connections that may have data to read.
    ready: Vec<ConnectionId>,
    /// Connections with data to write.
    dirty: Vec<ConnectionId>,
    /// Clients from which no more is read until their requests are answered.
    paused: Vec<ConnectionId>,
    /// Connections that are closed after their last frames, the oldest first.
    closing: VecDeque<ConnectionId>,
    /// The buffer in which frames are encoded.
    scratch: BytesMut,
}

impl<S> ConnectionTable<S> {
    pub(crate) fn new() -> ConnectionTable<S> {
        ConnectionTable {
            by_id: BTreeMap::new(),
            next_id: FIRST_CONNECTION_ID,
            ready: Vec::new(),
            dirty: Vec::new(),
            paused: Vec::new(),
            closing: VecDeque::new(),
            scratch: BytesMut::new(),
        }
    }

    pub(crate) const fn next_id(&self) -> ConnectionId {
        ConnectionId(self.next_id)
    }

    pub(crate) const fn allocate_id(&mut self) -> ConnectionId {
        let id = self.next_id();
        self.next_id += 1;
        id
    }

    pub(crate) fn insert(&mut self, id: ConnectionId, connection: Connection<S>) {
        self.by_id.insert(id, connection);
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Connection<S>> {
        self.by_id.remove(&id)
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection<S>> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection<S>> {
        self.by_id.get_mut(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ConnectionId, &Connection<S>)> {
        self.by_id.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&ConnectionId, &mut Connection<S>)> {
        self.by_id.iter_mut()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Connection<S>> {
        self.by_id.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The connections that are in one of these stages.
    pub(crate) fn ids_in_stage(
        &self,
        predicate: impl Fn(ConnectionStage) -> bool,
    ) -> Vec<ConnectionId> {
        let matching = self.by_id.iter().filter(|(_, connection)| predicate(connection.stage));
        matching.map(|(id, _)| *id).collect()
    }

    pub(crate) fn is_node(&self, id: ConnectionId) -> bool {
        self.by_id.get(&id).is_some_and(|connection| connection.stage.is_peer())
    }

    pub(crate) fn count_nodes(&self) -> usize {
        let connections = self.by_id.values();
        connections
            .filter(|connection| matches!(connection.stage, ConnectionStage::Peer { .. }))
            .count()
    }

    pub(crate) fn count_clients(&self, over_limit: bool) -> usize {
        let clients = self.by_id.values();
        clients
            .filter(|connection| {
                matches!(connection.stage, ConnectionStage::Client(_))
                    && connection.is_over_limit == over_limit
            })
            .count()
    }

    /// What the other side of a connection asks for.
    pub(crate) fn join_request(&self, id: ConnectionId) -> Option<JoinRequest> {
        self.by_id.get(&id)?.reader.join_request()
    }

    /// What the other side of a connection has said about its identity and this node's.
    pub(crate) fn identity_tags(&self, id: ConnectionId) -> Option<&IdentityTags> {
        Some(self.by_id.get(&id)?.reader.identity())
    }

    pub(crate) fn handshake_peer_state(&self, id: ConnectionId) -> Option<&PeerState> {
        self.identity_tags(id)?.state.as_ref()
    }

    /// Whether a connection leads to a member that knows probes. Earlier versions disconnect after their answer.
    pub(crate) fn supports_probes(&self, id: ConnectionId) -> bool {
        self.by_id.get(&id).is_some_and(|connection| {
            matches!(
                connection.stage,
                ConnectionStage::Peer { relation: PeerRelation::SameCluster, .. }
            ) && connection.reader.identity().history.is_some()
                && !connection.sent_hello_without_cluster
        })
    }
}

/// The queues.
impl<S> ConnectionTable<S> {
    pub(crate) fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.dirty.is_empty()
    }

    /// Has the connection read in the next turn. It is in the list only once, so a busy client gets
    /// no more turns than others.
    pub(crate) fn mark_ready(&mut self, id: ConnectionId) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        if !connection.is_ready {
            connection.is_ready = true;
            self.ready.push(id);
        }
    }

    pub(crate) fn mark_dirty(&mut self, id: ConnectionId) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.dirty.push(id);
        }
    }

    /// Takes no more requests from this client until it has read its replies.
    pub(crate) fn pause(&mut self, id: ConnectionId) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        if !connection.is_paused {
            connection.is_paused = true;
            self.paused.push(id);
        }
    }

    /// Makes the paused clients ready again, except for those that `must_wait`.
    pub(crate) fn resume(&mut self, must_wait: impl Fn(ConnectionId, &Connection<S>) -> bool) {
        self.paused.retain(|id| {
            let Some(connection) = self.by_id.get_mut(id) else { return false };
            connection.is_paused = must_wait(*id, connection);
            if !connection.is_paused && !connection.is_ready {
                connection.is_ready = true;
                self.ready.push(*id);
            }
            connection.is_paused
        });
    }

    pub(crate) fn take_ready(&mut self) -> Vec<ConnectionId> {
        mem::take(&mut self.ready)
    }

    /// Puts back the clients that weren't read, ahead of the connections that have become ready meanwhile.
    pub(crate) fn requeue_ready(&mut self, mut unread: Vec<ConnectionId>) {
        unread.retain(|id| self.get(*id).is_some_and(|connection| !connection.stage.is_peer()));
        unread.append(&mut self.ready);
        self.ready = unread;
    }

    pub(crate) fn take_dirty(&mut self) -> Vec<ConnectionId> {
        mem::take(&mut self.dirty)
    }

    /// Puts back the connections that have more to write, and so reuses the allocation of the queue.
    pub(crate) fn requeue_dirty(&mut self, mut unwritten: Vec<ConnectionId>) {
        unwritten.append(&mut self.dirty);
        self.dirty = unwritten;
    }

    /// Returns the frames that `encode` appends, without an allocation for each.
    pub(crate) fn encode(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
        encode(&mut self.scratch);
        self.scratch.split().freeze()
    }

    /// Notes that a connection waits for its last frames. If too many do, returns the oldest, which must be closed.
    pub(crate) fn mark_closing(&mut self, id: ConnectionId) -> Option<ConnectionId> {
        self.mark_ready(id);
        self.mark_dirty(id);
        self.closing.push_back(id);
        if self.closing.len() > MAX_CLOSING_CONNECTIONS {
            self.closing.retain(|id| self.by_id.contains_key(id));
        }
        if self.closing.len() > MAX_CLOSING_CONNECTIONS { self.closing.pop_front() } else { None }
    }
}
