//! Checks that log index order explains all responses, across all keys, and is consistent with real
//! time.
//!
//! An acknowledged write has the index of its entry. A read returns the modification index of each
//! value, so it also locates writes whose responses were lost. Any other write with an unknown
//! outcome may have no entry, or any *free* entry (one without a known write) after all operations
//! that returned before its call. [`super::placement`] searches for these entries.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::LogId;

use super::history::{History, RecordedRequest, WriteOp, WriteResult};
use super::index_bounds::IndexBounds;
use super::normalize::MentionedTexts;
use super::placement::{
    DeadEnd, MAX_PLACEMENT_STEPS, Placement, PlacementResult, find_placements, resolve_conflicts,
};
use super::records::{ReadRecord, WriteAck, WriteRecord};
use super::timeline::{
    KeyTimeline, OccupiedIndexes, RejectedWrite, TimelineEvent, TimelineEventKind,
    UNJUSTIFIED_REJECTION_MESSAGE, UnknownWrite, UnknownWriteClass,
};
use super::values::{InternedValue, KeyId, KeyObservation, ObservedValue};
use super::{CheckKind, CheckReport, UndecidedCheck};

/// The log order that explains the responses.
#[derive(Debug, Default)]
pub(super) struct IndexOrder {
    /// The indexes assigned to writes whose responses name no entry, keyed by call id. A write that
    /// is missing here isn't needed to explain the responses.
    pub(super) assigned_indexes: BTreeMap<usize, u64>,
    /// The keys that the order doesn't explain.
    pub(super) unexplained_keys: BTreeSet<KeyId>,
}

/// Checks the index order and returns it.
pub(super) fn check(
    history: &History,
    writes: &[WriteRecord],
    reads: &[ReadRecord],
    report: &mut CheckReport,
) -> IndexOrder {
    let bounds = IndexBounds::new(writes, reads);
    bounds.check(history, report);
    let mut entries = KnownEntries::new(history);
    entries.record_writes(writes, report);
    for write in writes {
        if let Some(WriteResult::NotSwapped(observation)) = write.ack.map(|ack| ack.result) {
            entries.record_observation(write.key, observation, write.call_id, report);
        }
    }
    for read in reads {
        for (key, observation) in &read.observations {
            entries.record_observation(*key, *observation, read.call_id, report);
        }
    }
    let occupied = OccupiedIndexes::new(entries.by_index.keys().copied());
    let inconsistent_keys = std::mem::take(&mut entries.inconsistent_keys);
    let mut timelines = build_timelines(history, writes, reads, entries, &bounds);
    timelines.retain(|timeline| !inconsistent_keys.contains(&timeline.key));
    let mut order = place_all_writes(history, &timelines, &occupied, report);
    order.unexplained_keys.extend(inconsistent_keys);
    order
}

/// A log entry that is known to contain a write.
#[derive(Clone, Debug)]
struct KnownEntry {
    key: KeyId,
    /// The call to cite as evidence of the entry.
    call_id: usize,
    effect: EntryEffect,
}

#[derive(Clone, Debug)]
enum EntryEffect {
    /// The entry's write was acknowledged. Holds the version and value that it stored, if any.
    Acknowledged(Option<(u64, InternedValue)>),
    /// The entry's write is known only from reads. `observed` holds what each revealed of the
    /// value, which may be only a part.
    Inferred { version: u64, observed: Vec<ObservedValue> },
}

struct KnownEntries<'a> {
    history: &'a History,
    by_index: BTreeMap<u64, KnownEntry>,
    /// The keys for which a violation has already been found.
    inconsistent_keys: BTreeSet<KeyId>,
}

