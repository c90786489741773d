//! A backtracking search that *places* writes: it assigns log indexes to the writes whose responses
//! name no entry, so that every response about a set of keys is explained.
//!
//! A key's *timeline* holds its *events*: the reads and writes whose index is known. Two kinds of
//! write need placing: those with an unknown outcome, and those that the state machine rejected. An
//! index is *occupied* if a write is known to have happened there.
//!
//! The search walks a key's timeline in index order. As long as each event follows from the
//! previous state, there is nothing to decide. Otherwise a write must have happened in between, and
//! the search places as few writes with an unknown outcome there as necessary. The state of a key
//! after an acknowledged write or a read doesn't depend on earlier writes, so placing more writes
//! never explains more. The exception is a rejected increment, for which the search tries every
//! possibility.

mod choices;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashSet};

use super::timeline::{IndexedKeyState, KeyTimeline, OccupiedIndexes, Prerequisite, TimelineEvent};

/// The log index assigned to a write whose response names no entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Placement {
    pub(super) index: u64,
    /// The highest index that would explain the responses equally well.
    max_index: u64,
    /// The call to cite as evidence of the write.
    pub(super) call_id: usize,
    called_us: u64,
    returned_us: Option<u64>,
    write: WriteRef,
}

/// Identifies a class of unknown writes (writes with an unknown outcome and the same effect), or a
/// rejected write, by its position in the key's timeline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum WriteRef {
    Unknown(usize),
    Rejected(usize),
}

pub(super) enum PlacementResult {
    /// These placements explain all responses.
    Found(Vec<Placement>),
    /// No placements explain all responses. The search got no further than this dead end.
    Impossible(DeadEnd),
    /// The search reached its step limit.
    Undecided,
}

/// An event that the search could not explain.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeadEnd {
    /// The position of the timeline.
    pub(super) timeline: usize,
    /// The position of the event in the timeline. A position past the end denotes an unjustified
    /// rejection.
    pub(super) event: usize,
    /// The state of the key before the event.
    pub(super) state: IndexedKeyState,
    /// The call to cite as evidence of `state`.
    pub(super) witness_call: Option<usize>,
}

