//! The client-facing end of an etcd watch stream. The feed queues messages in the stream's outbox;
//! the reader converts them to responses.

use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream};
use raft_commands::etcd::error::{COMPACTED, EtcdError};
use tokio::task::JoinHandle;

use super::feed::Serial;
use super::outbox::{MessageContent, WatchMessage};
use super::{SharedFeed, lock};
use crate::etcd::api::{CallContext, Protocol};
use crate::etcd::header::NO_TERM;
use crate::etcd::messages::{ResponseHeader, WatchResponse};

/// Reads the outbox of one stream. Dropping the reader closes the stream and its watches.
pub(super) struct OutboxReader {
    call: CallContext,
    protocol: Protocol,
    feed: SharedFeed,
    /// The stream's key in the feed.
    stream: Serial,
    /// The task that handles the stream's requests. It is aborted when the reader is dropped.
    request_task: JoinHandle<()>,
    /// Set when the reader has taken the error that ends the stream. Nothing follows that error.
    has_failed: bool,
}

impl OutboxReader {
    pub(super) fn new(
        call: CallContext,
        protocol: Protocol,
        feed: SharedFeed,
        stream: Serial,
        request_task: JoinHandle<()>,
    ) -> OutboxReader {
        OutboxReader { call, protocol, feed, stream, request_task, has_failed: false }
    }

    /// Takes all messages from the outbox, and returns their responses, or `None` when the stream has ended.
    /// Each response is built only when the client reads it.
    pub(super) fn poll_responses(
        &mut self,
        context: &Context,
    ) -> Poll<Option<impl Stream<Item = Result<WatchResponse, EtcdError>> + use<>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let mut feed = lock(&self.feed);
        let mut messages = ready!(feed.poll_take(self.stream, context.waker()));
        let term = feed.term();
        drop(feed);

        if let Some(error_index) = messages.iter().position(WatchMessage::is_error) {
            messages.truncate(error_index + 1);
            self.has_failed = true;
        }
        if self.protocol == Protocol::Json {
            messages.iter_mut().for_each(add_compaction_reason);
        }
        // Each message fills in its own revision.
        let newest = messages.iter().map(|message| message.revision).max().unwrap_or(0);
        let header = self.call.header(newest.cast_signed(), term);
        Poll::Ready(Some(stream::iter(build_responses(messages, header))))
    }
}

impl Drop for OutboxReader {
    fn drop(&mut self) {
        self.request_task.abort();
        lock(&self.feed).close_stream(self.stream);
    }
}

/// Converts messages to responses. Only the last message may be the stream's error.
fn build_responses(
    messages: Vec<WatchMessage>,
    header: Option<ResponseHeader>,
) -> impl Iterator<Item = Result<WatchResponse, EtcdError>> {
    let is_stream_ending = messages.last().is_some_and(WatchMessage::is_error);
    messages.into_iter().flat_map(move |message| {
        let mut header = header.clone();
        // No leader has confirmed the progress notifications that precede an error, and the stream
        // may be ending because there is no leader. So they omit the term.
        if is_stream_ending
            && matches!(message.content, MessageContent::Progress)
            && let Some(header) = &mut header
        {
            header.raft_term = NO_TERM;
        }
        message.into_responses(header)
    })
}

/// Adds a reason to the cancellation of a compacted watch, for JSON clients. gRPC clients get only
/// `compact_revision`, as with etcd.
fn add_compaction_reason(message: &mut WatchMessage) {
    if let MessageContent::Canceled(cancellation) = &mut message.content
        && cancellation.compact_revision != 0
        && cancellation.reason.is_empty()
    {
        cancellation.reason = COMPACTED.message;
    }
}

#[cfg(test)]
mod tests {
    use raft_commands::etcd::error::NO_LEADER;

    use super::*;

    const TERM: u64 = 5;

    /// The terms in the responses to messages with these contents. An error has no header.
    fn response_terms(contents: Vec<MessageContent>) -> Vec<u64> {
        let message = |content| WatchMessage { watch_id: 0, revision: 11, content };
        let messages = contents.into_iter().map(message).collect();
        let header = Some(ResponseHeader { raft_term: TERM, ..ResponseHeader::default() });
        let headers =
            build_responses(messages, header).filter_map(|response| response.ok()?.header);
        headers.map(|header| header.raft_term).collect()
    }

    #[test]
    fn only_progress_notifications_before_an_error_omit_the_term() {
        let events =
            || MessageContent::Events { events: Vec::new(), prev_kv: false, fragment: false };
        assert_eq!(response_terms(vec![events(), MessageContent::Progress]), [TERM, TERM]);
        let failing_stream = vec![
            MessageContent::Created,
            events(),
            MessageContent::Progress,
            MessageContent::Failed(NO_LEADER),
        ];
        assert_eq!(response_terms(failing_stream), [TERM, TERM, NO_TERM]);
    }
}
