//! Sends a client with `CLIENT TRACKING` the keys that it must drop from its cache.
//!
//! As in Redis, a client gets the reply to its own write before the invalidation. With `NOLOOP`, it
//! gets no invalidation for its own write, but the gate learns only from the reply which write that
//! was. So invalidations are queued while a client has commands in flight, unless they must be sent
//! early.

use std::mem;

use bytes::Bytes;
use raft_commands::redis::link::TopicKind;
use raft_commands::redis::{Reply, RespVersion};
use raft_model::Index;

use super::Clients;
use super::connection::Client;
use super::tracking::find_overlapping_prefix;
use crate::redis::gate::types::{ClientId, TrackingMode};
use crate::redis::gate::users::UserId;

/// The channel on which a RESP2 connection receives redirected invalidations.
pub(crate) const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

/// If a client's queued invalidations exceed this size, its whole cache is flushed instead.
const MAX_UNSENT_BYTES: usize = 4 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Invalidation {
    pub(crate) key: Bytes,
    /// The log index of the write, if a command changed the key.
    pub(crate) written_at: Option<Index>,
}

/// The invalidations that have not been sent to a client yet.
#[derive(Debug, Default)]
pub(crate) struct InvalidationQueue {
    /// Empty if `must_flush` is set.
    keys: Vec<Invalidation>,
    must_flush: bool,
    /// The approximate memory usage of `keys`.
    pub(super) bytes: usize,
}

impl Invalidation {
    /// An invalidation that a client gets even with `NOLOOP`.
    pub(crate) const fn unconditional(key: Bytes) -> Invalidation {
        Invalidation { key, written_at: None }
    }
}

impl Clients {
    /// Queues an invalidation for a client, unless its tracking is off.
    pub(crate) fn invalidate(&mut self, id: ClientId, invalidation: Invalidation) {
        let is_memory_low = self.is_memory_low();
        let client = &mut self.connections[id.slot];
        let Some(tracker) = &mut client.tracker else { return };
        let unsent = &mut tracker.unsent;
        if unsent.must_flush {
            return;
        }
        if is_memory_low || unsent.bytes > MAX_UNSENT_BYTES {
            return self.flush_cache(id);
        }
        if unsent.keys.is_empty() {
            self.clients_to_invalidate.insert(id);
        }
        // Account for the memory immediately, since one entry can change many keys for many
        // clients.
        let bytes = size_of::<Invalidation>() + invalidation.key.len();
        unsent.keys.push(invalidation);
        unsent.bytes += bytes;
        client.memory_bytes += bytes;
        self.client_memory += bytes;
    }

    /// Queues the invalidation of all keys.
    pub(crate) fn flush_cache(&mut self, id: ClientId) {
        if let Some(tracker) = &mut self.connections[id.slot].tracker {
            tracker.unsent = InvalidationQueue { must_flush: true, ..InvalidationQueue::default() };
            self.clients_to_invalidate.insert(id);
        }
    }

    /// Drops the invalidations caused by the client's own log entry at `index`, for `NOLOOP`.
    pub(crate) fn drop_own_invalidations(&mut self, id: ClientId, index: Index) {
        if let Some(tracker) = &mut self.connections[id.slot].tracker {
            tracker.unsent.keys.retain(|invalidation| invalidation.written_at != Some(index));
        }
    }

    /// Sends the queued invalidations of all clients that are ready for them.
    pub(crate) fn send_invalidations(&mut self) {
        self.send_invalidations_if(Client::can_receive_invalidations);
    }

    /// Sends queued invalidations even to busy clients, because a client of this user has received
    /// the reply to the write at `index`. The same application may read from any of the caches
    /// next.
    pub(crate) fn send_invalidations_early(&mut self, user: UserId, index: Index) {
        self.send_invalidations_if(|client| {
            let Some(tracker) = client.tracker.as_ref().filter(|_| client.user == user) else {
                return false;
            };
            let InvalidationQueue { keys, must_flush, .. } = &tracker.unsent;
            let is_affected =
                || keys.iter().any(|invalidation| invalidation.written_at == Some(index));
            !tracker.options.skips_own_writes || *must_flush || is_affected()
        });
    }

