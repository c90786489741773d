//! What the events of the other nodes show about a leader that is gone. Its own may be missing.

use super::cause::{Cause, CauseCode};
use super::change::LeaderChange;
use super::span::Span;
use super::words::the_leader;

/// How long before a span of interest a connection may have ended, and still count.
const LOOK_BACK_MILLIS: i64 = 1000;

/// How the connections of a node to the others ended. The order matters: a later variant says more
/// than an earlier one, so `max` picks the clearer of two signs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Departure {
    /// They stayed open, or nothing is known of them.
    Silent,
    /// They were reset. Any host with the node's address does that to connections that it doesn't know.
    Reset,
    /// They were closed without a reason. The end of a process does that, but so does a proxy.
    Closed,
    /// None was closed, but nothing listened at its port. The end of a process would have closed some.
    Displaced,
    /// They were closed, and then nothing listened at its port, as when a process has ended.
    PortClosed,
    /// The node said that it is stopping, but not that it was told to.
    Failed,
    /// The node said that it has shut down as it was told to.
    Stopped,
}

impl Departure {
    /// Classifies the reason of an event `connection_dropped`.
    fn from_reason(reason: &str) -> Departure {
        match reason {
            "the other side says: the node has stopped" => Departure::Stopped,
            "the other side says: the node is stopping" => Departure::Failed,
            "the other side has closed the connection" => Departure::Closed,
            _ if reason.starts_with("Connection reset") => Departure::Reset,
            _ => Departure::Silent,
        }
    }

    /// Adds the fact that the node's process no longer listened at its address.
    pub(super) fn with_closed_port(self) -> Departure {
        match self {
            Departure::Silent | Departure::Reset => Departure::Displaced,
            Departure::Closed => Departure::PortClosed,
            clearer => clearer,
        }
    }

    /// The cause of an election, if nothing else is known of the leader's end.
    pub(super) fn cause(self, leader: u16) -> Cause {
        let (code, what_happened) = match self {
            Departure::Stopped => (CauseCode::Stopped, "was told to stop"),
            Departure::Failed => {
                (CauseCode::Failed, "ended with an error; its last events say which")
            }
            Departure::PortClosed => (
                CauseCode::Killed,
                "ended without shutting down: it was killed or crashed, as far as the others can tell",
            ),
            Departure::Displaced => (
                CauseCode::Unreachable,
                "vanished from its address without closing its connections; the events don't show \
                 whether another host has the same IP address, a firewall rejects connections, or its \
                 host has restarted",
            ),
            Departure::Reset | Departure::Closed => (
                CauseCode::Unreachable,
                "lost its connections; the events don't show whether it has ended, or something \
                 else has closed them",
            ),
            Departure::Silent => (
                CauseCode::Unreachable,
                "fell silent: its process hangs, or its host or network is down",
            ),
        };
        Cause::of_node(code, leader, format!("{} {what_happened}", the_leader(leader)))
    }
}

impl LeaderChange<'_> {
    /// How the connections of `node` ended during this span, by the clearest sign at any other node.
    pub(super) fn departure(&self, node: u16, during: Span) -> Departure {
        let window = during.from - LOOK_BACK_MILLIS..=during.to;
        let mut departure = Departure::Silent;
        let mut is_port_closed = false;
        for witness in self.timeline.nodes() {
            // The events are read backwards, from the end of the span.
            let events = self.timeline.events_of(witness).iter();
            for event in events.filter(|event| window.contains(&event.at)).rev() {
                // The node was back before the span began, so earlier drops say nothing.
                if event.connects_to(node) && event.at <= during.from {
                    break;
                }
                if let Some(reason) = event.why_dropped(node) {
                    departure = departure.max(Departure::from_reason(reason));
                }
                is_port_closed |= event.finds_port_closed(node);
            }
        }
        if departure != Departure::Silent && is_port_closed {
            return departure.with_closed_port();
        }
        departure
    }

    /// Whether `node` is no voter in the last configuration before the new leader.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        let last_configuration_at = |witness| {
            self.events_since_old_term(witness).iter().rfind(|event| event.is("configuration"))
        };
        let configurations = self.timeline.nodes().filter_map(last_configuration_at);
        let Some(latest) = configurations.max_by_key(|event| event.number("index")) else {
            return false;
        };
        // The detail reads like "1 voter a:7001, 2 learner b:7001".
        let number = node.to_string();
        let is_voter = latest.text("members").split(", ").any(|member| {
            let words: Vec<&str> = member.split(' ').collect();
            words[0] == number && words[1..].contains(&"voter")
        });
        !is_voter
    }
}
