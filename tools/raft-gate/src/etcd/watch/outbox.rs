//! The messages that wait for the client of a stream.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use prost::Message as _;
use raft_node::etcd::MAX_REQUEST_BYTES;
use raft_node::etcd::problem::Problem;

use super::index::SharedEvent;
use crate::etcd::messages::{Event, ResponseHeader, WatchResponse};

/// The id in messages that belong to no watch, or to all.
pub(super) const NO_WATCH: i64 = -1;

/// An outbox with this much takes no further events.
pub(super) const MAX_OUTBOX_BYTES: usize = 2 << 20;

/// The same for all outboxes of a gate together.
pub(super) const MAX_BACKLOG_BYTES: usize = 512 << 20;

/// As in etcd, a fragment is shorter than this, unless it has only one event.
const MAX_FRAGMENT_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

/// The most that the tag and the length of an event add to it.
const EVENT_PREFIX_BYTES: usize = 6;

pub(super) struct Message {
    pub(super) id: i64,
    pub(super) revision: u64,
    pub(super) body: Body,
}

pub(super) enum Body {
    Created,
    /// The watch wasn't created, for this reason.
    Refused(Cow<'static, str>),
    /// Whole revisions.
    Events {
        events: Vec<Arc<SharedEvent>>,
        prev_kv: bool,
        fragment: bool,
    },
    Progress,
    Canceled(End),
    /// It ends the stream.
    Failed(Problem),
}

/// Why a watch has ended. The default says that its client has asked for that.
#[derive(Clone, Default)]
pub(super) struct End {
    /// Unless it is 0, the client has to read the keys again.
    pub(super) compact_revision: u64,
    pub(super) reason: Cow<'static, str>,
}

/// The bytes of the messages that wait in all outboxes of a gate, or that their readers still hold.
#[derive(Default)]
pub(super) struct Backlog(pub(super) AtomicUsize);

impl Backlog {
    pub(super) fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= MAX_BACKLOG_BYTES
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    messages: Vec<Message>,
    bytes: usize,
    /// What the reader has taken last. It has passed that on when it comes again.
    taken_bytes: usize,
    backlog: Arc<Backlog>,
    /// It waits for a message.
    reader: Option<Waker>,
    /// It waits for room, before it takes further requests.
    writer: Option<Waker>,
}

impl Outbox {
    pub(super) fn new(backlog: Arc<Backlog>) -> Outbox {
        let (messages, bytes, taken_bytes, reader, writer) = Default::default();
        Outbox { messages, bytes, taken_bytes, backlog, reader, writer }
    }

    /// A reader that waits always gets one message, so streams that aren't read can't starve it.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_OUTBOX_BYTES || self.reader.is_none() && self.backlog.is_full()
    }

    pub(super) fn push(&mut self, message: Message) {
        let mut bytes = size_of::<Message>();
        if let Body::Events { events, .. } = &message.body {
            bytes += events.iter().map(|event| event.bytes).sum::<usize>();
        }
        self.bytes += bytes;
        self.backlog.0.fetch_add(bytes, Ordering::Relaxed);
        self.messages.push(message);
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Takes all messages. That may make room even if there are none.
    pub(super) fn poll_take(&mut self, waker: &Waker) -> Poll<Vec<Message>> {
        self.backlog.0.fetch_sub(self.taken_bytes, Ordering::Relaxed);
        self.taken_bytes = std::mem::take(&mut self.bytes);
        self.writer.take().into_iter().for_each(Waker::wake);
        if self.messages.is_empty() {
            self.reader = Some(waker.clone());
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(&mut self.messages))
    }

    pub(super) fn poll_room(&mut self, waker: &Waker) -> Poll<()> {
        if !self.is_full() {
            return Poll::Ready(());
        }
        self.writer = Some(waker.clone());
        Poll::Pending
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.backlog.0.fetch_sub(self.bytes + self.taken_bytes, Ordering::Relaxed);
    }
}

impl Message {
    /// The message as the client gets it: one response, or its fragments.
    pub(super) fn responses(
        self,
        header: Option<ResponseHeader>,
    ) -> Vec<Result<WatchResponse, Problem>> {
        let revision = self.revision.cast_signed();
        let header = header.map(|header| ResponseHeader { revision, ..header });
        let mut response = WatchResponse { header, watch_id: self.id, ..WatchResponse::default() };
        match self.body {
            Body::Created => response.created = true,
            Body::Refused(reason) => {
                (response.created, response.canceled) = (true, true);
                response.cancel_reason = reason.into_owned();
            }
            Body::Events { events, prev_kv, fragment } => {
                let event = |shared: &Arc<SharedEvent>| Event {
                    r#type: shared.event.r#type,
                    kv: shared.event.kv.clone(),
                    prev_kv: shared.event.prev_kv.as_ref().filter(|_| prev_kv).cloned(),
                };
                if fragment {
                    return fragments(response, events.iter().map(event));
                }
                response.events = events.iter().map(event).collect();
            }
            Body::Progress => {}
            Body::Canceled(End { compact_revision, reason }) => {
                response.canceled = true;
                response.compact_revision = compact_revision.cast_signed();
                response.cancel_reason = reason.into_owned();
            }
            Body::Failed(problem) => return vec![Err(problem)],
        }
        vec![Ok(response)]
    }
}

fn fragments(
    empty: WatchResponse,
    events: impl Iterator<Item = Event>,
) -> Vec<Result<WatchResponse, Problem>> {
    let mut last = WatchResponse { fragment: true, ..empty };
    let room = MAX_FRAGMENT_BYTES - last.encoded_len();
    let (mut all, mut bytes) = (Vec::new(), 0);
    for event in events {
        let more = event.encoded_len() + EVENT_PREFIX_BYTES;
        if bytes > 0 && bytes + more >= room {
            let events = std::mem::take(&mut last.events);
            all.push(Ok(WatchResponse { events, ..last.clone() }));
            bytes = 0;
        }
        bytes += more;
        last.events.push(event);
    }
    all.push(Ok(WatchResponse { fragment: false, ..last }));
    all
}
