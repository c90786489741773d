//! What the events tell of the connections between two nodes.

use super::timeline::{Moment, Timeline};
use super::trouble::{LASTS, Span};
use super::words::clock;

/// Reasons for which a node ends a connection although nothing is wrong with it.
const HARMLESS: [&str; 2] =
    ["a newer connection to the same node replaces it", "the certificates were loaded again"];

/// How long connections must fail to count as a cut link, in milliseconds. Nodes reconnect sooner.
const MIN_CUT_MILLIS: i64 = 1000;

/// A time in which the connections of a node to another one ended or failed, and none was made.
#[derive(Clone, Copy, Debug)]
pub(super) struct Break<'a> {
    pub(super) span: Span,
    reason: &'a str,
    /// Whether the other host said that nothing listens at the port.
    pub(super) is_refused: bool,
}

/// A time in which two nodes were running, and the connections of each to the other failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut<'a> {
    nodes: (u16, u16),
    pub(super) span: Span,
    /// The reason that the first node gives.
    reason: &'a str,
}

impl<'a> Moment<'a> {
    /// Why a connection to `peer` ended or failed, if the event tells of that.
    pub(super) fn dropped(&self, peer: u16) -> Option<&'a str> {
        let is_drop = self.is("connection_dropped") && self.node("peer") == Some(peer);
        is_drop.then(|| self.text("reason")).filter(|reason| !HARMLESS.contains(reason))
    }

    /// Whether the event says that nothing listens at the port of `peer`.
    pub(super) fn finds_port_closed(&self, peer: u16) -> bool {
        self.dropped(peer).is_some_and(|reason| reason.starts_with("Connection refused"))
    }
}

impl<'a> Timeline<'a> {
    /// The times in which the connections of `node` to `peer` failed, in their order.
    pub(super) fn breaks(&self, node: u16, peer: u16) -> Vec<Break<'a>> {
        let (mut breaks, mut open, mut before) = (Vec::new(), None::<Break<'a>>, 0);
        let until = |to| move |it: Break<'a>| Break { span: Span { to, ..it.span }, ..it };
        for moment in self.record(node) {
            if moment.is("node_started") {
                breaks.extend(open.take().map(until(before)));
            } else if moment.is("connected") && moment.node("peer") == Some(peer) {
                breaks.extend(open.take().map(until(moment.at)));
            } else if let Some(reason) = moment.dropped(peer).filter(|_| moment.term() > 0) {
                let span = open.map_or(Span { from: moment.at, to: LASTS }, |it| it.span);
                let was_refused = open.is_some_and(|it| it.is_refused);
                let is_refused = was_refused || moment.finds_port_closed(peer);
                open = Some(Break { span, reason, is_refused });
            }
            before = moment.at;
        }
        breaks.extend(open.map(until(if self.runs(node) { LASTS } else { before })));
        breaks
    }

    /// The cuts between these two nodes.
    pub(super) fn cuts_between(&self, one: u16, other: u16) -> Vec<Cut<'a>> {
        let (own, others) = (self.breaks(one, other), self.breaks(other, one));
        let pairs = own.iter().flat_map(|own| others.iter().map(move |others| (own, others)));
        let cuts = pairs.filter_map(|(own, others)| {
            let span = own.span.within(others.span)?;
            Some(Cut { nodes: (one, other), span, reason: own.reason })
        });
        cuts.filter(|cut| cut.span.length() >= MIN_CUT_MILLIS).collect()
    }

    /// A sentence for each two of these nodes whose link was cut at some time of this span.
    pub(super) fn cuts_in(&self, nodes: &[u16], when: Span) -> Vec<String> {
        let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (*one, *other)));
        let told = pairs.filter(|(one, other)| one < other).filter_map(|(one, other)| {
            let mut cuts = self.cuts_between(one, other);
            cuts.retain(|cut| cut.span.within(when).is_some());
            Some(cuts.last()?.sentence(cuts.len()))
        });
        told.collect()
    }

    /// What one of these nodes said of a certificate, if that kept them apart in this span.
    pub(super) fn certificate_trouble(&self, one: u16, other: u16, when: Span) -> Option<String> {
        let signs = [(one, other), (other, one)].into_iter().filter_map(|(node, peer)| {
            let mut breaks = self.breaks(node, peer).into_iter();
            let span = breaks.rfind(|it| it.span.within(when).is_some())?.span;
            let meanwhile = |it: &&Moment<'_>| (span.from..=when.to).contains(&it.at);
            // A node that had ended before may have come back with a bad certificate.
            let sign = (self.record(node).iter().filter(meanwhile))
                .take_while(|it| !it.finds_port_closed(peer))
                .find(|it| it.dropped(peer).is_some_and(|why| why.contains("certificate")))?;
            Some((sign.at, node, peer, sign.text("reason")))
        });
        let (_, node, peer, reason) = signs.min()?;
        Some(format!("node {node} said of node {peer}: {reason}"))
    }
}

impl Cut<'_> {
    /// Tells of this cut, which is the last of `count`.
    fn sentence(&self, count: usize) -> String {
        let Cut { nodes: (one, other), span, reason } = self;
        let (from, to) = (clock(span.from), clock(span.to));
        let when = match (span.to == LASTS, count) {
            (true, _) => format!("have failed since {from}, although both are running"),
            (false, 1) => format!("failed from {from} to {to}, although both were running"),
            (false, _) => format!("failed {count} times, last from {from} to {to}"),
        };
        format!("Connections between nodes {one} and {other} {when}; node {one} said: {reason}.")
    }
}
