//! Tests of the sans-I/O watch, with connections that fail in various ways.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use raft_model::{ClusterId, Epoch, Index, Time};
use raft_state::kv::{self, EventKind, KeyRange};
use raft_wire::{RejectionCode, ReplyBody};

use super::call_harness::{connection_lost, connection_refused};
use super::support::{endpoint, rejection_reply};
use crate::{CallEvent, LeaderFinder, Options, WatchAction, WatchBatch, WatchCall, WatchError};

const CLUSTER: Option<(ClusterId, Epoch)> = Some((ClusterId(7), Epoch(1)));

/// Identifies a change by its entry index and its position within that entry.
type ChangeId = (u64, u64);

fn new_watch(from: Option<u64>) -> (WatchCall, LeaderFinder) {
    let endpoints: Vec<_> = (1..=3).map(endpoint).collect();
    let options = Options { timeout: Duration::from_secs(5), ..Options::new(endpoints) };
    let finder = LeaderFinder::new(options.endpoints.clone(), false, 1);
    (WatchCall::new(options, KeyRange::all(), from.map(Index)), finder)
}

/// A reply with `changes` that completes all entries up to `through`.
fn events_reply(through: u64, changes: &[ChangeId]) -> ReplyBody {
    let mut events = BytesMut::new();
    for (index, position) in changes {
        let kind = EventKind::Put { version: position + 1, value: Cow::Borrowed(b"v") };
        kv::Event { index: Index(*index), key: &position.to_le_bytes(), kind }.encode(&mut events);
    }
    ReplyBody::Events { through: Index(through), events: events.freeze() }
}

/// The replies of a node for a watch that starts at entry `from`, split according to `chunk_sizes`.
fn reply_stream(changes: &[ChangeId], from: u64, chunk_sizes: &[usize]) -> VecDeque<ReplyBody> {
    let last_index = changes.last().map_or(0, |change| change.0);
    let mut remaining: &[ChangeId] = &changes[changes.partition_point(|change| change.0 < from)..];
    let mut replies = VecDeque::from([events_reply(from - 1, &[])]);
    let mut chunk_sizes = chunk_sizes.iter().copied().cycle();
    while !remaining.is_empty() {
        let (chunk, rest) =
            remaining.split_at(chunk_sizes.next().unwrap_or(1).clamp(1, remaining.len()));
        let through = rest.first().map_or(last_index, |next_change| next_change.0 - 1);
        replies.push_back(events_reply(through, chunk));
        remaining = rest;
    }
    replies
}

fn change_ids(batch: &WatchBatch) -> impl Iterator<Item = ChangeId> {
    let position = |key: &[u8]| u64::from_le_bytes(key.try_into().unwrap());
    batch.events.iter().map(move |event| (event.index.0, position(&event.key)))
}

proptest! {
    #[test]
    fn every_change_is_delivered_once_despite_disconnects(
        entries in prop::collection::vec(0..6_u64, 1..30),
        chunk_sizes in prop::collection::vec(1..5_usize, 1..8),
        faults in prop::collection::vec(0..10_u8, 1..200),
    ) {
        // `entries` holds the number of changes in each log entry.
        let changes: Vec<ChangeId> = (1..)
            .zip(&entries)
            .flat_map(|(index, count)| (0..*count).map(move |position| (index, position)))
            .collect();
        let (mut watch, mut finder) = new_watch(Some(1));
        let (mut now, mut delivered) = (Time::ZERO, Vec::new());
        // Fault 0 fails a dial, 1 is a timeout, 2 is a disconnect, and any other value is harmless.
        // Eventually the connections stop failing.
        let mut faults = faults.into_iter().chain(std::iter::repeat(u8::MAX));
        let mut replies = VecDeque::new();
        let mut action = watch.begin(&mut finder, now);
        while delivered.len() < changes.len() {
            let fault = faults.next().unwrap();
            action = match action {
                WatchAction::Connect { .. } if fault == 0 => {
                    watch.handle(&mut finder, now, connection_refused())
                }
                WatchAction::Connect { .. } => watch.on_connected(&mut finder, now, CLUSTER),
                WatchAction::Send { until } => {
                    if !watch.is_listening() {
                        let from = watch.next_index().unwrap().0;
                        replies = reply_stream(&changes, from, &chunk_sizes);
                    }
                    WatchAction::Wait { until }
                }
                WatchAction::Wait { until } if fault == 1 || replies.is_empty() => {
                    now = until;
                    watch.handle(&mut finder, now, CallEvent::TimePassed)
                }
                WatchAction::Wait { .. } if fault == 2 => {
                    watch.handle(&mut finder, now, connection_lost())
                }
                WatchAction::Wait { .. } => {
                    let reply = replies.pop_front().unwrap();
                    watch.handle(&mut finder, now, CallEvent::Replied(reply))
                }
                WatchAction::Pause { until } => {
                    now = until;
                    watch.handle(&mut finder, now, CallEvent::TimePassed)
                }
                WatchAction::Told { told: batch, until } => {
                    delivered.extend(change_ids(&batch));
                    let whole_count = changes.partition_point(|(index, _)| *index <= batch.through.0);
                    prop_assert_eq!(delivered.len(), whole_count, "an entry was split");
                    WatchAction::Wait { until }
                }
                WatchAction::End(WatchError::Failed(_)) => watch.begin(&mut finder, now),
                WatchAction::End(error) => panic!("{error}"),
            };
        }
        prop_assert_eq!(delivered, changes);
    }
}

