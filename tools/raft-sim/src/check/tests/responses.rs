//! Computes the responses of a correct store, for generating test histories.

use crate::check::history::{WriteOp, WriteResult};
use crate::check::model::{self, KeyState, VersionedValue};
use crate::check::values::{InternedValue, KeyObservation, ObservedValue};

/// Returns what a read observes of `state`, which was written at `mod_index`.
pub(super) fn expected_observation(state: KeyState, mod_index: u64) -> KeyObservation {
    state.map_or(KeyObservation::Absent, |VersionedValue { value, version }| {
        KeyObservation::Present {
            observed: match value {
                InternedValue::Unobserved => ObservedValue::Omitted,
                value => ObservedValue::Full(value),
            },
            version,
            mod_index,
        }
    })
}

/// Returns the result of applying `op` to `state`, which was written at `mod_index`.
pub(super) fn expected_result(state: KeyState, op: WriteOp, mod_index: u64) -> WriteResult {
    let next_state = model::apply(state, op);
    let version = next_state.flatten().map_or(0, |versioned| versioned.version);
    match (op, next_state) {
        (WriteOp::Put(_), _) => WriteResult::Put { version },
        (WriteOp::Delete, _) => WriteResult::Deleted { existed: state.is_some() },
        (WriteOp::Swap { .. }, Some(_)) => WriteResult::Swapped { version },
        (WriteOp::Swap { .. }, None) => {
            WriteResult::NotSwapped(expected_observation(state, mod_index))
        }
        (
            WriteOp::Increment(_),
            Some(Some(VersionedValue { value: InternedValue::Number(value), .. })),
        ) => WriteResult::Incremented { value, version },
        (WriteOp::Increment(_), _) => WriteResult::NotANumber,
    }
}
