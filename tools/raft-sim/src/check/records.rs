//! Extracts the write and read records that the checks work on from a history. Retries of a write
//! are merged by sequence number, and range reads are expanded into one observation per key.

use std::collections::BTreeMap;

use raft_model::{Index, LogId};

use super::history::{
    CallCompletion, Freshness, History, ReadCoverage, RecordedCall, RecordedRequest, WriteOp,
    WriteResult,
};
use super::values::{KeyId, KeyObservation};
use super::{CheckKind, CheckReport};

/// A write to one key, with all its retries merged.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteRecord {
    pub(super) key: KeyId,
    pub(super) op: WriteOp,
    pub(super) called_us: u64,
    /// The earliest response, or `None` if the outcome is unknown.
    pub(super) ack: Option<WriteAck>,
    /// The call to cite as evidence of this write.
    pub(super) call_id: usize,
}

/// The response to a write that is known to have been applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteAck {
    pub(super) returned_us: u64,
    /// `None` if the state machine rejected the write, in which case the response names no entry.
    pub(super) entry_id: Option<LogId>,
    pub(super) result: WriteResult,
}

/// The state of one or more keys, as read by a client.
#[derive(Clone, Debug)]
pub(super) struct ReadRecord {
    pub(super) call_id: usize,
    pub(super) called_us: u64,
    pub(super) returned_us: u64,
    pub(super) index: Index,
    /// The observed state of each key. Keys that are in the read's range but not in its response
    /// count as absent.
    pub(super) observations: Vec<(KeyId, KeyObservation)>,
    /// Whether the read must reflect every write that completed before it was called.
    pub(super) is_fresh: bool,
    pub(super) is_final_state: bool,
}

/// Returns all writes that may have taken effect, in call order. Reports a violation if calls with
/// the same sequence number contradict each other.
pub(super) fn collect_writes(history: &History, report: &mut CheckReport) -> Vec<WriteRecord> {
    let mut writes: Vec<WriteRecord> = Vec::new();
    let mut positions_by_request: BTreeMap<u32, usize> = BTreeMap::new();
    for (call_id, call) in history.calls.iter().enumerate() {
        let RecordedRequest::Write { key, op, request_id } = call.request else { continue };
        let ack = match call.outcome {
            CallCompletion::Unknown => None,
            CallCompletion::Applied { entry_id, result } => {
                let returned_us = call.returned_us.expect("an applied write has a return time");
                Some(WriteAck { returned_us, entry_id, result })
            }
            CallCompletion::Rejected
            | CallCompletion::Read { .. }
            | CallCompletion::Mismatched(_) => continue,
        };
        let write = WriteRecord { key, op, called_us: call.called_us, ack, call_id };
        let position =
            request_id.and_then(|request_id| positions_by_request.get(&request_id).copied());
        let Some(position) = position else {
            if let Some(request_id) = request_id {
                positions_by_request.insert(request_id, writes.len());
            }
            writes.push(write);
            continue;
        };
        let merged_write = &mut writes[position];
        merged_write.called_us = merged_write.called_us.min(write.called_us);
        if (merged_write.key, merged_write.op) != (key, op) {
            let message = "two different writes have the same sequence number";
            report.add_violation(
                history,
                CheckKind::SequenceNumbers,
                Some(key),
                message,
                &[merged_write.call_id, call_id],
            );
            continue;
        }
        // All responses must agree, and the earliest one is retained.
        match (merged_write.ack, ack) {
            (Some(first_ack), Some(retry_ack))
                if (first_ack.entry_id, first_ack.result)
                    != (retry_ack.entry_id, retry_ack.result) =>
            {
                let message = "calls with the same sequence number got different responses";
                report.add_violation(
                    history,
                    CheckKind::SequenceNumbers,
                    Some(key),
                    message,
                    &[merged_write.call_id, call_id],
                );
            }
            (Some(first_ack), Some(retry_ack))
                if first_ack.returned_us <= retry_ack.returned_us => {}
            (_, None) => {}
            (_, Some(_)) => (merged_write.ack, merged_write.call_id) = (ack, call_id),
        }
    }
    writes
}

/// Returns all reads, in call order.
pub(super) fn collect_reads(history: &History) -> Vec<ReadRecord> {
    let calls = history.calls.iter().enumerate();
    calls.filter_map(|(call_id, call)| to_read_record(history, call_id, call)).collect()
}

fn to_read_record(history: &History, call_id: usize, call: &RecordedCall) -> Option<ReadRecord> {
    let CallCompletion::Read { index, observations, coverage } = &call.outcome else {
        return None;
    };
    // A range is a key prefix and a start key.
    let full_range: (&[u8], &[u8]) = (&[], &[]);
    let (freshness, range) = match &call.request {
        RecordedRequest::Get { freshness, .. } => (*freshness, None),
        RecordedRequest::Scan { page, freshness } => {
            (*freshness, Some((&*page.prefix, &*page.from)))
        }
        RecordedRequest::FinalState => (Freshness::Fresh, Some(full_range)),
        RecordedRequest::Write { .. } => return None,
    };
    let observations = match range {
        Some((prefix, from)) => expand_range_read(history, observations, coverage, prefix, from),
        None => observations.clone(),
    };
    Some(ReadRecord {
        call_id,
        called_us: call.called_us,
        returned_us: call.returned_us.expect("a completed read has a return time"),
        index: *index,
        observations,
        is_fresh: freshness == Freshness::Fresh,
        is_final_state: matches!(call.request, RecordedRequest::FinalState),
    })
}

/// Returns an observation for every known key that a range read covers. Keys missing from the
/// response are absent.
fn expand_range_read(
    history: &History,
    observations: &[(KeyId, KeyObservation)],
    coverage: &ReadCoverage,
    prefix: &[u8],
    from: &[u8],
) -> Vec<(KeyId, KeyObservation)> {
    let returned: BTreeMap<KeyId, KeyObservation> = observations.iter().copied().collect();
    let is_covered = |key_bytes: &[u8]| match coverage {
        ReadCoverage::NamedKeys => false,
        ReadCoverage::FullRange => key_bytes.starts_with(prefix),
        ReadCoverage::Below(cursor) => {
            key_bytes.starts_with(prefix) && key_bytes < cursor.as_slice()
        }
    };
    let covered_keys =
        history.keys.iter_from(from.max(prefix)).filter(|(key_bytes, _)| is_covered(key_bytes));
    let observe = |(_, id)| {
        let key = KeyId(id);
        (key, returned.get(&key).copied().unwrap_or(KeyObservation::Absent))
    };
    covered_keys.map(observe).collect()
}
