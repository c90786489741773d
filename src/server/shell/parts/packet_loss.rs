//! Decides from the kernel's TCP counters which links lose packets.
//!
//! A segment counts as lost if it was retransmitted, and the peer didn't receive it twice. Two other
//! causes of such retransmissions must not count:
//!
//! - **A peer that is gone.** It acknowledges nothing.
//! - **A saturated link.** TCP finds a link's capacity by overflowing its queue, which can drop a
//!   quarter of the packets. But a sender with a backlog fills its segments, so *bulk* traffic is
//!   told from heartbeats and replies by its segment size, whatever the link's speed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_model::{NodeId, Time};

use crate::connections::connection::ConnectionId;
use crate::connections::tcp_info::TcpCounters;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A link becomes lossy if `MIN_LOSSY_SAMPLES` of the last `WINDOW` samples have a loss, and
/// `BEGIN_PERCENT` of the segments since the first of them were lost. So one burst isn't enough.
const WINDOW: usize = 15;
const MIN_LOSSY_SAMPLES: usize = 5;
const BEGIN_PERCENT: i64 = 3;

/// This many lost segments don't count towards `BEGIN_PERCENT`. An idle link carries so few that a
/// loss rate of 1 % would otherwise reach it by chance every few minutes.
const TOLERATED_LOSSES: i64 = 4;

/// A link recovers once the loss in this many samples is below 1 %.
const RECOVERY_SAMPLES: usize = 10;

/// The mean segment size of bulk traffic is at least half of what an Ethernet frame holds.
const BULK_SEGMENT_BYTES: u64 = 730;

/// The counters of each connection to a peer.
pub(crate) type PeerCounters = BTreeMap<(NodeId, ConnectionId), TcpCounters>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LossChange {
    /// The link has been losing packets for `duration`.
    Began {
        percent: i64,
        duration: Duration,
    },
    Ended,
}

#[derive(Default, Debug)]
pub(crate) struct LossDetector {
    next_probe_at: Time,
    next_sample_at: Time,
    counters: PeerCounters,
    /// The links with a recent loss. They outlive connections, which a bad link often breaks.
    links: BTreeMap<NodeId, LinkHistory>,
}

/// The traffic with one peer between two samples.
#[derive(Clone, Copy, Default, Debug)]
struct Traffic {
    segments: Segments,
    is_acknowledged: bool,
    sends_bulk: bool,
    receives_bulk: bool,
}

#[derive(Clone, Copy, Default, Debug)]
struct Segments {
    sent: i64,
    /// Negative if retransmissions of the previous sample have turned out to be needless.
    lost: i64,
}

#[derive(Default, Debug)]
struct LinkHistory {
    /// Oldest first. The first one has a loss.
    samples: VecDeque<(Time, Segments)>,
    is_lossy: bool,
}

impl LossDetector {
    pub(crate) fn is_probe_due(&self, now: Time) -> bool {
        now >= self.next_probe_at
    }

    /// Keeps the average rate, although the event loop doesn't wake up for probes.
    pub(crate) fn on_probe(&mut self, now: Time) {
        self.next_probe_at = (self.next_probe_at + PROBE_INTERVAL).max(now + PROBE_INTERVAL / 2);
    }

    pub(crate) fn is_sample_due(&self, now: Time) -> bool {
        now >= self.next_sample_at
    }

    pub(crate) fn sample(
        &mut self,
        now: Time,
        counters: PeerCounters,
    ) -> Vec<(NodeId, LossChange)> {
        self.next_sample_at = now + SAMPLE_INTERVAL;
        let mut traffic: BTreeMap<NodeId, Traffic> = BTreeMap::new();
        for (key @ (peer, _), current) in &counters {
            if let Some(previous) = self.counters.get(key) {
                traffic.entry(*peer).or_default().add(previous, current);
            }
        }
        self.counters = counters;
        let evidence = self.select_evidence(&traffic);
        for peer in evidence.keys() {
            self.links.entry(*peer).or_default();
        }
        let mut changes = Vec::new();
        self.links.retain(|peer, link| {
            let change = link.push(now, evidence.get(peer).copied().unwrap_or_default());
            changes.extend(change.map(|change| (*peer, change)));
            !link.samples.is_empty()
        });
        changes
    }

