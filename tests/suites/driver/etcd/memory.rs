//! Tests etcd requests whose responses are large compared with the node's memory.

use raft_commands::etcd::error::NO_MEMORY;
use raft_state::kv::ExecutionResult;
use raft_state::kv::execution::PAGE_BYTES;

use super::*;
use crate::reply_memory::exceed_memory;

const VALUE_BYTES: usize = 60_000;
const KEY_COUNT: usize = 500;

/// With 30 MB of data, this leaves only the reserve of 24 MiB for replies.
const MAX_MEMORY: u64 = 72 << 20;

/// Sets every key to a large value that repeats `letter`.
fn write_all(etcd: &mut EtcdClient, letter: &str) {
    let value = letter.repeat(VALUE_BYTES);
    for index in 0..KEY_COUNT {
        etcd.write(vec![put(&format!("k{index:03}"), &value)]);
    }
}

fn nearly_full_node() -> EtcdClient {
    let storage = StorageKind::Synced;
    let mut etcd = EtcdClient::start(ClusterSpec {
        max_memory: Some(MAX_MEMORY),
        storage,
        ..ClusterSpec::single_node()
    });
    write_all(&mut etcd, "a");
    etcd
}

/// Requests all keys as a client that doesn't read its replies, and waits for the first part.
fn start_stalled_range(etcd: &mut EtcdClient, client: ClientId) -> u64 {
    etcd.cluster.stalled_clients.insert(client);
    let request = etcd.cluster.send_as(
        client,
        1,
        0,
        request_body(&Request::from_operation(range("k..l", 0, 0)), None),
    );
    etcd.cluster.run_until("the first part", |cluster| cluster.unread_bytes() > 0);
    request
}

#[test]
fn standalone_range_may_exceed_free_memory_and_reads_one_revision() {
    let mut etcd = nearly_full_node();
    let reader = ClientId(1);
    let request = start_stalled_range(&mut etcd, reader);
    etcd.write(vec![put("k499", "new"), delete("k498")]);
    etcd.cluster.run_ms(50);
    assert!(etcd.cluster.unread_bytes() < 1 << 20, "{}", etcd.cluster.unread_bytes());

    etcd.cluster.resume_client(reader);
    let mut txn = EtcdResponse::parse(etcd.wait_for_response(request)).unwrap().txn.unwrap();
    let range_response = txn.responses.remove(0).response_range.unwrap();
    assert_eq!((range_response.kvs.len(), range_response.count), (KEY_COUNT, KEY_COUNT as i64));
    let old_value = "a".repeat(VALUE_BYTES);
    assert!(range_response.kvs.iter().all(|kv| kv.value == old_value));
}

#[test]
fn later_ranges_of_client_wait_for_its_streamed_response() {
    let mut etcd = nearly_full_node();
    let reader = ClientId(1);
    let first = start_stalled_range(&mut etcd, reader);
    let second = start_stalled_range(&mut etcd, reader);
    etcd.cluster.run_ms(50);
    etcd.write(vec![delete("k498")]);
    etcd.cluster.resume_client(reader);
    for (request, expected_key_count) in [(first, KEY_COUNT), (second, KEY_COUNT - 1)] {
        let mut txn = EtcdResponse::parse(etcd.wait_for_response(request)).unwrap().txn.unwrap();
        assert_eq!(txn.responses.remove(0).response_range.unwrap().kvs.len(), expected_key_count);
    }
}

#[test]
fn transaction_with_oversized_ranges_is_rejected_without_effect() {
    let mut etcd = nearly_full_node();
    let mut operations = vec![range("k..l", 0, 10); 128];
    assert_eq!(etcd.call(&txn(operations.clone())).err(), Some(NO_MEMORY));
    operations[0] = put("j", "");
    assert_eq!(etcd.call(&txn(operations)).err(), Some(NO_MEMORY));
    assert_eq!(etcd.range("j", 0, 0).unwrap(), " of 0");
    assert!(etcd.call(&txn(vec![range("k..l", 0, 1); 128])).is_ok());
}

#[test]
fn range_pinning_overwritten_values_is_aborted_under_memory_pressure() {
    let mut etcd = nearly_full_node();
    let reader = ClientId(1);
    let request = start_stalled_range(&mut etcd, reader);
    write_all(&mut etcd, "b");
    exceed_memory(&mut etcd.cluster, MAX_MEMORY);
    etcd.cluster.resume_client(reader);
    assert_eq!(etcd.cluster.wait_for_outcome(request), "busy");
}

/// Executes a request with the given memory budget, on a store with 100 keys.
fn execute_with_budget(memory_bytes: usize, request: &Request) -> ExecutionResult {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    etcd.write((0..100).map(|index| put(&format!("k{index:02}"), "")).collect());
    let mut state = etcd.cluster.node(1).store().view();
    let entry_position =
        (LogId::new(state.applied().term, state.applied().index.next()), state.log_time());
    let unlimited = u64::MAX;
    let limits = WriteLimits {
        max_value_bytes: unlimited,
        max_bytes: unlimited,
        max_bytes_for_locks: unlimited,
        memory_bytes,
    };
    etcd::execute(&mut state, entry_position, (None, None), request, &limits)
}

#[test]
fn write_reports_copied_pages_and_values() {
    let copied_by = |operation| {
        execute_with_budget(usize::MAX, &Request::from_operation(operation)).copied_bytes
    };
    assert!(copied_by(put("k00", &"v".repeat(VALUE_BYTES))) > PAGE_BYTES + VALUE_BYTES);
    assert!(copied_by(delete("k00")) > PAGE_BYTES);
    assert!(copied_by(delete("k..l")) < 10 * PAGE_BYTES, "the store has fewer than ten pages");
    assert_eq!(copied_by(delete("absent")), 0);
}

#[test]
fn standalone_delete_stops_at_its_memory_budget() {
    let execution = execute_with_budget(10_000, &Request::from_operation(delete("k..l")));
    let response = EtcdResponse::parse(execution.response.unwrap().into()).unwrap();
    assert!(response.is_partial);
    let deletion = response.txn.unwrap().responses.remove(0).response_delete_range.unwrap();
    // Each key is charged twice, with 160 bytes of overhead and its length of 3 bytes.
    assert_eq!(deletion.deleted, 10_000 / (2 * (160 + 3)));
}