/// The current position of the search.
#[derive(Clone, Copy, Debug)]
struct SearchCursor {
    timeline: usize,
    event: usize,
    state: IndexedKeyState,
    /// An exclusive lower bound on the index of the next placement.
    floor: u64,
    /// Whether no unknown write was placed since the last event or rejected write.
    is_first_in_gap: bool,
    witness_call: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum SearchChoice {
    /// Accept the next event, which is consistent with the current state.
    AcceptEvent,
    /// Apply an unknown write of this class at `index`.
    PlaceUnknown { class: usize, index: u64 },
    /// Attribute the next event, an inferred write (one that is known only from reads), to an
    /// unknown write of this class.
    MatchInferred { class: usize },
    /// Place a rejected write at `index`.
    PlaceRejected { position: usize, index: u64 },
}

/// A point to backtrack to, with the choices that haven't been tried there yet.
struct ChoicePoint {
    cursor: SearchCursor,
    placement_count: usize,
    untried_choices: Vec<SearchChoice>,
}

/// Identifies a search state: the cursor's fields, the placed count of each class, and the
/// placements if they matter.
type VisitedKey = (usize, usize, IndexedKeyState, u64, bool, Vec<usize>, Vec<Placement>);

/// The number of choices that a search tries before it gives up.
pub(super) const MAX_PLACEMENT_STEPS: u64 = 500_000;

/// Searches for placements that explain all of `timelines`.
pub(super) fn find_placements(
    timelines: &[&KeyTimeline],
    occupied: &OccupiedIndexes,
) -> PlacementResult {
    PlacementSearch {
        timelines,
        occupied,
        placed_counts: timelines
            .iter()
            .map(|timeline| vec![0; timeline.unknown_classes.len()])
            .collect(),
        placements: Vec::new(),
        visited: HashSet::default(),
        furthest_dead_end: None,
    }
    .run()
}

/// Gives each placement a distinct index in `index..=max_index`. Each free index goes to the
/// placement with the lowest `max_index`. Returns `None` if that is impossible, or if placements
/// would have to move although an increment was rejected, because moving them could change the
/// state before the rejection.
pub(super) fn resolve_conflicts(
    mut placements: Vec<Placement>,
    occupied: &OccupiedIndexes,
) -> Option<Vec<Placement>> {
    placements.sort_unstable();
    // Only rejected writes have a return time.
    if placements.iter().any(|placement| placement.returned_us.is_some()) {
        let mut pairs =
            (0..placements.len()).flat_map(|second| (0..second).map(move |first| (first, second)));
        let all_compatible =
            pairs.all(|(first, second)| are_compatible(&placements[first], &placements[second]));
        return all_compatible.then_some(placements);
    }
    let (mut resolved, movable): (Vec<Placement>, Vec<Placement>) =
        placements.into_iter().partition(|placement| placement.index == placement.max_index);
    let mut taken_indexes: BTreeSet<u64> =
        resolved.iter().map(|placement| placement.index).collect();
    if taken_indexes.len() < resolved.len() {
        return None;
    }
    let mut upcoming = movable.into_iter().peekable();
    let mut eligible: BinaryHeap<Reverse<(u64, Placement)>> = BinaryHeap::new();
    let mut index = 0;
    loop {
        let next_index = upcoming.peek().map_or(u64::MAX, |placement| placement.index);
        if eligible.is_empty() && next_index == u64::MAX {
            break;
        }
        index = if eligible.is_empty() { next_index } else { occupied.next_free_after(index) };
        while let Some(placement) = upcoming.next_if(|placement| placement.index <= index) {
            eligible.push(Reverse((placement.max_index, placement)));
        }
        if taken_indexes.insert(index)
            && let Some(Reverse((max_index, placement))) = eligible.pop()
        {
            if max_index < index {
                return None;
            }
            resolved.push(Placement { index, ..placement });
        }
    }
    Some(resolved)
}

/// Whether two placements have distinct indexes that respect the real-time order of their calls.
fn are_compatible(left: &Placement, right: &Placement) -> bool {
    let is_before = |first: &Placement, second: &Placement| {
        first.returned_us.is_some_and(|returned_us| returned_us < second.called_us)
    };
    left.index != right.index
        && !(is_before(left, right) && left.index > right.index)
        && !(is_before(right, left) && right.index > left.index)
}

struct PlacementSearch<'a> {
    timelines: &'a [&'a KeyTimeline],
    occupied: &'a OccupiedIndexes,
    /// The number of placed writes for each timeline and class. The writes of a class are placed in
    /// call order, because an earlier write fits wherever a later one does.
    placed_counts: Vec<Vec<usize>>,
    /// The placements so far, each with the position of its timeline.
    placements: Vec<(usize, Placement)>,
    visited: HashSet<VisitedKey>,
    furthest_dead_end: Option<DeadEnd>,
}

