//! etcd's watch API: streams on which clients get the changes of keys.
//!
//! ```text
//! client -> request task -> feed -> outbox -> reader -> client
//!                            ^ v
//!                           worker <-> leader
//! ```
//!
//! Each user with watches has one *feed*, which decides what each watch gets, and one *worker*, a task that
//! polls the leader for it. Each stream has a task that answers its requests, and an outbox that its client
//! empties.
//!
//! The public items are those with which the simulator runs a feed.

mod coverage;
mod events;
mod feed;
mod keys;
mod outbox;
mod reader;
mod requests;
mod tree;
mod worker;

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::stream::{self, StreamExt};
pub use raft_commands::etcd::messages::{Filter, WatchCreateRequest, WatchResponse};
use raft_commands::etcd::problem::Problem;

pub use self::feed::{Feed, Job, JobResult, Question, Serial, access_check};
pub use self::outbox::{Backlog, Message};
use self::reader::Reader;
use self::requests::RequestTask;
use super::api::{Call, Messages, Protocol, User};
use super::messages::WatchRequest;
pub use super::quota::{Permit, Quota};

/// The most watches of a gate.
const MAX_WATCHES: usize = 250_000;

type SharedFeed = Arc<Mutex<Feed>>;

/// All watches of the gate.
pub(super) struct Watches {
    /// A user's first stream adds its feed, and the feed's worker removes it when it has no streams. A
    /// thread that needs both locks takes this one before that of a feed.
    feeds: Mutex<HashMap<User, SharedFeed>>,
    /// Each watch holds one permit.
    quota: Arc<Quota>,
    /// The unsent bytes in the outboxes of all feeds.
    backlog: Arc<Backlog>,
}

impl Default for Watches {
    fn default() -> Watches {
        Watches { feeds: Mutex::default(), quota: Quota::new(MAX_WATCHES), backlog: Arc::default() }
    }
}

impl Watches {
    /// How many watches are open.
    pub(super) fn count(&self) -> usize {
        self.quota.taken()
    }

    pub(super) fn is_short_of_memory(&self) -> bool {
        self.backlog.is_full()
    }

    /// Opens a stream in the feed of the call's user.
    fn open(&self, call: &Call) -> (SharedFeed, Serial) {
        // The lock is held until the stream is open, so that the worker can't retire the feed meanwhile.
        let mut feeds = lock(&self.feeds);
        let feed = feeds.entry(call.user.clone()).or_insert_with(|| self.start_feed(call));
        let stream = lock(feed).open(call.requires_leader);
        (Arc::clone(feed), stream)
    }

    fn start_feed(&self, call: &Call) -> SharedFeed {
        let feed = Arc::new(Mutex::new(Feed::new(Arc::clone(&self.backlog))));
        // The worker serves all streams of the user, so it must not inherit the options of the first.
        let call = Call { requires_leader: false, deadline: None, ..call.clone() };
        tokio::spawn(worker::work(call, Arc::clone(&feed)));
        feed
    }

    /// Removes the feed of a user if it has no streams. Returns whether it was removed.
    fn retire_if_unused(&self, user: &User) -> bool {
        let mut feeds = lock(&self.feeds);
        let is_unused = feeds.get(user).is_some_and(|feed| !lock(feed).has_streams());
        if is_unused {
            feeds.remove(user);
        }
        is_unused
    }
}

impl Call {
    /// A stream of watches for the gate's own use, as locks and elections need it.
    pub(super) fn watch(self, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
        self.serve_watches(Protocol::Grpc, requests, pending())
    }

    /// Serves a stream of watches. The watches outlive the client's last request: they end when the
    /// returned responses are dropped, or when `stop` resolves to the error that ends the stream.
    pub(super) fn serve_watches(
        self,
        protocol: Protocol,
        requests: Messages<WatchRequest>,
        stop: impl Future<Output = Problem> + Send + 'static,
    ) -> Messages<WatchResponse> {
        let (feed, stream) = self.api.watches.open(&self);
        let request_task = RequestTask::new(self.clone(), protocol, stream);
        let task = tokio::spawn(request_task.serve(Arc::clone(&feed), requests, stop));
        let mut reader = Reader::new(self, protocol, feed, stream, task);
        stream::poll_fn(move |context| reader.poll_responses(context)).flatten().boxed()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
