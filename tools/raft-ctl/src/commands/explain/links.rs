//! Reconstructs connection failures between pairs of nodes from their events. A *link* is the
//! network path between two nodes. The `Timeline` holds the events of all nodes, with Unix times in
//! milliseconds.

use raft_model::events::{CloseReason, LogEvent};
use raft_wire::cause_text::DisconnectCause;

use super::formatting::format_time_of_day;
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::{TimedEvent, Timeline};
use crate::commands::events::field;

/// Reasons for which a node closes a healthy connection.
const BENIGN_DROP_REASONS: [CloseReason; 2] =
    [CloseReason::Replaced, CloseReason::CertificatesReloaded];

/// How long connections must fail to count as a [`LinkFailure`]. After a transient error, nodes
/// reconnect sooner.
const MIN_LINK_FAILURE_MILLIS: i64 = 1000;

/// A period in which, from one node's point of view, connections to a peer were dropped or failed,
/// and none was established.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disconnection<'a> {
    pub(super) span: TimeSpan,
    /// Why the last attempt failed.
    reason: &'a str,
    /// Whether any attempt failed with "connection refused".
    pub(super) was_port_closed: bool,
}

/// A period in which each of two nodes had a [`Disconnection`] from the other. Both were running,
/// since both recorded it, so the link between them was at fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkFailure<'a> {
    pub(super) span: TimeSpan,
    /// The reason that the first node recorded.
    reason: &'a str,
}

impl<'a> TimedEvent<'a> {
    /// Whether the event reports an established connection to `peer`.
    pub(super) fn is_connection_to(&self, peer: u16) -> bool {
        self.is(LogEvent::Connected) && self.has_peer(peer)
    }

    /// The reason if the event reports a dropped or failed connection to `peer`, unless the reason
    /// is benign.
    pub(super) fn drop_reason(&self, peer: u16) -> Option<&'a str> {
        if !self.is(LogEvent::ConnectionDropped) || !self.has_peer(peer) {
            return None;
        }
        let reason = self.str_detail(field!(ConnectionDropped, reason));
        let is_benign =
            CloseReason::parse(reason).is_some_and(|reason| BENIGN_DROP_REASONS.contains(&reason));
        (!is_benign).then_some(reason)
    }

    fn drop_cause(&self, peer: u16) -> Option<DisconnectCause> {
        DisconnectCause::parse(self.drop_reason(peer)?)
    }

    /// Whether the event reports that nothing listens on the port of `peer`.
    pub(super) fn reports_closed_port(&self, peer: u16) -> bool {
        self.drop_cause(peer) == Some(DisconnectCause::PortClosed)
    }
}

