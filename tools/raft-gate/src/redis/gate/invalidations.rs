//! Sends a client the keys that it must drop from its cache.
//!
//! As in Redis, a client gets the reply to its own write before the invalidation, and with `NOLOOP` only that reply shows
//! that the write was its own. So invalidations wait while a client has commands under way, unless they are *hurried*.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::mem;

use bytes::Bytes;
use raft_commands::redis::link::TopicKind;
use raft_commands::redis::{Reply, Version};
use raft_model::Index;

use super::Gate;
use super::clients::{Client, ClientId};
use super::tracking::{Selection, overlapping};
use super::users::UserId;

/// The channel on which a connection with RESP2 gets redirected invalidations.
pub(super) const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

/// If more would wait for one client, it flushes its cache instead.
const MAX_UNSENT_BYTES: usize = 4 << 20;

#[derive(Clone, Debug)]
pub(super) struct Invalidation {
    pub(super) name: Bytes,
    /// The entry whose command has changed the key, if that is the reason.
    pub(super) written_at: Option<Index>,
}

/// What a client hasn't been told yet.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// They are empty if `must_flush` is set.
    keys: Vec<Invalidation>,
    must_flush: bool,
    /// About how much memory the keys take.
    pub(super) bytes: usize,
}

impl Invalidation {
    /// An invalidation that a client gets even with `NOLOOP`.
    pub(super) const fn of(name: Bytes) -> Invalidation {
        Invalidation { name, written_at: None }
    }
}

impl Gate {
    /// Queues an invalidation for a client, unless its tracking is off.
    pub(super) fn invalidate(&mut self, id: ClientId, invalidation: Invalidation) {
        let is_memory_scarce = self.is_memory_scarce();
        let client = &mut self.clients[id.place];
        let Some(tracker) = &mut client.tracker else { return };
        let unsent = &mut tracker.unsent;
        if unsent.must_flush {
            return;
        }
        if is_memory_scarce || unsent.bytes > MAX_UNSENT_BYTES {
            return self.flush_cache(id);
        }
        if unsent.keys.is_empty() {
            self.invalidated.insert(id);
        }
        // The memory is counted at once, since one entry can change many keys for many clients.
        let bytes = size_of::<Invalidation>() + invalidation.name.len();
        unsent.keys.push(invalidation);
        unsent.bytes += bytes;
        client.held_bytes += bytes;
        self.held_bytes += bytes;
    }

    /// Queues the invalidation of all keys.
    pub(super) fn flush_cache(&mut self, id: ClientId) {
        if let Some(tracker) = &mut self.clients[id.place].tracker {
            tracker.unsent = Unsent { must_flush: true, ..Unsent::default() };
            self.invalidated.insert(id);
        }
    }

    /// Drops what the client's own entry has invalidated, for `NOLOOP`.
    pub(super) fn drop_invalidations_of_entry(&mut self, id: ClientId, index: Index) {
        if let Some(tracker) = &mut self.clients[id.place].tracker {
            tracker.unsent.keys.retain(|key| key.written_at != Some(index));
        }
    }

    /// Sends the invalidations that needn't wait.
    pub(super) fn send_invalidations(&mut self) {
        self.send_invalidations_if(Client::accepts_invalidations);
    }

    /// Sends also those that wait, since a client of this user has got the reply to the write of this entry. The same
    /// program may use any of the caches next.
    pub(super) fn flush_invalidations(&mut self, user: UserId, index: Index) {
        self.send_invalidations_if(|client| {
            let Some(tracker) = client.tracker.as_ref().filter(|_| client.user == user) else {
                return false;
            };
            let Unsent { keys, must_flush, .. } = &tracker.unsent;
            let is_concerned = || keys.iter().any(|key| key.written_at == Some(index));
            !tracker.options.skips_own_writes || *must_flush || is_concerned()
        });
    }

    pub(super) fn send_invalidations_if(&mut self, is_due: impl Fn(&Client) -> bool) {
        for id in mem::take(&mut self.invalidated) {
            match self.client(id) {
                Some(client) if is_due(client) => self.send_invalidations_of(id.place),
                Some(_) => self.invalidated.extend([id]),
                None => {}
            }
        }
    }

    pub(super) fn send_invalidations_of(&mut self, place: usize) {
        let messages = self.clients[place].take_invalidations();
        if messages.is_empty() {
            return;
        }
        // The memory of the keys is free now, and the event loop must count that.
        self.wake(self.clients[place].id);
        let Some(receiver) = self.receiver_for(place) else { return };
        let is_resp3 = self.clients[receiver.place].version == Version::Three;
        let head: &[&str] =
            if is_resp3 { &["invalidate"] } else { &["message", INVALIDATION_CHANNEL] };
        for keys in messages {
            let parts = head.iter().copied().map(Reply::bulk).chain([keys]);
            self.push(receiver, &Reply::Push(parts.collect()));
        }
    }

    /// The connection that gets the client's invalidations, if one can. Tells the client if that has ended.
    fn receiver_for(&mut self, place: usize) -> Option<ClientId> {
        let client = &self.clients[place];
        let own_id = client.id;
        let is_resp3 = client.version == Version::Three;
        let Some(redirect) = client.tracker.as_ref()?.options.redirect else {
            return is_resp3.then_some(own_id);
        };
        if let Some(other) = self.clients.get(redirect.place)
            && other.id == redirect
            && self.have_same_user(client, other)
        {
            // In RESP2, only a subscriber can tell a message from a reply.
            let expects_messages =
                other.version == Version::Three || other.subscriber.is_subscribed();
            return expects_messages.then_some(redirect);
        }
        self.clients[place].tracker.as_mut()?.is_redirect_broken = true;
        if is_resp3 {
            let number = Reply::Integer(redirect.number.cast_signed());
            self.push(own_id, &Reply::Push(vec![Reply::bulk("tracking-redir-broken"), number]));
        }
        None
    }
}

impl Client {
    /// Whether it has nothing under way for which its invalidations should wait.
    pub(super) fn accepts_invalidations(&self) -> bool {
        self.is_free() || self.is_asleep()
    }

    /// Each reply is the content of one message: some keys, or nil for all.
    fn take_invalidations(&mut self) -> Vec<Reply> {
        let Some(tracker) = &mut self.tracker else { return Vec::new() };
        let Unsent { keys, must_flush, .. } = mem::take(&mut tracker.unsent);
        if must_flush {
            return vec![Reply::Null];
        }
        let mut names: Vec<Bytes> = keys.into_iter().map(|key| key.name).collect();
        let list = |names: &[Bytes]| Reply::Array(names.iter().cloned().map(Reply::Bulk).collect());
        // Like Redis, the gate sends a message for each key, but with `BCAST` one for each prefix.
        if tracker.options.selection != Selection::Broadcast {
            return names.chunks(1).map(list).collect();
        }
        names.sort_unstable();
        names.dedup();
        let prefix_of =
            |name: &[u8]| overlapping(name, self.subscriber.names(TopicKind::KeyPrefix));
        names.chunk_by(|name, next| prefix_of(name) == prefix_of(next)).map(list).collect()
    }
}
