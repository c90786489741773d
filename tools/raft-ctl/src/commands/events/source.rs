//! Reads the events of running nodes, again and again.

use std::sync::mpsc::Sender;
use std::thread;
use std::time::SystemTime;

use raft_node::client::{Client, Failure, Reason};
use raft_node::wire::EventPage;

use super::{Event, Missing};
use crate::commands::nodes::Node;
use crate::context::Context;
use crate::error::CliError;
use crate::explain::{self, one_reason};

/// A node whose events are read.
pub(crate) struct Source {
    pub(super) node: Option<u16>,
    name: String,
    client: Client,
    place: Place,
    /// Why the last attempt failed, if it did.
    failure: Option<Failure>,
}

/// What a node has answered.
pub(super) struct News {
    pub(super) source: Source,
    pub(super) events: Vec<Event>,
    /// Why later events are missing, if the node has just stopped answering.
    pub(super) missing: Option<Missing>,
}

/// Up to where the events of a node were read.
struct Place {
    /// The number of the next event.
    next: u64,
    /// The time of the last event that was read.
    last: SystemTime,
    /// Only later events are wanted, until all that the node has were read. The clock of its host
    /// tells.
    after: SystemTime,
}

impl Place {
    /// The events of the next page that are news. The page after the last one is empty.
    fn news(&mut self, page: &EventPage) -> Vec<Event> {
        if page.lines.is_empty() {
            // From now on everything is news, even if the clock is set back.
            self.after = SystemTime::UNIX_EPOCH;
            return Vec::new();
        }
        if self.next != 0 && page.first != self.next {
            // The node has been started again, and begins with events that were read before.
            self.after = self.last;
        }
        self.next = page.next;
        let found = Event::parse_all(&page.lines).filter(|event| event.time > self.after);
        let events: Vec<Event> = found.collect();
        self.last = events.last().map_or(self.last, |event| event.time);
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
            place: Place { next: 0, last: after, after },
            failure: None,
        }
    }

    /// Continues at the node's present address.
    pub(super) fn follow(&mut self, node: &Node, context: &Context) {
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
        let reason = one_reason(self.failure.as_ref()?);
        Some(Missing { node: self.node, name: self.name.clone(), reason })
    }

    /// Reads the events since the last time in a thread, which sends them.
    pub(super) fn ask(mut self, to: Sender<News>) {
        thread::spawn(move || {
            let answered = self.answers();
            let events = self.news();
            let missing = self.missing().filter(|_| answered);
            // Nobody waits for this if the output is closed.
            let _ = to.send(News { source: self, events, missing });
        });
    }

    /// Reads the events since the last time.
    pub(super) fn news(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let page = match self.client.events(self.place.next) {
                Ok(page) => page,
                Err(failure) => {
                    self.failure = Some(failure);
                    return events;
                }
            };
            self.failure = None;
            events.extend(self.place.news(&page));
            if page.lines.is_empty() {
                return events;
            }
        }
    }
}

/// Why a node refuses to tell its events, if one does.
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
        let mut place = Place { next: 0, last: begin, after: begin };
        assert_eq!(place.news(&page(7, 30)).len(), 1);
        // The node has been started again: the same event has another number.
        assert_eq!(place.news(&page(70, 30)).len(), 0);
        place.news(&EventPage { first: 71, next: 71, lines: String::new().into() });
        assert_eq!(place.news(&page(71, 10)).len(), 1);
    }
}