/// Drives a watch with a frozen clock.
struct WatchHarness {
    call: WatchCall,
    finder: LeaderFinder,
}

impl WatchHarness {
    /// Starts a watch and sends its request to the first node.
    fn start(from: Option<u64>) -> WatchHarness {
        let (mut watch, mut finder) = new_watch(from);
        let action = watch.begin(&mut finder, Time::ZERO);
        let mut harness = WatchHarness { call: watch, finder };
        harness.connect_and_send(&action);
        harness
    }

    /// Asserts that `action` is to connect, and that the watch then sends its request.
    fn connect_and_send(&mut self, action: &WatchAction) {
        assert!(matches!(action, WatchAction::Connect { .. }), "{action:?}");
        let action = self.call.on_connected(&mut self.finder, Time::ZERO, CLUSTER);
        assert!(matches!(action, WatchAction::Send { .. }), "{action:?}");
    }

    fn inject(&mut self, event: CallEvent) -> WatchAction {
        self.call.handle(&mut self.finder, Time::ZERO, event)
    }

    /// Injects a reply, and asserts that the watch waits for more.
    fn assert_listens_after(&mut self, reply: ReplyBody) {
        let action = self.inject(CallEvent::Replied(reply));
        assert!(matches!(action, WatchAction::Wait { .. }), "{action:?}");
    }

    /// Injects an event, and asserts that the watch moves to another node.
    fn assert_fails_over_after(&mut self, event: CallEvent) {
        let action = self.inject(event);
        self.connect_and_send(&action);
    }
}

/// The reply of a node that only has the changes from entry `first_retained` on.
fn compacted(first_retained: u64) -> CallEvent {
    CallEvent::Replied(ReplyBody::Gone { first: Index(first_retained) })
}

#[test]
fn watch_fails_only_if_all_nodes_have_compacted() {
    let mut watch = WatchHarness::start(Some(5));
    watch.assert_fails_over_after(compacted(90));
    watch.assert_fails_over_after(compacted(70));
    let action = watch.inject(compacted(80));
    let WatchAction::End(WatchError::Gone { next, first }) = action else { panic!("{action:?}") };
    assert_eq!((next, first), (Index(5), Index(70)));
}

#[test]
fn watch_finds_node_that_retains_the_changes() {
    let mut watch = WatchHarness::start(Some(5));
    watch.assert_fails_over_after(compacted(90));
    let action = watch.inject(CallEvent::Replied(events_reply(7, &[(6, 0)])));
    assert!(matches!(action, WatchAction::Told { .. }), "{action:?}");
}

#[test]
fn idle_node_is_pinged_and_then_abandoned() {
    let mut watch = WatchHarness::start(None);
    for reply in [events_reply(7, &[]), ReplyBody::Pong] {
        watch.assert_listens_after(reply);
        let action = watch.inject(CallEvent::TimePassed);
        assert!(matches!(action, WatchAction::Send { .. }), "{action:?}");
    }
    watch.assert_fails_over_after(CallEvent::TimePassed);
    assert_eq!(watch.call.next_index(), Some(Index(8)));
}

#[test]
fn replaced_or_restored_cluster_ends_the_watch() {
    let mut watch = WatchHarness::start(None);
    watch.assert_listens_after(events_reply(7, &[]));
    let action = watch.inject(connection_lost());
    assert!(matches!(action, WatchAction::Connect { .. }), "{action:?}");
    let action =
        watch.call.on_connected(&mut watch.finder, Time::ZERO, Some((ClusterId(7), Epoch(2))));
    assert!(matches!(action, WatchAction::End(WatchError::Anew)), "{action:?}");
}

#[test]
fn watch_leaves_stopping_or_leaderless_node() {
    let mut watch = WatchHarness::start(None);
    watch.assert_listens_after(events_reply(7, &[]));
    for code in [RejectionCode::Stopping, RejectionCode::NoLeader] {
        watch.assert_fails_over_after(CallEvent::Replied(rejection_reply(code, None)));
        watch.assert_listens_after(events_reply(7, &[]));
    }
}

#[test]
fn undecodable_reply_ends_the_watch() {
    let garbage = ReplyBody::Events { through: Index(7), events: Bytes::from_static(b"\xff") };
    let action = WatchHarness::start(None).inject(CallEvent::Replied(garbage));
    let WatchAction::End(WatchError::Failed(error)) = action else { panic!("{action:?}") };
    assert!(error.is_unreadable(), "{error}");
}
