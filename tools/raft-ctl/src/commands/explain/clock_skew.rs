//! Corrects event times for clock skew between hosts, and for clock steps.
//!
//! Elections tie the clocks together. A node votes after the candidate has requested votes, and at
//! most shortly after the candidate has won. It learns of the leader only after the election. This
//! bounds the offset of its clock from the winner's:
//!
//! ```text
//! winner   --- campaigned -------- won --------------------
//!                  |               ^ |
//!                  v               | v
//! voter    ------ voted -----------+ learned of leader ----
//! ```
//!
//! A clock is corrected only by as much as it lies outside these bounds.

use std::collections::BTreeMap;

use raft_model::events::LogEvent;

use super::timeline::{EventsByNode, TimedEvent};
use crate::commands::events::{Field, field};

/// How long after the end of an election a vote may still be cast. Only a stalled node votes later.
pub(super) const MAX_VOTE_DELAY_MILLIS: i64 = 100;

/// A vote is considered delayed if a stall or a node start is among this many preceding events.
const VOTE_LOOKBACK_EVENTS: usize = 6;

/// A sentinel that is far enough from `i64::MIN` that subtracting from it can't overflow.
const NO_LOWER_BOUND: i64 = i64::MIN / 4;

/// A won election, timed by the winner's clock.
struct ElectionWin {
    winner: u16,
    campaigned_at: i64,
    won_at: i64,
}

/// Bounds on how far a node's clock is ahead of a winner's, in milliseconds.
#[derive(Clone, Copy)]
struct OffsetBounds {
    min: i64,
    max: i64,
}

/// Converts all times to the clock of the latest leader. Returns how many milliseconds each node's
/// clock was ahead of that clock.
pub(super) fn correct_times(events: &mut EventsByNode<'_>) -> BTreeMap<u16, i64> {
    for node_events in events.values_mut() {
        compensate_clock_steps(node_events);
    }
    let offsets = estimate_offsets(events);
    for (node, node_events) in events {
        let offset = offsets.get(node).copied().unwrap_or_default();
        for event in node_events {
            event.at -= offset;
        }
    }
    offsets
}

/// Shifts the events before each clock step by the size of the step.
fn compensate_clock_steps(events: &mut [TimedEvent<'_>]) {
    let mut later_steps_millis = 0;
    for event in events.iter_mut().rev() {
        event.at += later_steps_millis;
        if event.is(LogEvent::ClockSet) {
            later_steps_millis +=
                event.millis_detail(field!(ClockSet, by_seconds)).unwrap_or_default();
        }
    }
}

/// Estimates how many milliseconds each clock is ahead of the latest winner's. Elections are
/// processed in term order: each fixes the winner's offset, and then the other nodes' offsets
/// relative to it. A node that took part in no election gets no offset.
fn estimate_offsets(events: &EventsByNode<'_>) -> BTreeMap<u16, i64> {
    let wins = find_wins(events);
    // Until the end of this function, the offsets are relative to the first winner's clock.
    let mut offsets: BTreeMap<u16, i64> = BTreeMap::new();
    for (&term, win) in &wins {
        let mut all_bounds = Vec::new();
        for (&node, node_events) in events.iter().filter(|(node, _)| **node != win.winner) {
            if let Some(bounds) = offset_bounds(node_events, term, win) {
                all_bounds.push((node, bounds));
            }
        }
        let winner_offset = match offsets.get(&win.winner) {
            Some(known_offset) => *known_offset,
            None => estimate_winner_offset(&all_bounds, &offsets),
        };
        offsets.insert(win.winner, winner_offset);
        for (node, bounds) in all_bounds {
            let min = winner_offset + bounds.min;
            let max = winner_offset + bounds.max;
            let offset = match offsets.get(&node) {
                // This clock was compared before, so only the upper bound applies. A vote that
                // seems too late may have been delayed, but nothing can happen before its cause.
                Some(known_offset) => (*known_offset).min(max),
                // Assume that a new clock agrees with the winner's, as far as the bounds allow.
                None => clamp_lenient(winner_offset, min, max),
            };
            offsets.insert(node, offset);
        }
    }
    let latest_winner = wins.values().next_back().map(|win| win.winner);
    let latest_offset = latest_winner.and_then(|node| offsets.get(&node).copied()).unwrap_or(0);
    for offset in offsets.values_mut() {
        *offset -= latest_offset;
    }
    offsets
}

/// Derives the offset of a winner that has none yet from the known offsets of the other nodes.
fn estimate_winner_offset(all_bounds: &[(u16, OffsetBounds)], offsets: &BTreeMap<u16, i64>) -> i64 {
    let mut winner_offset = 0;
    for (node, bounds) in all_bounds {
        if let Some(known_offset) = offsets.get(node) {
            winner_offset =
                clamp_lenient(winner_offset, known_offset - bounds.max, known_offset - bounds.min);
        }
    }
    winner_offset
}

/// The elections that their winners have recorded, by term.
fn find_wins(events: &EventsByNode<'_>) -> BTreeMap<u64, ElectionWin> {
    let mut wins = BTreeMap::new();
    for (&node, node_events) in events {
        let mut candidate_since = None;
        for event in node_events {
            if event.is_role_change_to("candidate") {
                candidate_since = Some(event.at);
            } else if event.is_role_change_to("leader") {
                let campaigned_at = candidate_since.take().unwrap_or(event.at);
                wins.insert(
                    event.term(),
                    ElectionWin { winner: node, campaigned_at, won_at: event.at },
                );
            }
        }
    }
    wins
}

/// Compares a node's clock with the winner's. `None` if its events show nothing of the election.
fn offset_bounds(events: &[TimedEvent<'_>], term: u64, win: &ElectionWin) -> Option<OffsetBounds> {
    let find_event = |kind, winner_field: Field| {
        events.iter().position(|event| {
            let names_winner = event.node_detail(winner_field) == Some(win.winner);
            event.is(kind) && event.term() == term && names_winner
        })
    };
    let vote_index = find_event(LogEvent::Voted, field!(Voted, candidate));
    let leader_event_index = find_event(LogEvent::Leader, field!(Leader, leader));

    // If the clock were further ahead, the node would have voted before the vote request, or
    // learned of the leader before the election.
    let max_by_vote = vote_index.map(|index| events[index].at - win.campaigned_at);
    let max_by_leader_event = leader_event_index.map(|index| events[index].at - win.won_at);
    let max = max_by_vote.into_iter().chain(max_by_leader_event).min()?;
    // If the clock were further behind, the node would have voted long after the election.
    let min = match vote_index {
        Some(index) if !is_delayed(events, index) => {
            events[index].at - win.won_at - MAX_VOTE_DELAY_MILLIS
        }
        _ => NO_LOWER_BOUND,
    };
    Some(OffsetBounds { min: min.min(max), max })
}

/// Whether the event at `index` follows a stall (`was_away`) or a node start, after which a node
/// processes all messages late.
fn is_delayed(events: &[TimedEvent<'_>], index: usize) -> bool {
    let preceding = &events[index.saturating_sub(VOTE_LOOKBACK_EVENTS)..index];
    preceding.iter().any(|event| event.is(LogEvent::WasAway) || event.is(LogEvent::NodeStarted))
}

/// Like `clamp`, but it doesn't panic if `min` is above `max`.
fn clamp_lenient(value: i64, min: i64, max: i64) -> i64 {
    value.min(max).max(min)
}
