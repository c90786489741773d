//! The sequential specification of one key: how a correct store applies writes and serves reads.

use super::history::{SwapCondition, WriteOp, WriteResult};
use super::values::{InternedValue, KeyObservation};

/// The value of a key, and its version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct VersionedValue {
    pub(super) value: InternedValue,
    pub(super) version: u64,
}

/// The state of a key, which is `None` if the key is absent.
pub(super) type KeyState = Option<VersionedValue>;

/// Returns the state after a write that returned `result`, or `None` if that result is impossible.
pub(super) fn apply_with_result(
    state: KeyState,
    op: WriteOp,
    result: WriteResult,
) -> Option<KeyState> {
    let next_state = apply(state, op);
    let is_valid = match result {
        WriteResult::Put { version } | WriteResult::Swapped { version } => {
            next_state.is_some_and(|new_state| {
                new_state.is_some_and(|versioned| versioned.version == version)
            })
        }
        WriteResult::Deleted { existed } => existed == state.is_some(),
        WriteResult::NotSwapped(observation) => {
            next_state.is_none() && matches_observation(observation, state)
        }
        WriteResult::Incremented { value, version } => {
            next_state
                == Some(Some(VersionedValue { value: InternedValue::Number(value), version }))
        }
        WriteResult::NotANumber => {
            state.is_some_and(|versioned| counter_value(Some(versioned)).is_none())
        }
        WriteResult::Overflow => next_state.is_none() && counter_value(state).is_some(),
    };
    is_valid.then_some(next_state.unwrap_or(state))
}

/// Returns the state after a write, or `None` if the write has no effect.
pub(super) fn apply(state: KeyState, op: WriteOp) -> Option<KeyState> {
    let version = state.map_or(0, |versioned| versioned.version) + 1;
    let new_value = match op {
        WriteOp::Put(new_value) => new_value,
        WriteOp::Delete => return state.map(|_| None),
        WriteOp::Swap { expected, value } => is_condition_met(expected, state).then_some(value)?,
        WriteOp::Increment(delta) => {
            InternedValue::Number(counter_value(state)?.checked_add(delta)?)
        }
    };
    Some(Some(VersionedValue { value: new_value, version }))
}

/// Whether a read's observation is consistent with `state`.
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

/// Returns the number that an increment adds to, or `None` if the value isn't numeric.
fn counter_value(state: KeyState) -> Option<i64> {
    match state {
        None => Some(0),
        Some(VersionedValue { value: InternedValue::Number(number), .. }) => Some(number),
        Some(_) => None,
    }
}