impl<'a> Timeline<'a> {
    /// The periods in which the connections from `node` to `peer` failed, oldest first.
    pub(super) fn disconnections(&self, node: u16, peer: u16) -> Vec<Disconnection<'a>> {
        let mut disconnections = Vec::new();
        let mut current: Option<Disconnection<'a>> = None;
        let mut previous_event_at = 0;
        for event in self.node_events(node) {
            if event.is(LogEvent::NodeStarted) {
                // The node knows nothing about its own downtime.
                disconnections
                    .extend(current.take().map(|ongoing| ongoing.with_end(previous_event_at)));
            } else if event.is_connection_to(peer) {
                disconnections.extend(current.take().map(|ongoing| ongoing.with_end(event.at)));
            } else if let Some(reason) = event.drop_reason(peer)
                // Before the first term, the cluster is still bootstrapping.
                && event.term() > 0
            {
                let span = TimeSpan::ongoing_since(event.at);
                let ongoing =
                    current.get_or_insert(Disconnection { span, reason, was_port_closed: false });
                ongoing.reason = reason;
                ongoing.was_port_closed |= event.reports_closed_port(peer);
            }
            previous_event_at = event.at;
        }
        // If the node doesn't respond now, the state of its connections is known only up to its
        // last event.
        let known_until = if self.is_running(node) { ONGOING } else { previous_event_at };
        disconnections.extend(current.map(|ongoing| ongoing.with_end(known_until)));
        disconnections
    }

    /// The periods in which both nodes' disconnections from each other overlap for long enough.
    pub(super) fn link_failures(&self, first_node: u16, second_node: u16) -> Vec<LinkFailure<'a>> {
        let seen_by_second = self.disconnections(second_node, first_node);
        let mut failures = Vec::new();
        for first_view in self.disconnections(first_node, second_node) {
            for second_view in &seen_by_second {
                if let Some(span) = first_view.span.intersection(second_view.span)
                    && span.duration_millis() >= MIN_LINK_FAILURE_MILLIS
                {
                    failures.push(LinkFailure { span, reason: first_view.reason });
                }
            }
        }
        failures
    }

    /// A sentence for each pair of `nodes` whose link failed during `period`.
    pub(super) fn describe_link_failures(&self, nodes: &[u16], period: TimeSpan) -> Vec<String> {
        let mut sentences = Vec::new();
        for &first_node in nodes {
            for &second_node in nodes.iter().filter(|second_node| first_node < **second_node) {
                let mut failures = self.link_failures(first_node, second_node);
                failures.retain(|failure| failure.span.overlaps(period));
                sentences.extend(describe_pair_failures(first_node, second_node, &failures));
            }
        }
        sentences
    }

    /// Quotes the first certificate error of either node, if it kept them disconnected during
    /// `period`.
    pub(super) fn describe_certificate_error(
        &self,
        first_node: u16,
        second_node: u16,
        period: TimeSpan,
    ) -> Option<String> {
        let error_events = [(first_node, second_node), (second_node, first_node)]
            .into_iter()
            .filter_map(|(node, peer)| {
                let error_event = self.certificate_error_event(node, peer, period)?;
                Some((error_event, peer))
            });
        let (error_event, peer) =
            error_events.min_by_key(|(event, _)| (event.at, event.node_id()))?;
        Some(format!(
            "node {} said of node {peer}: {}",
            error_event.node_id(),
            error_event.str_detail(field!(ConnectionDropped, reason))
        ))
    }

    /// The first event in which `node` blames a certificate for its last disconnection from `peer`
    /// during `period`.
    fn certificate_error_event(
        &self,
        node: u16,
        peer: u16,
        period: TimeSpan,
    ) -> Option<&TimedEvent<'a>> {
        let mut disconnections = self.disconnections(node, peer).into_iter();
        let last = disconnections.rfind(|disconnection| disconnection.span.overlaps(period))?;
        let window = last.span.start..=period.end;
        self.node_events(node)
            .iter()
            .filter(|event| window.contains(&event.at))
            // If the peer exited first, that is the cause, even if it came back with a bad
            // certificate.
            .take_while(|event| !event.reports_closed_port(peer))
            .find(|event| event.drop_cause(peer) == Some(DisconnectCause::Certificate))
    }
}

impl Disconnection<'_> {
    fn with_end(mut self, at: i64) -> Self {
        self.span.end = at;
        self
    }
}

/// Describes the last failure, and mentions the total count.
fn describe_pair_failures(
    first_node: u16,
    second_node: u16,
    failures: &[LinkFailure<'_>],
) -> Option<String> {
    let LinkFailure { span, reason } = failures.last()?;
    let from = format_time_of_day(span.start);
    let to = format_time_of_day(span.end);
    let summary = match failures.len() {
        _ if span.is_ongoing() => format!("have failed since {from}, although both are running"),
        1 => format!("failed from {from} to {to}, although both were running"),
        count => format!("failed {count} times, last from {from} to {to}"),
    };
    Some(format!(
        "Connections between nodes {first_node} and {second_node} {summary}; node {first_node} \
         said: {reason}."
    ))
}