impl PlacementSearch<'_> {
    fn run(mut self) -> PlacementResult {
        let mut cursor = self.advance(SearchCursor::at_timeline_start(0));
        let mut stack: Vec<ChoicePoint> = Vec::new();
        let mut budget = MAX_PLACEMENT_STEPS;
        loop {
            if cursor.timeline == self.timelines.len() {
                return PlacementResult::Found(
                    self.placements.into_iter().map(|(_, placement)| placement).collect(),
                );
            }
            let mut untried_choices =
                if self.mark_visited(&cursor) { self.choices(&cursor) } else { Vec::new() };
            untried_choices.reverse();
            stack.push(ChoicePoint {
                cursor,
                placement_count: self.placements.len(),
                untried_choices,
            });
            cursor = loop {
                let Some(remaining_budget) = budget.checked_sub(1) else {
                    return PlacementResult::Undecided;
                };
                budget = remaining_budget;
                let Some(point) = stack.last_mut() else {
                    return PlacementResult::Impossible(
                        self.furthest_dead_end.expect("a failed search has recorded a dead end"),
                    );
                };
                let (origin, placement_count) = (point.cursor, point.placement_count);
                let Some(choice) = point.untried_choices.pop() else {
                    stack.pop();
                    continue;
                };
                self.truncate_placements(placement_count);
                let next = self.apply_choice(origin, choice);
                break self.advance(next);
            };
        }
    }

    /// Advances the cursor until the search has to make a choice.
    fn advance(&mut self, mut cursor: SearchCursor) -> SearchCursor {
        while let Some(timeline) = self.timelines.get(cursor.timeline) {
            let event = timeline.events.get(cursor.event);
            let next_state = match event {
                Some(event) => event.apply(cursor.state),
                None if self.are_all_rejections_placed(cursor.timeline) => Some(cursor.state),
                None => None,
            };
            let Some(state) = next_state else {
                self.record_dead_end(cursor);
                return cursor;
            };
            if self.may_place_rejection(&cursor)
                || event.is_some_and(|event| event.prerequisite() == Prerequisite::AnyWrite)
            {
                return cursor;
            }
            cursor = self.step_past_event(cursor, event, state);
        }
        cursor
    }

    fn step_past_event(
        &self,
        cursor: SearchCursor,
        event: Option<&TimelineEvent>,
        state: IndexedKeyState,
    ) -> SearchCursor {
        let Some(event) = event else {
            return SearchCursor::at_timeline_start(cursor.timeline + 1);
        };
        let witness_call =
            if state == cursor.state { cursor.witness_call } else { Some(event.call_id) };
        let floor = event.max_preceding_index().max(cursor.floor);
        SearchCursor {
            event: cursor.event + 1,
            state,
            floor,
            is_first_in_gap: true,
            witness_call,
            ..cursor
        }
    }

    fn record_dead_end(&mut self, cursor: SearchCursor) {
        let position = (cursor.timeline, cursor.event);
        if self
            .furthest_dead_end
            .is_none_or(|furthest| (furthest.timeline, furthest.event) < position)
        {
            self.furthest_dead_end = Some(DeadEnd {
                timeline: cursor.timeline,
                event: cursor.event,
                state: cursor.state,
                witness_call: cursor.witness_call,
            });
        }
    }

    /// Marks the current search state as visited. Returns `false` if it had been visited before.
    fn mark_visited(&mut self, cursor: &SearchCursor) -> bool {
        let is_multi_key = self.timelines.len() > 1;
        let mut placements: Vec<Placement> = Vec::new();
        if is_multi_key || !self.timelines[cursor.timeline].rejected_writes.is_empty() {
            placements.extend(self.placements.iter().map(|(_, placement)| placement));
            placements.sort_unstable();
        }
        let placed_counts = self.placed_counts[cursor.timeline].clone();
        self.visited.insert((
            cursor.timeline,
            cursor.event,
            cursor.state,
            cursor.floor,
            cursor.is_first_in_gap,
            placed_counts,
            placements,
        ))
    }

    /// Returns the exclusive lower bound on the write's index, or `None` if its class has no
    /// unplaced write left.
    fn write_floor(&self, timeline_id: usize, write: WriteRef) -> Option<u64> {
        let timeline = self.timelines[timeline_id];
        match write {
            WriteRef::Unknown(class) => Some(
                timeline.unknown_classes[class]
                    .writes
                    .get(self.placed_counts[timeline_id][class])?
                    .floor,
            ),
            WriteRef::Rejected(position) => Some(timeline.rejected_writes[position].floor),
        }
    }

    /// Returns a placement of the write at `index`, if its floor and the existing placements allow
    /// one.
    fn try_place(&self, timeline_id: usize, write: WriteRef, index: u64) -> Option<Placement> {
        let timeline = self.timelines[timeline_id];
        let (call_id, called_us, returned_us) = match write {
            WriteRef::Unknown(class) => {
                let unknown = timeline.unknown_classes[class]
                    .writes
                    .get(self.placed_counts[timeline_id][class])?;
                (unknown.call_id, unknown.called_us, None)
            }
            WriteRef::Rejected(position) => {
                let rejected = timeline.rejected_writes[position];
                (rejected.call_id, rejected.called_us, Some(rejected.returned_us))
            }
        };
        let max_index = index;
        let placement = Placement { index, max_index, call_id, called_us, returned_us, write };
        let mut existing = self.placements.iter().map(|(_, other)| other);
        let is_above_floor =
            self.write_floor(timeline_id, write).is_some_and(|floor| floor < index);
        (is_above_floor && existing.all(|other| are_compatible(&placement, other)))
            .then_some(placement)
    }

    fn is_placed(&self, timeline_id: usize, write: WriteRef) -> bool {
        self.placements
            .iter()
            .any(|(owner_id, placement)| *owner_id == timeline_id && placement.write == write)
    }

    fn are_all_rejections_placed(&self, timeline_id: usize) -> bool {
        let count = self.timelines[timeline_id].rejected_writes.len();
        (0..count).all(|position| self.is_placed(timeline_id, WriteRef::Rejected(position)))
    }

    /// Whether an unplaced rejected write may lie between the cursor and the next event.
    fn may_place_rejection(&self, cursor: &SearchCursor) -> bool {
        let timeline = self.timelines[cursor.timeline];
        let max_index =
            timeline.events.get(cursor.event).map_or(u64::MAX, TimelineEvent::max_preceding_index);
        timeline.rejected_writes.iter().enumerate().any(|(position, rejected)| {
            rejected.floor < max_index
                && rejected.ceiling > cursor.floor
                && !self.is_placed(cursor.timeline, WriteRef::Rejected(position))
        })
    }

    fn apply_choice(&mut self, cursor: SearchCursor, choice: SearchChoice) -> SearchCursor {
        let event = self.timelines[cursor.timeline].events.get(cursor.event);
        let (write, index) = match choice {
            SearchChoice::AcceptEvent => {
                let state = event.and_then(|event| event.apply(cursor.state));
                return self.step_past_event(
                    cursor,
                    event,
                    state.expect("an accepted event is consistent with the state"),
                );
            }
            SearchChoice::PlaceUnknown { class, index } => (WriteRef::Unknown(class), index),
            SearchChoice::MatchInferred { class } => {
                (WriteRef::Unknown(class), event.expect("an inferred write has an event").index)
            }
            SearchChoice::PlaceRejected { position, index } => {
                (WriteRef::Rejected(position), index)
            }
        };
        let placement =
            self.try_place(cursor.timeline, write, index).expect("a candidate index is free");
        let max_index = match choice {
            SearchChoice::AcceptEvent | SearchChoice::MatchInferred { .. } => index,
            SearchChoice::PlaceUnknown { .. } => {
                event.map_or(u64::MAX, TimelineEvent::max_preceding_index)
            }
            SearchChoice::PlaceRejected { position, .. } => {
                let ceiling = self.timelines[cursor.timeline].rejected_writes[position].ceiling;
                event.map_or(u64::MAX, TimelineEvent::max_preceding_index).min(ceiling)
            }
        };
        self.placements.push((cursor.timeline, Placement { max_index, ..placement }));
        let cursor = SearchCursor { floor: index, is_first_in_gap: false, ..cursor };
        let WriteRef::Unknown(class) = write else {
            return SearchCursor { is_first_in_gap: true, ..cursor };
        };
        self.placed_counts[cursor.timeline][class] += 1;
        let op = self.timelines[cursor.timeline].unknown_classes[class].op;
        let state = cursor.state.apply_write(op, index).expect("a chosen write has an effect");
        let witness_call = Some(placement.call_id);
        match choice {
            SearchChoice::MatchInferred { .. } => SearchCursor {
                event: cursor.event + 1,
                state,
                is_first_in_gap: true,
                witness_call,
                ..cursor
            },
            _ => SearchCursor { state, witness_call, ..cursor },
        }
    }

    fn truncate_placements(&mut self, len: usize) {
        for (timeline_id, placement) in self.placements.drain(len..) {
            if let WriteRef::Unknown(class) = placement.write {
                self.placed_counts[timeline_id][class] -= 1;
            }
        }
    }
}

impl SearchCursor {
    const fn at_timeline_start(timeline: usize) -> SearchCursor {
        SearchCursor {
            timeline,
            event: 0,
            state: IndexedKeyState::Absent,
            floor: 0,
            is_first_in_gap: true,
            witness_call: None,
        }
    }
}
