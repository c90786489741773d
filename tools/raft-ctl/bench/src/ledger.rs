//! `bench --check`: records the acknowledged writes, and verifies at the end that the cluster still
//! has them.
//!
//! Keys and values are not stored, but regenerated from a key number and a *value tag*: the leading
//! bytes of a value, which identify the write.

use raft_client::{Client, ClientError, Options, Value};
use raft_ctl_core::context::Context;
use raft_ctl_core::output;
use raft_model::Index;
use raft_state::kv::MAX_KEYS;
use raft_wire::Consistency;
use serde::Serialize;

use super::plan::{BenchPlan, DataGenerator};
use super::values::ValueTag;

/// The maximum number of violations that are printed individually.
const MAX_REPORTED_VIOLATIONS: usize = 10;

/// The writes of a benchmark.
#[derive(Default)]
pub(super) struct WriteLedger {
    /// The log index and value tag of the last acknowledged put, indexed by key number.
    last_acked_puts: Vec<(Index, ValueTag)>,
    /// Puts with an unknown outcome.
    uncertain_puts: Vec<PutRecord>,
}

/// A key number and the tag of the value that is written to it.
#[derive(Clone, Copy)]
pub(super) struct PutRecord {
    pub(super) key: u64,
    pub(super) tag: ValueTag,
}

/// The result of reading everything back.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct VerificationResult {
    /// The keys with an acknowledged put. All of them were read.
    pub(crate) keys: u64,
    /// The keys that are missing or have an older value.
    pub(crate) lost: u64,
    /// The keys with a value that this benchmark can't have written last.
    pub(crate) wrong: u64,
    /// Descriptions of the first violations.
    pub(crate) findings: Vec<String>,
}

/// A mismatch between a key's state and the recorded writes.
enum Violation {
    Lost(String),
    WrongValue(String),
}

impl WriteLedger {
    /// Creates a ledger for `key_count` keys. In contrast, the default ledger records nothing.
    pub(super) fn new(key_count: u64) -> WriteLedger {
        let unwritten = (Index::ZERO, ValueTag(0));
        WriteLedger {
            last_acked_puts: vec![unwritten; key_count as usize],
            uncertain_puts: Vec::new(),
        }
    }

    /// Records that a put was acknowledged at `index`.
    pub(super) fn record_ack(&mut self, put: PutRecord, index: Index) {
        if let Some(latest) = self.last_acked_puts.get_mut(put.key as usize)
            && latest.0 < index
        {
            *latest = (index, put.tag);
        }
    }

    /// Records a request with an unknown outcome.
    pub(super) fn record_unknown_outcome(&mut self, put: PutRecord) {
        if !self.last_acked_puts.is_empty() {
            self.uncertain_puts.push(put);
        }
    }

    /// Merges in the writes of another thread or run.
    pub(super) fn merge(&mut self, other: WriteLedger) {
        if self.last_acked_puts.is_empty() {
            self.last_acked_puts = other.last_acked_puts;
        } else {
            for (latest, other) in self.last_acked_puts.iter_mut().zip(other.last_acked_puts) {
                if latest.0 < other.0 {
                    *latest = other;
                }
            }
        }
        self.uncertain_puts.extend(other.uncertain_puts);
    }

    /// Reads and verifies every key with an acknowledged put.
    pub(super) fn verify(
        &self,
        plan: &BenchPlan,
        context: &Context,
    ) -> Result<VerificationResult, ClientError> {
        let options =
            Options { consistency: Consistency::Linearizable, ..context.client_options() };
        let mut client = Client::from_setup(options.with_auth(&context.auth));
        let mut generator = DataGenerator::new(plan, 0);
        let mut result = VerificationResult::default();
        let is_written = |key: &u64| self.last_acked_puts[*key as usize].0 > Index::ZERO;
        let written_keys: Vec<u64> =
            (0..self.last_acked_puts.len() as u64).filter(is_written).collect();
        let mut remaining = &written_keys[..];
        while !remaining.is_empty() {
            let batch = &remaining[..remaining.len().min(MAX_KEYS as usize)];
            let keys: Vec<Vec<u8>> = batch.iter().map(|key| generator.key(*key).to_vec()).collect();
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let values = client.get_first(&keys)?.answer;
            for (key, value) in batch.iter().zip(&values) {
                result.record(self.verify_key(*key, value.as_ref(), &mut generator));
            }
            // The response may cover only the first keys of the batch.
            remaining = &remaining[values.len()..];
        }
        Ok(result)
    }

