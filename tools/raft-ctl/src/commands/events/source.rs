//! Reads the events of running nodes, again and again.

use std::sync::mpsc::Sender;
use std::thread;
use std::time::SystemTime;

use raft_client::{Client, Failure, Reason};
use raft_ctl_core::commands::nodes::Node;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::explain;
use raft_wire::EventPage;

use super::{Event, Missing};

/// A node whose events are read.
pub(crate) struct Source {
    pub(super) node: Option<u16>,
    name: String,
    client: Client,
    cursor: Cursor,
    /// Why the last attempt failed, if it did.
    failure: Option<Failure>,
}

/// The result of [`Source::read_in_background`].
pub(super) struct News {
    /// It comes back to be asked again.
    pub(super) source: Source,
    pub(super) events: Vec<Event>,
    /// Why later events are missing, if the node has just stopped answering.
    pub(super) missing: Option<Missing>,
}

/// Up to where the events of a node were read.
struct Cursor {
    /// The number of the next event; 0 before the first page.
    next: u64,
    /// The time of the last event that was read.
    last: SystemTime,
    /// Events up to this time are skipped, until all that the node has were read. It is a time by the
    /// clock of the node's host.
    after: SystemTime,
}

impl Cursor {
    /// Moves past a page, and returns those of its events that are new. The page after the last one is
    /// empty.
    fn advance(&mut self, page: &EventPage) -> Vec<Event> {
        if page.lines.is_empty() {
            // From now on every event is new, even if the clock is set back.
            self.after = SystemTime::UNIX_EPOCH;
            return Vec::new();
        }
        let has_restarted = self.next != 0 && page.first != self.next;
        if has_restarted {
            // The node has numbered its events anew, and begins with some that were read before.
            self.after = self.last;
        }
        self.next = page.next;
        let events: Vec<Event> =
            Event::parse_all(&page.lines).filter(|event| event.time > self.after).collect();
        if let Some(last_event) = events.last() {
            self.last = last_event.time;
        }
        events
    }
}

impl Source {
    pub(super) fn of(node: Node, context: &Context) -> Source {
        // When a silent node answers, only what has happened meanwhile is news.
        let after = if node.answer.is_ok() { SystemTime::UNIX_EPOCH } else { SystemTime::now() };
        let source = Source::after(after, &node, context);
        Source { failure: node.answer.err(), ..source }
    }

    /// A source of the events after this time.
    pub(super) fn after(after: SystemTime, node: &Node, context: &Context) -> Source {
        Source {
            node: node.number(),
            name: node.name(),
            client: node.client(context),
            cursor: Cursor { next: 0, last: after, after },
            failure: None,
        }
    }

    /// Connects to the node's current address from now on, if that has changed.
    pub(super) fn update_address(&mut self, node: &Node, context: &Context) {
        if !self.client.options().endpoints.contains(&node.endpoint) {
            self.client = node.client(context);
        }
    }

    /// Whether it answered the last time.
    pub(super) const fn answers(&self) -> bool {
        self.failure.is_none()
    }

    /// Why its events are missing, if they are.
    pub(super) fn missing(&self) -> Option<Missing> {
        let failure = self.failure.as_ref()?;
        Some(Missing::of_failure(self.node, self.name.clone(), failure))
    }

    /// Reads the new events in a thread of its own, which sends them when it is done.
    pub(super) fn read_in_background(mut self, sender: Sender<News>) {
        thread::spawn(move || {
            let has_answered_before = self.answers();
            let events = self.read_new_events();
            let missing = if has_answered_before { self.missing() } else { None };
            // The receiver is gone if the output was closed.
            let _ = sender.send(News { source: self, events, missing });
        });
    }

    /// Reads the events since the last call. After a failure, it returns those that it has got.
    pub(super) fn read_new_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let page = match self.client.events(self.cursor.next) {
                Ok(page) => page,
                Err(failure) => {
                    self.failure = Some(failure);
                    return events;
                }
            };
            self.failure = None;
            events.extend(self.cursor.advance(&page));
            if page.lines.is_empty() {
                return events;
            }
        }
    }
}

/// The error of the first node that was reached but refused the request, for example for lack of a
/// permission.
pub(super) fn refusal<'a>(
    sources: impl IntoIterator<Item = &'a Source>,
    context: &Context,
) -> Option<CliError> {
    let refuses = |failure: &&Failure| match failure {
        Failure::Refused(refused) => matches!(refused.reason, Reason::Node { .. }),
        Failure::Unknown(_) => false,
    };
    let mut failures = sources.into_iter().filter_map(|source| source.failure.as_ref());
    failures.find(refuses).map(|failure| explain::failed(failure, context))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::events::example;

    /// A page with one event, at this second.
    fn page(first: u64, second: u32) -> EventPage {
        let line = example(3, second, (1, "follower"), "\"voted\"").line + "\n";
        EventPage { first, next: first + 1, lines: line.into() }
    }

    #[test]
    fn a_clock_that_is_set_back_hides_no_events_after_a_restart() {
        let begin = SystemTime::UNIX_EPOCH;
        let mut cursor = Cursor { next: 0, last: begin, after: begin };
        assert_eq!(cursor.advance(&page(7, 30)).len(), 1);
        // The node has been started again: the same event has another number.
        assert_eq!(cursor.advance(&page(70, 30)).len(), 0);
        cursor.advance(&EventPage { first: 71, next: 71, lines: String::new().into() });
        assert_eq!(cursor.advance(&page(71, 10)).len(), 1);
    }
}
