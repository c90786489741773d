//! The messages queued for the client of a watch stream, and the limits on their memory.
//!
//! The feed pushes messages into the stream's *outbox*. The stream's *reader* takes all of them at
//! once, and converts them to responses as the client reads. A full outbox applies back-pressure:
//! the feed sends it no events, so its watches fall behind, and the stream's *request task* handles
//! no further requests.
//!
//! An outbox is full when it reaches its own limit, or when the *backlog*, the total size of all
//! outboxes in the gate, reaches its limit.

use std::borrow::Cow;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use prost::Message as _;
use raft_commands::etcd::MAX_REQUEST_BYTES;
use raft_commands::etcd::error::EtcdError;

use super::events::SharedEvent;
use crate::etcd::messages::{Event, ResponseHeader, WatchResponse};

/// The watch id of messages that belong to no watch, or to all watches.
pub(super) const NO_WATCH_ID: i64 = -1;

/// An outbox of this size accepts no further events.
pub(super) const MAX_OUTBOX_BYTES: usize = 2 << 20;

/// When all outboxes of a gate together hold this much, they count as full.
const MAX_BACKLOG_BYTES: usize = 512 << 20;

/// As in etcd, a fragment is shorter than this, unless it has only one event.
const MAX_FRAGMENT_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

/// The maximum number of bytes that the protobuf tag and length add to an event.
const EVENT_PREFIX_BYTES: usize = 6;

/// A message for a client. It shares its events with other messages until the client reads it.
pub struct WatchMessage {
    /// The id by which the client knows the watch, or [`NO_WATCH_ID`].
    pub(super) watch_id: i64,
    /// The revision for the header.
    pub(super) revision: u64,
    pub(super) content: MessageContent,
}

pub(super) enum MessageContent {
    Created,
    /// The watch wasn't created, for this reason.
    Rejected(Cow<'static, str>),
    /// All events of some revisions, with the options of their watch.
    Events {
        events: Vec<Arc<SharedEvent>>,
        prev_kv: bool,
        fragment: bool,
    },
    /// The watch has received all events up to the message's revision. With [`NO_WATCH_ID`], all
    /// watches have.
    Progress,
    Canceled(Cancellation),
    /// The error that ends the stream.
    Failed(EtcdError),
}

/// Why a watch was canceled.
pub(super) struct Cancellation {
    /// As in etcd's response: 0 unless the watch needs compacted revisions. Then it is the oldest revision
    /// that is available, and the client has to read the keys again.
    pub(super) compact_revision: u64,
    pub(super) reason: Cow<'static, str>,
}

impl Cancellation {
    /// The client has canceled the watch itself.
    pub(super) const REQUESTED: Cancellation = Cancellation::with_reason(Cow::Borrowed(""));

    pub(super) const fn with_reason(reason: Cow<'static, str>) -> Cancellation {
        Cancellation { compact_revision: 0, reason }
    }

