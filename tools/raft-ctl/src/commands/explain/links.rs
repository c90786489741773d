//! What the events show about the connections between two nodes.

use super::span::{ONGOING, Span};
use super::timeline::{TimedEvent, Timeline};
use super::words::time_of_day;

/// Reasons for which a node ends a connection although nothing is wrong with it.
const HARMLESS_REASONS: [&str; 2] =
    ["a newer connection to the same node replaces it", "the certificates were loaded again"];

/// How long connections must fail to count as a [`Cut`]. Nodes reconnect sooner after a mere hiccup.
const MIN_CUT_MILLIS: i64 = 1000;

/// One node's view: a time in which its connections to a peer ended or failed, and none was made.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disconnection<'a> {
    pub(super) span: Span,
    /// Why the last attempt failed.
    reason: &'a str,
    /// Whether the peer's host ever said that nothing listens at the port.
    pub(super) was_port_closed: bool,
}

/// A time in which each of two nodes had a [`Disconnection`] from the other. Both were running, since
/// both recorded it, so the link between them was at fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut<'a> {
    pub(super) span: Span,
    /// The reason that the first node gives.
    reason: &'a str,
}

impl<'a> TimedEvent<'a> {
    /// Whether the event says that a connection to `peer` was made.
    pub(super) fn connects_to(&self, peer: u16) -> bool {
        self.is("connected") && self.has_peer(peer)
    }

    /// Why a connection to `peer` ended or failed, if the event reports that, and it isn't harmless.
    pub(super) fn why_dropped(&self, peer: u16) -> Option<&'a str> {
        if !self.is("connection_dropped") || !self.has_peer(peer) {
            return None;
        }
        let reason = self.text("reason");
        if HARMLESS_REASONS.contains(&reason) { None } else { Some(reason) }
    }

    /// Whether the event says that nothing listens at the port of `peer`.
    pub(super) fn finds_port_closed(&self, peer: u16) -> bool {
        self.why_dropped(peer).is_some_and(|reason| reason.starts_with("Connection refused"))
    }
}

impl<'a> Timeline<'a> {
    /// The times in which the connections of `node` to `peer` failed, in their order.
    pub(super) fn disconnections(&self, node: u16, peer: u16) -> Vec<Disconnection<'a>> {
        let mut ended = Vec::new();
        let mut current: Option<Disconnection<'a>> = None;
        let mut previous_event_at = 0;
        for event in self.events_of(node) {
            if event.is("node_started") {
                // The node knows nothing about the time in which it was down itself.
                ended.extend(current.take().map(|open| open.ended_at(previous_event_at)));
            } else if event.connects_to(peer) {
                ended.extend(current.take().map(|open| open.ended_at(event.at)));
            } else if let Some(reason) = event.why_dropped(peer)
                // Before the first term, the cluster is still being set up.
                && event.term() > 0
            {
                let span = Span::ongoing_since(event.at);
                let open =
                    current.get_or_insert(Disconnection { span, reason, was_port_closed: false });
                open.reason = reason;
                open.was_port_closed |= event.finds_port_closed(peer);
            }
            previous_event_at = event.at;
        }
        // If the node doesn't answer now, its last event is the last that is known of its
        // connections.
        let known_until = if self.is_running(node) { ONGOING } else { previous_event_at };
        ended.extend(current.map(|open| open.ended_at(known_until)));
        ended
    }

    /// The times in which the disconnections of both nodes from each other overlap for long enough.
    pub(super) fn cuts_between(&self, first: u16, second: u16) -> Vec<Cut<'a>> {
        let seen_by_second = self.disconnections(second, first);
        let mut cuts = Vec::new();
        for of_first in self.disconnections(first, second) {
            for of_second in &seen_by_second {
                if let Some(span) = of_first.span.intersection(of_second.span)
                    && span.length() >= MIN_CUT_MILLIS
                {
                    cuts.push(Cut { span, reason: of_first.reason });
                }
            }
        }
        cuts
    }

    /// A sentence for each pair of these nodes whose link was cut at some time of this span.
    pub(super) fn describe_cuts(&self, nodes: &[u16], during: Span) -> Vec<String> {
        let mut sentences = Vec::new();
        for &first in nodes {
            for &second in nodes.iter().filter(|second| first < **second) {
                let mut cuts = self.cuts_between(first, second);
                cuts.retain(|cut| cut.span.overlaps(during));
                sentences.extend(describe_cuts_of_pair(first, second, &cuts));
            }
        }
        sentences
    }

    /// Quotes the first complaint of either node about a certificate, if that kept them apart in this span.
    pub(super) fn certificate_trouble(
        &self,
        first: u16,
        second: u16,
        during: Span,
    ) -> Option<String> {
        let complaints =
            [(first, second), (second, first)].into_iter().filter_map(|(node, peer)| {
                let complaint = self.certificate_complaint(node, peer, during)?;
                Some((complaint, peer))
            });
        let (complaint, peer) = complaints.min_by_key(|(event, _)| (event.at, event.author()))?;
        Some(format!(
            "node {} said of node {peer}: {}",
            complaint.author(),
            complaint.text("reason")
        ))
    }

    /// The first event in which `node` blames a certificate for its last disconnection from `peer` in
    /// this span.
    fn certificate_complaint(&self, node: u16, peer: u16, during: Span) -> Option<&TimedEvent<'a>> {
        let mut disconnections = self.disconnections(node, peer).into_iter();
        let last = disconnections.rfind(|disconnection| disconnection.span.overlaps(during))?;
        let window = last.span.from..=during.to;
        self.events_of(node)
            .iter()
            .filter(|event| window.contains(&event.at))
            // If the peer had ended first, that is the cause, even if it came back with a bad certificate.
            .take_while(|event| !event.finds_port_closed(peer))
            .find(|event| event.why_dropped(peer).is_some_and(|why| why.contains("certificate")))
    }
}

impl Disconnection<'_> {
    fn ended_at(mut self, at: i64) -> Self {
        self.span.to = at;
        self
    }
}

/// Describes the last of these cuts, and counts the others.
fn describe_cuts_of_pair(first: u16, second: u16, cuts: &[Cut<'_>]) -> Option<String> {
    let Cut { span, reason } = cuts.last()?;
    let from = time_of_day(span.from);
    let to = time_of_day(span.to);
    let failed = match cuts.len() {
        _ if span.is_ongoing() => format!("have failed since {from}, although both are running"),
        1 => format!("failed from {from} to {to}, although both were running"),
        count => format!("failed {count} times, last from {from} to {to}"),
    };
    Some(format!(
        "Connections between nodes {first} and {second} {failed}; node {first} said: {reason}."
    ))
}
