//! Generates small random histories of a correct store, and corrupts them.

use std::collections::BTreeMap;

use raft_model::{Index, LogId, LogTime, Term};
use raft_state::kv::{ExpectedState, Operation, Scan, SessionId};
use rand::RngExt;
use rand::rngs::StdRng;

use super::responses::{expected_observation, expected_result};
use crate::check::history::{CallCompletion, ReadCoverage, RecordedRequest, WriteResult};
use crate::check::model::{self, VersionedValue};
use crate::check::values::{InternedValue, KeyId, KeyObservation, ObservedValue};
use crate::check::{Freshness, History, Request, SessionSeq};

/// The value of each key, and the index of the entry that wrote it.
pub(super) type StoreState = BTreeMap<KeyId, (VersionedValue, u64)>;

const KEYS: [&[u8]; 2] = [b"a", b"b"];
const VALUES: [&[u8]; 5] = [b"x", b"y", b"zz", b"0", b"1"];

/// A write that was sent in a session and so can be retried: its operation, sequence number and
/// outcome.
type RetryableWrite = (Operation<'static>, u64, CallCompletion);

struct HistoryGenerator {
    history: History,
    states_by_index: Vec<StoreState>,
    term: u64,
    key_count: usize,
    unknown_percent: u64,
    last_seq: u64,
    retryable_writes: Vec<RetryableWrite>,
}

/// Generates a history of up to `max_calls` overlapping calls to a correct store. `unknown_percent`
/// percent of the writes have an unknown outcome.
pub(super) fn legal_history(rng: &mut StdRng, max_calls: u64, unknown_percent: u64) -> History {
    let mut generator = HistoryGenerator {
        history: History::new(),
        states_by_index: vec![StoreState::new()],
        term: 1,
        key_count: rng.random_range(1..=2),
        unknown_percent,
        last_seq: 0,
        retryable_writes: Vec::new(),
    };
    let call_count = rng.random_range(2..=max_calls);
    for position in 0..call_count {
        generator.maybe_add_noop_entry(rng);
        let effect_us = 10 * position + 10;
        let called_us = effect_us - rng.random_range(0..25).min(effect_us);
        let returned_us = effect_us + rng.random_range(0..25);
        let call_id = match rng.random_range(0..10) {
            0..3 => generator.add_read(rng, called_us),
            3 if !generator.retryable_writes.is_empty() => generator.add_retry(rng, called_us),
            _ => generator.add_write(rng, called_us),
        };
        if !matches!(generator.history.calls[call_id].outcome, CallCompletion::Unknown) {
            generator.history.calls[call_id].returned_us = Some(returned_us);
        }
    }
    if rng.random_range(0..3) == 0 {
        generator.maybe_add_noop_entry(rng);
        let index = Index(generator.states_by_index.len() as u64 - 1);
        generator.history.record_final_state(10 * call_count + 50, index, []);
        let observations = observe_all(generator.states_by_index.last().unwrap());
        let final_read = generator.history.calls.last_mut().unwrap();
        final_read.outcome =
            CallCompletion::Read { index, observations, coverage: ReadCoverage::FullRange };
    }
    generator.history
}

impl HistoryGenerator {
    /// Randomly adds an entry that no client requested, possibly with a new term.
    fn maybe_add_noop_entry(&mut self, rng: &mut StdRng) {
        if rng.random_range(0..3) == 0 {
            self.states_by_index.push(self.states_by_index.last().unwrap().clone());
            self.term += rng.random_range(0..2);
        }
    }

    fn add_read(&mut self, rng: &mut StdRng, called_us: u64) -> usize {
        let is_stale = rng.random_range(0..4) == 0;
        let freshness = if is_stale { Freshness::Stale } else { Freshness::Fresh };
        let last_index = self.states_by_index.len() - 1;
        let index = if is_stale { rng.random_range(0..=last_index) } else { last_index };
        let scan = Scan { limit: 5, max_bytes: 1000, ..Scan::ALL };
        let request = match rng.random_range(0..3) {
            0 => Request::Scan { scan, freshness },
            _ => Request::Get { keys: &KEYS[..self.key_count], freshness },
        };
        let call_id = self.history.record_call(called_us, 1, request).as_usize();
        let records = &self.states_by_index[index];
        let (observations, coverage) = match &self.history.calls[call_id].request {
            RecordedRequest::Get { keys, .. } => {
                let observe = |key: &KeyId| {
                    (*key, records.get(key).map_or(KeyObservation::Absent, observe_record))
                };
                (keys.iter().map(observe).collect(), ReadCoverage::NamedKeys)
            }
            _ => (observe_all(records), ReadCoverage::FullRange),
        };
        let outcome = CallCompletion::Read { index: Index(index as u64), observations, coverage };
        self.history.calls[call_id].outcome = outcome;
        call_id
    }

    fn add_write(&mut self, rng: &mut StdRng, called_us: u64) -> usize {
        let key = KEYS[rng.random_range(0..self.key_count)];
        let operation = random_operation(rng, key);
        self.last_seq += 1;
        let seq = self.last_seq;
        let has_session = rng.random_range(0..3) == 0;
        let call_id = self.record_write_call(called_us, operation, has_session.then_some(seq));
        let is_unknown = rng.random_range(0..100) < self.unknown_percent;
        if !is_unknown && rng.random_range(0..10) == 0 {
            self.history.calls[call_id].outcome = CallCompletion::Rejected;
            return call_id;
        }
        let mut outcome = CallCompletion::Unknown;
        if !is_unknown || rng.random() {
            outcome = self.apply_write(call_id);
        }
        if has_session {
            self.retryable_writes.push((operation, seq, outcome.clone()));
        }
        if !is_unknown {
            self.history.calls[call_id].outcome = outcome;
        }
        call_id
    }

    /// Retries a write with the same sequence number. The store applies the write if it hasn't yet.
    fn add_retry(&mut self, rng: &mut StdRng, called_us: u64) -> usize {
        let position = rng.random_range(0..self.retryable_writes.len());
        let (operation, seq, cached) = self.retryable_writes[position].clone();
        let call_id = self.record_write_call(called_us, operation, Some(seq));
        let outcome = match cached {
            CallCompletion::Unknown => self.apply_write(call_id),
            cached => cached,
        };
        self.retryable_writes[position].2 = outcome.clone();
        self.history.calls[call_id].outcome = outcome;
        call_id
    }

    fn record_write_call(
        &mut self,
        called_us: u64,
        operation: Operation<'_>,
        seq: Option<u64>,
    ) -> usize {
        let session = SessionId { name: b"s", opened_at: LogTime(1) };
        let seq = seq.map(|seq| SessionSeq { session, seq });
        self.history.record_call(called_us, 1, Request::Write { operation, seq }).as_usize()
    }

    fn apply_write(&mut self, call_id: usize) -> CallCompletion {
        let RecordedRequest::Write { key, op, .. } = self.history.calls[call_id].request else {
            panic!("the call is not a write")
        };
        let mut records = self.states_by_index.last().unwrap().clone();
        let index = self.states_by_index.len() as u64;
        let state = records.get(&key).map(|(versioned, _)| *versioned);
        let mod_index = records.get(&key).map_or(0, |(_, mod_index)| *mod_index);
        let result = expected_result(state, op, mod_index);
        match model::apply(state, op) {
            Some(Some(versioned)) => drop(records.insert(key, (versioned, index))),
            Some(None) => drop(records.remove(&key)),
            None => {}
        }
        self.states_by_index.push(records);
        let entry_id = LogId::new(Term(self.term), Index(index));
        // The response to a rejected increment may or may not name its entry, so generate both.
        let reports_entry_id = !matches!(result, WriteResult::NotANumber | WriteResult::Overflow)
            || index.is_multiple_of(3);
        CallCompletion::Applied { entry_id: reports_entry_id.then_some(entry_id), result }
    }
}

fn observe_all(records: &StoreState) -> Vec<(KeyId, KeyObservation)> {
    records.iter().map(|(key, record)| (*key, observe_record(record))).collect()
}

fn observe_record((versioned, mod_index): &(VersionedValue, u64)) -> KeyObservation {
    expected_observation(Some(*versioned), *mod_index)
}

fn random_operation(rng: &mut StdRng, key: &'static [u8]) -> Operation<'static> {
    let value = VALUES[rng.random_range(0..VALUES.len())];
    match rng.random_range(0..8) {
        0 | 1 => Operation::Delete { key },
        2 | 3 => Operation::Increment { key, by: rng.random_range(-1..=2) },
        4 | 5 => {
            let expected = match rng.random_range(0..3) {
                0 => ExpectedState::Absent,
                1 => ExpectedState::Value(VALUES[rng.random_range(0..VALUES.len())]),
                _ => ExpectedState::Version(rng.random_range(1..3)),
            };
            Operation::CompareAndSwap { key, expected, value }
        }
        _ => Operation::Put { key, value },
    }
}

/// Changes one random detail of a history, which may make it illegal.
pub(super) fn corrupt_history(rng: &mut StdRng, history: &mut History) {
    let call_id = rng.random_range(0..history.calls.len());
    let other_call_id = rng.random_range(0..history.calls.len());
    let delta = rng.random_range(1..=2);
    let is_increase = rng.random();
    let replacement =
        InternedValue::from_bytes(VALUES[rng.random_range(0..VALUES.len())], &mut history.texts);
    let calls = &mut history.calls;
    let call = &mut calls[call_id];
    match rng.random_range(0..12) {
        0 => {
            let duration_us = call.returned_us.map(|returned_us| returned_us - call.called_us);
            let shift_us = rng.random_range(0..30);
            let called_us = call.called_us;
            call.called_us =
                if is_increase { called_us + shift_us } else { called_us.saturating_sub(shift_us) };
            call.returned_us = duration_us.map(|duration_us| call.called_us + duration_us);
        }
        1 if matches!(call.request, RecordedRequest::Write { .. }) => {
            call.outcome = CallCompletion::Unknown
        }
        2 if matches!(call.request, RecordedRequest::Write { .. }) => {
            call.outcome = CallCompletion::Rejected
        }
        3 => {
            if let CallCompletion::Applied { entry_id: other_entry_id @ Some(_), .. } =
                calls[other_call_id].outcome
                && let CallCompletion::Applied { entry_id, .. } = &mut calls[call_id].outcome
            {
                *entry_id = other_entry_id;
            }
        }
        _ => corrupt_outcome(rng, &mut call.outcome, delta, is_increase, replacement),
    }
}

fn shift(number: u64, delta: u64, is_increase: bool) -> u64 {
    if is_increase { number + delta } else { number.saturating_sub(delta) }
}

fn corrupt_outcome(
    rng: &mut StdRng,
    outcome: &mut CallCompletion,
    delta: u64,
    is_increase: bool,
    replacement: InternedValue,
) {
    match outcome {
        CallCompletion::Applied { entry_id, result } => match (rng.random_range(0..5), entry_id) {
            (0 | 1, Some(entry_id)) => {
                entry_id.index.0 = shift(entry_id.index.0, delta, is_increase)
            }
            (2, Some(entry_id)) => entry_id.term.0 = shift(entry_id.term.0, 1, is_increase),
            (0..=2, None) => {}
            _ => corrupt_write_result(rng, result, delta, is_increase, replacement),
        },
        CallCompletion::Read { index, observations, .. } => {
            let kind = rng.random_range(0..3);
            if kind == 0 {
                index.0 = shift(index.0, delta, is_increase);
                return;
            }
            let count = observations.len().max(1);
            if let Some((_, observation)) = observations.get_mut(rng.random_range(0..count)) {
                corrupt_observation(rng, observation, delta, is_increase, replacement);
            }
        }
        CallCompletion::Unknown | CallCompletion::Rejected | CallCompletion::Mismatched(_) => {}
    }
}

fn corrupt_write_result(
    rng: &mut StdRng,
    result: &mut WriteResult,
    delta: u64,
    is_increase: bool,
    replacement: InternedValue,
) {
    match result {
        WriteResult::Put { version } | WriteResult::Swapped { version } => {
            *version = shift(*version, delta, is_increase)
        }
        WriteResult::Incremented { version, .. } if rng.random() => {
            *version = shift(*version, delta, is_increase)
        }
        WriteResult::Incremented { value, .. } => *value += if is_increase { 1 } else { -1 },
        WriteResult::Deleted { existed } => *existed = !*existed,
        WriteResult::NotSwapped(observation) => {
            corrupt_observation(rng, observation, delta, is_increase, replacement)
        }
        WriteResult::NotANumber => *result = WriteResult::Overflow,
        WriteResult::Overflow => {}
    }
}

fn corrupt_observation(
    rng: &mut StdRng,
    observation: &mut KeyObservation,
    delta: u64,
    is_increase: bool,
    replacement: InternedValue,
) {
    match observation {
        KeyObservation::Absent => {
            *observation = KeyObservation::Present {
                observed: ObservedValue::Full(replacement),
                version: 1,
                mod_index: delta,
            }
        }
        KeyObservation::Present { observed, version, mod_index } => match rng.random_range(0..5) {
            0 => *mod_index = shift(*mod_index, delta, is_increase),
            1 => *version = shift(*version, 1, is_increase),
            2 => *observed = ObservedValue::Full(replacement),
            3 => {
                *observed =
                    if is_increase { ObservedValue::Omitted } else { ObservedValue::Length(1) }
            }
            _ => *observation = KeyObservation::Absent,
        },
    }
}