    pub(super) const fn compacted(compact_revision: u64) -> Cancellation {
        Cancellation { compact_revision, reason: Cow::Borrowed("") }
    }
}

/// Counts the bytes of the messages that wait in all outboxes of a gate, or that their readers still hold.
pub struct Backlog {
    bytes: AtomicUsize,
    max_bytes: usize,
    max_outbox_bytes: usize,
}

impl Default for Backlog {
    fn default() -> Backlog {
        Backlog::new(MAX_BACKLOG_BYTES, MAX_OUTBOX_BYTES)
    }
}

impl Backlog {
    /// Creates an empty backlog with a total limit and a per-outbox limit.
    pub fn new(max_bytes: usize, max_outbox_bytes: usize) -> Backlog {
        Backlog { bytes: AtomicUsize::new(0), max_bytes, max_outbox_bytes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= self.max_bytes
    }

    fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn subtract(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

pub(super) struct Outbox {
    messages: Vec<WatchMessage>,
    /// The size of `messages`.
    queued_bytes: usize,
    /// The size of the messages that the reader took last. They count for the backlog until the reader
    /// polls again, because only by then has it sent them.
    taken_bytes: usize,
    backlog: Arc<Backlog>,
    /// Set when the reader has found no message, until the next push wakes it.
    reader_waker: Option<Waker>,
    /// Set when the request task has found the outbox full, until the reader's next poll wakes it.
    request_task_waker: Option<Waker>,
}

impl Outbox {
    pub(super) fn new(backlog: Arc<Backlog>) -> Outbox {
        Outbox {
            messages: Vec::new(),
            queued_bytes: 0,
            taken_bytes: 0,
            backlog,
            reader_waker: None,
            request_task_waker: None,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        // Clients that don't read can fill the gate's backlog. So that they can't starve the others,
        // that limit doesn't apply to an outbox whose reader is waiting for a message.
        let is_reader_waiting = self.reader_waker.is_some();
        let is_backlog_full = self.backlog.is_full() && !is_reader_waiting;
        is_backlog_full || self.queued_bytes >= self.backlog.max_outbox_bytes
    }

    /// Adds the message even if the outbox is full. Callers that push events check
    /// [`Self::is_full`] first.
    pub(super) fn push(&mut self, message: WatchMessage) {
        let bytes = message.memory_bytes();
        self.queued_bytes += bytes;
        self.backlog.add(bytes);
        self.messages.push(message);
        wake(&mut self.reader_waker);
    }

    /// Takes all messages. Even if there are none, this may free capacity: it releases the messages
    /// of the previous call from the backlog.
    pub(super) fn poll_take(&mut self, waker: &Waker) -> Poll<Vec<WatchMessage>> {
        self.backlog.subtract(self.taken_bytes);
        self.taken_bytes = take(&mut self.queued_bytes);
        wake(&mut self.request_task_waker);
        if self.messages.is_empty() {
            self.reader_waker = Some(waker.clone());
            return Poll::Pending;
        }
        Poll::Ready(take(&mut self.messages))
    }

    pub(super) fn poll_capacity(&mut self, waker: &Waker) -> Poll<()> {
        if !self.is_full() {
            return Poll::Ready(());
        }
        self.request_task_waker = Some(waker.clone());
        Poll::Pending
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.backlog.subtract(self.queued_bytes + self.taken_bytes);
    }
}

/// Wakes a task if it has registered a waker.
pub(super) fn wake(waker_slot: &mut Option<Waker>) {
    if let Some(waker) = waker_slot.take() {
        waker.wake();
    }
}

impl WatchMessage {
    pub(super) fn is_error(&self) -> bool {
        matches!(self.content, MessageContent::Failed(_))
    }

    /// The message's memory usage, assuming that no other message shares its events.
    fn memory_bytes(&self) -> usize {
        let event_bytes: usize = match &self.content {
            MessageContent::Events { events, .. } => {
                events.iter().map(|event| event.memory_bytes).sum()
            }
            _ => 0,
        };
        size_of::<WatchMessage>() + event_bytes
    }

    /// Converts the message to what the client receives: one response, or its fragments.
    pub fn into_responses(
        self,
        header: Option<ResponseHeader>,
    ) -> Vec<Result<WatchResponse, EtcdError>> {
        let revision = self.revision.cast_signed();
        let header = header.map(|header| ResponseHeader { revision, ..header });
        let mut response =
            WatchResponse { header, watch_id: self.watch_id, ..WatchResponse::default() };
        match self.content {
            MessageContent::Created => response.created = true,
            // In etcd, a rejected watch is created and canceled in one response.
            MessageContent::Rejected(reason) => {
                response.created = true;
                response.canceled = true;
                response.cancel_reason = reason.into_owned();
            }
            MessageContent::Events { events, prev_kv, fragment } => {
                let events = events.iter().map(|shared| Event {
                    r#type: shared.event.r#type,
                    kv: shared.event.kv.clone(),
                    // The shared event has a previous value if any watch that it was fetched for
                    // wants one.
                    prev_kv: if prev_kv { shared.event.prev_kv.clone() } else { None },
                });
                if fragment {
                    return split_into_fragments(response, events).into_iter().map(Ok).collect();
                }
                response.events = events.collect();
            }
            MessageContent::Progress => {}
            MessageContent::Canceled(Cancellation { compact_revision, reason }) => {
                response.canceled = true;
                response.compact_revision = compact_revision.cast_signed();
                response.cancel_reason = reason.into_owned();
            }
            MessageContent::Failed(error) => return vec![Err(error)],
        }
        vec![Ok(response)]
    }
}

/// Spreads events over copies of an empty response. All but the last are marked as `fragment`.
fn split_into_fragments(
    template: WatchResponse,
    events: impl Iterator<Item = Event>,
) -> Vec<WatchResponse> {
    let fragment_template = WatchResponse { fragment: true, ..template.clone() };
    let capacity = MAX_FRAGMENT_BYTES - fragment_template.encoded_len();
    let mut responses = Vec::new();
    let mut fragment_events = Vec::new();
    let mut fragment_bytes = 0;
    for event in events {
        let event_bytes = event.encoded_len() + EVENT_PREFIX_BYTES;
        if !fragment_events.is_empty() && fragment_bytes + event_bytes >= capacity {
            responses.push(WatchResponse {
                events: take(&mut fragment_events),
                ..fragment_template.clone()
            });
            fragment_bytes = 0;
        }
        fragment_events.push(event);
        fragment_bytes += event_bytes;
    }
    responses.push(WatchResponse { events: fragment_events, ..template });
    responses
}
