//! Requests for new watches.

use std::borrow::Cow;

use raft_node::etcd::problem::{BUSY, COMPACTED};

use super::{Feed, Serial, Stream, Watch};
use crate::etcd::messages::{Filter, WatchCreateRequest};
use crate::etcd::quota::Permit;
use crate::etcd::watch::keys::Keys;
use crate::etcd::watch::outbox::{Content, Message, NO_WATCH, wake};

/// The texts of etcd.
pub(crate) const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// As `watch_id`, this leaves the choice to the gate.
const ANY_ID: i64 = 0;

/// As `start_revision`, this means the revision after the current one.
const FROM_NOW: i64 = 0;

impl Feed {
    /// Answers a request for a watch. Since the request, the user could read its keys at `revision`.
    /// Without a permit, the gate has too many watches.
    pub fn create(
        &mut self,
        stream: Serial,
        request: &WatchCreateRequest,
        revision: u64,
        permit: Option<Permit>,
    ) {
        let Some(owner) = self.streams.get_mut(&stream) else { return };
        let (keys, permit) = match owner.admit(request, permit) {
            Ok(admitted) => admitted,
            Err(reason) => return self.tell(stream, NO_WATCH, Content::Refused(reason)),
        };
        let id = match request.watch_id {
            ANY_ID => owner.take_unused_id(),
            chosen => chosen,
        };
        let next = match request.start_revision {
            FROM_NOW => revision + 1,
            start => start.cast_unsigned(),
        };
        let has_filter = |filter| request.filters().any(|given| given == filter);
        let watch = Watch {
            stream,
            id,
            keys,
            next,
            checked: revision,
            wants_puts: !has_filter(Filter::Noput),
            wants_deletions: !has_filter(Filter::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            _permit: permit,
        };
        owner.outbox.push(Message { id, revision, content: Content::Created });
        let serial = self.add_watch(watch);
        if request.progress_notify {
            self.notifier.add(serial, next - 1);
        }
    }

    fn add_watch(&mut self, watch: Watch) -> Serial {
        // A feed without watches hasn't followed the leader, and needs nothing of what it has missed.
        if self.watches.is_empty() {
            self.next = self.next.max(watch.checked + 1);
        }
        let serial = self.new_serial();
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.ids.insert(watch.id, serial);
        }
        self.coverage.add(&watch.keys, watch.prev_kv);
        let next = watch.next;
        self.watches.insert(serial, watch);
        self.advance(serial, next);
        if !self.is_following {
            wake(&mut self.worker);
        }
        serial
    }
}

impl Stream {
    /// Returns what a new watch needs, or the reason for its refusal.
    fn admit(
        &self,
        request: &WatchCreateRequest,
        permit: Option<Permit>,
    ) -> Result<(Keys, Permit), Cow<'static, str>> {
        if request.start_revision < 0 {
            return Err(COMPACTED.text);
        }
        let keys = Keys::of(&request.key, &request.range_end).ok_or(EMPTY_RANGE)?;
        if request.watch_id != ANY_ID && self.ids.contains_key(&request.watch_id) {
            return Err(DUPLICATE_ID.into());
        }
        Ok((keys, permit.ok_or(BUSY.text)?))
    }

    fn take_unused_id(&mut self) -> i64 {
        // The client may have chosen some ids itself.
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}
