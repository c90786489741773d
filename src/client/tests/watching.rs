//! The rules of a watch, with connections that fail in every way.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use raft_model::{ClusterId, Epoch, Index, Time};
use raft_state::kv::{self, EventKind, KeyRange};
use raft_wire::{RefusalCode, ReplyBody};

use super::asked::{connection_refused, cut};
use super::parts::{endpoint, refusal};
use crate::{Event, Finder, Options, Told, WatchEnd, WatchNext, Watching};

const CLUSTER: Option<(ClusterId, Epoch)> = Some((ClusterId(7), Epoch(1)));

/// A change of a key by an entry: the index, and which of the entry's changes it is.
type Change = (u64, u64);

fn watching(from: Option<u64>) -> (Watching, Finder) {
    let endpoints: Vec<_> = (1..=3).map(endpoint).collect();
    let options = Options { timeout: Duration::from_secs(5), ..Options::new(endpoints) };
    let finder = Finder::new(options.endpoints.clone(), false, 1);
    (Watching::new(options, KeyRange::all(), from.map(Index)), finder)
}

fn reply(through: u64, changes: &[Change]) -> ReplyBody {
    let mut events = BytesMut::new();
    for (index, which) in changes {
        let kind = EventKind::Put { version: which + 1, value: Cow::Borrowed(b"v") };
        kv::Event { index: Index(*index), key: &which.to_le_bytes(), kind }.encode(&mut events);
    }
    ReplyBody::Events { through: Index(through), events: events.freeze() }
}

/// The replies of a node from the entry `from` on, cut after these numbers of changes.
fn stream(changes: &[Change], from: u64, cuts: &[usize]) -> VecDeque<ReplyBody> {
    let last = changes.last().map_or(0, |change| change.0);
    let mut left: &[Change] = &changes[changes.partition_point(|change| change.0 < from)..];
    let mut replies = VecDeque::from([reply(from - 1, &[])]);
    let mut cuts = cuts.iter().copied().cycle();
    while !left.is_empty() {
        let (piece, rest) = left.split_at(cuts.next().unwrap_or(1).clamp(1, left.len()));
        let through = rest.first().map_or(last, |next| next.0 - 1);
        replies.push_back(reply(through, piece));
        left = rest;
    }
    replies
}

fn told_changes(told: &Told) -> impl Iterator<Item = Change> {
    let which = |key: &[u8]| u64::from_le_bytes(key.try_into().unwrap());
    told.events.iter().map(move |event| (event.index.0, which(&event.key)))
}

proptest! {
    #[test]
    fn every_change_is_told_once_wherever_connections_end(
        entries in prop::collection::vec(0..6_u64, 1..30),
        cuts in prop::collection::vec(1..5_usize, 1..8),
        fates in prop::collection::vec(0..10_u8, 1..200),
    ) {
        let changes: Vec<Change> = (1..)
            .zip(&entries)
            .flat_map(|(index, count)| (0..*count).map(move |which| (index, which)))
            .collect();
        let (mut watching, mut finder) = watching(Some(1));
        let (mut now, mut all) = (Time::ZERO, Vec::new());
        // In the end, no more connections fail.
        let mut fates = fates.into_iter().chain(std::iter::repeat(u8::MAX));
        let mut replies = VecDeque::new();
        let mut next = watching.begin(&mut finder, now);
        while all.len() < changes.len() {
            let fate = fates.next().unwrap();
            next = match next {
                WatchNext::Connect { .. } if fate == 0 => {
                    watching.handle(&mut finder, now, connection_refused())
                }
                WatchNext::Connect { .. } => watching.connected(&mut finder, now, CLUSTER),
                WatchNext::Send { until } => {
                    if !watching.is_listening() {
                        let from = watching.next_index().unwrap().0;
                        replies = stream(&changes, from, &cuts);
                    }
                    WatchNext::Wait { until }
                }
                WatchNext::Wait { until } if fate == 1 || replies.is_empty() => {
                    now = until;
                    watching.handle(&mut finder, now, Event::TimePassed)
                }
                WatchNext::Wait { .. } if fate == 2 => {
                    watching.handle(&mut finder, now, cut())
                }
                WatchNext::Wait { .. } => {
                    let reply = replies.pop_front().unwrap();
                    watching.handle(&mut finder, now, Event::Replied(reply))
                }
                WatchNext::Pause { until } => {
                    now = until;
                    watching.handle(&mut finder, now, Event::TimePassed)
                }
                WatchNext::Told { told, until } => {
                    all.extend(told_changes(&told));
                    WatchNext::Wait { until }
                }
                WatchNext::End(WatchEnd::Failed(_)) => watching.begin(&mut finder, now),
                WatchNext::End(end) => panic!("{end}"),
            };
        }
        prop_assert_eq!(all, changes);
    }
}

