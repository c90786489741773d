//! Enumerates the choices at each step of the placement search, and prunes those that can't help.
//!
//! The search assigns log indexes to rejected writes and to *unknown writes*, whose outcome no
//! client learned. Interchangeable unknown writes form a *class*. An *inferred write* is one whose
//! index a read revealed. See `timeline.rs`.
//!
//! Each key has a *timeline* of events with known indexes. The cursor points at the next event and
//! holds the key's state before it. Writes are placed in the *gap* before that event, above their
//! *floor*, an exclusive lower bound on the index.

use super::{PlacementSearch, SearchChoice, SearchCursor, WriteRef};
use crate::check::history::WriteOp;
use crate::check::model;
use crate::check::timeline::{KeyTimeline, Prerequisite, TimelineEvent, UnknownWriteClass};
use crate::check::values::InternedValue;

impl PlacementSearch<'_> {
    /// Returns all choices for the next step.
    pub(super) fn choices(&self, cursor: &SearchCursor) -> Vec<SearchChoice> {
        let timeline = self.timelines[cursor.timeline];
        let event = timeline.events.get(cursor.event);
        let max_index = event.map_or(u64::MAX, TimelineEvent::max_preceding_index);
        let may_place_rejection = self.may_place_rejection(cursor);
        let prerequisite = match event {
            _ if may_place_rejection => Prerequisite::AnyWrite,
            Some(event) => event.prerequisite(),
            None => Prerequisite::Unsatisfiable,
        };
        let mut choices = Vec::new();
        if event.is_some_and(|event| event.apply(cursor.state).is_some()) {
            choices.push(SearchChoice::AcceptEvent);
        }
        if let Some(event) = event {
            choices.extend(self.inferred_write_choices(cursor, event));
        }
        if prerequisite != Prerequisite::Unsatisfiable
            && self.has_enough_unknown_writes(cursor, event, prerequisite, max_index)
        {
            choices.extend(self.unknown_write_choices(cursor, prerequisite, max_index));
        }
        if may_place_rejection {
            choices.extend(self.rejected_write_choices(cursor, max_index));
        }
        choices
    }

    fn inferred_write_choices(
        &self,
        cursor: &SearchCursor,
        event: &TimelineEvent,
    ) -> Vec<SearchChoice> {
        let classes = self.timelines[cursor.timeline].unknown_classes.iter().enumerate();
        let to_choice = |(class, write_class): (usize, &UnknownWriteClass)| {
            if !event.is_explained_by(cursor.state, write_class.op) {
                return None;
            }
            self.try_place(cursor.timeline, WriteRef::Unknown(class), event.index)?;
            Some(SearchChoice::MatchInferred { class })
        };
        classes.filter_map(to_choice).collect()
    }

    fn unknown_write_choices(
        &self,
        cursor: &SearchCursor,
        prerequisite: Prerequisite,
        max_index: u64,
    ) -> Vec<SearchChoice> {
        let version = cursor.state.version();
        let mut choices = Vec::new();
        for (class, write_class) in
            self.timelines[cursor.timeline].unknown_classes.iter().enumerate()
        {
            let may_help = match (prerequisite, write_class.op) {
                (Prerequisite::Unsatisfiable, _) => false,
                (Prerequisite::AnyWrite, _) => true,
                // A delete erases the writes before it, so it is only worth trying first in a gap.
                (Prerequisite::Version(_), WriteOp::Delete) => cursor.is_first_in_gap,
                (Prerequisite::Version(required_version), _) => version < required_version,
            };
            // Whether a write has an effect doesn't depend on its index, so 0 will do.
            let has_effect = cursor.state.apply_write(write_class.op, 0).is_some();
            if may_help && has_effect && self.can_go_unobserved(cursor, write_class.op) {
                let indexes = self.candidate_indexes(cursor, WriteRef::Unknown(class), max_index);
                choices.extend(
                    indexes.into_iter().map(|index| SearchChoice::PlaceUnknown { class, index }),
                );
            }
        }
        choices
    }

    /// Whether a write may take effect without being read, which requires that enough other writes
    /// remain to explain every later read of its text.
    fn can_go_unobserved(&self, cursor: &SearchCursor, op: WriteOp) -> bool {
        let timeline = self.timelines[cursor.timeline];
        let Some(text) = written_text(op) else { return true };
        let needed_writes = timeline.observed_texts.get(&text).map_or(0, |events| {
            events.len() - events.partition_point(|event| *event < cursor.event)
        });
        let writes_text =
            |class: &usize| written_text(timeline.unknown_classes[*class].op) == Some(text);
        let unplaced_count = |class: usize| {
            timeline.unknown_classes[class].writes.len()
                - self.placed_counts[cursor.timeline][class]
        };
        let unplaced_writes: usize =
            (0..timeline.unknown_classes.len()).filter(writes_text).map(unplaced_count).sum();
        unplaced_writes > needed_writes
    }

    /// Whether enough unknown writes can take effect by `max_index` to reach the required version
    /// and, for a counter, the required sum.
    fn has_enough_unknown_writes(
        &self,
        cursor: &SearchCursor,
        event: Option<&TimelineEvent>,
        prerequisite: Prerequisite,
        max_index: u64,
    ) -> bool {
        let (Some(event), Prerequisite::Version(required_version)) = (event, prerequisite) else {
            return true;
        };
        let timeline = self.timelines[cursor.timeline];
        let version = cursor.state.version();
        let classes = timeline.unknown_classes.iter().zip(&self.placed_counts[cursor.timeline]);
        let available: Vec<(WriteOp, u64)> = classes
            .map(|(write_class, placed_count)| {
                let eligible_count =
                    write_class.writes.partition_point(|write| write.floor <= max_index);
                (write_class.op, eligible_count.saturating_sub(*placed_count) as u64)
            })
            .collect();
        // To get back to a version that it has reached, the key needs a delete first.
        let missing_writes = if version < required_version {
            required_version - version
        } else {
            required_version + 1
        };
        if available.iter().map(|(_, count)| count).sum::<u64>() < missing_writes {
            return false;
        }
        match event.required_increments(cursor.state) {
            Some((count, sum)) if timeline.has_only_unknown_increments => {
                is_sum_reachable(&available, count, sum)
            }
            _ => true,
        }
    }

    fn rejected_write_choices(&self, cursor: &SearchCursor, max_index: u64) -> Vec<SearchChoice> {
        let state = cursor.state.without_index();
        let mut choices = Vec::new();
        for (position, rejected) in
            self.timelines[cursor.timeline].rejected_writes.iter().enumerate()
        {
            let write = WriteRef::Rejected(position);
            let is_unplaced = !self.is_placed(cursor.timeline, write);
            if is_unplaced
                && model::apply_with_result(state, rejected.op, rejected.result).is_some()
            {
                let indexes =
                    self.candidate_indexes(cursor, write, max_index.min(rejected.ceiling));
                choices.extend(
                    indexes
                        .into_iter()
                        .map(|index| SearchChoice::PlaceRejected { position, index }),
                );
            }
        }
        choices
    }

    /// Returns the indexes to try for a write. With a single timeline, that is the first free
    /// index. Several timelines may compete for an index, so then there is one candidate per write
    /// to place.
    fn candidate_indexes(
        &self,
        cursor: &SearchCursor,
        write: WriteRef,
        max_index: u64,
    ) -> Vec<u64> {
        let Some(floor) = self.write_floor(cursor.timeline, write) else { return Vec::new() };
        let count_writes = |timeline: &&KeyTimeline| {
            let unknown: usize =
                timeline.unknown_classes.iter().map(|unknown| unknown.writes.len()).sum();
            unknown + timeline.rejected_writes.len()
        };
        let max_candidates = if self.timelines.len() > 1 {
            self.timelines.iter().map(count_writes).sum()
        } else {
            1
        };
        let placed_indexes = self.placements.iter().map(|(_, placement)| placement.index);
        let highest_placed_index = placed_indexes.max().unwrap_or(0);
        let mut indexes = Vec::new();
        let mut index = self.occupied.next_free_after(cursor.floor.max(floor));
        while index <= max_index && indexes.len() < max_candidates {
            match self.try_place(cursor.timeline, write, index) {
                Some(_) => indexes.push(index),
                None if index > highest_placed_index => break,
                None => {}
            }
            index = self.occupied.next_free_after(index);
        }
        indexes
    }
}

