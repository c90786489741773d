//! Corrects the times of events for clocks that differ between hosts, or that were set.
//!
//! Elections tie the clocks together. A node votes after the candidate has asked, and at most
//! shortly after the candidate has won. It hears of a leader only after the election. This bounds
//! the offset of its clock from the winner's:
//!
//! ```text
//! winner   --- asked ------------- won ---------------
//!                  \               /   \
//! voter    -------- voted --------      heard of it --
//! ```
//!
//! A clock is corrected only by as much as it lies outside these bounds.

use std::collections::BTreeMap;

use super::timeline::{EventsByNode, TimedEvent};

/// How long after the end of an election a vote may still be cast. Only a node that was paused is later.
pub(super) const LATE_VOTE_MILLIS: i64 = 100;

/// A vote is taken to be delayed if a pause or a start is among this many events before it.
const EVENTS_BEFORE_VOTE: usize = 6;

/// A lower bound that bounds nothing. Subtracting from it can't overflow.
const UNBOUNDED: i64 = i64::MIN / 4;

/// An election by the clock of its winner.
struct Victory {
    winner: u16,
    candidacy_at: i64,
    won_at: i64,
}

/// By how many milliseconds a node's clock is at least and at most ahead of that of a winner.
#[derive(Clone, Copy)]
struct OffsetBounds {
    min: i64,
    max: i64,
}

/// Converts all times to the clock of the latest leader. Returns by how many milliseconds the clock of
/// each node was ahead of it.
pub(super) fn correct_times(events: &mut EventsByNode<'_>) -> BTreeMap<u16, i64> {
    for own_events in events.values_mut() {
        undo_clock_settings(own_events);
    }
    let offsets = estimate_offsets(events);
    for (node, own_events) in events {
        let offset = offsets.get(node).copied().unwrap_or_default();
        for event in own_events {
            event.at -= offset;
        }
    }
    offsets
}

/// Shifts the events before each setting of the clock by as much as the clock was set.
fn undo_clock_settings(events: &mut [TimedEvent<'_>]) {
    let mut later_steps_millis = 0;
    for event in events.iter_mut().rev() {
        event.at += later_steps_millis;
        if event.is("clock_set") {
            later_steps_millis += event.millis("by_seconds").unwrap_or_default();
        }
    }
}

/// By how many milliseconds each clock is ahead of the latest winner's. The elections are taken in
/// the order of their terms: each places the winner's clock, and then the others relative to it. A
/// node that took part in none gets no offset.
fn estimate_offsets(events: &EventsByNode<'_>) -> BTreeMap<u16, i64> {
    let victories = victories(events);
    // Until the end of this function, the offsets are from the clock of the first winner.
    let mut offsets: BTreeMap<u16, i64> = BTreeMap::new();
    for (&term, victory) in &victories {
        let mut all_bounds = Vec::new();
        for (&node, own_events) in events.iter().filter(|(node, _)| **node != victory.winner) {
            if let Some(bounds) = offset_bounds(own_events, term, victory) {
                all_bounds.push((node, bounds));
            }
        }
        let winner_offset = match offsets.get(&victory.winner) {
            Some(known) => *known,
            None => offset_of_new_winner(&all_bounds, &offsets),
        };
        offsets.insert(victory.winner, winner_offset);
        for (node, bounds) in all_bounds {
            let min = winner_offset + bounds.min;
            let max = winner_offset + bounds.max;
            let offset = match offsets.get(&node) {
                // This clock was compared before, so only the upper bound applies. A vote that
                // seems too late may have been delayed, but nothing can happen before its cause.
                Some(known) => (*known).min(max),
                // A new clock is taken to agree with the winner's, as far as the bounds allow.
                None => nearest_within(winner_offset, min, max),
            };
            offsets.insert(node, offset);
        }
    }
    let latest_winner = victories.values().next_back().map(|victory| victory.winner);
    let latest_offset = latest_winner.and_then(|node| offsets.get(&node).copied()).unwrap_or(0);
    for offset in offsets.values_mut() {
        *offset -= latest_offset;
    }
    offsets
}

/// Derives the offset of a winner that has none yet from the known offsets of the other nodes.
fn offset_of_new_winner(all_bounds: &[(u16, OffsetBounds)], offsets: &BTreeMap<u16, i64>) -> i64 {
    let mut winner_offset = 0;
    for (node, bounds) in all_bounds {
        if let Some(known) = offsets.get(node) {
            winner_offset = nearest_within(winner_offset, known - bounds.max, known - bounds.min);
        }
    }
    winner_offset
}

/// The elections that their winners have recorded, by term.
fn victories(events: &EventsByNode<'_>) -> BTreeMap<u64, Victory> {
    let mut victories = BTreeMap::new();
    for (&node, own_events) in events {
        let mut candidate_since = None;
        for event in own_events {
            if event.takes_role("candidate") {
                candidate_since = Some(event.at);
            } else if event.takes_role("leader") {
                let candidacy_at = candidate_since.take().unwrap_or(event.at);
                victories
                    .insert(event.term(), Victory { winner: node, candidacy_at, won_at: event.at });
            }
        }
    }
    victories
}

/// Compares a node's clock with the winner's. `None` if its events show nothing of the election.
fn offset_bounds(events: &[TimedEvent<'_>], term: u64, victory: &Victory) -> Option<OffsetBounds> {
    let index_of = |name: &str, winner_detail: &str| {
        events.iter().position(|event| {
            let names_winner = event.node(winner_detail) == Some(victory.winner);
            event.is(name) && event.term() == term && names_winner
        })
    };
    let vote = index_of("voted", "candidate");
    let news_of_leader = index_of("leader", "leader");

    // If the clock were further ahead, the node would have voted before it was asked, or would have
    // heard of the leader before the election.
    let max_by_vote = vote.map(|index| events[index].at - victory.candidacy_at);
    let max_by_news = news_of_leader.map(|index| events[index].at - victory.won_at);
    let max = max_by_vote.into_iter().chain(max_by_news).min()?;
    // If the clock were further behind, the node would have voted long after the election.
    let min = match vote {
        Some(index) if !is_delayed(events, index) => {
            events[index].at - victory.won_at - LATE_VOTE_MILLIS
        }
        _ => UNBOUNDED,
    };
    Some(OffsetBounds { min: min.min(max), max })
}

/// Whether the event at `index` follows a pause (`was_away`) or a start. Such a node hears late of
/// everything.
fn is_delayed(events: &[TimedEvent<'_>], index: usize) -> bool {
    let just_before = &events[index.saturating_sub(EVENTS_BEFORE_VOTE)..index];
    just_before.iter().any(|event| event.is("was_away") || event.is("node_started"))
}

/// Like `clamp`, but it doesn't panic if `min` is above `max`.
fn nearest_within(value: i64, min: i64, max: i64) -> i64 {
    value.min(max).max(min)
}
