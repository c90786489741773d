//! The input of the linearizability check by log index: what clients know about one key.
//!
//! Most responses contain a log index, so their order is known. They are the *events* of the key's
//! timeline. Two kinds of write have no known index: an *unknown write*, whose client never learned
//! the outcome, and a write that the state machine rejected.
//!
//! `index_order.rs` builds the timelines. `placement.rs` replays the events, and searches for
//! indexes for the other writes that make every event possible. For example:
//!
//! ```text
//! index 5   put(a) returned version 1
//! index ?   put(b) timed out
//! index 9   put(c) returned version 3
//! ```
//!
//! The event at index 9 requires version 2 (its [`Prerequisite`]), so `put(b)` must have been
//! applied at index 6, 7 or 8. If other writes occupy all three, the check reports a violation.
//!
//! As in etcd, a key's *version* counts the writes since its creation, and is 0 if it is absent.

use std::collections::BTreeMap;

use super::history::{WriteOp, WriteResult};
use super::model::{self, KeyState, VersionedValue};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue};

/// Everything that is known about one key.
#[derive(Clone, Debug)]
pub(super) struct KeyTimeline {
    pub(super) key: KeyId,
    /// Sorted by index. At the same index, the entry's write comes before the reads.
    pub(super) events: Vec<TimelineEvent>,
    /// The writes with an unknown outcome, grouped by operation.
    pub(super) unknown_classes: Vec<UnknownWriteClass>,
    /// The writes that the state machine rejected. Their responses contain no log index.
    pub(super) rejected_writes: Vec<RejectedWrite>,
    /// For each non-numeric value, the positions in `events` of the inferred writes that stored it.
    /// The search must reserve one unknown write of that value for each position.
    pub(super) observed_texts: BTreeMap<InternedValue, Vec<usize>>,
    /// Whether all unknown writes are increments, so that the search can prune by their sum.
    pub(super) has_only_unknown_increments: bool,
}

/// An event that is known to have happened at a log index.
#[derive(Clone, Debug)]
pub(super) struct TimelineEvent {
    pub(super) index: u64,
    /// The client call that a violation report shows for this event.
    pub(super) call_id: usize,
    pub(super) kind: TimelineEventKind,
}

#[derive(Clone, Debug)]
pub(super) enum TimelineEventKind {
    /// An acknowledged write and its result.
    Write(WriteOp, WriteResult),
    /// A read returned this index as the key's `mod_index`, but no acknowledged write has it. So an
    /// unknown write was applied here, and its value must match everything in `observed`.
    InferredWrite { version: u64, observed: Vec<ObservedValue> },
    /// A read observed this state after the entry at the index.
    Read(KeyObservation),
}

/// Unknown writes with the same operation, sorted by call time. They are interchangeable, so the
/// search tries only this order.
#[derive(Clone, Debug)]
pub(super) struct UnknownWriteClass {
    pub(super) op: WriteOp,
    pub(super) writes: Vec<UnknownWrite>,
}

/// A write that may or may not have been applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnknownWrite {
    pub(super) call_id: usize,
    pub(super) called_us: u64,
    /// An exclusive lower bound on the index of the write's entry.
    pub(super) floor: u64,
}

/// A write that the state machine rejected at an unknown index.
#[derive(Clone, Copy, Debug)]
pub(super) struct RejectedWrite {
    pub(super) call_id: usize,
    pub(super) op: WriteOp,
    pub(super) result: WriteResult,
    pub(super) called_us: u64,
    pub(super) returned_us: u64,
    /// An exclusive lower bound on the index of the write's entry.
    pub(super) floor: u64,
    /// An inclusive upper bound on that index.
    pub(super) ceiling: u64,
}

impl KeyTimeline {
    /// Builds the timeline of a key from unsorted events and writes.
    pub(super) fn new(
        key: KeyId,
        mut events: Vec<TimelineEvent>,
        mut unknown_classes: Vec<UnknownWriteClass>,
        rejected_writes: Vec<RejectedWrite>,
    ) -> KeyTimeline {
        events.sort_by_key(|event| (event.index, matches!(event.kind, TimelineEventKind::Read(_))));
        for class in &mut unknown_classes {
            class.writes.sort_unstable_by_key(|write| write.called_us);
        }
        // Increments are sorted by amount. Puts, which are possible in any state, come last.
        unknown_classes.sort_by_key(|class| (matches!(class.op, WriteOp::Put(_)), class.op));
        let mut observed_texts: BTreeMap<InternedValue, Vec<usize>> = BTreeMap::new();
        for (position, event) in events.iter().enumerate() {
            let TimelineEventKind::InferredWrite { observed, .. } = &event.kind else { continue };
            let text = observed.iter().find_map(|observed| match observed {
                ObservedValue::Full(text @ InternedValue::Text { .. }) => Some(*text),
                _ => None,
            });
            if let Some(text) = text {
                observed_texts.entry(text).or_default().push(position);
            }
        }
        let has_only_unknown_increments =
            unknown_classes.iter().all(|class| matches!(class.op, WriteOp::Increment(_)));
        KeyTimeline {
            key,
            events,
            unknown_classes,
            rejected_writes,
            observed_texts,
            has_only_unknown_increments,
        }
    }
}