/// A watch for which no time passes.
struct Watched {
    rules: Watching,
    finder: Finder,
}

impl Watched {
    /// A watch that has sent its request to the first node.
    fn begin(from: Option<u64>) -> Watched {
        let (mut watching, mut finder) = watching(from);
        let next = watching.begin(&mut finder, Time::ZERO);
        let mut watched = Watched { rules: watching, finder };
        watched.asks(&next);
        watched
    }

    /// Lets a watch that looks for a node connect to it and send its request.
    fn asks(&mut self, next: &WatchNext) {
        assert!(matches!(next, WatchNext::Connect { .. }), "{next:?}");
        let next = self.rules.connected(&mut self.finder, Time::ZERO, CLUSTER);
        assert!(matches!(next, WatchNext::Send { .. }), "{next:?}");
    }

    fn handles(&mut self, event: Event) -> WatchNext {
        self.rules.handle(&mut self.finder, Time::ZERO, event)
    }

    /// Reports a reply after which the watch listens.
    fn listens_after(&mut self, reply: ReplyBody) {
        let next = self.handles(Event::Replied(reply));
        assert!(matches!(next, WatchNext::Wait { .. }), "{next:?}");
    }

    /// Reports an event after which the watch asks another node.
    fn moves_after(&mut self, event: Event) {
        let next = self.handles(event);
        self.asks(&next);
    }
}

fn gone(first: u64) -> Event {
    Event::Replied(ReplyBody::Gone { first: Index(first) })
}

#[test]
fn a_watch_is_over_only_when_no_node_remembers() {
    let mut watch = Watched::begin(Some(5));
    watch.moves_after(gone(90));
    watch.moves_after(gone(70));
    let next = watch.handles(gone(80));
    let WatchNext::End(WatchEnd::Gone { next, first }) = next else { panic!("{next:?}") };
    assert_eq!((next, first), (Index(5), Index(70)));
}

#[test]
fn a_node_that_remembers_more_is_found() {
    let mut watch = Watched::begin(Some(5));
    watch.moves_after(gone(90));
    let next = watch.handles(Event::Replied(reply(7, &[(6, 0)])));
    assert!(matches!(next, WatchNext::Told { .. }), "{next:?}");
}

#[test]
fn a_silent_node_is_asked_whether_it_is_there_and_then_left() {
    let mut watch = Watched::begin(None);
    for reply in [reply(7, &[]), ReplyBody::Pong] {
        watch.listens_after(reply);
        let next = watch.handles(Event::TimePassed);
        assert!(matches!(next, WatchNext::Send { .. }), "{next:?}");
    }
    watch.moves_after(Event::TimePassed);
    assert_eq!(watch.rules.next_index(), Some(Index(8)));
}

#[test]
fn another_cluster_or_a_restored_one_is_not_taken_for_the_same() {
    let mut watch = Watched::begin(None);
    watch.listens_after(reply(7, &[]));
    let next = watch.handles(cut());
    assert!(matches!(next, WatchNext::Connect { .. }), "{next:?}");
    let next = watch.rules.connected(&mut watch.finder, Time::ZERO, Some((ClusterId(7), Epoch(2))));
    assert!(matches!(next, WatchNext::End(WatchEnd::Anew)), "{next:?}");
}

#[test]
fn a_node_that_leaves_or_hears_no_leader_is_left() {
    let mut watch = Watched::begin(None);
    watch.listens_after(reply(7, &[]));
    for code in [RefusalCode::Stopping, RefusalCode::NoLeader] {
        watch.moves_after(Event::Replied(refusal(code, None)));
        watch.listens_after(reply(7, &[]));
    }
}

#[test]
fn a_reply_that_cannot_be_read_ends_a_watch() {
    let garbage = ReplyBody::Events { through: Index(7), events: Bytes::from_static(b"\xff") };
    let next = Watched::begin(None).handles(Event::Replied(garbage));
    let WatchNext::End(WatchEnd::Failed(failure)) = next else { panic!("{next:?}") };
    assert!(failure.is_unreadable(), "{failure}");
}
