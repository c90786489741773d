//! Calls whose answers are large for the node's memory.

use raft_commands::etcd::problem::NO_MEMORY;
use raft_state::kv::Execution;
use raft_state::kv::execution::PAGE_BYTES;

use super::*;
use crate::reply_memory::exceed_memory;

const VALUE_BYTES: usize = 60_000;
const KEYS: usize = 500;

/// With 30 MB of data, this leaves only the reserve of 24 MiB for replies.
const MAX_MEMORY: u64 = 72 << 20;

/// Sets all keys to values of this letter.
fn write_all(etcd: &mut Etcd, letter: &str) {
    let value = letter.repeat(VALUE_BYTES);
    for number in 0..KEYS {
        etcd.write(vec![put(&format!("k{number:03}"), &value)]);
    }
}

fn nearly_full() -> Etcd {
    let storage = StorageKind::Synced;
    let mut etcd = Etcd::start(Shape { max_memory: Some(MAX_MEMORY), storage, ..Shape::lone() });
    write_all(&mut etcd, "a");
    etcd
}

/// Asks for all keys as a client that doesn't read, and waits for the first part.
fn begin_range(etcd: &mut Etcd, client: ClientId) -> u64 {
    etcd.cluster.silent.insert(client);
    let request = etcd.cluster.ask_as(client, 1, 0, body(&Request::of(range("k..l", 0, 0)), None));
    etcd.cluster.until("the first part", |cluster| cluster.held_bytes() > 0);
    request
}

#[test]
fn a_lone_range_may_be_larger_than_the_free_memory_and_shows_one_revision() {
    let mut etcd = nearly_full();
    let reader = ClientId(1);
    let request = begin_range(&mut etcd, reader);
    etcd.write(vec![put("k499", "new"), delete("k498")]);
    etcd.cluster.run(50);
    assert!(etcd.cluster.held_bytes() < 1 << 20, "{}", etcd.cluster.held_bytes());

    etcd.cluster.listen(reader);
    let mut txn = Answer::read(etcd.joined(request)).unwrap().txn.unwrap();
    let found = txn.responses.remove(0).response_range.unwrap();
    assert_eq!((found.kvs.len(), found.count), (KEYS, KEYS as i64));
    let old_value = "a".repeat(VALUE_BYTES);
    assert!(found.kvs.iter().all(|key| key.value == old_value));
}

#[test]
fn further_ranges_of_a_client_wait_for_its_long_answer() {
    let mut etcd = nearly_full();
    let reader = ClientId(1);
    let first = begin_range(&mut etcd, reader);
    let second = begin_range(&mut etcd, reader);
    etcd.cluster.run(50);
    etcd.write(vec![delete("k498")]);
    etcd.cluster.listen(reader);
    for (request, keys) in [(first, KEYS), (second, KEYS - 1)] {
        let mut txn = Answer::read(etcd.joined(request)).unwrap().txn.unwrap();
        assert_eq!(txn.responses.remove(0).response_range.unwrap().kvs.len(), keys);
    }
}

#[test]
fn a_transaction_whose_ranges_do_not_fit_is_refused_and_changes_nothing() {
    let mut etcd = nearly_full();
    let mut operations = vec![range("k..l", 0, 10); 128];
    assert_eq!(etcd.call(&txn(operations.clone())).err(), Some(NO_MEMORY));
    operations[0] = put("j", "");
    assert_eq!(etcd.call(&txn(operations)).err(), Some(NO_MEMORY));
    assert_eq!(etcd.range("j", 0, 0).unwrap(), " of 0");
    assert!(etcd.call(&txn(vec![range("k..l", 0, 1); 128])).is_ok());
}

#[test]
fn a_range_that_keeps_replaced_values_ends_once_the_process_takes_too_much() {
    let mut etcd = nearly_full();
    let reader = ClientId(1);
    let request = begin_range(&mut etcd, reader);
    write_all(&mut etcd, "b");
    exceed_memory(&mut etcd.cluster, MAX_MEMORY);
    etcd.cluster.listen(reader);
    assert_eq!(etcd.cluster.wait_for(request), "busy");
}

/// Executes a request with so much memory, on a store with 100 keys.
fn execute_within(memory_bytes: usize, request: &Request) -> Execution {
    let mut etcd = Etcd::start(Shape::lone());
    etcd.write((0..100).map(|number| put(&format!("k{number:02}"), "")).collect());
    let mut state = etcd.cluster.node(1).store().view();
    let at = (LogId::new(state.applied().term, state.applied().index.next()), state.log_time());
    let most = u64::MAX;
    let environment = Environment {
        max_value_bytes: most,
        max_bytes: most,
        max_bytes_for_locks: most,
        memory_bytes,
    };
    etcd::execute(&mut state, at, (None, None), request, &environment)
}

#[test]
fn a_write_reports_the_pages_and_values_that_it_has_copied() {
    let copied_by = |operation| execute_within(usize::MAX, &Request::of(operation)).copied_bytes;
    assert!(copied_by(put("k00", &"v".repeat(VALUE_BYTES))) > PAGE_BYTES + VALUE_BYTES);
    assert!(copied_by(delete("k00")) > PAGE_BYTES);
    assert!(copied_by(delete("k..l")) < 10 * PAGE_BYTES, "the store has no more");
    assert_eq!(copied_by(delete("absent")), 0);
}

#[test]
fn a_lone_deletion_goes_as_far_as_its_memory() {
    let done = execute_within(10_000, &Request::of(delete("k..l")));
    let answer = Answer::read(done.answer.unwrap().into()).unwrap();
    assert!(answer.is_partial);
    let deletion = answer.txn.unwrap().responses.remove(0).response_delete_range.unwrap();
    assert_eq!(deletion.deleted, 10_000 / (2 * (160 + 3)));
}