impl<'a> KnownEntries<'a> {
    const fn new(history: &'a History) -> KnownEntries<'a> {
        KnownEntries { history, by_index: BTreeMap::new(), inconsistent_keys: BTreeSet::new() }
    }

    fn record_writes(&mut self, writes: &[WriteRecord], report: &mut CheckReport) {
        let mut entries_and_calls: Vec<(LogId, usize)> = Vec::new();
        for write in writes {
            let Some(WriteAck { entry_id: Some(entry_id), result, .. }) = write.ack else {
                continue;
            };
            let (key, call_id) = (write.key, write.call_id);
            entries_and_calls.push((entry_id, call_id));
            let stored = match (result, write.op) {
                (WriteResult::Put { version }, WriteOp::Put(put_value)) => {
                    Some((version, put_value))
                }
                (WriteResult::Swapped { version }, WriteOp::Swap { value, .. }) => {
                    Some((version, value))
                }
                (WriteResult::Incremented { value, version }, _) => {
                    Some((version, InternedValue::Number(value)))
                }
                _ => None,
            };
            let entry = KnownEntry { key, call_id, effect: EntryEffect::Acknowledged(stored) };
            let index = entry_id.index.0;
            if index == 0 {
                self.report_violation(
                    key,
                    "a write at index 0, which has no entry",
                    &[call_id],
                    report,
                );
            } else if let Some(existing) = self.by_index.insert(index, entry) {
                let message = format!("two writes at index {index}");
                self.inconsistent_keys.insert(existing.key);
                self.report_violation(key, &message, &[existing.call_id, call_id], report);
            }
        }
        entries_and_calls.sort_unstable_by_key(|(id, _)| (id.index, id.term));
        for pair in entries_and_calls.windows(2) {
            if pair[0].0.term > pair[1].0.term {
                let call_ids = [pair[0].1, pair[1].1];
                let message = "a later entry has an earlier term";
                report.add_violation(self.history, CheckKind::Indexes, None, message, &call_ids);
            }
        }
    }

    /// Records the entry that wrote an observed value.
    fn record_observation(
        &mut self,
        key: KeyId,
        observation: KeyObservation,
        call_id: usize,
        report: &mut CheckReport,
    ) {
        let KeyObservation::Present { observed, version, mod_index } = observation else { return };
        let existing = self.by_index.get_mut(&mod_index);
        let (message, call_ids) = match existing {
            None if mod_index == 0 => {
                ("the observed value has modification index 0, which has no entry", vec![call_id])
            }
            None => {
                let effect = EntryEffect::Inferred { version, observed: vec![observed] };
                self.by_index.insert(mod_index, KnownEntry { key, call_id, effect });
                return;
            }
            Some(entry) if entry.key != key => {
                let call_ids = vec![entry.call_id, call_id];
                ("one entry's write was observed under two different keys", call_ids)
            }
            Some(entry) if !entry.effect.is_consistent_with(observed, version) => (
                "one entry's write was observed with two different values or versions",
                vec![entry.call_id, call_id],
            ),
            Some(entry) => return entry.effect.add_observation(observed),
        };
        self.report_violation(key, message, &call_ids, report);
    }

    fn report_violation(
        &mut self,
        key: KeyId,
        message: &str,
        call_ids: &[usize],
        report: &mut CheckReport,
    ) {
        self.inconsistent_keys.insert(key);
        let check = check_kind_for_call(self.history, call_ids[call_ids.len() - 1]);
        report.add_violation(self.history, check, Some(key), message, call_ids);
    }
}

impl EntryEffect {
    /// Whether this entry can have written the value and version that a read returned.
    fn is_consistent_with(&self, read_value: ObservedValue, read_version: u64) -> bool {
        match self {
            EntryEffect::Acknowledged(stored) => stored.is_some_and(|(version, value)| {
                version == read_version && read_value.matches(value)
            }),
            EntryEffect::Inferred { version, observed } => {
                let differs = |other: &ObservedValue| {
                    matches!((read_value, other), (ObservedValue::Full(_), ObservedValue::Full(_)))
                        && read_value != *other
                };
                *version == read_version && !observed.iter().any(differs)
            }
        }
    }

