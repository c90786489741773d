//! Compares the index order check with a brute-force check, which tries every log index for every
//! write whose response names no entry.

use raft_model::LogId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::generator::{self, StoreState};
use crate::check::history::{
    CallCompletion, ReadCoverage, RecordedCall, RecordedRequest, WriteOp, WriteResult,
};
use crate::check::model;
use crate::check::values::{KeyId, KeyObservation};
use crate::check::{CheckKind, Freshness, History};

/// A write, with all its retries merged.
struct MergedWrite {
    key: KeyId,
    op: WriteOp,
    called_us: u64,
    /// The return time, entry id and result, or `None` if the outcome is unknown.
    ack: Option<(u64, Option<LogId>, WriteResult)>,
}

/// Returns the writes that may have taken effect, or `None` if one sequence number has two
/// different responses.
fn merge_writes(history: &History) -> Option<Vec<MergedWrite>> {
    let mut writes: Vec<(Option<u32>, MergedWrite)> = Vec::new();
    for call in &history.calls {
        let RecordedRequest::Write { key, op, request_id } = call.request else { continue };
        let ack = match call.outcome {
            CallCompletion::Applied { entry_id, result } => {
                Some((call.returned_us.unwrap(), entry_id, result))
            }
            CallCompletion::Unknown => None,
            _ => continue,
        };
        let called_us = call.called_us;
        let existing = writes
            .iter_mut()
            .find(|(other_request_id, _)| request_id.is_some() && *other_request_id == request_id);
        let Some((_, existing)) = existing else {
            writes.push((request_id, MergedWrite { key, op, called_us, ack }));
            continue;
        };
        existing.called_us = existing.called_us.min(called_us);
        match (existing.ack, ack) {
            (
                Some((first_returned_us, entry_id, result)),
                Some((returned_us, retry_entry_id, retry_result)),
            ) => {
                if (entry_id, result) != (retry_entry_id, retry_result) {
                    return None;
                }
                existing.ack = Some((first_returned_us.min(returned_us), entry_id, result));
            }
            (None, ack) => existing.ack = ack,
            (_, None) => {}
        }
    }
    Some(writes.into_iter().map(|(_, write)| write).collect())
}

/// Whether each write can be assigned an entry (or none, if its outcome is unknown) such that
/// applying the entries in order gives the same responses and respects real-time order.
fn is_legal_by_brute_force(history: &History) -> bool {
    let Some(writes) = merge_writes(history) else { return false };
    let known_entry_id = |write: &MergedWrite| write.ack.and_then(|(_, entry_id, _)| entry_id);
    let mut ids: Vec<LogId> = writes.iter().filter_map(known_entry_id).collect();
    ids.sort_by_key(|id| id.index);
    let is_ascending =
        |pair: &[LogId]| pair[0].index < pair[1].index && pair[0].term <= pair[1].term;
    if ids.first().is_some_and(|first| first.index.0 == 0) || !ids.windows(2).all(is_ascending) {
        return false;
    }
    let read_indexes = history.calls.iter().filter_map(|call| match call.outcome {
        CallCompletion::Read { index, .. } => Some(index.0),
        _ => None,
    });
    let max_index = read_indexes.chain(ids.iter().map(|id| id.index.0)).max().unwrap_or(0);
    let taken_indexes: Vec<u64> = ids.iter().map(|id| id.index.0).collect();
    let mut assignment: Vec<Option<u64>> =
        writes.iter().map(|write| known_entry_id(write).map(|id| id.index.0)).collect();
    has_valid_assignment(
        history,
        &writes,
        0,
        max_index + writes.len() as u64,
        &taken_indexes,
        &mut assignment,
    )
}

/// Whether the writes from `position` onwards can be given free indexes up to `max_index`, or none,
/// so that `assignment` is valid.
fn has_valid_assignment(
    history: &History,
    writes: &[MergedWrite],
    position: usize,
    max_index: u64,
    taken_indexes: &[u64],
    assignment: &mut Vec<Option<u64>>,
) -> bool {
    let Some(write) = writes.get(position) else {
        return is_valid_assignment(history, writes, assignment);
    };
    if assignment[position].is_some() {
        return has_valid_assignment(
            history,
            writes,
            position + 1,
            max_index,
            taken_indexes,
            assignment,
        );
    }
    if write.ack.is_none()
        && has_valid_assignment(history, writes, position + 1, max_index, taken_indexes, assignment)
    {
        return true;
    }
    let is_valid = (1..=max_index).any(|index| {
        let is_free = !taken_indexes.contains(&index) && !assignment.contains(&Some(index));
        assignment[position] = is_free.then_some(index);
        is_free
            && has_valid_assignment(
                history,
                writes,
                position + 1,
                max_index,
                taken_indexes,
                assignment,
            )
    });
    assignment[position] = None;
    is_valid
}

fn is_valid_assignment(
    history: &History,
    writes: &[MergedWrite],
    assignment: &[Option<u64>],
) -> bool {
    let Some(states) = replay_writes(writes, assignment) else { return false };
    let state_at = |index: u64| {
        let last = states.iter().rev().find(|(entry_index, _)| *entry_index <= index);
        last.map_or_else(StoreState::new, |(_, records)| records.clone())
    };
    let all_reads_match = history.calls.iter().all(|call| match &call.outcome {
        CallCompletion::Read { index, .. } => read_matches_state(history, call, &state_at(index.0)),
        CallCompletion::Mismatched(_) => false,
        _ => true,
    });
    all_reads_match && respects_real_time(history, writes, assignment)
}