/// Returns the text value that a write stores, if any.
const fn written_text(op: WriteOp) -> Option<InternedValue> {
    match op {
        WriteOp::Put(text @ InternedValue::Text { .. })
        | WriteOp::Swap { value: text @ InternedValue::Text { .. }, .. } => Some(text),
        _ => None,
    }
}

/// Whether `count` of the increments in `classes`, which are sorted by amount, may add up to `sum`.
/// That requires `sum` to lie between the sum of the smallest and the sum of the largest
/// increments.
fn is_sum_reachable(classes: &[(WriteOp, u64)], count: u64, sum: i128) -> bool {
    let sum_of_first = |increments: &mut dyn Iterator<Item = &(WriteOp, u64)>| {
        let (mut missing_count, mut sum) = (count, 0);
        for (op, available) in increments {
            let WriteOp::Increment(delta) = op else { continue };
            let taken_count = missing_count.min(*available);
            sum += i128::from(*delta) * i128::from(taken_count);
            missing_count -= taken_count;
        }
        (missing_count == 0).then_some(sum)
    };
    let min_sum = sum_of_first(&mut classes.iter());
    let max_sum = sum_of_first(&mut classes.iter().rev());
    min_sum.zip(max_sum).is_some_and(|(min_sum, max_sum)| (min_sum..=max_sum).contains(&sum))
}
