//! What the events of the other nodes show about a leader that is gone. Its own may be missing.

use super::cause::{Cause, CauseCode};
use super::formatting::format_leader;
use super::leader_change::LeaderChange;
use super::time_span::TimeSpan;

/// How long before a span of interest a connection may have ended, and still count.
const LOOKBACK_MILLIS: i64 = 1000;

/// How the connections of a node to the others ended. The order matters: a later variant says more
/// than an earlier one, so `max` picks the clearer of two signs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DepartureKind {
    /// They stayed open, or nothing is known of them.
    Silent,
    /// They were reset. Any host with the node's address does that to connections that it doesn't know.
    Reset,
    /// They were closed without a reason. The end of a process does that, but so does a proxy.
    Closed,
    /// None was closed, but nothing listened at its port. The end of a process would have closed some.
    Vanished,
    /// They were closed, and then nothing listened at its port, as when a process has ended.
    PortClosed,
    /// The node said that it is stopping, but not that it was told to.
    Failed,
    /// The node said that it has shut down as it was told to.
    Stopped,
}

impl DepartureKind {
    /// Classifies the reason of an event `connection_dropped`.
    fn from_reason(reason: &str) -> DepartureKind {
        match reason {
            "the other side says: the node has stopped" => DepartureKind::Stopped,
            "the other side says: the node is stopping" => DepartureKind::Failed,
            "the other side has closed the connection" => DepartureKind::Closed,
            _ if reason.starts_with("Connection reset") => DepartureKind::Reset,
            _ => DepartureKind::Silent,
        }
    }

    /// Adds the fact that the node's process no longer listened at its address.
    pub(super) fn with_closed_port(self) -> DepartureKind {
        match self {
            DepartureKind::Silent | DepartureKind::Reset => DepartureKind::Vanished,
            DepartureKind::Closed => DepartureKind::PortClosed,
            conclusive => conclusive,
        }
    }

    /// The cause of an election, if nothing else is known of the leader's end.
    pub(super) fn to_cause(self, leader: u16) -> Cause {
        let (code, description) = match self {
            DepartureKind::Stopped => (CauseCode::Stopped, "was told to stop"),
            DepartureKind::Failed => {
                (CauseCode::Failed, "ended with an error; its last events say which")
            }
            DepartureKind::PortClosed => (
                CauseCode::Killed,
                "ended without shutting down: it was killed or crashed, as far as the others can tell",
            ),
            DepartureKind::Vanished => (
                CauseCode::Unreachable,
                "vanished from its address without closing its connections; the events don't show \
                 whether another host has the same IP address, a firewall rejects connections, or its \
                 host has restarted",
            ),
            DepartureKind::Reset | DepartureKind::Closed => (
                CauseCode::Unreachable,
                "lost its connections; the events don't show whether it has ended, or something \
                 else has closed them",
            ),
            DepartureKind::Silent => (
                CauseCode::Unreachable,
                "fell silent: its process hangs, or its host or network is down",
            ),
        };
        Cause::for_node(code, leader, format!("{} {description}", format_leader(leader)))
    }
}

impl LeaderChange<'_> {
    /// How the connections of `node` ended during this span, by the clearest sign at any other node.
    pub(super) fn departure(&self, node: u16, period: TimeSpan) -> DepartureKind {
        let window = period.start - LOOKBACK_MILLIS..=period.end;
        let mut departure = DepartureKind::Silent;
        let mut is_port_closed = false;
        for observer in self.timeline.nodes() {
            // The events are read backwards, from the end of the span.
            let events = self.timeline.node_events(observer).iter();
            for event in events.filter(|event| window.contains(&event.at)).rev() {
                // The node was back before the span began, so earlier drops say nothing.
                if event.is_connection_to(node) && event.at <= period.start {
                    break;
                }
                if let Some(reason) = event.drop_reason(node) {
                    departure = departure.max(DepartureKind::from_reason(reason));
                }
                is_port_closed |= event.reports_closed_port(node);
            }
        }
        if departure != DepartureKind::Silent && is_port_closed {
            return departure.with_closed_port();
        }
        departure
    }

    /// Whether `node` is no voter in the last configuration before the new leader.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        let last_configuration_at = |observer| {
            self.events_since_old_term(observer)
                .iter()
                .rfind(|event| event.has_name("configuration"))
        };
        let configurations = self.timeline.nodes().filter_map(last_configuration_at);
        let Some(latest) = configurations.max_by_key(|event| event.u64_detail("index")) else {
            return false;
        };
        // The detail reads like "1 voter a:7001, 2 learner b:7001".
        let node_id = node.to_string();
        let is_voter = latest.str_detail("members").split(", ").any(|member| {
            let fields: Vec<&str> = member.split(' ').collect();
            fields[0] == node_id && fields[1..].contains(&"voter")
        });
        !is_voter
    }
}
