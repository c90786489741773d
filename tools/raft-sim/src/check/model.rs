//! How a correct store changes one key.

use super::history::{SwapCondition, WriteOp, WriteResult};
use super::values::{InternedValue, KeyObservation};

/// The value of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct VersionedValue {
    pub(super) value: InternedValue,
    pub(super) version: u64,
}

pub(super) type KeyState = Option<VersionedValue>;

/// The state after a change with the answer `result`, or `None` if that answer is impossible.
pub(super) fn apply_with_result(
    state: KeyState,
    op: WriteOp,
    result: WriteResult,
) -> Option<KeyState> {
    let next = apply(state, op);
    let is_valid = match result {
        WriteResult::Put { version } | WriteResult::Swapped { version } => {
            next.is_some_and(|versioned| {
                versioned.is_some_and(|versioned| versioned.version == version)
            })
        }
        WriteResult::Deleted { existed } => existed == state.is_some(),
        WriteResult::NotSwapped(observation) => {
            next.is_none() && matches_observation(observation, state)
        }
        WriteResult::Incremented { value, version } => {
            next == Some(Some(VersionedValue { value: InternedValue::Number(value), version }))
        }
        WriteResult::NotANumber => {
            state.is_some_and(|versioned| counter_value(Some(versioned)).is_none())
        }
        WriteResult::Overflow => next.is_none() && counter_value(state).is_some(),
    };
    is_valid.then_some(next.unwrap_or(state))
}

/// The state after a change, or `None` if the change has no effect.
pub(super) fn apply(state: KeyState, op: WriteOp) -> Option<KeyState> {
    let version = state.map_or(0, |versioned| versioned.version) + 1;
    let new_value = match op {
        WriteOp::Put(new_value) => new_value,
        WriteOp::Delete => return state.map(|_| None),
        WriteOp::Swap { expected, value } => is_condition_met(expected, state).then_some(value)?,
        WriteOp::Increment(by) => InternedValue::Number(counter_value(state)?.checked_add(by)?),
    };
    Some(Some(VersionedValue { value: new_value, version }))
}

/// Whether a read that shows this fits the state.
pub(super) fn matches_observation(observation: KeyObservation, state: KeyState) -> bool {
    match (observation, state) {
        (KeyObservation::Absent, None) => true,
        (KeyObservation::Present { observed, version, .. }, Some(versioned)) => {
            version == versioned.version && observed.matches(versioned.value)
        }
        _ => false,
    }
}

fn is_condition_met(condition: SwapCondition, state: KeyState) -> bool {
    match condition {
        SwapCondition::Absent => state.is_none(),
        SwapCondition::Value(value) => state.is_some_and(|versioned| versioned.value == value),
        SwapCondition::Version(version) => {
            state.is_some_and(|versioned| versioned.version == version)
        }
    }
}

/// The number that an increment adds to.
fn counter_value(state: KeyState) -> Option<i64> {
    match state {
        None => Some(0),
        Some(VersionedValue { value: InternedValue::Number(number), .. }) => Some(number),
        Some(_) => None,
    }
}
