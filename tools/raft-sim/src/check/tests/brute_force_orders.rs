//! Compares the linearization search with a brute-force search that tries every order.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::responses::{expected_observation, expected_result};
use crate::check::history::{SwapCondition, WriteOp};
use crate::check::model::{self, KeyState};
use crate::check::search::{SearchResult, Step, StepKind, find_linearization};
use crate::check::values::InternedValue;

/// Whether some order of the steps in `remaining_ids` is valid, starting from `state`.
fn has_valid_order(steps: &[Step], remaining_ids: &[usize], state: KeyState) -> bool {
    if remaining_ids.iter().all(|step_id| steps[*step_id].returned_us.is_none()) {
        return true;
    }
    let earliest_return =
        remaining_ids.iter().filter_map(|step_id| steps[*step_id].returned_us).min();
    remaining_ids.iter().any(|step_id| {
        let step = steps[*step_id];
        let next_state = match step.kind {
            StepKind::Write(op, result) => model::apply_with_result(state, op, result),
            StepKind::UnknownWrite(op) => Some(model::apply(state, op).unwrap_or(state)),
            StepKind::Read(observation) => {
                model::matches_observation(observation, state).then_some(state)
            }
        };
        let other_ids: Vec<usize> =
            remaining_ids.iter().copied().filter(|other| other != step_id).collect();
        earliest_return.is_none_or(|returned_us| step.called_us <= returned_us)
            && next_state.is_some_and(|next_state| has_valid_order(steps, &other_ids, next_state))
    })
}

fn random_value(rng: &mut StdRng) -> InternedValue {
    match rng.random_range(0..4) {
        0 => InternedValue::Number(rng.random_range(0..2)),
        1 => InternedValue::Unobserved,
        id => InternedValue::Text { id, length: 1 },
    }
}

fn random_write(rng: &mut StdRng) -> WriteOp {
    match rng.random_range(0..5) {
        0 => WriteOp::Delete,
        1 => WriteOp::Increment(rng.random_range(-1..=1)),
        2 => {
            let expected = match rng.random_range(0..3) {
                0 => SwapCondition::Absent,
                1 => SwapCondition::Value(random_value(rng)),
                _ => SwapCondition::Version(rng.random_range(1..3)),
            };
            WriteOp::Swap { expected, value: random_value(rng) }
        }
        _ => WriteOp::Put(random_value(rng)),
    }
}

/// Generates overlapping calls to a correct store, except that `stale_percent` percent of the
/// responses are computed from a random past state.
fn random_steps(rng: &mut StdRng, step_count: usize, stale_percent: u32) -> Vec<Step> {
    let mut states: Vec<KeyState> = vec![None];
    let mut steps = Vec::new();
    for step_id in 0..step_count as u64 {
        let effect_us = 10 * step_id + 10;
        let called_us = effect_us - rng.random_range(0..25).min(effect_us);
        let returned_us = Some(effect_us + rng.random_range(0..25));
        let state = *states.last().unwrap();
        let observed_state = if rng.random_range(0..100) < stale_percent {
            states[rng.random_range(0..states.len())]
        } else {
            state
        };
        let op = random_write(rng);
        let step = match rng.random_range(0..10) {
            0..4 => Step {
                called_us,
                returned_us,
                kind: StepKind::Read(expected_observation(observed_state, 0)),
            },
            4..6 => {
                if rng.random() {
                    states.push(model::apply(state, op).unwrap_or(state));
                }
                Step { called_us, returned_us: None, kind: StepKind::UnknownWrite(op) }
            }
            _ => {
                states.push(model::apply(state, op).unwrap_or(state));
                Step {
                    called_us,
                    returned_us,
                    kind: StepKind::Write(op, expected_result(observed_state, op, 0)),
                }
            }
        };
        steps.push(step);
    }
    steps.sort_by_key(|step| step.called_us);
    steps
}

#[test]
fn search_agrees_with_brute_force() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut verdict_counts = [0; 2];
    for _ in 0..100_000 {
        let count = rng.random_range(1..=8);
        let stale_percent = rng.random_range(0..60);
        let steps = random_steps(&mut rng, count, stale_percent);
        let step_ids: Vec<usize> = (0..count).collect();
        let is_legal = has_valid_order(&steps, &step_ids, None);
        let result = find_linearization(&steps, u64::MAX);
        assert_eq!(result == SearchResult::Linearizable, is_legal, "{steps:#?}");
        verdict_counts[usize::from(is_legal)] += 1;
    }
    // Both legal and illegal histories must be common.
    assert!(verdict_counts.iter().all(|count| *count > 10_000), "{verdict_counts:?}");
}

#[test]
fn correct_store_is_always_linearizable() {
    let mut rng = StdRng::seed_from_u64(2);
    for _ in 0..300 {
        let steps = random_steps(&mut rng, 300, 0);
        assert_eq!(find_linearization(&steps, 50_000_000), SearchResult::Linearizable);
    }
}

#[test]
fn search_over_budget_is_undecided() {
    let mut rng = StdRng::seed_from_u64(3);
    let steps = random_steps(&mut rng, 50, 0);
    assert_eq!(find_linearization(&steps, 10), SearchResult::Undecided(10));
}
