//! The client's end of a stream: it turns the messages of the outbox into responses.

use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream};
use raft_commands::etcd::problem::{COMPACTED, Problem};
use tokio::task::JoinHandle;

use super::feed::Serial;
use super::outbox::{Content, Message};
use super::{SharedFeed, lock};
use crate::etcd::api::{Call, Protocol};
use crate::etcd::header::NO_TERM;
use crate::etcd::messages::{ResponseHeader, WatchResponse};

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
        let term = feed.term();
        drop(feed);

        if let Some(failure) = messages.iter().position(Message::is_failure) {
            messages.truncate(failure + 1);
            self.has_failed = true;
        }
        if self.protocol == Protocol::Json {
            messages.iter_mut().for_each(explain_compaction);
        }
        // Each message fills in its own revision.
        let header = self.call.header(0, term);
        Poll::Ready(Some(stream::iter(responses(messages, header))))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.request_task.abort();
        lock(&self.feed).close(self.stream);
    }
}

/// The responses to these messages, of which only the last may be the stream's error.
fn responses(
    messages: Vec<Message>,
    header: Option<ResponseHeader>,
) -> impl Iterator<Item = Result<WatchResponse, Problem>> {
    let is_stream_ending = messages.last().is_some_and(Message::is_failure);
    messages.into_iter().flat_map(move |message| {
        let mut header = header.clone();
        // The progress notifications before an error follow no answer of a leader, and the stream may be
        // ending because there is none. So they claim no term.
        if is_stream_ending
            && matches!(message.content, Content::Progress)
            && let Some(header) = &mut header
        {
            header.raft_term = NO_TERM;
        }
        message.responses(header)
    })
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

#[cfg(test)]
mod tests {
    use raft_commands::etcd::problem::NO_LEADER;

    use super::*;

    const TERM: u64 = 5;

    /// The terms in the responses to messages with these contents. An error has no header.
    fn terms(contents: Vec<Content>) -> Vec<u64> {
        let message = |content| Message { id: 0, revision: 11, content };
        let messages = contents.into_iter().map(message).collect();
        let header = Some(ResponseHeader { raft_term: TERM, ..ResponseHeader::default() });
        let headers = responses(messages, header).filter_map(|response| response.ok()?.header);
        headers.map(|header| header.raft_term).collect()
    }

    #[test]
    fn only_the_progress_notifications_before_an_error_lack_the_term() {
        let events = || Content::Events { events: Vec::new(), prev_kv: false, fragment: false };
        assert_eq!(terms(vec![events(), Content::Progress]), [TERM, TERM]);
        let ending =
            vec![Content::Created, events(), Content::Progress, Content::Failed(NO_LEADER)];
        assert_eq!(terms(ending), [TERM, TERM, NO_TERM]);
    }
}
