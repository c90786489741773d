//! etcd's watch API: streams on which clients receive changes to keys.
//!
//! ```text
//! client -> request task -> feed -> outbox -> reader -> client
//!                            ^ v
//!                           worker <-> leader
//! ```
//!
//! Each user with watches has one *feed*, which decides which events each watch gets, and one
//! *worker*, a task that polls the leader for the feed. Each stream has a task that handles its
//! requests, and an outbox that its client drains.
//!
//! The public items are those that the simulator needs to run a feed.

mod coverage;
mod events;
mod feed;
mod key_range;
mod outbox;
mod reader;
mod requests;
mod tree;
mod worker;

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::stream::{self, StreamExt};
use raft_commands::etcd::error::EtcdError;
pub use raft_commands::etcd::messages::{Filter, WatchCreateRequest, WatchResponse};

pub use self::feed::{FeedJob, JobRequest, JobResult, Serial, WatchFeed, access_check_request};
pub use self::outbox::{Backlog, WatchMessage};
use self::reader::OutboxReader;
use self::requests::RequestTask;
use super::api::{CallContext, MessageStream, Protocol, UserIdentity};
use super::messages::WatchRequest;
pub use super::quota::{Permit, Quota};

/// The maximum number of watches per gate.
const MAX_WATCHES: usize = 250_000;

type SharedFeed = Arc<Mutex<WatchFeed>>;

/// All watches of the gate.
pub(super) struct WatchRegistry {
    /// A user's first stream adds its feed, and the feed's worker removes it when it has no streams. A
    /// thread that needs both locks takes this one before that of a feed.
    feeds: Mutex<HashMap<UserIdentity, SharedFeed>>,
    /// Each watch holds one permit.
    quota: Arc<Quota>,
    /// The unsent bytes in the outboxes of all feeds.
    backlog: Arc<Backlog>,
}

impl Default for WatchRegistry {
    fn default() -> WatchRegistry {
        WatchRegistry {
            feeds: Mutex::default(),
            quota: Quota::new(MAX_WATCHES),
            backlog: Arc::default(),
        }
    }
}

impl WatchRegistry {
    /// How many watches are open.
    pub(super) fn count(&self) -> usize {
        self.quota.in_use()
    }

    pub(super) fn is_memory_low(&self) -> bool {
        self.backlog.is_full()
    }

    /// Opens a stream in the feed of the call's user.
    fn open_stream(&self, call: &CallContext) -> (SharedFeed, Serial) {
        // The lock is held until the stream is open, so that the worker can't remove the feed in
        // between.
        let mut feeds = lock(&self.feeds);
        let feed = feeds.entry(call.user.clone()).or_insert_with(|| self.start_feed(call));
        let stream_serial = lock(feed).open_stream(call.requires_leader);
        (Arc::clone(feed), stream_serial)
    }

    fn start_feed(&self, call: &CallContext) -> SharedFeed {
        let feed = Arc::new(Mutex::new(WatchFeed::new(Arc::clone(&self.backlog))));
        // The worker serves all of the user's streams, so it must not inherit the options of the
        // first call, or its host. Each stream's own call checks the access to its watches.
        let call = CallContext {
            requires_leader: false,
            deadline: None,
            is_other_host: false,
            ..call.clone()
        };
        tokio::spawn(worker::run_worker(call, Arc::clone(&feed)));
        feed
    }

    /// Removes the feed of a user if it has no streams. Returns whether it was removed.
    fn remove_feed_if_unused(&self, user: &UserIdentity) -> bool {
        let mut feeds = lock(&self.feeds);
        let is_unused = feeds.get(user).is_some_and(|feed| !lock(feed).has_streams());
        if is_unused {
            feeds.remove(user);
        }
        is_unused
    }
}

impl CallContext {
    /// Opens a watch stream for the gate's internal use, for locks and elections.
    pub(super) fn watch(
        self,
        requests: MessageStream<WatchRequest>,
    ) -> MessageStream<WatchResponse> {
        self.serve_watches(Protocol::Grpc, requests, pending())
    }

    /// Serves a stream of watches. The watches outlive the client's last request: they end when the
    /// returned responses are dropped, or when `stop` resolves to the error that ends the stream.
    pub(super) fn serve_watches(
        self,
        protocol: Protocol,
        requests: MessageStream<WatchRequest>,
        stop: impl Future<Output = EtcdError> + Send + 'static,
    ) -> MessageStream<WatchResponse> {
        let (feed, stream_serial) = self.api.watches.open_stream(&self);
        let request_task = RequestTask::new(self.clone(), protocol, stream_serial);
        let task = tokio::spawn(request_task.serve(Arc::clone(&feed), requests, stop));
        let mut reader = OutboxReader::new(self, protocol, feed, stream_serial, task);
        stream::poll_fn(move |context| reader.poll_responses(context)).flatten().boxed()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