    fn add_observation(&mut self, read_value: ObservedValue) {
        if let EntryEffect::Inferred { observed, .. } = self
            && !observed.contains(&read_value)
        {
            observed.push(read_value);
        }
    }
}

/// Builds the timeline of each key: its reads and writes with a known index, in log order, and the
/// writes that still need an index. Real-time order requires that index to be above `floor` and, if
/// the write has returned, at most `ceiling`.
fn build_timelines(
    history: &History,
    writes: &[WriteRecord],
    reads: &[ReadRecord],
    entries: KnownEntries<'_>,
    bounds: &IndexBounds,
) -> Vec<KeyTimeline> {
    let mut events: Vec<Vec<TimelineEvent>> = vec![Vec::new(); history.keys.len()];
    let mut rejected_writes: Vec<Vec<RejectedWrite>> = vec![Vec::new(); history.keys.len()];
    let mut unknown_writes: Vec<BTreeMap<WriteOp, Vec<UnknownWrite>>> =
        vec![BTreeMap::new(); history.keys.len()];
    let mentioned_texts = MentionedTexts::new(writes, reads);
    for write in writes {
        let WriteRecord { key, op, called_us, ack, call_id } = *write;
        let (key, floor) = (key.0 as usize, bounds.floor(called_us));
        match ack {
            Some(WriteAck { entry_id: Some(entry_id), result, .. }) => {
                let kind = TimelineEventKind::Write(op, result);
                events[key].push(TimelineEvent { index: entry_id.index.0, call_id, kind });
            }
            Some(WriteAck { entry_id: None, result, returned_us }) => {
                let ceiling = bounds.ceiling(returned_us);
                let rejected =
                    RejectedWrite { call_id, op, result, called_us, returned_us, floor, ceiling };
                rejected_writes[key].push(rejected);
            }
            None => {
                // Unknown writes with the same effect are interchangeable, and form a class.
                let class = unknown_writes[key].entry(mentioned_texts.normalize(op)).or_default();
                class.push(UnknownWrite { call_id, called_us, floor });
            }
        }
    }
    for (index, KnownEntry { key, call_id, effect }) in entries.by_index {
        if let EntryEffect::Inferred { version, observed } = effect {
            let kind = TimelineEventKind::InferredWrite { version, observed };
            events[key.0 as usize].push(TimelineEvent { index, call_id, kind });
        }
    }
    for read in reads {
        for (key, observation) in &read.observations {
            let (index, call_id, kind) =
                (read.index.0, read.call_id, TimelineEventKind::Read(*observation));
            events[key.0 as usize].push(TimelineEvent { index, call_id, kind });
        }
    }
    let per_key = events.into_iter().zip(unknown_writes).zip(rejected_writes).enumerate();
    let to_timeline = |(id, ((events, unknown_writes), rejected_writes))| {
        let key = KeyId(u32::try_from(id).expect("key ids fit in a u32"));
        let unknown_writes: BTreeMap<WriteOp, Vec<UnknownWrite>> = unknown_writes;
        let unknown_writes = unknown_writes
            .into_iter()
            .map(|(op, class_writes)| UnknownWriteClass { op, writes: class_writes })
            .collect();
        KeyTimeline::new(key, events, unknown_writes, rejected_writes)
    };
    per_key.map(to_timeline).collect()
}

/// Places (assigns log indexes to) the writes of each key independently. If the placements
/// conflict, searches again for all keys together.
fn place_all_writes(
    history: &History,
    timelines: &[KeyTimeline],
    occupied: &OccupiedIndexes,
    report: &mut CheckReport,
) -> IndexOrder {
    let mut order = IndexOrder::default();
    let mut placements: Vec<Placement> = Vec::new();
    for timeline in timelines {
        match find_placements(&[timeline], occupied) {
            PlacementResult::Found(key_placements) => {
                placements.extend(key_placements);
                continue;
            }
            PlacementResult::Impossible(dead_end) => {
                report_dead_end(history, timeline, &dead_end, report)
            }
            PlacementResult::Undecided => report_undecided(history, timeline.key, report),
        }
        order.unexplained_keys.insert(timeline.key);
    }
    let resolved = resolve_conflicts(placements, occupied).unwrap_or_else(|| {
        let needs_placement = |timeline: &&KeyTimeline| {
            let has_choices =
                !timeline.unknown_classes.is_empty() || !timeline.rejected_writes.is_empty();
            has_choices && !order.unexplained_keys.contains(&timeline.key)
        };
        let unresolved: Vec<&KeyTimeline> = timelines.iter().filter(needs_placement).collect();
        match find_placements(&unresolved, occupied) {
            PlacementResult::Found(placements) => return placements,
            PlacementResult::Impossible(dead_end) => {
                report_too_few_entries(history, &unresolved, &dead_end, report)
            }
            PlacementResult::Undecided => report_undecided(history, unresolved[0].key, report),
        }
        order.unexplained_keys.extend(unresolved.iter().map(|timeline| timeline.key));
        Vec::new()
    });
    order.assigned_indexes =
        resolved.into_iter().map(|placement| (placement.call_id, placement.index)).collect();
    order
}

fn report_too_few_entries(
    history: &History,
    timelines: &[&KeyTimeline],
    dead_end: &DeadEnd,
    report: &mut CheckReport,
) {
    let timeline = timelines[dead_end.timeline];
    let message = "each key can be explained on its own, but there are too few free entries for \
                   all keys together";
    let call_id = timeline.events.get(dead_end.event).map(|event| event.call_id);
    let call_ids: Vec<usize> = dead_end.witness_call.into_iter().chain(call_id).collect();
    report.add_violation(history, CheckKind::Indexes, Some(timeline.key), message, &call_ids);
}

fn report_dead_end(
    history: &History,
    timeline: &KeyTimeline,
    dead_end: &DeadEnd,
    report: &mut CheckReport,
) {
    let (check, message, call_id) = match timeline.events.get(dead_end.event) {
        Some(event) => (
            check_kind_for_call(history, event.call_id),
            event.violation_message(dead_end.state),
            event.call_id,
        ),
        None => {
            (CheckKind::Indexes, UNJUSTIFIED_REJECTION_MESSAGE, timeline.rejected_writes[0].call_id)
        }
    };
    let call_ids: Vec<usize> = dead_end.witness_call.into_iter().chain([call_id]).collect();
    report.add_violation(history, check, Some(timeline.key), message, &call_ids);
}

fn report_undecided(history: &History, key: KeyId, report: &mut CheckReport) {
    let key = history.keys.resolve(key.0).to_vec();
    report.undecided.push(UndecidedCheck {
        check: CheckKind::Indexes,
        key,
        step_count: MAX_PLACEMENT_STEPS,
    });
}

fn check_kind_for_call(history: &History, call_id: usize) -> CheckKind {
    match history.calls[call_id].request {
        RecordedRequest::FinalState => CheckKind::FinalState,
        _ => CheckKind::Indexes,
    }
}
