//! The client's end of a stream: it turns the messages of the outbox into responses.

use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream};
use raft_node::etcd::problem::{COMPACTED, Problem};
use tokio::task::JoinHandle;

use super::feed::Serial;
use super::outbox::{Content, Message};
use super::{SharedFeed, lock};
use crate::etcd::api::{Call, Protocol};
use crate::etcd::header::NO_TERM;
use crate::etcd::messages::WatchResponse;

/// Reads the outbox of one stream. Dropping the reader closes the stream and its watches.
pub(super) struct Reader {
    call: Call,
    protocol: Protocol,
    feed: SharedFeed,
    stream: Serial,
    /// The task that answers the stream's requests. It is aborted when the reader is dropped.
    request_task: JoinHandle<()>,
    /// Set when the reader has taken the error that ends the stream. Nothing follows that error.
    has_failed: bool,
}

impl Reader {
    pub(super) fn new(
        call: Call,
        protocol: Protocol,
        feed: SharedFeed,
        stream: Serial,
        request_task: JoinHandle<()>,
    ) -> Reader {
        Reader { call, protocol, feed, stream, request_task, has_failed: false }
    }

    /// Takes all messages from the outbox, and returns their responses, or `None` when the stream has ended.
    /// Each response is built only when the client reads it.
    pub(super) fn poll_responses(
        &mut self,
        context: &Context,
    ) -> Poll<Option<impl Stream<Item = Result<WatchResponse, Problem>> + use<>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let mut feed = lock(&self.feed);
        let mut messages = ready!(feed.poll_take(self.stream, context.waker()));
        let mut term = feed.term();
        drop(feed);

        if let Some(failure) = messages.iter().position(Message::is_failure) {
            messages.truncate(failure + 1);
            self.has_failed = true;
            // Progress notifications precede the error. The stream may be ending because there is no
            // leader, so their headers claim no term.
            term = NO_TERM;
        }
        if self.protocol == Protocol::Json {
            messages.iter_mut().for_each(explain_compaction);
        }
        // Each message fills in its own revision.
        let header = self.call.header(0, term);
        let responses = move |message: Message| message.responses(header.clone());
        Poll::Ready(Some(stream::iter(messages.into_iter().flat_map(responses))))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.request_task.abort();
        lock(&self.feed).close(self.stream);
    }
}

/// Adds a text to the cancellation of a compacted watch, for clients of JSON. Clients of gRPC get only
/// `compact_revision`, as from etcd.
fn explain_compaction(message: &mut Message) {
    if let Content::Canceled(cancellation) = &mut message.content
        && cancellation.compact_revision != 0
        && cancellation.reason.is_empty()
    {
        cancellation.reason = COMPACTED.text;
    }
}
