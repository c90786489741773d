//! The link of one gate: what it subscribes to, and how far it has got its messages.
//!
//! A gate opens a link with a request that is never completed. The leader sends its *notices*
//! (messages, wake-ups, refusals) as further replies to that request. The gate sends its *updates*
//! as separate requests, one at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::notices::NoticeWriter;
use super::topics::Topics;
use super::{Context, TURN_STEPS};
use crate::kv::{KeyRange, Right};
use crate::model::Index;
use crate::node::driver::{ClientId, Clients, Requester};
use crate::redis::link::{Change, Notice, Topic, Waiter};
use crate::wire::{Reply, ReplyBody};

/// A reply takes the messages of a further entry only while it stays below this size.
const REPLY_BYTES: usize = 64 << 10;

/// Sending this many bytes counts as a step, and so does walking over this many entries.
const BYTES_PER_STEP: usize = 256;
const ENTRIES_PER_STEP: usize = 8;

#[derive(Debug)]
pub(super) struct Link {
    /// The gate's connection.
    pub(super) client: ClientId,
    /// The number of the request that has opened the link. All notices are replies to it.
    pub(super) opening_request: u64,
    /// Its user; `None` if permissions aren't checked.
    pub(super) requester: Option<Arc<Requester>>,
    pub(super) topics: Topics,
    /// It has got its messages up to this entry.
    pub(super) delivered_through: Index,
    /// Whether the gate is still repeating what it had told the previous leader. Messages wait
    /// until it has finished.
    pub(super) is_restoring: bool,
    pub(super) pending_update: Option<PendingUpdate>,
    /// Whether it is in the hub's queue.
    pub(super) is_scheduled: bool,
    /// Whether its gate has let a claim expire, and has sent nothing since. Its clients are then
    /// woken without claims, so that they don't hold up those of other gates.
    pub(super) is_unresponsive: bool,
}

/// An update that isn't answered yet.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    pub(super) request: u64,
    pub(super) changes: Vec<Change>,
    /// It is carried out when the link has got its messages up to this entry.
    due_after: Index,
}

impl Link {
    pub(super) fn new(
        client: ClientId,
        opening_request: u64,
        requester: Option<Arc<Requester>>,
        delivered_through: Index,
    ) -> Link {
        Link {
            client,
            opening_request,
            requester,
            topics: Topics::default(),
            delivered_through,
            is_restoring: true,
            pending_update: None,
            is_scheduled: false,
            is_unresponsive: false,
        }
    }

    /// Adds the link to the hub's queue, unless it is there already.
    pub(super) fn schedule(&mut self, queue: &mut VecDeque<ClientId>) {
        if !self.is_scheduled {
            self.is_scheduled = true;
            queue.push_back(self.client);
        }
    }

    /// Keeps an update until it is due. `last_applied` is the newest entry at its arrival.
    pub(super) fn queue_update(&mut self, request: u64, changes: Vec<Change>, last_applied: Index) {
        // A subscription must take effect at its place among the messages. Waiters needn't queue
        // behind those.
        let changes_subscribers =
            changes.iter().any(|change| matches!(change, Change::Subscribers(..)));
        let due_after =
            if self.is_restoring || changes_subscribers { last_applied } else { Index::ZERO };
        self.pending_update = Some(PendingUpdate { request, changes, due_after });
        self.is_unresponsive = false;
    }

    pub(super) fn is_update_due(&self) -> bool {
        self.pending_update
            .as_ref()
            .is_some_and(|update| self.delivered_through >= update.due_after)
    }

    pub(super) fn may_wait(&self, waiter: &Waiter) -> bool {
        waiter.keys.iter().all(|key| self.may_read_key(key))
    }

    pub(super) fn may_read_key(&self, key: &[u8]) -> bool {
        self.requester.as_ref().is_none_or(|requester| requester.permits_key(Right::Read, key))
    }

    pub(super) fn may_read(&self, topic: &Topic) -> bool {
        let Some(requester) = &self.requester else { return true };
        match topic.prefix() {
            // The right to each key is checked when it changes.
            _ if topic.kind.is_of_keys() => true,
            // A pattern needs the right to all channels that it could match.
            Some(prefix) => requester.keys(Right::Read, &KeyRange::prefix(prefix)).is_ok(),
            None => requester.permits_key(Right::Read, &topic.name),
        }
    }

    /// Sends the messages of the next entries, and returns the steps that this took. The messages
    /// of one entry are in one reply, so an index says exactly what a gate has got.
    pub(super) fn send_messages(&mut self, context: &mut Context<'_>) -> usize {
        if self.topics.is_empty() {
            self.delivered_through = context.history.last();
            return 1;
        }
        let next = self.delivered_through.next();
        let Some(batch) = context.history.batch_with(next) else {
            // The history no longer has that entry.
            self.delivered_through = context.history.last();
            self.send_notice(&Notice::Gap, context.clients);
            return 1;
        };

        let mut writer =
            NoticeWriter::new(self, batch.notifications, context.notifications_after(batch));
        let mut notices = Vec::new();
        let mut through = self.delivered_through;
        for (entry, changes) in batch.entries_from(batch.first()) {
            if entry.id().index < next {
                writer.follow_setting(changes);
                continue;
            }
            writer.write(entry, changes);
            if !notices.is_empty() && notices.len() + writer.encoded.len() > REPLY_BYTES {
                break;
            }
            notices.append(&mut writer.encoded);
            through = entry.id().index;
            if writer.steps > TURN_STEPS {
                break;
            }
        }
        let steps =
            1 + writer.steps + batch.len() / ENTRIES_PER_STEP + notices.len() / BYTES_PER_STEP;
        self.delivered_through = through;
        // A gate whose clients have caches answers a write only when it has heard of its entry here.
        if !notices.is_empty() || self.topics.tracks_keys() {
            self.send_notices(notices, context.clients);
        }
        steps
    }

    /// A reply without notices shows the gate that the leader is alive, and how far the link has got.
    pub(super) fn send_heartbeat(&self, clients: &mut Clients) {
        self.send_notices(Vec::new(), clients);
    }

    pub(super) fn send_notice(&self, notice: &Notice, clients: &mut Clients) {
        let mut encoded = Vec::new();
        notice.encode(&mut encoded);
        self.send_notices(encoded, clients);
    }

    pub(super) fn send_notices(&self, encoded: Vec<u8>, clients: &mut Clients) {
        let body =
            ReplyBody::Events { through: self.delivered_through, events: Bytes::from(encoded) };
        clients.tell(self.client, |out| Reply { id: self.opening_request, body }.encode(out));
    }
}
