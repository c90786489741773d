//! The timeline of one key in log index order: the events known to have happened at a given index,
//! and the writes that may have happened between them. An *unknown write* is a write whose outcome
//! its client never learned.

use std::collections::BTreeMap;

use super::history::{WriteOp, WriteResult};
use super::model::{self, VersionedValue};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue};

/// Everything that is known about one key.
#[derive(Clone, Debug)]
pub(super) struct KeyTimeline {
    pub(super) key: KeyId,
    /// Sorted by index. At the same index, the entry's write comes before the reads.
    pub(super) events: Vec<TimelineEvent>,
    /// The writes with an unknown outcome, grouped by operation.
    pub(super) unknown_classes: Vec<UnknownWriteClass>,
    /// The writes that the state machine rejected. Their responses name no entry.
    pub(super) rejected_writes: Vec<RejectedWrite>,
    /// Maps each text (non-numeric value) that an unknown write stored and a client later read to
    /// the positions of its inferred writes in `events`.
    pub(super) observed_texts: BTreeMap<InternedValue, Vec<usize>>,
    /// Whether all unknown writes are increments.
    pub(super) has_only_unknown_increments: bool,
}

/// An event that is known to have happened at a log index.
#[derive(Clone, Debug)]
pub(super) struct TimelineEvent {
    pub(super) index: u64,
    /// The call to cite as evidence of this event.
    pub(super) call_id: usize,
    pub(super) kind: TimelineEventKind,
}

#[derive(Clone, Debug)]
pub(super) enum TimelineEventKind {
    /// An acknowledged write and its result.
    Write(WriteOp, WriteResult),
    /// An unknown write must have taken effect here, because reads returned its value. `observed`
    /// has each form in which the value was read.
    InferredWrite { version: u64, observed: Vec<ObservedValue> },
    /// A read observed this state after the entry at the index.
    Read(KeyObservation),
}

/// Interchangeable unknown writes, which differ only in their call time and are sorted by it.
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
    /// No write helps, because the read names the entry that wrote the value.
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

/// The value of a key, and the index of the entry that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct IndexedValue {
    pub(super) versioned: VersionedValue,
    pub(super) mod_index: u64,
}

/// Returns the state after a write at `index`, or `None` if the write has no effect. Here and
/// below, a state is itself an `Option`, which is `None` if the key is absent.
pub(super) fn apply_write(
    state: Option<IndexedValue>,
    op: WriteOp,
    index: u64,
) -> Option<Option<IndexedValue>> {
    let next_state = model::apply(state.map(|value| value.versioned), op)?;
    Some(next_state.map(|versioned| IndexedValue { versioned, mod_index: index }))
}

impl TimelineEvent {
    /// Returns the highest index that a write preceding this event can have.
    pub(super) const fn max_preceding_index(&self) -> u64 {
        match self.kind {
            TimelineEventKind::Read(_) => self.index,
            TimelineEventKind::Write(..) | TimelineEventKind::InferredWrite { .. } => {
                self.index.saturating_sub(1)
            }
        }
    }

    /// Returns the state after this event, or `None` if the event is impossible in `state`.
    pub(super) fn apply(&self, state: Option<IndexedValue>) -> Option<Option<IndexedValue>> {
        match &self.kind {
            TimelineEventKind::Write(op, result) => {
                model::apply_with_result(state.map(|value| value.versioned), *op, *result)?;
                match result {
                    WriteResult::NotSwapped(observation)
                        if !matches_observation(*observation, state) =>
                    {
                        None
                    }
                    _ => Some(apply_write(state, *op, self.index).unwrap_or(state)),
                }
            }
            // This needs a candidate operation; see `apply_inferred_write`.
            TimelineEventKind::InferredWrite { .. } => None,
            TimelineEventKind::Read(observation) => {
                matches_observation(*observation, state).then_some(state)
            }
        }
    }

    /// Returns the state after `op`, if this event is an inferred write and `op` produces the
    /// observed value.
    pub(super) fn apply_inferred_write(
        &self,
        state: Option<IndexedValue>,
        op: WriteOp,
    ) -> Option<Option<IndexedValue>> {
        let TimelineEventKind::InferredWrite { version, observed } = &self.kind else {
            return None;
        };
        let next_state = apply_write(state, op, self.index)?;
        let VersionedValue { value, version: new_version } = next_state?.versioned;
        (new_version == *version && observed.iter().all(|observed| observed.matches(value)))
            .then_some(next_state)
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
                WriteResult::Deleted { existed } => Prerequisite::Version(*existed as u64),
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

    /// Returns the count and the sum of the increments that are needed to get from `state` to this
    /// event's counter value.
    pub(super) fn required_increments(&self, state: Option<IndexedValue>) -> Option<(u64, i128)> {
        let (current_value, version) = match state.map(|indexed| indexed.versioned) {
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
    pub(super) fn violation_message(&self, state: Option<IndexedValue>) -> &'static str {
        let current_version = state.map_or(0, |value| value.versioned.version);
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
            WriteResult::NotSwapped(observation) if !matches_observation(observation, state) => {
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

fn matches_observation(observation: KeyObservation, state: Option<IndexedValue>) -> bool {
    let mod_index_matches = match (observation, state) {
        (KeyObservation::Present { mod_index, .. }, Some(value)) => mod_index == value.mod_index,
        _ => true,
    };
    mod_index_matches && model::matches_observation(observation, state.map(|value| value.versioned))
}

fn read_violation_message(
    observation: KeyObservation,
    state: Option<IndexedValue>,
    index: u64,
) -> &'static str {
    match observation {
        KeyObservation::Absent => "a read found no key, although the key was not deleted",
        KeyObservation::Present { mod_index, .. } if mod_index > index => {
            "a read returned a value that was written after its index"
        }
        KeyObservation::Present { mod_index, .. }
            if state.is_none_or(|value| value.mod_index != mod_index) =>
        {
            "a read returned a value that had been replaced"
        }
        KeyObservation::Present { .. } => "a read returned a value that its entry didn't write",
    }
}

/// The log indexes at which a write is known to have happened.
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
