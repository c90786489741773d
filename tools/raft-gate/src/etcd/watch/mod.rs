//! Watches. Each user that has some has a [feed], which holds the rules, and a [worker], which polls the
//! leader for it. Each stream has a task for its [requests], and an [outbox] that its client empties.

mod cover;
mod feed;
mod index;
mod outbox;
mod requests;
mod worker;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream, StreamExt};
use raft_node::etcd::problem::{COMPACTED, Problem};
use tokio::task::JoinHandle;

use self::feed::Feed;
use self::index::Serial;
use self::outbox::{Backlog, Body, Message};
use self::requests::Requests;
use super::api::{Call, Messages, Protocol, User};
use super::messages::{WatchRequest, WatchResponse};
use super::places::Places;

/// The most watches of a gate.
const MAX_WATCHES: usize = 250_000;

type SharedFeed = Arc<Mutex<Feed>>;

/// All watches of the gate.
pub(super) struct Watches {
    /// It is locked before any feed.
    feeds: Mutex<HashMap<User, SharedFeed>>,
    places: Arc<Places>,
    backlog: Arc<Backlog>,
}

impl Default for Watches {
    fn default() -> Watches {
        Watches {
            feeds: Mutex::default(),
            places: Places::new(MAX_WATCHES),
            backlog: Arc::default(),
        }
    }
}

impl Watches {
    /// How many are open.
    pub(super) fn count(&self) -> usize {
        self.places.taken()
    }

    pub(super) fn is_short_of_memory(&self) -> bool {
        self.backlog.is_full()
    }

    fn open(&self, call: &Call) -> (SharedFeed, Serial) {
        let mut feeds = lock(&self.feeds);
        let feed = feeds.entry(call.user.clone()).or_insert_with(|| {
            let feed = Arc::new(Mutex::new(Feed::new(Arc::clone(&self.backlog))));
            let call = Call { requires_leader: false, deadline: None, ..call.clone() };
            tokio::spawn(worker::work(call, Arc::clone(&feed)));
            feed
        });
        let stream = lock(feed).open(call.requires_leader);
        (Arc::clone(feed), stream)
    }

    /// Removes the feed of a user if it has no streams. Returns whether it has.
    fn retire(&self, user: &User) -> bool {
        let mut feeds = lock(&self.feeds);
        let is_unused = feeds.get(user).is_some_and(|feed| !lock(feed).has_streams());
        is_unused && feeds.remove(user).is_some()
    }
}

impl Call {
    /// Serves a stream of watches. They go on after the last request, until the answer is dropped.
    pub(super) fn watch(self, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
        self.watch_over(Protocol::Grpc, requests)
    }

    /// The same for a JSON client. If its first watch is refused, that is an error of the stream, and if
    /// that watch begins in the future, it is canceled.
    pub(super) fn json_watch(self, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
        self.watch_over(Protocol::Json, requests)
    }

    fn watch_over(
        self,
        protocol: Protocol,
        requests: Messages<WatchRequest>,
    ) -> Messages<WatchResponse> {
        let (feed, stream) = self.api.watches.open(&self);
        let task = Requests { call: self.clone(), protocol, stream, has_answered: false };
        let task = tokio::spawn(task.serve(Arc::clone(&feed), requests));
        let mut reader = Reader { call: self, protocol, feed, stream, task, has_failed: false };
        stream::poll_fn(move |context| reader.poll_responses(context)).flatten().boxed()
    }
}

/// The client's end of a stream.
struct Reader {
    call: Call,
    protocol: Protocol,
    feed: SharedFeed,
    stream: Serial,
    /// It answers the requests.
    task: JoinHandle<()>,
    has_failed: bool,
}

impl Reader {
    /// Empties the outbox. The responses are built only as the client reads them.
    fn poll_responses(
        &mut self,
        context: &Context,
    ) -> Poll<Option<impl Stream<Item = Result<WatchResponse, Problem>> + use<>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let mut feed = lock(&self.feed);
        let (mut messages, term) =
            (ready!(feed.poll_take(self.stream, context.waker())), feed.term());
        drop(feed);
        if let Some(last) = messages.iter().position(|it| matches!(it.body, Body::Failed(_))) {
            messages.truncate(last + 1);
            self.has_failed = true;
        }
        let (header, protocol) = (self.call.header(0, term), self.protocol);
        let responses = move |mut message: Message| {
            if let (Body::Canceled(end), Protocol::Json) = (&mut message.body, protocol)
                && end.compact_revision != 0
                && end.reason.is_empty()
            {
                end.reason = COMPACTED.text;
            }
            message.responses(header.clone())
        };
        Poll::Ready(Some(stream::iter(messages.into_iter().flat_map(responses))))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.task.abort();
        lock(&self.feed).close(self.stream);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
