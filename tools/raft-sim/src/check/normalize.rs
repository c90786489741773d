//! Shrinks the space that the history checks search, by treating all text (non-numeric) values that
//! no response or swap condition mentions as the same value.

use std::collections::BTreeSet;

use super::history::{SwapCondition, WriteOp, WriteResult};
use super::records::{ReadRecord, WriteRecord};
use super::values::{InternedValue, KeyObservation, ObservedValue};

/// The text values, and value lengths, that occur in a response or a swap condition.
pub(super) struct MentionedTexts {
    text_ids: BTreeSet<u32>,
    lengths: BTreeSet<u32>,
}

impl MentionedTexts {
    pub(super) fn new(writes: &[WriteRecord], reads: &[ReadRecord]) -> MentionedTexts {
        let mut mentioned = MentionedTexts { text_ids: BTreeSet::new(), lengths: BTreeSet::new() };
        for write in writes {
            if let WriteOp::Swap { expected: SwapCondition::Value(value), .. } = write.op {
                mentioned.add_value(value);
            }
            if let Some(WriteResult::NotSwapped(observation)) = write.ack.map(|ack| ack.result) {
                mentioned.add_observation(observation);
            }
        }
        for (_, observation) in reads.iter().flat_map(|read| &read.observations) {
            mentioned.add_observation(*observation);
        }
        mentioned
    }

    fn add_observation(&mut self, observation: KeyObservation) {
        match observation {
            KeyObservation::Present { observed: ObservedValue::Full(value), .. } => {
                self.add_value(value)
            }
            KeyObservation::Present { observed: ObservedValue::Length(length), .. } => {
                self.lengths.insert(length);
            }
            KeyObservation::Present { observed: ObservedValue::Omitted, .. }
            | KeyObservation::Absent => {}
        }
    }

    fn add_value(&mut self, value: InternedValue) {
        if let InternedValue::Text { id, .. } = value {
            self.text_ids.insert(id);
        }
    }

    /// If `op` writes a text that is never mentioned, replaces it with the placeholder for all such
    /// texts.
    pub(super) fn normalize(&self, op: WriteOp) -> WriteOp {
        let normalize_value = |original| match original {
            InternedValue::Text { id, length }
                if !self.text_ids.contains(&id) && !self.lengths.contains(&length) =>
            {
                InternedValue::Unobserved
            }
            original => original,
        };
        match op {
            WriteOp::Put(original) => WriteOp::Put(normalize_value(original)),
            WriteOp::Swap { expected, value } => {
                WriteOp::Swap { expected, value: normalize_value(value) }
            }
            WriteOp::Delete | WriteOp::Increment(_) => op,
        }
    }
}