    /// Omits the links whose losses may have another cause.
    fn select_evidence(&self, traffic: &BTreeMap<NodeId, Traffic>) -> BTreeMap<NodeId, Segments> {
        // All links share this host's queue.
        if traffic.values().any(|link| link.sends_bulk) {
            return BTreeMap::new();
        }
        // If the leader sends bulk to this follower, it may saturate the way to the others too. Once
        // a link is lossy all the same, they show whether the fault is this host's.
        let are_others_saturated =
            traffic.values().any(|link| link.receives_bulk) && self.percentages().next().is_none();
        let links = traffic.iter().filter(|(_, link)| link.is_acknowledged);
        let links = links.filter(|(_, link)| link.receives_bulk || !are_others_saturated);
        links.map(|(peer, link)| (*peer, link.segments)).collect()
    }

    /// The recent loss of each lossy link.
    pub(crate) fn percentages(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let lossy_links = self.links.iter().filter(|(_, link)| link.is_lossy);
        lossy_links.map(|(peer, link)| (*peer, link.percent(RECOVERY_SAMPLES)))
    }
}

impl Traffic {
    fn add(&mut self, previous: &TcpCounters, current: &TcpCounters) {
        let sent = current.segments_sent.wrapping_sub(previous.segments_sent);
        let received = current.segments_received.wrapping_sub(previous.segments_received);
        let retransmissions = current.retransmissions.wrapping_sub(previous.retransmissions);
        let duplicates = current.duplicates.wrapping_sub(previous.duplicates);
        let is_bulk = |bytes, segments| bytes > u64::from(segments) * BULK_SEGMENT_BYTES;
        self.segments.sent += i64::from(sent);
        self.segments.lost += i64::from(retransmissions) - i64::from(duplicates);
        self.is_acknowledged |= current.bytes_acked != previous.bytes_acked;
        self.sends_bulk |= is_bulk(current.bytes_sent.wrapping_sub(previous.bytes_sent), sent);
        self.receives_bulk |=
            is_bulk(current.bytes_received.wrapping_sub(previous.bytes_received), received);
    }
}

impl LinkHistory {
    fn push(&mut self, now: Time, segments: Segments) -> Option<LossChange> {
        self.samples.push_back((now, segments));
        while let Some((_, first)) = self.samples.front()
            && (first.lost <= 0 || self.samples.len() > WINDOW)
        {
            self.samples.pop_front();
        }
        if self.is_lossy {
            return (self.percent(RECOVERY_SAMPLES) < 1).then(|| {
                *self = LinkHistory::default();
                LossChange::Ended
            });
        }
        let lossy_samples = self.samples.iter().filter(|(_, segments)| segments.lost > 0).count();
        let Segments { sent, lost } = self.total(WINDOW);
        self.is_lossy = lossy_samples >= MIN_LOSSY_SAMPLES
            && 100 * (lost - TOLERATED_LOSSES) >= BEGIN_PERCENT * sent;
        let duration = now.since(self.samples.front()?.0) + SAMPLE_INTERVAL;
        self.is_lossy.then_some(LossChange::Began { percent: self.percent(WINDOW), duration })
    }

    /// The loss in the last `count` samples, rounded down.
    fn percent(&self, count: usize) -> i64 {
        let Segments { sent, lost } = self.total(count);
        100 * lost / sent.max(1)
    }

