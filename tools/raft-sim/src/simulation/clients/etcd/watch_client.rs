//! A simulated etcd client with one watch stream. It talks directly to the `WatchFeed`, the part of
//! `raft-gate` that serves watches. `watch_gate.rs` owns both, and decides when the client acts.
//!
//! Like etcd's Go client, it creates its watches one at a time. A watch moves through three fields:
//!
//! ```text
//! add_watch -> `unsent` -> start_access_check, create_watch -> `unconfirmed` -> "created" -> `active`
//! ```
//!
//! Between `start_access_check` and `create_watch`, the gate checks with the cluster that the user
//! may read the keys. A watch is active from the "created" response until the "canceled" response.
//! If the stream breaks, all watches go back to `unsent`, and each resumes after its last event or
//! progress notification.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::task::{Poll, Waker};

use raft_commands::etcd::messages::ResponseHeader;
use raft_gate::simulation::watch::{
    Filter, Permit, Serial, WatchCreateRequest, WatchFeed, WatchResponse,
};
use raft_model::Index;

use crate::check::etcd_history::{EtcdHistory, EtcdObservation, WatchDelivery};
use crate::simulation::random::Random;
use crate::simulation::report::recorder;

/// The `key` and `range_end` of watches. An empty end means a single key, "\0" means unbounded, and
/// "{" follows "z". The first bytes differ, so that the range that the feed polls grows and
/// shrinks.
const KEY_RANGES: [(&str, &str); 7] =
    [("y", "\0"), ("y", "z"), ("z", "{"), ("y3", "z2"), ("y1", ""), ("z1", ""), ("z2", "")];

/// The maximum number of watches per client.
const MAX_WATCHES: usize = 3;

/// The watch id of a progress notification that applies to all watches on the stream.
const BROADCAST_WATCH_ID: i64 = -1;

/// A watch, as the request that would resume it: `start_revision` is the first revision that it
/// still needs. Until the watch is created, that may be 0, which means "from now".
type Watch = WatchCreateRequest;

pub(super) struct WatchClient {
    /// The id of the client's current stream in the feed.
    pub(super) stream_id: Serial,
    /// Whether the gate should close the stream when the cluster has no leader.
    requires_leader: bool,
    /// The probability that the client reads when it gets the chance. A low value simulates a slow
    /// consumer.
    read_permille: u64,
    /// The watches that haven't been sent to the feed yet.
    unsent: VecDeque<Watch>,
    /// Whether the gate's access check for the first watch in `unsent` is in progress.
    is_check_pending: bool,
    /// The watches that were sent to the feed, but whose "created" response hasn't been read yet.
    unconfirmed: VecDeque<Watch>,
    /// The confirmed watches, keyed by the id that the feed assigned.
    active: BTreeMap<i64, Watch>,
}

impl WatchClient {
    pub(super) fn connect(feed: &mut WatchFeed, rng: &mut Random) -> WatchClient {
        let requires_leader = rng.flip_coin();
        WatchClient {
            stream_id: feed.open_stream(requires_leader),
            requires_leader,
            read_permille: if rng.flip_coin() { 1000 } else { rng.log_uniform(20, 300) },
            unsent: VecDeque::new(),
            is_check_pending: false,
            unconfirmed: VecDeque::new(),
            active: BTreeMap::new(),
        }
    }

    /// Resumes all watches on a new stream. Unread messages on the old stream are lost.
    pub(super) fn resume(&mut self, feed: &mut WatchFeed) {
        if !self.active.is_empty() {
            recorder::mark("world", "a watch of etcd resumes");
        }
        self.stream_id = feed.open_stream(self.requires_leader);
        self.is_check_pending = false;
        self.unsent.append(&mut self.unconfirmed);
        self.unsent.extend(take(&mut self.active).into_values());
    }

    /// Queues a new watch that starts now, in the past, or in the near future. `latest` is the
    /// highest revision that any client has seen.
    pub(super) fn add_watch(&mut self, rng: &mut Random, latest: Index) {
        if self.unsent.len() + self.unconfirmed.len() + self.active.len() >= MAX_WATCHES {
            return;
        }
        let from_now = 0;
        let start_revision = match rng.below(10) {
            0..4 => from_now,
            4..9 => latest.0.saturating_sub(rng.log_uniform(1, 200)).max(1),
            _ => latest.0 + rng.log_uniform(1, 20),
        };
        let (key, range_end) = *rng.pick(&KEY_RANGES).expect("the array isn't empty");
        let filters = [Filter::Noput, Filter::Nodelete].into_iter().map(i32::from);
        let filters = filters.filter(|_| rng.permille(100)).collect();
        self.unsent.push_back(Watch {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: start_revision.cast_signed(),
            progress_notify: rng.permille(700),
            filters,
            prev_kv: rng.flip_coin(),
            ..Watch::default()
        });
    }

