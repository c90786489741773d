//! The history of one key in the order of the indexes: what certainly happened at which index, and
//! what may have happened between.

use std::collections::BTreeMap;

use super::history::{WriteOp, WriteResult};
use super::model::{self, VersionedValue};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue};

/// All that is known of a key.
#[derive(Clone, Debug)]
pub(super) struct KeyTimeline {
    pub(super) key: KeyId,
    /// By index. At the same index, what an entry does comes before what was read after it.
    pub(super) events: Vec<TimelineEvent>,
    /// The changes with unknown outcome.
    pub(super) unknown_classes: Vec<UnknownWriteClass>,
    /// The changes that the state machine refused. No answer names their entries.
    pub(super) rejected_writes: Vec<RejectedWrite>,
    /// For each text written by a change with unknown outcome that was seen later: the events that
    /// show it.
    pub(super) observed_texts: BTreeMap<InternedValue, Vec<usize>>,
    /// Whether all changes with unknown outcome are additions.
    pub(super) has_only_unknown_increments: bool,
}

/// Something that certainly happened at an index.
#[derive(Clone, Debug)]
pub(super) struct TimelineEvent {
    pub(super) index: u64,
    /// The call that proves it.
    pub(super) call_id: usize,
    pub(super) kind: TimelineEventKind,
}

#[derive(Clone, Debug)]
pub(super) enum TimelineEventKind {
    /// A change and its answer.
    Write(WriteOp, WriteResult),
    /// A change with unknown outcome wrote what was read later, in all these ways.
    InferredWrite { version: u64, observed: Vec<ObservedValue> },
    /// The key was in this state after the entry at the index.
    Read(KeyObservation),
}

/// Changes that differ only in the time of their call, in that order.
#[derive(Clone, Debug)]
pub(super) struct UnknownWriteClass {
    pub(super) op: WriteOp,
    pub(super) writes: Vec<UnknownWrite>,
}

/// A change that may have been done.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnknownWrite {
    pub(super) call_id: usize,
    pub(super) called_us: u64,
    /// The index of its entry is higher than this.
    pub(super) floor: u64,
}

/// A change that had no effect, at an unknown entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct RejectedWrite {
    pub(super) call_id: usize,
    pub(super) op: WriteOp,
    pub(super) result: WriteResult,
    pub(super) called_us: u64,
    pub(super) returned_us: u64,
    /// The index of its entry is higher than this.
    pub(super) floor: u64,
    /// And not higher than this.
    pub(super) ceiling: u64,
}

impl KeyTimeline {
    /// Collects what is known of a key.
    pub(super) fn new(
        key: KeyId,
        mut events: Vec<TimelineEvent>,
        mut unknown_classes: Vec<UnknownWriteClass>,
        rejected_writes: Vec<RejectedWrite>,
    ) -> KeyTimeline {
        events.sort_by_key(|event| (event.index, matches!(event.kind, TimelineEventKind::Read(_))));
        for unknown_classes in &mut unknown_classes {
            unknown_classes.writes.sort_unstable_by_key(|write| write.called_us);
        }
        // Additions are sorted by their amount, and changes that are possible at any time come
        // last.
        unknown_classes.sort_by_key(|unknown_classes| {
            (matches!(unknown_classes.op, WriteOp::Put(_)), unknown_classes.op)
        });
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
        let has_only_unknown_increments = unknown_classes
            .iter()
            .all(|unknown_classes| matches!(unknown_classes.op, WriteOp::Increment(_)));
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

/// What must have happened before an event if it doesn't fit what is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prerequisite {
    /// No change helps: the read names the entry that wrote the value.
    Unsatisfiable,
    /// This version, or 0 for an absent key.
    Version(u64),
    /// Any change may help.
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

/// The value of a key, and the index that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct IndexedValue {
    pub(super) versioned: VersionedValue,
    pub(super) mod_index: u64,
}

/// The state after a change at an index, or `None` if the change has no effect.
pub(super) fn apply_write(
    state: Option<IndexedValue>,
    op: WriteOp,
    index: u64,
) -> Option<Option<IndexedValue>> {
    let next = model::apply(state.map(|value| value.versioned), op)?;
    Some(next.map(|versioned| IndexedValue { versioned, mod_index: index }))
}

impl TimelineEvent {
    /// The highest index that a change before this event can have.
    pub(super) const fn max_preceding_index(&self) -> u64 {
        match self.kind {
            TimelineEventKind::Read(_) => self.index,
            TimelineEventKind::Write(..) | TimelineEventKind::InferredWrite { .. } => {
                self.index.saturating_sub(1)
            }
        }
    }