    /// The sum of the last `count` samples.
    fn total(&self, count: usize) -> Segments {
        let recent = self.samples.iter().rev().take(count).map(|(_, segments)| segments);
        Segments {
            sent: recent.clone().map(|segments| segments.sent).sum(),
            lost: recent.map(|segments| segments.lost).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// What happens on a link in each second.
    #[derive(Clone, Copy)]
    struct Link {
        segments: u32,
        sent_size: u64,
        received_size: u64,
        loss: f64,
        needless_retransmissions: u32,
    }

    const IDLE: Link = Link {
        segments: 20,
        sent_size: 150,
        received_size: 50,
        loss: 0.0,
        needless_retransmissions: 0,
    };
    const LOSSY: Link = Link { loss: 0.1, ..IDLE };

    struct Host {
        rng: SmallRng,
        now: Time,
        counters: [TcpCounters; 2],
        detector: LossDetector,
    }

    impl Host {
        /// Runs the links to nodes 1 and 2, and returns each peer that became lossy or recovered.
        fn run(&mut self, seconds: u32, links: [Link; 2]) -> Vec<(u16, bool)> {
            let mut changes = Vec::new();
            for _ in 0..seconds {
                for (counters, link) in self.counters.iter_mut().zip(links) {
                    let lost = (0..link.segments).filter(|_| self.rng.random_bool(link.loss));
                    let lost = lost.count() as u32;
                    counters.segments_sent = counters.segments_sent.wrapping_add(link.segments);
                    counters.bytes_sent += u64::from(link.segments) * link.sent_size;
                    counters.bytes_acked += u64::from(link.segments - lost) * link.sent_size;
                    counters.retransmissions += lost + link.needless_retransmissions;
                    counters.duplicates += link.needless_retransmissions;
                    counters.segments_received += link.segments;
                    counters.bytes_received += u64::from(link.segments) * link.received_size;
                }
                self.now = self.now + SAMPLE_INTERVAL;
                let keys = [1, 2].map(|id| (NodeId::new(id).unwrap(), ConnectionId(id.into())));
                let counters = keys.into_iter().zip(self.counters).collect();
                changes.extend(self.detector.sample(self.now, counters));
            }
            changes.iter().map(|(id, change)| (id.number(), *change != LossChange::Ended)).collect()
        }
    }

    fn hosts() -> impl Iterator<Item = Host> {
        let counters = [TcpCounters { segments_sent: u32::MAX - 100, ..TcpCounters::default() }; 2];
        (0..50).map(SmallRng::seed_from_u64).map(move |rng| Host {
            rng,
            now: Time::ZERO,
            counters,
            detector: LossDetector::default(),
        })
    }

    #[test]
    fn lossy_link_is_reported_once_and_recovers() {
        for mut host in hosts() {
            let segments = host.rng.random_range(20..500);
            assert_eq!(host.run(20, [Link { segments: 5000, ..IDLE }, IDLE]), []);
            assert_eq!(host.run(12, [Link { segments, ..LOSSY }, IDLE]), [(1, true)]);
            assert_eq!(host.run(100, [Link { segments, ..LOSSY }, IDLE]), []);
            assert_eq!(host.run(10, [IDLE, IDLE]), [(1, false)]);
            assert!(host.detector.links.is_empty());
        }
    }

    #[test]
    fn other_retransmissions_are_not_reported() {
        let cases = [
            ("rare loss", [Link { loss: 0.003, ..IDLE }, IDLE]),
            ("rare loss under load", [Link { segments: 500, loss: 0.01, ..IDLE }, IDLE]),
            ("late acknowledgements", [Link { needless_retransmissions: 5, ..IDLE }, IDLE]),
            ("dead peer", [Link { loss: 1.0, ..IDLE }, IDLE]),
            ("saturated by this node", [Link { sent_size: 1400, ..LOSSY }, LOSSY]),
            ("saturated by the leader", [Link { received_size: 1400, ..IDLE }, LOSSY]),
        ];
        for (name, links) in cases {
            for mut host in hosts() {
                assert_eq!(host.run(100, links), [], "{name}");
                assert_eq!(host.run(20, [IDLE, IDLE]), [], "after {name}");
            }
        }
    }

    #[test]
    fn slight_loss_on_an_idle_link_is_seldom_reported() {
        let links = [Link { loss: 0.01, ..IDLE }, Link { segments: 10, loss: 0.01, ..IDLE }];
        let changes = hosts().flat_map(|mut host| host.run(720, links));
        let reports_in_ten_hours = changes.filter(|(_, is_lossy)| *is_lossy).count();
        assert!(reports_in_ten_hours < 15, "{reports_in_ten_hours}");
    }

    #[test]
    fn burst_of_loss_is_not_reported() {
        for mut host in hosts() {
            assert_eq!(host.run(4, [Link { loss: 0.5, ..IDLE }, IDLE]), []);
            assert_eq!(host.run(20, [IDLE, IDLE]), []);
        }
    }

    #[test]
    fn lossy_follower_reports_all_its_links_under_bulk_load() {
        for mut host in hosts() {
            let links = [Link { received_size: 1400, ..LOSSY }, LOSSY];
            assert_eq!(host.run(30, links), [(1, true), (2, true)]);
        }
    }
}