/// What unknown writes must achieve before an event that is inconsistent with the current state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prerequisite {
    /// No write helps, for example because a read's `mod_index` already identifies the last write.
    Unsatisfiable,
    /// The key must reach this version, where 0 means absent.
    Version(u64),
    /// Any write may help.
    AnyWrite,
}

impl Prerequisite {
    const fn version_before(version: u64) -> Prerequisite {
        match version.checked_sub(1) {
            Some(previous) => Prerequisite::Version(previous),
            None => Prerequisite::Unsatisfiable,
        }
    }
}

/// The state of a key during the replay: the model's state, plus the index of the last write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum IndexedKeyState {
    Absent,
    Present { versioned: VersionedValue, mod_index: u64 },
}

impl IndexedKeyState {
    pub(super) const fn without_index(self) -> KeyState {
        match self {
            Self::Absent => None,
            Self::Present { versioned, .. } => Some(versioned),
        }
    }

    /// Returns the key's version, which is 0 if the key is absent.
    pub(super) fn version(self) -> u64 {
        self.without_index().map_or(0, |versioned| versioned.version)
    }

    /// Returns the state after a write at `index`, or `None` if the write has no effect.
    pub(super) fn apply_write(self, op: WriteOp, index: u64) -> Option<Self> {
        Some(match model::apply(self.without_index(), op)? {
            Some(versioned) => Self::Present { versioned, mod_index: index },
            None => Self::Absent,
        })
    }

    const fn was_written_at(self, index: u64) -> bool {
        matches!(self, Self::Present { mod_index, .. } if mod_index == index)
    }

    /// Whether a read of this state can return `observation`.
    fn matches(self, observation: KeyObservation) -> bool {
        let mod_index_matches = match observation {
            KeyObservation::Present { mod_index, .. } => self.was_written_at(mod_index),
            KeyObservation::Absent => true,
        };
        mod_index_matches && model::matches_observation(observation, self.without_index())
    }
}

impl TimelineEvent {
    /// Returns the highest index that a write preceding this event can have. A read sees the entry
    /// at its index, whereas a write occupies that entry.
    pub(super) const fn max_preceding_index(&self) -> u64 {
        match self.kind {
            TimelineEventKind::Read(_) => self.index,
            TimelineEventKind::Write(..) | TimelineEventKind::InferredWrite { .. } => {
                self.index.saturating_sub(1)
            }
        }
    }

    /// Returns the state after this event, or `None` if the event is impossible in `state`.
    pub(super) fn apply(&self, state: IndexedKeyState) -> Option<IndexedKeyState> {
        match &self.kind {
            TimelineEventKind::Write(op, result) => {
                let is_possible =
                    model::apply_with_result(state.without_index(), *op, *result).is_some();
                // A failed compare-and-swap also returns a `mod_index`, which the model ignores.
                let observation_matches = match result {
                    WriteResult::NotSwapped(observation) => state.matches(*observation),
                    _ => true,
                };
                let next_state = state.apply_write(*op, self.index).unwrap_or(state);
                (is_possible && observation_matches).then_some(next_state)
            }
            // The search must first choose an unknown write; see `is_explained_by`.
            TimelineEventKind::InferredWrite { .. } => None,
            TimelineEventKind::Read(observation) => state.matches(*observation).then_some(state),
        }
    }

    /// Whether this event is an inferred write, and applying `op` to `state` produces the value and
    /// version that were read.
    pub(super) fn is_explained_by(&self, state: IndexedKeyState, op: WriteOp) -> bool {
        let TimelineEventKind::InferredWrite { version, observed } = &self.kind else {
            return false;
        };
        let Some(IndexedKeyState::Present { versioned, .. }) = state.apply_write(op, self.index)
        else {
            return false;
        };
        versioned.version == *version
            && observed.iter().all(|observed| observed.matches(versioned.value))
    }

    /// Returns what unknown writes must achieve to make this event possible.
    pub(super) const fn prerequisite(&self) -> Prerequisite {
        match &self.kind {
            TimelineEventKind::Write(_, result) => match result {
                WriteResult::Put { version }
                | WriteResult::Swapped { version }
                | WriteResult::Incremented { version, .. } => {
                    Prerequisite::version_before(*version)
                }
                // One write is enough to create the key.
                WriteResult::Deleted { existed: true } => Prerequisite::Version(1),
                WriteResult::Deleted { existed: false } => Prerequisite::Version(0),
                WriteResult::NotSwapped(KeyObservation::Absent) => Prerequisite::Version(0),
                WriteResult::NotSwapped(KeyObservation::Present { .. }) => {
                    Prerequisite::Unsatisfiable
                }
                WriteResult::NotANumber | WriteResult::Overflow => Prerequisite::AnyWrite,
            },
            TimelineEventKind::InferredWrite { version, .. } => {
                Prerequisite::version_before(*version)
            }
            TimelineEventKind::Read(KeyObservation::Absent) => Prerequisite::Version(0),
            TimelineEventKind::Read(KeyObservation::Present { .. }) => Prerequisite::Unsatisfiable,
        }
    }

