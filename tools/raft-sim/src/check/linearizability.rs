//! Checks that the operations on each key are linearizable.
//!
//! The check first tries log index order, which must respect the real-time order of the calls and
//! explain every response, regardless of the indexes that the responses name. If that order fails,
//! a search ignores the indexes and looks for any other linearization.

use super::history::History;
use super::index_order::IndexOrder;
use super::normalize::MentionedTexts;
use super::records::{ReadRecord, WriteRecord};
use super::search::{SearchResult, Step, StepKind, find_linearization, is_linearization};
use super::values::KeyId;
use super::{CheckKind, CheckReport, UndecidedCheck};

/// The number of operations that the search examines before it gives up on a key.
const MAX_SEARCH_STEPS: u64 = 20_000_000;

/// A step (one operation on one key) with its call id and its log position `(index, is_read)`, by
/// which a read sorts after the write at the same index. A write with an unknown outcome that the
/// index order doesn't need has no position.
type OrderedStep = (usize, Option<(u64, bool)>, Step);

pub(super) fn check(
    history: &History,
    writes: &[WriteRecord],
    reads: &[ReadRecord],
    order: &IndexOrder,
    report: &mut CheckReport,
) {
    let mut steps_by_key: Vec<Vec<OrderedStep>> = vec![Vec::new(); history.keys.len()];
    let mentioned_texts = MentionedTexts::new(writes, reads);
    for write in writes {
        let kind = match write.ack {
            Some(ack) => StepKind::Write(write.op, ack.result),
            None => StepKind::UnknownWrite(mentioned_texts.normalize(write.op)),
        };
        let returned_us = write.ack.map(|ack| ack.returned_us);
        let step = Step { called_us: write.called_us, returned_us, kind };
        let acked_index = write.ack.and_then(|ack| ack.entry_id).map(|entry_id| entry_id.index.0);
        let index = acked_index.or_else(|| order.assigned_indexes.get(&write.call_id).copied());
        let log_position = index.map(|index| (index, false));
        steps_by_key[write.key.0 as usize].push((write.call_id, log_position, step));
    }
    for read in reads.iter().filter(|read| read.is_fresh) {
        for (key, observation) in read.observations.iter().copied() {
            let (called_us, returned_us) = (read.called_us, Some(read.returned_us));
            let step = Step { called_us, returned_us, kind: StepKind::Read(observation) };
            steps_by_key[key.0 as usize].push((read.call_id, Some((read.index.0, true)), step));
        }
    }
    for (id, steps) in steps_by_key.iter_mut().enumerate() {
        let key = KeyId(u32::try_from(id).expect("key ids fit in a u32"));
        if order.unexplained_keys.contains(&key) || !is_index_order_valid(steps) {
            steps.sort_by_key(|(call_id, _, step)| (step.called_us, *call_id));
            check_key(history, key, steps, report);
        }
    }
}

/// Whether log index order is a linearization of the steps.
fn is_index_order_valid(steps: &mut [OrderedStep]) -> bool {
    steps.sort_by_key(|(_, log_position, step)| (*log_position, step.called_us));
    let is_completed_but_unplaced = |(_, log_position, step): &OrderedStep| {
        log_position.is_none() && step.returned_us.is_some()
    };
    let placed = steps.iter().filter(|(_, log_position, _)| log_position.is_some());
    !steps.iter().any(is_completed_but_unplaced) && is_linearization(placed.map(|(.., step)| *step))
}

fn check_key(history: &History, key: KeyId, steps: &[OrderedStep], report: &mut CheckReport) {
    let bare_steps: Vec<Step> = steps.iter().map(|(.., step)| *step).collect();
    match find_linearization(&bare_steps, MAX_SEARCH_STEPS) {
        SearchResult::Linearizable => {}
        SearchResult::NotLinearizable { last_steps, failed_step } => {
            let step_ids = last_steps.into_iter().chain([failed_step]);
            let call_ids: Vec<usize> = step_ids.map(|step_id| steps[step_id].0).collect();
            let message = "no order of the calls explains the responses; the longest valid order \
                           ends with these calls";
            report.add_violation(history, CheckKind::RealTime, Some(key), message, &call_ids);
        }
        SearchResult::Undecided(step_count) => {
            let key = history.keys.resolve(key.0).to_vec();
            report.undecided.push(UndecidedCheck { check: CheckKind::RealTime, key, step_count });
        }
    }
}