/// Returns the state after each entry, or `None` if a write's result differs from the recorded one.
fn replay_writes(
    writes: &[MergedWrite],
    assignment: &[Option<u64>],
) -> Option<Vec<(u64, StoreState)>> {
    let mut order: Vec<(u64, &MergedWrite)> = assignment
        .iter()
        .zip(writes)
        .filter_map(|(assigned, write)| assigned.map(|assigned_index| (assigned_index, write)))
        .collect();
    order.sort_by_key(|(index, _)| *index);
    let mut records = StoreState::new();
    let mut states = Vec::new();
    for (index, write) in order {
        let previous = records.get(&write.key).copied();
        let versioned = previous.map(|(versioned, _)| versioned);
        let next = model::apply(versioned, write.op);
        if let Some((_, _, result)) = write.ack {
            model::apply_with_result(versioned, write.op, result)?;
            if let WriteResult::NotSwapped(KeyObservation::Present { mod_index, .. }) = result
                && previous.is_some_and(|(_, index)| index != mod_index)
            {
                return None;
            }
        }
        match next {
            Some(Some(versioned)) => drop(records.insert(write.key, (versioned, index))),
            Some(None) => drop(records.remove(&write.key)),
            None => {}
        }
        states.push((index, records.clone()));
    }
    Some(states)
}

fn read_matches_state(history: &History, call: &RecordedCall, records: &StoreState) -> bool {
    let CallCompletion::Read { observations, coverage, .. } = &call.outcome else {
        return false;
    };
    let is_correct =
        |(key, observation): &(KeyId, KeyObservation)| match (records.get(key), observation) {
            (None, KeyObservation::Absent) => true,
            (Some((versioned, index)), KeyObservation::Present { mod_index, .. }) => {
                mod_index == index && model::matches_observation(*observation, Some(*versioned))
            }
            _ => false,
        };
    let is_returned =
        |key: &KeyId| observations.iter().any(|(returned_key, _)| returned_key == key);
    let is_complete = match (&call.request, coverage) {
        (RecordedRequest::Get { .. }, _) => true,
        (RecordedRequest::Scan { page, .. }, coverage) => records.keys().all(|key| {
            let name = history.keys.resolve(key.0);
            let is_below_cursor = match coverage {
                ReadCoverage::Below(cursor) => name < cursor.as_slice(),
                _ => true,
            };
            let is_in_range = name.starts_with(&page.prefix) && name >= page.from.as_slice();
            !(is_in_range && is_below_cursor) || is_returned(key)
        }),
        _ => records.keys().all(is_returned),
    };
    is_complete && observations.iter().all(is_correct)
}

/// An operation with its log index.
struct IndexedOperation {
    called_us: u64,
    returned_us: Option<u64>,
    index: u64,
    is_write: bool,
    is_stale: bool,
}

fn respects_real_time(
    history: &History,
    writes: &[MergedWrite],
    assignment: &[Option<u64>],
) -> bool {
    let placed_writes = writes.iter().zip(assignment).filter_map(|(write, assigned)| {
        let returned_us = write.ack.map(|(returned_us, ..)| returned_us);
        let (called_us, is_write, is_stale) = (write.called_us, true, false);
        assigned.map(|index| IndexedOperation { called_us, returned_us, index, is_write, is_stale })
    });
    let reads = history.calls.iter().filter_map(|call| {
        let CallCompletion::Read { index, .. } = call.outcome else { return None };
        let is_stale = matches!(
            call.request,
            RecordedRequest::Get { freshness: Freshness::Stale, .. }
                | RecordedRequest::Scan { freshness: Freshness::Stale, .. }
        );
        let (called_us, returned_us) = (call.called_us, call.returned_us);
        Some(IndexedOperation { called_us, returned_us, index: index.0, is_write: false, is_stale })
    });
    let operations: Vec<IndexedOperation> = placed_writes.chain(reads).collect();
    operations.iter().all(|first| {
        operations.iter().all(|second| {
            let is_later =
                first.returned_us.is_some_and(|returned_us| returned_us < second.called_us);
            let is_lower =
                second.index < first.index || second.is_write && second.index == first.index;
            !(is_later && is_lower && !second.is_stale)
        })
    })
}

/// Compares both checks on `history_count` random histories of at most `max_calls` calls, in which
/// `unknown_percent` percent of the writes have an unknown outcome.
fn compare_with_brute_force(seed: u64, history_count: u32, max_calls: u64, unknown_percent: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut verdict_counts = [0; 2];
    for _ in 0..history_count {
        let mut history = generator::legal_history(&mut rng, max_calls, unknown_percent);
        for _ in 0..rng.random_range(0..=2) {
            generator::corrupt_history(&mut rng, &mut history);
        }
        let is_legal = is_legal_by_brute_force(&history);
        let report = history.check();
        let calls = &history.calls;
        assert_eq!(report.is_legal(), is_legal, "{report}: {calls:#?}");
        // The index check also detects every violation that the real-time and sum checks detect.
        let redundant_checks = [CheckKind::RealTime, CheckKind::Sums];
        let is_detected =
            report.violations.iter().any(|violation| !redundant_checks.contains(&violation.check));
        assert_eq!(is_detected, !is_legal, "{report}: {calls:#?}");
        verdict_counts[usize::from(is_legal)] += 1;
    }
    // Both legal and illegal histories must be common.
    assert!(
        verdict_counts.iter().all(|verdict_counts| *verdict_counts > history_count / 6),
        "{verdict_counts:?}"
    );
}

#[test]
fn index_check_agrees_with_brute_force_on_small_histories() {
    compare_with_brute_force(1, 60_000, 5, 20);
}

#[test]
fn index_check_agrees_with_brute_force_with_many_unknown_writes() {
    compare_with_brute_force(2, 20_000, 6, 60);
}
