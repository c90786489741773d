//! Tests the checker on long random histories of a store, with and without an injected bug.

use std::collections::BTreeMap;

use raft_model::{Index, LogId, Term};
use raft_state::kv::{Item, Operation, Response};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::check::{CheckReport, Freshness, History, Request};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum InjectedBug {
    None,
    /// A read returns an old state.
    StaleRead,
    /// A write is acknowledged but not applied.
    LostWrite,
    /// An increment is applied twice.
    DoubleIncrement,
    /// An overwritten value reappears.
    ResurrectedValue,
    /// A response has the wrong version.
    WrongVersion,
}

#[derive(Clone, Debug)]
struct Record {
    value: String,
    version: u64,
    mod_index: u64,
}

type Records = BTreeMap<String, Record>;

fn to_item(record: &Record) -> Item<'_> {
    Item {
        value: record.value.as_bytes(),
        version: record.version,
        mod_index: Index(record.mod_index),
    }
}

fn put_record(records: &mut Records, key: &str, value: String, mod_index: u64) -> u64 {
    let version = records.get(key).map_or(0, |record| record.version) + 1;
    records.insert(key.to_owned(), Record { value, version, mod_index });
    version
}

/// Returns the records that a read of `key` sees. Clears `bug` if it triggers a stale read.
fn records_for_read<'a>(
    records: &'a Records,
    old_records: &'a Records,
    key: &str,
    may_trigger: bool,
    bug: &mut InjectedBug,
) -> &'a Records {
    let is_replaced = old_records.get(key).map(|record| record.mod_index)
        != records.get(key).map(|record| record.mod_index);
    if *bug == InjectedBug::StaleRead && may_trigger && is_replaced {
        *bug = InjectedBug::None;
        old_records
    } else {
        records
    }
}

/// Restores the earlier value of a key if it was overwritten, and returns whether it was.
fn restore_old_value(records: &mut Records, old_records: &Records, key: &str) -> bool {
    match (records.get_mut(key), old_records.get(key)) {
        (Some(record), Some(old)) if record.mod_index != old.mod_index => {
            *record = old.clone();
            true
        }
        _ => false,
    }
}

/// A put for a key with an even id, and an increment for a key with an odd id.
fn write_operation<'a>(key_id: u64, key: &'a [u8], value: &'a str) -> Operation<'a> {
    match key_id % 2 {
        0 => Operation::Put { key, value: value.as_bytes() },
        _ => Operation::Increment { key, by: 2 },
    }
}

fn write_response(key_id: u64, version: u64, value: i64) -> Response<'static> {
    match key_id % 2 {
        0 => Response::Put { version },
        _ => Response::Incremented { value, version },
    }
}

/// Returns the value of a key plus 2.
fn incremented_value(records: &Records, key: &str) -> i64 {
    records.get(key).map_or(0, |record| record.value.parse().unwrap_or(0)) + 2
}

/// Generates and checks a history of `operation_count` operations by eight clients on `key_count`
/// keys. The bug triggers once, at the first opportunity in the second half. Keys with an odd id
/// are counters.
fn check_random_history(
    seed: u64,
    operation_count: u64,
    key_count: u64,
    bug: InjectedBug,
) -> CheckReport {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut history = History::new();
    let mut records = Records::new();
    let mut old_records = Records::new();
    // An increment that is applied twice is indistinguishable from another increment with an
    // unknown outcome.
    let allows_unknown_writes = bug != InjectedBug::DoubleIncrement;
    let mut bug = bug;
    for index in 1..=operation_count {
        if index == operation_count / 4 {
            old_records = records.clone();
        }
        let effect_us = index * 100;
        let called_us = effect_us - rng.random_range(0..100);
        let returned_us = effect_us + rng.random_range(0..400);
        let key_id = rng.random_range(0..key_count);
        let key = format!("k{key_id}");
        let key_bytes = key.as_bytes();
        let client = rng.random_range(1..=8);
        let may_trigger = index > operation_count / 2;
        if rng.random_range(0..3) == 0 {
            let request = Request::Get { keys: &[key_bytes], freshness: Freshness::Fresh };
            let call_id = history.record_call(called_us, client, request);
            let visible_records =
                records_for_read(&records, &old_records, &key, may_trigger, &mut bug);
            let read_response = Response::Values(vec![visible_records.get(&key).map(to_item)]);
            history.record_read(call_id, returned_us, Index(index), &read_response);
            continue;
        }
        if may_trigger
            && bug == InjectedBug::ResurrectedValue
            && restore_old_value(&mut records, &old_records, &key)
        {
            bug = InjectedBug::None;
        }
        let value = format!("v{index}");
        let operation = write_operation(key_id, key_bytes, &value);
        let call_id =
            history.record_call(called_us, client, Request::Write { operation, seq: None });
        let is_unknown = allows_unknown_writes && rng.random_range(0..50) == 0;
        if is_unknown && rng.random() {
            continue;
        }
        let is_lost = may_trigger && !is_unknown && bug == InjectedBug::LostWrite;
        let mut version = records.get(&key).map_or(1, |record| record.version + 1);
        let incremented = incremented_value(&records, &key);
        let value = if key_id % 2 == 0 { value } else { incremented.to_string() };
        if is_lost {
            bug = InjectedBug::None;
        } else {
            put_record(&mut records, &key, value, index);
            if may_trigger && bug == InjectedBug::DoubleIncrement && key_id % 2 == 1 {
                bug = InjectedBug::None;
                let incremented_twice = incremented_value(&records, &key).to_string();
                put_record(&mut records, &key, incremented_twice, index);
            }
        }
        if is_unknown {
            continue;
        }
        if may_trigger && bug == InjectedBug::WrongVersion {
            bug = InjectedBug::None;
            version += 1;
        }
        let response = write_response(key_id, version, incremented);
        history.record_write(call_id, returned_us, LogId::new(Term(1), Index(index)), &response);
    }
    assert!(bug == InjectedBug::None, "{bug:?} was never triggered");
    let final_state = records.iter().map(|(key, record)| (key.as_bytes(), to_item(record)));
    history.record_final_state(operation_count * 100 + 1000, Index(operation_count), final_state);
    history.check()
}

#[test]
fn correct_store_produces_legal_histories() {
    for seed in 0..20 {
        let report = check_random_history(seed, 2000, 10, InjectedBug::None);
        assert!(report.is_legal(), "seed {seed}: {report}");
    }
}

#[test]
fn long_history_over_many_keys_is_decided() {
    let report = check_random_history(1, 10_000, 50, InjectedBug::None);
    assert!(report.is_legal(), "{report}");
}

#[test]
fn detects_each_injected_bug() {
    for bug in [
        InjectedBug::StaleRead,
        InjectedBug::LostWrite,
        InjectedBug::DoubleIncrement,
        InjectedBug::ResurrectedValue,
        InjectedBug::WrongVersion,
    ] {
        for seed in 0..20 {
            let report = check_random_history(seed, 1000, 6, bug);
            assert!(!report.violations.is_empty(), "{bug:?}, seed {seed}");
        }
    }
}