    /// Returns the next watch that needs an access check, unless a check is already in progress.
    /// The check lasts until [`WatchClient::create_watch`], or until the stream breaks.
    pub(super) fn start_access_check(&mut self) -> Option<&Watch> {
        if self.is_check_pending {
            return None;
        }
        let watch = self.unsent.front()?;
        self.is_check_pending = true;
        Some(watch)
    }

    /// Passes the watch to the feed after its access check has succeeded at `revision`. `permit`
    /// counts the watch against the gate's watch limit.
    pub(super) fn create_watch(
        &mut self,
        feed: &mut WatchFeed,
        revision: u64,
        permit: Option<Permit>,
    ) {
        let watch = self.unsent.pop_front().expect("a watch was being checked");
        self.is_check_pending = false;
        feed.create_watch(self.stream_id, &watch, revision, permit);
        self.unconfirmed.push_back(watch);
    }

    /// Cancels a random watch. The watch stays active until the client reads the "canceled"
    /// response.
    pub(super) fn cancel_random_watch(&self, feed: &mut WatchFeed, rng: &mut Random) {
        let ids: Vec<i64> = self.active.keys().copied().collect();
        if let Some(&id) = rng.pick(&ids) {
            feed.cancel_watch(self.stream_id, id);
        }
    }

    pub(super) fn should_read(&self, rng: &mut Random) -> bool {
        rng.permille(self.read_permille)
    }

    /// Reads all messages that the feed has for the stream. If the stream has ended, resumes on a
    /// new one.
    pub(super) fn read_responses(&mut self, feed: &mut WatchFeed, history: &mut EtcdHistory) {
        while let Poll::Ready(messages) = feed.poll_take(self.stream_id, Waker::noop()) {
            // Each message fills in its own revision. The client ignores the other header fields.
            let header = Some(ResponseHeader::default());
            let responses =
                messages.into_iter().map(|message| message.into_responses(header.clone()));
            for response in responses.flatten() {
                let Ok(response) = response else {
                    feed.close_stream(self.stream_id);
                    return self.resume(feed);
                };
                self.handle_response(response, history);
            }
        }
    }

    fn handle_response(&mut self, response: WatchResponse, history: &mut EtcdHistory) {
        let watch_id = response.watch_id;
        if response.created {
            assert!(!response.canceled, "a watch was rejected: {response:?}");
            let mut watch = self.unconfirmed.pop_front().expect("the client has requested a watch");
            // A watch "from now" gets its position here, so that it can resume without a gap.
            if watch.start_revision == 0 {
                watch.start_revision = header_revision(&response) + 1;
            }
            assert!(self.active.insert(watch_id, watch).is_none(), "duplicate watch id {watch_id}");
        } else if response.canceled {
            assert!(response.cancel_reason.is_empty(), "a watch failed: {response:?}");
            let mut watch =
                self.active.remove(&watch_id).expect("only an active watch can be canceled");
            // Without a `compact_revision`, this only confirms the client's own cancellation.
            if response.compact_revision != 0 {
                recorder::mark("world", "a watch of etcd is compacted");
                record_delivery(&mut watch, response, history);
            }
        } else if watch_id == BROADCAST_WATCH_ID {
            for watch in self.active.values_mut() {
                recorder::mark("world", "a stream is told its progress");
                record_delivery(watch, response.clone(), history);
            }
        } else {
            // A response without events is a progress notification for this one watch.
            if response.events.is_empty() {
                recorder::mark("world", "a watch of etcd is notified")
            } else {
                recorder::mark("world", "a watch of etcd gets events")
            }
            let watch =
                self.active.get_mut(&watch_id).expect("only an active watch receives messages");
            record_delivery(watch, response, history);
        }
    }
}

/// Records a response for the check at the end of the run, and advances the watch past it.
fn record_delivery(watch: &mut Watch, response: WatchResponse, history: &mut EtcdHistory) {
    let index = Index(header_revision(&response).cast_unsigned());
    let delivery = WatchDelivery { watch: watch.clone(), response };
    watch.start_revision = delivery.last_revision() + 1;
    history.record(index, EtcdObservation::Watched(Box::new(delivery)));
}

fn header_revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().expect("each response has a header").revision
}
