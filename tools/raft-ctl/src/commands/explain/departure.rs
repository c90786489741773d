//! Infers how a leader went away from the events of its peers, since its own events may be missing.

use raft_model::MemberRole;
use raft_model::events::{CloseReason, GoodbyeReason, LogEvent};
use raft_wire::cause_text::{DisconnectCause, parse_members};

use super::cause::{Cause, CauseCode};
use super::formatting::format_leader;
use super::leader_change::LeaderChange;
use super::time_span::TimeSpan;
use crate::commands::events::field;

/// Connections that were dropped up to this long before the period of interest still count.
const LOOKBACK_MILLIS: i64 = 1000;

/// How a node's connections to its peers ended. Later variants are more conclusive, so `max` picks
/// the stronger evidence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DepartureKind {
    /// The connections stayed open, or nothing is known about them.
    Silent,
    /// The connections were reset. Any host with the node's address resets connections that it
    /// doesn't know.
    Reset,
    /// The connections were closed without a reason. A process exit does that, but so does a proxy.
    Closed,
    /// No connection was closed, but nothing listened on the node's port. A process exit would have
    /// closed some.
    Vanished,
    /// The connections were closed, and then nothing listened on the node's port, as after a
    /// process exit.
    PortClosed,
    /// The node announced that it was stopping, but not that a shutdown had been requested.
    Failed,
    /// The node announced that it had completed a requested shutdown.
    Stopped,
}

impl DepartureKind {
    /// Classifies the reason of a `connection_dropped` event.
    fn from_reason(reason: &str) -> DepartureKind {
        match DisconnectCause::parse(reason) {
            Some(DisconnectCause::Goodbye(GoodbyeReason::Stopped)) => DepartureKind::Stopped,
            Some(DisconnectCause::Goodbye(GoodbyeReason::Failing)) => DepartureKind::Failed,
            Some(DisconnectCause::Closed(CloseReason::ClosedByPeer)) => DepartureKind::Closed,
            Some(DisconnectCause::Reset) => DepartureKind::Reset,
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

    /// The cause of an election, if nothing else is known about how the leader was lost.
    pub(super) fn to_cause(self, leader: u16) -> Cause {
        let (code, description) = match self {
            DepartureKind::Stopped => (CauseCode::Stopped, "was told to stop"),
            DepartureKind::Failed => {
                (CauseCode::Failed, "exited with an error; its last events say which")
            }
            DepartureKind::PortClosed => (
                CauseCode::Killed,
                "exited without shutting down: it was killed or crashed, as far as the others \
                 can tell",
            ),
            DepartureKind::Vanished => (
                CauseCode::Unreachable,
                "vanished from its address without closing its connections; the events don't show \
                 whether another host has the same IP address, a firewall rejects connections, or its \
                 host has restarted",
            ),
            DepartureKind::Reset | DepartureKind::Closed => (
                CauseCode::Unreachable,
                "lost its connections; the events don't show whether it has exited, or something \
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
    /// How the connections of `node` ended during `period`, according to the strongest evidence at
    /// any peer.
    pub(super) fn infer_departure(&self, node: u16, period: TimeSpan) -> DepartureKind {
        let window = period.start - LOOKBACK_MILLIS..=period.end;
        let mut departure = DepartureKind::Silent;
        let mut is_port_closed = false;
        for observer in self.timeline.nodes() {
            // The events are read backwards, from the end of the period.
            let events = self.timeline.node_events(observer).iter();
            for event in events.filter(|event| window.contains(&event.at)).rev() {
                // The node had reconnected before the period started, so earlier drops are
                // irrelevant.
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

    /// Whether `node` isn't a voter in the last configuration before the new leader.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        let last_configuration_seen_by = |observer| {
            self.events_since_old_term(observer)
                .iter()
                .rfind(|event| event.is(LogEvent::Configuration))
        };
        let configurations = self.timeline.nodes().filter_map(last_configuration_seen_by);
        let Some(latest) =
            configurations.max_by_key(|event| event.u64_detail(field!(Configuration, index)))
        else {
            return false;
        };
        !parse_members(latest.str_detail(field!(Configuration, members)))
            .any(|member| member == (node, Some(MemberRole::Voter)))
    }
}