    /// Compares the value of a key with the recorded writes.
    fn verify_key(
        &self,
        key_number: u64,
        value: Option<&Value>,
        generator: &mut DataGenerator,
    ) -> Option<Violation> {
        let (acked_index, tag) = self.last_acked_puts[key_number as usize];
        let quoted_key = output::quote(generator.key(key_number));
        let Some(value) = value else {
            return Some(Violation::Lost(format!(
                "{quoted_key} is gone; entry {acked_index} wrote it"
            )));
        };
        let mod_index = value.mod_index;
        if mod_index < acked_index {
            let message = format!(
                "{quoted_key} has the value of entry {mod_index}, not of entry {acked_index}"
            );
            return Some(Violation::Lost(message));
        }
        let mut has_tag = |tag| generator.key_value(key_number, tag).1 == value.value;
        // Only a put with an unknown outcome can have replaced the last acknowledged one.
        let is_valid = if mod_index == acked_index {
            has_tag(tag)
        } else {
            self.uncertain_puts.iter().any(|put| put.key == key_number && has_tag(put.tag))
        };
        let message =
            format!("{quoted_key} has a value in entry {mod_index} that wasn't written there");
        (!is_valid).then_some(Violation::WrongValue(message))
    }
}

impl VerificationResult {
    fn record(&mut self, violation: Option<Violation>) {
        self.keys += 1;
        let message = match violation {
            None => return,
            Some(Violation::Lost(message)) => {
                self.lost += 1;
                message
            }
            Some(Violation::WrongValue(message)) => {
                self.wrong += 1;
                message
            }
        };
        if self.findings.len() < MAX_REPORTED_VIOLATIONS {
            self.findings.push(message);
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.lost + self.wrong == 0
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::parse_plan;
    use super::*;

    fn put(key: u64, tag: u64) -> PutRecord {
        PutRecord { key, tag: ValueTag(tag) }
    }

    /// Whether the ledger accepts the `(index, tag)` found for a key that had tag 1 acknowledged at
    /// entry 4, tag 2 acknowledged at entry 9, and tag 3 written with an unknown outcome.
    fn is_accepted(found: Option<(u64, u64)>) -> bool {
        let mut generator = DataGenerator::new(&parse_plan("put").unwrap(), 0);
        let mut ledger = WriteLedger::new(100);
        ledger.record_ack(put(7, 2), Index(9));
        ledger.record_unknown_outcome(put(7, 3));
        ledger.record_unknown_outcome(put(8, 5));
        let mut other = WriteLedger::new(100);
        other.record_ack(put(7, 1), Index(4));
        ledger.merge(other);
        let value = found.map(|(index, tag)| Value {
            value: generator.key_value(7, ValueTag(tag)).1.to_vec(),
            version: 1,
            mod_index: Index(index),
        });
        ledger.verify_key(7, value.as_ref(), &mut generator).is_none()
    }

    #[test]
    fn key_must_hold_last_acknowledged_or_unknown_outcome_write() {
        assert!(is_accepted(Some((9, 2))));
        assert!(is_accepted(Some((12, 3))), "the write with an unknown outcome took effect");
        assert!(!is_accepted(None), "the key is missing");
        assert!(!is_accepted(Some((4, 1))), "an older value has come back");
        assert!(!is_accepted(Some((9, 1))), "the entry holds another value");
        assert!(!is_accepted(Some((12, 5))), "this unacknowledged write was for another key");
    }
}