    pub(crate) fn send_invalidations_if(&mut self, should_send: impl Fn(&Client) -> bool) {
        for id in mem::take(&mut self.clients_to_invalidate) {
            match self.client_mut(id) {
                Some(client) if should_send(client) => self.send_client_invalidations(id.slot),
                Some(_) => self.clients_to_invalidate.extend([id]),
                None => {}
            }
        }
    }

    pub(crate) fn send_client_invalidations(&mut self, slot: usize) {
        let messages = self.connections[slot].take_invalidations();
        if messages.is_empty() {
            return;
        }
        // The keys have been freed, so the event loop must update its memory accounting.
        self.wake(self.connections[slot].id);
        let Some(target) = self.invalidation_target(slot) else { return };
        let is_resp3 = self.connections[target.slot].version == RespVersion::Resp3;
        let prefix: &[&str] =
            if is_resp3 { &["invalidate"] } else { &["message", INVALIDATION_CHANNEL] };
        for keys in messages {
            let parts = prefix.iter().copied().map(Reply::bulk).chain([keys]);
            self.push_message(target, &Reply::Push(parts.collect()));
        }
    }

    /// The connection that receives the client's invalidations, if any can. Notifies the client if
    /// its redirect target has disconnected.
    fn invalidation_target(&mut self, slot: usize) -> Option<ClientId> {
        let client = &self.connections[slot];
        let client_id = client.id;
        let is_resp3 = client.version == RespVersion::Resp3;
        let Some(redirect) = client.tracker.as_ref()?.options.redirect else {
            return is_resp3.then_some(client_id);
        };
        if let Some(target) = self.connections.get(redirect.slot)
            && target.id == redirect
            && self.have_same_user(client, target)
        {
            // In RESP2, only a subscriber can tell a message from a reply.
            let expects_messages =
                target.version == RespVersion::Resp3 || target.subscriber.is_subscribed();
            return expects_messages.then_some(redirect);
        }
        self.connections[slot].tracker.as_mut()?.is_redirect_broken = true;
        if is_resp3 {
            let target_id = Reply::Integer(redirect.serial.cast_signed());
            self.push_message(
                client_id,
                &Reply::Push(vec![Reply::bulk("tracking-redir-broken"), target_id]),
            );
        }
        None
    }
}

impl Client {
    /// Whether the client has no command in flight that its invalidations should wait for. A
    /// *parked* client is blocked, as in `BLPOP`, with no attempt in flight.
    pub(crate) fn can_receive_invalidations(&self) -> bool {
        self.is_idle() || self.is_parked()
    }

    /// Drains the queue. Each returned reply is the payload of one message: a list of keys, or nil
    /// for all keys.
    fn take_invalidations(&mut self) -> Vec<Reply> {
        let Some(tracker) = &mut self.tracker else { return Vec::new() };
        let InvalidationQueue { keys, must_flush, .. } = mem::take(&mut tracker.unsent);
        if must_flush {
            return vec![Reply::Null];
        }
        let mut names: Vec<Bytes> = keys.into_iter().map(|invalidation| invalidation.key).collect();
        let to_array =
            |names: &[Bytes]| Reply::Array(names.iter().cloned().map(Reply::Bulk).collect());
        // Like Redis, the gate sends a message for each key, but with `BCAST` one for each prefix.
        if tracker.options.mode != TrackingMode::Broadcast {
            return names.chunks(1).map(to_array).collect();
        }
        names.sort_unstable();
        names.dedup();
        let matching_prefix = |name: &[u8]| {
            find_overlapping_prefix(name, self.subscriber.topic_names(TopicKind::KeyPrefix))
        };
        names
            .chunk_by(|name, next| matching_prefix(name) == matching_prefix(next))
            .map(to_array)
            .collect()
    }
}
