//! Checks that the final value of each counter is the sum of its increments, each applied once.

use std::collections::BTreeMap;

use super::history::{History, WriteOp, WriteResult};
use super::records::{ReadRecord, WriteRecord};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue};
use super::{CheckKind, CheckReport};

/// The totals of the increments of one key. They are checked only if the key has no other writes.
#[derive(Default)]
struct CounterTotals {
    acked_sum: i128,
    /// The minimum and maximum sum of the increments with an unknown outcome.
    unknown_sum_range: (i128, i128),
    acked_count: u64,
    unknown_count: u64,
    has_other_writes: bool,
}

pub(super) fn check(
    history: &History,
    writes: &[WriteRecord],
    reads: &[ReadRecord],
    report: &mut CheckReport,
) {
    let mut counters: BTreeMap<KeyId, CounterTotals> = BTreeMap::new();
    for write in writes {
        let counter = counters.entry(write.key).or_default();
        match (write.op, write.ack.map(|ack| ack.result)) {
            (WriteOp::Increment(delta), Some(WriteResult::Incremented { .. })) => {
                counter.acked_sum += i128::from(delta);
                counter.acked_count += 1;
            }
            (WriteOp::Increment(delta), None) => {
                counter.unknown_sum_range.0 += i128::from(delta.min(0));
                counter.unknown_sum_range.1 += i128::from(delta.max(0));
                counter.unknown_count += 1;
            }
            _ => counter.has_other_writes = true,
        }
    }
    for read in reads.iter().filter(|read| read.is_final_state) {
        for (key, observation) in read.observations.iter().copied() {
            let Some(counter) = counters.get(&key).filter(|counter| !counter.has_other_writes)
            else {
                continue;
            };
            if let Some(message) = find_violation(counter, observation) {
                let key_writes = writes.iter().filter(|write| write.key == key);
                let mut call_ids: Vec<usize> = key_writes.map(|write| write.call_id).collect();
                call_ids.push(read.call_id);
                report.add_violation(history, CheckKind::Sums, Some(key), &message, &call_ids);
            }
        }
    }
}

fn find_violation(counter: &CounterTotals, observation: KeyObservation) -> Option<String> {
    let CounterTotals { acked_sum, unknown_sum_range, acked_count, unknown_count, .. } = counter;
    let (observed, version) = match observation {
        KeyObservation::Absent => (ObservedValue::Full(InternedValue::Number(0)), 0),
        KeyObservation::Present { observed, version, .. } => (observed, version),
    };
    match observed {
        ObservedValue::Full(InternedValue::Number(sum)) => {
            if !(acked_sum + unknown_sum_range.0..=acked_sum + unknown_sum_range.1)
                .contains(&i128::from(sum))
            {
                return Some(format!(
                    "acknowledged increments add {acked_sum}, and unknown ones an amount in the \
                     range {unknown_sum_range:?}, but the counter is {sum}"
                ));
            }
        }
        ObservedValue::Full(_) => return Some("a counter's value is not a number".to_owned()),
        ObservedValue::Length(_) | ObservedValue::Omitted => {}
    }
    // Each applied increment raises the version by 1.
    if !(*acked_count..=acked_count + unknown_count).contains(&version) {
        return Some(format!(
            "the counter has {acked_count} acknowledged and {unknown_count} unknown increments, \
             but its version is {version}"
        ));
    }
    None
}