    /// The state after this event, or `None` if the event is impossible after `state`.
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
            TimelineEventKind::InferredWrite { .. } => None,
            TimelineEventKind::Read(observation) => {
                matches_observation(*observation, state).then_some(state)
            }
        }
    }

    /// The state after `op` if the change can have written what was seen here.
    pub(super) fn apply_inferred_write(
        &self,
        state: Option<IndexedValue>,
        op: WriteOp,
    ) -> Option<Option<IndexedValue>> {
        let TimelineEventKind::InferredWrite { version, observed } = &self.kind else {
            return None;
        };
        let next = apply_write(state, op, self.index)?;
        let VersionedValue { value, version: new_version } = next?.versioned;
        (new_version == *version && observed.iter().all(|observed| observed.matches(value)))
            .then_some(next)
    }

    /// What changes with unknown outcome must achieve to make this event possible.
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

    /// How many additions are needed to explain a number, and their sum.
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
                WriteOp::Increment(by),
                WriteResult::Incremented { value, version },
            ) => (i128::from(*value) - i128::from(*by), version.checked_sub(1)?),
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

    /// Why this event is impossible after this state.
    pub(super) fn violation_message(&self, state: Option<IndexedValue>) -> &'static str {
        let current_version = state.map_or(0, |value| value.versioned.version);
        let result = match &self.kind {
            TimelineEventKind::Write(_, result) => result,
            TimelineEventKind::InferredWrite { .. } => {
                return "no change wrote the value that was read";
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
                "a version doesn't continue the one before, and nobody deleted the key"
            }
            WriteResult::Put { version }
            | WriteResult::Swapped { version }
            | WriteResult::Incremented { version, .. }
                if version > current_version + 1 =>
            {
                "a version counts more changes than were sent"
            }
            WriteResult::Put { .. } => "a version doesn't follow the one before",
            WriteResult::Swapped { .. } => {
                "a value was swapped although it wasn't the expected one"
            }
            WriteResult::Incremented { .. } => "a sum isn't the old number plus what was added",
            WriteResult::Deleted { existed: false } => {
                "a deletion found no key, and nobody had deleted it"
            }
            WriteResult::Deleted { existed: true } => {
                "a deletion found a key that nobody had written"
            }
            WriteResult::NotSwapped(observation) if !matches_observation(observation, state) => {
                read_violation_message(observation, state, self.index.saturating_sub(1))
            }
            WriteResult::NotSwapped(_) => "a value wasn't swapped although it was the expected one",
            WriteResult::NotANumber | WriteResult::Overflow => UNJUSTIFIED_REJECTION,
        }
    }
}

/// The fault of a refusal without a reason.
pub(super) const UNJUSTIFIED_REJECTION: &str =
    "an increment was refused although the sum was possible";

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
        KeyObservation::Absent => "a read found no key, and nobody had deleted it",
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

/// The indexes at which something certainly happened.
pub(super) struct OccupiedIndexes {
    /// The first and the last index of each run, in order.
    runs: Vec<(u64, u64)>,
}

impl OccupiedIndexes {
    /// The indexes must be in order.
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

    /// The first free index after this one.
    pub(super) fn next_free_after(&self, index: u64) -> u64 {
        let next = index.saturating_add(1);
        let position = self.runs.partition_point(|(_, last)| *last < next);
        match self.runs.get(position) {
            Some((first, last)) if *first <= next => *last + 1,
            _ => next,
        }
    }
}