    /// Returns the count and the sum of the unknown increments that lead from `state` to this
    /// event. An inferred write is itself one of them. Returns `None` if either value isn't a known
    /// number, or if the version would have to decrease.
    pub(super) fn required_increments(&self, state: IndexedKeyState) -> Option<(u64, i128)> {
        let (current_value, version) = match state.without_index() {
            None => (0, 0),
            Some(VersionedValue { value: InternedValue::Number(number), version }) => {
                (number, version)
            }
            Some(_) => return None,
        };
        let (target_value, target_version) = match &self.kind {
            TimelineEventKind::Write(
                WriteOp::Increment(delta),
                WriteResult::Incremented { value, version },
            ) => (i128::from(*value) - i128::from(*delta), version.checked_sub(1)?),
            TimelineEventKind::InferredWrite { version, observed } => {
                let number = observed.iter().find_map(|observed| match observed {
                    ObservedValue::Full(InternedValue::Number(number)) => Some(*number),
                    _ => None,
                });
                (i128::from(number?), *version)
            }
            _ => return None,
        };
        Some((target_version.checked_sub(version)?, target_value - i128::from(current_value)))
    }

    /// Describes why this event is impossible in `state`.
    pub(super) fn violation_message(&self, state: IndexedKeyState) -> &'static str {
        let current_version = state.version();
        let result = match &self.kind {
            TimelineEventKind::Write(_, result) => result,
            TimelineEventKind::InferredWrite { .. } => {
                return "no write produced the value that was read";
            }
            TimelineEventKind::Read(observation) => {
                return read_violation_message(*observation, state, self.index);
            }
        };
        match *result {
            WriteResult::Put { version }
            | WriteResult::Swapped { version }
            | WriteResult::Incremented { version, .. }
                if version <= current_version =>
            {
                "the version did not increase, although the key was not deleted"
            }
            WriteResult::Put { version }
            | WriteResult::Swapped { version }
            | WriteResult::Incremented { version, .. }
                if version > current_version + 1 =>
            {
                "the version implies more writes than were sent"
            }
            WriteResult::Put { .. } => "the version doesn't follow the previous version",
            WriteResult::Swapped { .. } => {
                "a value was swapped although it wasn't the expected one"
            }
            WriteResult::Incremented { .. } => {
                "an increment's result isn't the old value plus the delta"
            }
            WriteResult::Deleted { existed: false } => {
                "a delete found no key, although the key was not deleted before"
            }
            WriteResult::Deleted { existed: true } => {
                "a delete found a key that no client had written"
            }
            WriteResult::NotSwapped(observation) if !state.matches(observation) => {
                read_violation_message(observation, state, self.index.saturating_sub(1))
            }
            WriteResult::NotSwapped(_) => "a value wasn't swapped although it was the expected one",
            WriteResult::NotANumber | WriteResult::Overflow => UNJUSTIFIED_REJECTION_MESSAGE,
        }
    }
}

/// The violation message for an increment that was rejected without cause.
pub(super) const UNJUSTIFIED_REJECTION_MESSAGE: &str =
    "an increment was rejected although it was valid";

/// Describes why a read of `state` at `index` can't return `observation`.
fn read_violation_message(
    observation: KeyObservation,
    state: IndexedKeyState,
    index: u64,
) -> &'static str {
    match observation {
        KeyObservation::Absent => "a read found no key, although the key was not deleted",
        KeyObservation::Present { mod_index, .. } if mod_index > index => {
            "a read returned a value that was written after its index"
        }
        KeyObservation::Present { mod_index, .. } if !state.was_written_at(mod_index) => {
            "a read returned a value that had been replaced"
        }
        KeyObservation::Present { .. } => "a read returned a value that its entry didn't write",
    }
}

/// The log indexes of the known writes to all keys. The search can place no other write there.
pub(super) struct OccupiedIndexes {
    /// The first and last index of each contiguous run, in ascending order.
    runs: Vec<(u64, u64)>,
}

impl OccupiedIndexes {
    /// `indexes` must be in ascending order.
    pub(super) fn new(indexes: impl Iterator<Item = u64>) -> OccupiedIndexes {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for index in indexes {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == index => *last = index,
                _ => runs.push((index, index)),
            }
        }
        OccupiedIndexes { runs }
    }

    /// Returns the first free index after `index`.
    pub(super) fn next_free_after(&self, index: u64) -> u64 {
        let next_index = index.saturating_add(1);
        let position = self.runs.partition_point(|(_, last)| *last < next_index);
        match self.runs.get(position) {
            Some((first, last)) if *first <= next_index => *last + 1,
            _ => next_index,
        }
    }
}
