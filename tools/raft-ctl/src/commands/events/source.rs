//! Reads the events of running nodes, again and again.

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

/// A node whose events are read.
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
    /// It comes back to be asked again.
    pub(super) source: EventSource,
    pub(super) events: Vec<Event>,
    /// Why later events are missing, if the node has just stopped answering.
    pub(super) missing_events: Option<MissingEvents>,
}

/// Up to where the events of a node were read.
struct EventCursor {
    /// The number of the next event; 0 before the first page.
    next_seq: u64,
    /// The time of the last event that was read.
    last_event_time: SystemTime,
    /// Events up to this time are skipped, until all that the node has were read. It is a time by the
    /// clock of the node's host.
    skip_until: SystemTime,
}

impl EventCursor {
    /// Moves past a page, and returns those of its events that are new. The page after the last one is
    /// empty.
    fn advance(&mut self, page: &EventPage) -> Vec<Event> {
        if page.lines.is_empty() {
            // From now on every event is new, even if the clock is set back.
            self.skip_until = SystemTime::UNIX_EPOCH;
            return Vec::new();
        }
        let has_restarted = self.next_seq != 0 && page.first != self.next_seq;
        if has_restarted {
            // The node has numbered its events anew, and begins with some that were read before.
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
        // When a silent node answers, only what has happened meanwhile is news.
        let skip_until =
            if node.response.is_ok() { SystemTime::UNIX_EPOCH } else { SystemTime::now() };
        let source = EventSource::starting_after(skip_until, &node, context);
        EventSource { last_error: node.response.err(), ..source }
    }

    /// A source of the events after this time.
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

    /// Whether it answered the last time.
    pub(super) const fn is_responsive(&self) -> bool {
        self.last_error.is_none()
    }

    /// Why its events are missing, if they are.
    pub(super) fn missing_events(&self) -> Option<MissingEvents> {
        let error = self.last_error.as_ref()?;
        Some(MissingEvents::from_error(self.node, self.name.clone(), error))
    }

    /// Reads the new events in a thread of its own, which sends them when it is done.
    pub(super) fn read_in_background(mut self, sender: Sender<PollResult>) {
        thread::spawn(move || {
            let was_responsive = self.is_responsive();
            let events = self.read_new_events();
            let missing_events = if was_responsive { self.missing_events() } else { None };
            // The receiver is gone if the output was closed.
            let _ = sender.send(PollResult { source: self, events, missing_events });
        });
    }

    /// Reads the events since the last call. After a failure, it returns those that it has got.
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

/// The error of the first node that was reached but refused the request, for example for lack of a
/// permission.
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

    /// A page with one event, at this second.
    fn page(first: u64, second: u32) -> EventPage {
        let line = test_event(3, second, (1, "follower"), "\"voted\"").json_line + "\n";
        EventPage { first, next: first + 1, lines: line.into() }
    }

    #[test]
    fn clock_step_back_after_restart_hides_no_events() {
        let epoch = SystemTime::UNIX_EPOCH;
        let mut cursor = EventCursor { next_seq: 0, last_event_time: epoch, skip_until: epoch };
        assert_eq!(cursor.advance(&page(7, 30)).len(), 1);
        // The node has been started again: the same event has another number.
        assert_eq!(cursor.advance(&page(70, 30)).len(), 0);
        cursor.advance(&EventPage { first: 71, next: 71, lines: String::new().into() });
        assert_eq!(cursor.advance(&page(71, 10)).len(), 1);
    }
}
