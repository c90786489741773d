//! The table of open connections, with queues of the connections that have pending work.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::{Bytes, BytesMut};
use raft_wire::{IdentityTags, JoinRequest, PeerState};

use crate::connections::connection::{Connection, ConnectionId, ConnectionStage};
use crate::connections::handshake::PeerRelation;

/// The first connection id. The event loop uses the lower values as its own poll tokens.
const FIRST_CONNECTION_ID: usize = 3;

/// The maximum number of connections in the closing stage.
pub(crate) const MAX_CLOSING_CONNECTIONS: usize = 64;

/// All open connections, over streams of type `S`. A connection appears at most once in each queue:
/// its flags `is_ready`, `is_dirty` and `is_paused` record where it is queued. The queues may
/// contain ids of closed connections.
pub(crate) struct ConnectionTable<S> {
    by_id: BTreeMap<ConnectionId, Connection<S>>,
    next_id: usize,
    /// Connections that may have data to read.
    ready: Vec<ConnectionId>,
    /// Connections with data to write.
    dirty: Vec<ConnectionId>,
    /// Clients that aren't read from until they have consumed their replies.
    paused: Vec<ConnectionId>,
    /// Connections to be closed after their final frames, oldest first.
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

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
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

    /// Returns the ids of the connections whose stage matches `predicate`.
    pub(crate) fn ids_in_stage(
        &self,
        predicate: impl Fn(ConnectionStage) -> bool,
    ) -> Vec<ConnectionId> {
        let matching = self.by_id.iter().filter(|(_, connection)| predicate(connection.stage));
        matching.map(|(id, _)| *id).collect()
    }

    /// Returns whether the connection leads to another node, even if it is still being dialed.
    pub(crate) fn is_peer(&self, id: ConnectionId) -> bool {
        self.by_id.get(&id).is_some_and(|connection| connection.stage.is_peer())
    }

    pub(crate) fn count_established_peers(&self) -> usize {
        let connections = self.by_id.values();
        connections
            .filter(|connection| matches!(connection.stage, ConnectionStage::Peer { .. }))
            .count()
    }

    /// Counts either the clients admitted beyond `MaxConnections`, or the regular clients.
    pub(crate) fn count_clients(&self, is_over_limit: bool) -> usize {
        let clients = self.by_id.values();
        clients
            .filter(|connection| {
                matches!(connection.stage, ConnectionStage::Client(_))
                    && connection.is_over_limit == is_over_limit
            })
            .count()
    }

    /// Returns the join request in the remote side's handshake, if any.
    pub(crate) fn join_request(&self, id: ConnectionId) -> Option<JoinRequest> {
        self.by_id.get(&id)?.reader.join_request()
    }

    /// Returns the rollback protocol's fields in the remote side's handshake. They describe the
    /// remote node's identity, and what it knows about this node.
    pub(crate) fn identity_tags(&self, id: ConnectionId) -> Option<&IdentityTags> {
        Some(self.by_id.get(&id)?.reader.identity())
    }

    pub(crate) fn handshake_peer_state(&self, id: ConnectionId) -> Option<&PeerState> {
        self.identity_tags(id)?.state.as_ref()
    }

    /// Returns whether both sides connected as members, so that a bootstrap offer is a liveness
    /// probe. Otherwise the remote side disconnects after replying to it.
    pub(crate) fn supports_probes(&self, id: ConnectionId) -> bool {
        self.by_id.get(&id).is_some_and(|connection| {
            matches!(
                connection.stage,
                ConnectionStage::Peer { relation: PeerRelation::SameCluster, .. }
            ) && !connection.sent_hello_without_cluster
        })
    }
}

/// Work queues.
impl<S> ConnectionTable<S> {
    pub(crate) fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.dirty.is_empty()
    }

    /// Schedules the connection to be read in the next iteration. It is queued at most once, so a
    /// busy client is read no more often than other clients.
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

    /// Stops reading requests from a client until it has consumed its replies.
    pub(crate) fn pause(&mut self, id: ConnectionId) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        if !connection.is_paused {
            connection.is_paused = true;
            self.paused.push(id);
        }
    }

    /// Marks paused clients as ready again, unless `must_wait` returns `true` for them.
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

    /// Requeues the clients that weren't read, ahead of the connections that have become ready in
    /// the meantime. Peers are dropped from `unread`, because each iteration reads all of them
    /// first.
    pub(crate) fn requeue_ready(&mut self, mut unread: Vec<ConnectionId>) {
        unread.retain(|id| self.get(*id).is_some_and(|connection| !connection.stage.is_peer()));
        unread.append(&mut self.ready);
        self.ready = unread;
    }

    pub(crate) fn take_dirty(&mut self) -> Vec<ConnectionId> {
        mem::take(&mut self.dirty)
    }

    /// Requeues the connections that have more to write, reusing the queue's allocation.
    pub(crate) fn requeue_dirty(&mut self, mut unwritten: Vec<ConnectionId>) {
        unwritten.append(&mut self.dirty);
        self.dirty = unwritten;
    }

    /// Returns the frames that `encode` appends, using a shared buffer to avoid an allocation per
    /// call.
    pub(crate) fn encode(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
        encode(&mut self.scratch);
        self.scratch.split().freeze()
    }

    /// Marks a connection as flushing its final frames. If too many are closing, returns the
    /// oldest, which the caller must close.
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
