//! Formats the operations of a history for violation reports.

use super::history::{
    CallCompletion, History, RecordedCall, RecordedRequest, SwapCondition, WriteOp, WriteResult,
};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue, QuotedBytes};
use super::{CheckKind, CheckReport, HistoryViolation};

impl CheckReport {
    /// Records a violation: the responses to the calls in `call_ids` can't all be correct.
    pub(super) fn add_violation(
        &mut self,
        history: &History,
        check: CheckKind,
        key: Option<KeyId>,
        message: &str,
        call_ids: &[usize],
    ) {
        let mut call_ids = call_ids.to_vec();
        call_ids.sort_unstable();
        call_ids.dedup();
        self.violations.push(HistoryViolation {
            check,
            key: key.map(|key| history.keys.resolve(key.0).to_vec()),
            message: message.to_owned(),
            operations: call_ids
                .iter()
                .map(|call_id| history.format_call(&history.calls[*call_id]))
                .collect(),
        });
    }
}

impl History {
    fn format_call(&self, call: &RecordedCall) -> String {
        let RecordedCall { client, called_us, returned_us, request, outcome } = call;
        let start = format_seconds(*called_us);
        let end = returned_us.map_or_else(|| "...".to_owned(), format_seconds);
        let request = self.format_request(request);
        let outcome = self.format_outcome(outcome);
        format!("client {client}, {start} to {end}: {request}: {outcome}")
    }

    fn format_request(&self, request: &RecordedRequest) -> String {
        match request {
            RecordedRequest::Write { key, op, .. } => self.format_write(*key, *op),
            RecordedRequest::Get { keys, freshness } => {
                let keys: Vec<String> = keys.iter().map(|key| self.format_key(*key)).collect();
                format!("{freshness:?} get {}", keys.join(" "))
            }
            RecordedRequest::Scan { page, freshness } => {
                format!(
                    "{freshness:?} scan {} from {}",
                    QuotedBytes(&page.prefix),
                    QuotedBytes(&page.from)
                )
            }
            RecordedRequest::FinalState => "final state".to_owned(),
        }
    }

    fn format_write(&self, key: KeyId, op: WriteOp) -> String {
        let key = self.format_key(key);
        match op {
            WriteOp::Put(put_value) => format!("put {key} {}", self.format_value(put_value)),
            WriteOp::Delete => format!("delete {key}"),
            WriteOp::Swap { expected, value } => {
                let expected = match expected {
                    SwapCondition::Absent => "nothing".to_owned(),
                    SwapCondition::Value(expected_value) => self.format_value(expected_value),
                    SwapCondition::Version(version) => format!("version {version}"),
                };
                format!("swap {key} from {expected} to {}", self.format_value(value))
            }
            WriteOp::Increment(delta) => format!("increment {key} by {delta}"),
        }
    }

    fn format_outcome(&self, outcome: &CallCompletion) -> String {
        match outcome {
            CallCompletion::Unknown => "outcome unknown".to_owned(),
            CallCompletion::Rejected => "rejected".to_owned(),
            CallCompletion::Mismatched(response) => response.clone(),
            CallCompletion::Applied { entry_id, result } => {
                let entry_id =
                    entry_id.map_or_else(String::new, |entry_id| format!(", entry {entry_id}"));
                let result = match result {
                    WriteResult::NotSwapped(observation) => {
                        format!("not swapped, {}", self.format_observation(*observation))
                    }
                    result => format!("{result:?}"),
                };
                format!("{result}{entry_id}")
            }
            CallCompletion::Read { index, observations, .. } => {
                let observations: Vec<String> = observations
                    .iter()
                    .take(4)
                    .map(|(key, observation)| {
                        format!(
                            "{} {}",
                            self.format_key(*key),
                            self.format_observation(*observation)
                        )
                    })
                    .collect();
                format!("at {index}: {}", observations.join(", "))
            }
        }
    }

    fn format_observation(&self, observation: KeyObservation) -> String {
        match observation {
            KeyObservation::Absent => "absent".to_owned(),
            KeyObservation::Present { observed, version, mod_index } => {
                let observed = match observed {
                    ObservedValue::Full(value) => self.format_value(value),
                    ObservedValue::Length(length) => format!("{length} bytes"),
                    ObservedValue::Omitted => "present".to_owned(),
                };
                format!("{observed} version {version} written at {mod_index}")
            }
        }
    }

    fn format_value(&self, value: InternedValue) -> String {
        match value {
            InternedValue::Number(number) => number.to_string(),
            InternedValue::Text { id, .. } => QuotedBytes(self.texts.resolve(id)).to_string(),
            InternedValue::Unobserved => "an unobserved value".to_owned(),
        }
    }

    fn format_key(&self, key: KeyId) -> String {
        QuotedBytes(self.keys.resolve(key.0)).to_string()
    }
}

fn format_seconds(time_us: u64) -> String {
    format!("{}.{:06} s", time_us / 1_000_000, time_us % 1_000_000)
}
