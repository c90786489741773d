//! Adds a watch to a feed, or rejects the watch as etcd would. A `Serial` is the feed's internal
//! key for a stream or a watch.
//!
//! The stream's request task calls [`WatchFeed::create_watch`] after the cluster has confirmed that
//! the user may read the keys. The client gets its response immediately, even if the watch still
//! has to catch up.

use std::borrow::Cow;

use raft_commands::etcd::error::{COMPACTED, TOO_MANY_REQUESTS};

use super::{Serial, Watch, WatchFeed, WatchStream};
use crate::etcd::messages::{Filter, WatchCreateRequest};
use crate::etcd::quota::Permit;
use crate::etcd::watch::key_range::WatchRange;
use crate::etcd::watch::outbox::{MessageContent, NO_WATCH_ID, WatchMessage, wake};

// etcd rejects a watch with the same messages.
pub(crate) const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The `watch_id` that lets the gate choose the id.
const AUTO_WATCH_ID: i64 = 0;

/// The `start_revision` that selects the revision after the current one.
const FROM_NOW: i64 = 0;

impl WatchFeed {
    /// Creates or rejects a watch, and sends the response to its stream.
    ///
    /// The caller has checked that the user may read the keys, and `revision` is the cluster's revision
    /// at that check. `permit` is `None` if the gate has too many watches.
    pub fn create_watch(
        &mut self,
        stream_serial: Serial,
        request: &WatchCreateRequest,
        revision: u64,
        permit: Option<Permit>,
    ) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        let (keys, permit) = match stream.validate_request(request, permit) {
            Ok(validated) => validated,
            Err(reason) => {
                return self.send(stream_serial, NO_WATCH_ID, MessageContent::Rejected(reason));
            }
        };
        let watch_id = match request.watch_id {
            AUTO_WATCH_ID => stream.allocate_watch_id(),
            requested_id => requested_id,
        };
        let next_revision = match request.start_revision {
            FROM_NOW => revision + 1,
            start => start.cast_unsigned(),
        };
        let has_filter = |filter| request.filters().any(|requested| requested == filter);
        let watch = Watch {
            stream: stream_serial,
            id: watch_id,
            keys,
            next_revision,
            access_checked_at: revision,
            wants_puts: !has_filter(Filter::Noput),
            wants_deletions: !has_filter(Filter::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            _permit: permit,
        };
        // The confirmation must be the first message of the watch.
        stream.outbox.push(WatchMessage { watch_id, revision, content: MessageContent::Created });
        let watch_serial = self.add_watch(watch);
        if request.progress_notify {
            self.notifier.add(watch_serial, next_revision - 1);
        }
    }

    fn add_watch(&mut self, watch: Watch) -> Serial {
        // A feed without watches doesn't poll, so its position is stale. The shared poll skips
        // ahead to the current revision. If the new watch starts earlier, it catches up separately.
        if self.watches.is_empty() {
            self.next_revision = self.next_revision.max(watch.access_checked_at + 1);
        }
        let watch_serial = self.allocate_serial();
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.serials_by_id.insert(watch.id, watch_serial);
        }
        self.coverage.add(&watch.keys, watch.prev_kv);
        let next_revision = watch.next_revision;
        self.watches.insert(watch_serial, watch);
        // The position doesn't change. This only classifies the watch as synced or unsynced.
        self.advance_watch(watch_serial, next_revision);
        // If this is the only watch, the worker must start polling.
        if !self.is_shared_poll_in_flight {
            wake(&mut self.worker_waker);
        }
        watch_serial
    }
}

impl WatchStream {
    /// Returns the key range and the permit of the new watch, or the reason to reject the request.
    fn validate_request(
        &self,
        request: &WatchCreateRequest,
        permit: Option<Permit>,
    ) -> Result<(WatchRange, Permit), Cow<'static, str>> {
        // A negative revision precedes any history.
        if request.start_revision < 0 {
            return Err(COMPACTED.message);
        }
        let keys = WatchRange::from_request(&request.key, &request.range_end).ok_or(EMPTY_RANGE)?;
        if request.watch_id != AUTO_WATCH_ID && self.serials_by_id.contains_key(&request.watch_id) {
            return Err(DUPLICATE_ID.into());
        }
        let permit = permit.ok_or(TOO_MANY_REQUESTS.message)?;
        Ok((keys, permit))
    }

    fn allocate_watch_id(&mut self) -> i64 {
        // The client may have chosen some ids itself.
        while self.serials_by_id.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}
