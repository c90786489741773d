//! Reconstructs from the nodes' events when and where packets were lost.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::events::LogEvent;

use super::formatting::{format_time_of_day, to_sentence};
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::Timeline;
use crate::commands::events::field;
use crate::commands::network::{Link, LossSite, locate_loss};

/// A period in which one node measured loss on a link.
type LossPeriod = (TimeSpan, Link);

impl Timeline<'_> {
    /// A sentence for each site that has lost packets during `period`, about the last time it did.
    pub(super) fn describe_packet_loss(&self, period: TimeSpan) -> Vec<String> {
        let mut periods = self.loss_periods(period);
        periods.sort_by_key(|(span, _)| span.end);
        let mut last_spans: BTreeMap<LossSite, TimeSpan> = BTreeMap::new();
        for &(span, link) in &periods {
            // The ends of a period are imprecise, and may overlap with another fault.
            let middle = span.start + span.duration_millis() / 2;
            let concurrent =
                periods.iter().filter(|(other, _)| (other.start..=other.end).contains(&middle));
            let links = concurrent.map(|(_, link)| *link).collect();
            for site in self.loss_sites(span, &links).into_iter().filter(|site| site.explains(link))
            {
                let previous = last_spans.get(&site).filter(|previous| previous.overlaps(span));
                let start = previous.map_or(span.start, |previous| previous.start.min(span.start));
                last_spans.insert(site, TimeSpan { start, ..span });
            }
        }
        let describe = |(site, span): (LossSite, TimeSpan)| {
            let from = format_time_of_day(span.start);
            to_sentence(&if span.is_ongoing() {
                format!("{site} has been losing packets since {from}")
            } else {
                format!(
                    "{site} lost packets from {from} until about {}",
                    format_time_of_day(span.end)
                )
            })
        };
        last_spans.into_iter().map(describe).collect()
    }

    pub(super) fn lossy_links(&self, period: TimeSpan) -> BTreeSet<Link> {
        self.loss_periods(period).into_iter().map(|(_, link)| link).collect()
    }

    pub(super) fn loss_sites(&self, period: TimeSpan, links: &BTreeSet<Link>) -> Vec<LossSite> {
        locate_loss(&self.voters_at(period.end).into_iter().collect(), links)
    }

    /// The periods of all nodes that overlap `period`.
    fn loss_periods(&self, period: TimeSpan) -> Vec<LossPeriod> {
        let mut periods: Vec<_> = self.nodes().flat_map(|node| self.losses_seen_by(node)).collect();
        periods.retain(|(span, _)| span.overlaps(period));
        periods
    }

    fn losses_seen_by(&self, node: u16) -> Vec<LossPeriod> {
        let events = self.node_events(node);
        let periods = events.iter().enumerate().filter_map(|(index, event)| {
            let peer = event
                .is(LogEvent::PacketLoss)
                .then(|| event.node_detail(field!(PacketLoss, peer)))??;
            let mut later = events[index..].iter();
            let mut end = event.at;
            let has_ended = later.any(|next| {
                // The node knows nothing about its own downtime.
                if next.is(LogEvent::NodeStarted) {
                    return true;
                }
                end = next.at;
                next.is(LogEvent::PacketLossEnded) && next.has_peer(peer)
            });
            let end = if !has_ended && self.is_running(node) { ONGOING } else { end };
            let start = event.reported_span(field!(PacketLoss, seconds))?.start;
            Some((TimeSpan { start, end }, Link::new(node, peer)))
        });
        periods.collect()
    }
}
