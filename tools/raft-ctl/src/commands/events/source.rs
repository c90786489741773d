//! Polls a running node for new events.

use std::sync::mpsc::Sender;
use std::thread;
use std::time::SystemTime;

use raft_client::{Client, ClientError, RejectionReason};
use raft_ctl_core::commands::cluster_status::QueriedNode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_wire::EventPage;

use super::{Event, MissingEvents};

/// A connection to a node, and the read position in its event log.
pub(crate) struct EventSource {
    pub(super) node: Option<u16>,
    name: String,
    client: Client,
    cursor: EventCursor,
    /// Why the last attempt failed, if it did.
    last_error: Option<ClientError>,
}

/// The result of [`EventSource::read_in_background`].
pub(super) struct PollResult {
    /// The source, handed back for the next poll.
    pub(super) source: EventSource,
    pub(super) events: Vec<Event>,
    /// Set if the node has just stopped responding.
    pub(super) missing_events: Option<MissingEvents>,
}

/// The read position in a node's event log.
struct EventCursor {
    /// The sequence number of the next event; 0 before the first page.
    next_seq: u64,
    /// The time of the last event that was read.
    last_event_time: SystemTime,
    /// Events up to this time, by the node's clock, are skipped until the cursor reaches the end of
    /// the event log.
    skip_until: SystemTime,
}

impl EventCursor {
    /// Advances past a page, and returns its new events. An empty page marks the end of the event
    /// log.
    fn advance(&mut self, page: &EventPage) -> Vec<Event> {
        if page.lines.is_empty() {
            // From now on every event is new, even if the clock is set back.
            self.skip_until = SystemTime::UNIX_EPOCH;
            return Vec::new();
        }
        let has_restarted = self.next_seq != 0 && page.first != self.next_seq;
        if has_restarted {
            // The node has renumbered its events, and starts with some that were already read.
            self.skip_until = self.last_event_time;
        }
        self.next_seq = page.next;
        let events: Vec<Event> =
            Event::parse_all(&page.lines).filter(|event| event.time > self.skip_until).collect();
        if let Some(last_event) = events.last() {
            self.last_event_time = last_event.time;
        }
        events
    }
}

impl EventSource {
    pub(super) fn from_node(node: QueriedNode, context: &Context) -> EventSource {
        // If the node is unreachable now, only its events from now on are of interest once it
        // responds.
        let skip_until =
            if node.response.is_ok() { SystemTime::UNIX_EPOCH } else { SystemTime::now() };
        let source = EventSource::starting_after(skip_until, &node, context);
        EventSource { last_error: node.response.err(), ..source }
    }

    /// Creates a source that yields only the events after `skip_until`.
    pub(super) fn starting_after(
        skip_until: SystemTime,
        node: &QueriedNode,
        context: &Context,
    ) -> EventSource {
        EventSource {
            node: node.raw_id(),
            name: node.name(),
            client: node.client(context),
            cursor: EventCursor { next_seq: 0, last_event_time: skip_until, skip_until },
            last_error: None,
        }
    }

    /// Connects to the node's current address from now on, if that has changed.
    pub(super) fn update_address(&mut self, node: &QueriedNode, context: &Context) {
        if !self.client.options().endpoints.contains(&node.endpoint) {
            self.client = node.client(context);
        }
    }

    /// Whether the last request succeeded.
    pub(super) const fn is_responsive(&self) -> bool {
        self.last_error.is_none()
    }

    /// Why the node's events are missing, if the last request failed.
    pub(super) fn missing_events(&self) -> Option<MissingEvents> {
        let error = self.last_error.as_ref()?;
        Some(MissingEvents::from_error(self.node, self.name.clone(), error))
    }

    /// Reads the new events on a separate thread, and sends the result to `sender`.
    pub(super) fn read_in_background(mut self, sender: Sender<PollResult>) {
        thread::spawn(move || {
            let was_responsive = self.is_responsive();
            let events = self.read_new_events();
            let missing_events = if was_responsive { self.missing_events() } else { None };
            // The receiver is gone if the output was closed.
            let _ = sender.send(PollResult { source: self, events, missing_events });
        });
    }

    /// Reads the events since the last call. On an error, returns the events received so far.
    pub(super) fn read_new_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let page = match self.client.events(self.cursor.next_seq) {
                Ok(page) => page,
                Err(error) => {
                    self.last_error = Some(error);
                    return events;
                }
            };
            self.last_error = None;
            events.extend(self.cursor.advance(&page));
            if page.lines.is_empty() {
                return events;
            }
        }
    }
}

/// The error of the first node that was reachable but rejected the request, for example because of
/// a missing permission.
pub(super) fn first_rejection<'a>(
    sources: impl IntoIterator<Item = &'a EventSource>,
    context: &Context,
) -> Option<CliError> {
    let is_rejection = |error: &&ClientError| match error {
        ClientError::Refused(rejection) => matches!(rejection.reason, RejectionReason::Node { .. }),
        ClientError::Unknown(_) => false,
    };
    let mut errors = sources.into_iter().filter_map(|source| source.last_error.as_ref());
    errors.find(is_rejection).map(|error| diagnose::to_cli_error(error, context))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::events::test_event;

    /// A page with one event, which has the sequence number `seq` and happened at `second`.
    fn page(seq: u64, second: u32) -> EventPage {
        let line = test_event(3, second, (1, "follower"), "\"voted\"").json_line + "\n";
        EventPage { first: seq, next: seq + 1, lines: line.into() }
    }

    #[test]
    fn clock_step_back_after_restart_hides_no_events() {
        let epoch = SystemTime::UNIX_EPOCH;
        let mut cursor = EventCursor { next_seq: 0, last_event_time: epoch, skip_until: epoch };
        assert_eq!(cursor.advance(&page(7, 30)).len(), 1);
        // The node has restarted, so the same event has a different sequence number.
        assert_eq!(cursor.advance(&page(70, 30)).len(), 0);
        cursor.advance(&EventPage { first: 71, next: 71, lines: String::new().into() });
        assert_eq!(cursor.advance(&page(71, 10)).len(), 1);
    }
}
