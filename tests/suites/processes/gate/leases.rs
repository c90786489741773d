//! Tests of the leases, locks and elections of etcd's API, through the gate. A lease is stored as a
//! client session named `etcd-lease-ID`.

use std::time::Duration;

use raft_state::kv::{Action, TransactionBuilder};
use raft_test_cluster::harness::{
    ClusterSpec, assert_contains, json_string_field, wait_for, wait_until,
};
use rustix::process::Signal;

use super::etcd::EtcdClient;
use super::{Gate, cluster_with_gate, cluster_with_gate_flags};

/// In base64: the name "job", the key range of its candidates, and the keys of the candidates with
/// the leases 1 and 26 (0x1a).
const LOCK_NAME: &str = "am9i";
const CANDIDATE_RANGE: &str = r#"{"key":"am9iLw==","range_end":"am9iMA=="}"#;
const LEASE_1_KEY: &str = "am9iLzE=";
const LEASE_26_KEY: &str = "am9iLzFh";

#[track_caller]
fn grant_lease(client: &mut EtcdClient, id: i64, ttl_secs: u64) {
    let response = client.call("lease/grant", &format!(r#"{{"ID":{id},"TTL":{ttl_secs}}}"#));
    assert_eq!(u64_field(&response, "TTL"), ttl_secs);
}

#[track_caller]
fn u64_field(response: &str, name: &str) -> u64 {
    json_string_field(response, name).and_then(|number| number.parse().ok()).expect(response)
}

fn wait_for_candidates(client: &mut EtcdClient, count: usize) {
    let is_reached =
        || client.call("kv/range", CANDIDATE_RANGE).matches("\"key\"").count() == count;
    wait_until("the candidates", is_reached);
}

/// Sends a lock or campaign request on a new connection, without waiting for the response.
fn start_candidate(gate: &Gate, path: &str, lease: i64, value: &str) -> EtcdClient {
    let mut client = EtcdClient::connect(gate);
    client.send(path, &format!(r#"{{"name":"{LOCK_NAME}","lease":{lease},"value":"{value}"}}"#));
    client
}

#[test]
fn lease_supports_any_ttl_that_etcd_grants() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut client = EtcdClient::connect(&gate);
    for (id, ttl_secs) in [(1, 86_400), (-2, 9_000_000_000)] {
        grant_lease(&mut client, id, ttl_secs);
        let lease = format!(r#"{{"ID":{id}}}"#);
        assert_eq!(u64_field(&client.call("lease/keepalive", &lease), "TTL"), ttl_secs);
        let remaining = client.call("lease/timetolive", &lease);
        assert_eq!(u64_field(&remaining, "grantedTTL"), ttl_secs);
        assert!(
            (ttl_secs - 3600..=ttl_secs).contains(&u64_field(&remaining, "TTL")),
            "{remaining}"
        );
    }
    assert_contains(&client.call("lease/grant", r#"{"TTL":9000000001}"#), &["too large lease TTL"]);
    assert_contains(&client.call("lease/grant", r#"{"ID":1,"TTL":5}"#), &["lease already exists"]);
    assert_contains(&cluster.ctl("session list"), &["etcd-lease-fffffffffffffffe"]);

    // Earlier gates grant and renew leases with these calls.
    let (mut native_client, minute) = (cluster.retrying_client(), Duration::from_secs(60));
    native_client.create_session(b"etcd-lease-0000000000000003", minute).unwrap().unwrap();
    assert_eq!(u64_field(&client.call("lease/keepalive", r#"{"ID":3}"#), "TTL"), 60);
    native_client.renew_session(b"etcd-lease-fffffffffffffffe").unwrap().unwrap();
    assert!(u64_field(&client.call("lease/timetolive", r#"{"ID":-2}"#), "TTL") > 8_999_000_000);

    client.call("lease/revoke", r#"{"ID":1}"#);
    assert_contains(&client.call("lease/revoke", r#"{"ID":1}"#), &["requested lease not found"]);
    assert_eq!(
        json_string_field(&client.call("lease/timetolive", r#"{"ID":1}"#), "TTL"),
        Some("-1")
    );
    assert_contains(&client.call("lease/leases", "{}"), &[r#""leases":[{"ID":"3"},{"ID":"-2"}]"#]);
    grant_lease(&mut client, 1, 2);
    wait_until("the lease to expire", || {
        json_string_field(&client.call("lease/timetolive", r#"{"ID":1}"#), "TTL") == Some("-1")
    });
}

#[test]
#[ignore = "needs tools/test"]
fn full_lease_rejects_another_key_and_revocation_deletes_all_keys() {
    const MAX_KEYS_PER_LEASE: u32 = 131_072;
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let (mut client, mut native_client) = (EtcdClient::connect(&gate), cluster.retrying_client());
    grant_lease(&mut client, 1, 3600);
    let session = b"etcd-lease-0000000000000001";
    for first in (1..MAX_KEYS_PER_LEASE).step_by(128) {
        let mut builder = TransactionBuilder::default();
        for key in (first..MAX_KEYS_PER_LEASE).take(128).map(u32::to_be_bytes) {
            builder.then_do(&Action::PutWithSession { key: &key, value: b"", session });
        }
        native_client.transact(&builder.transaction().unwrap()).unwrap();
    }
    let mut put = |key| client.call("kv/put", &format!(r#"{{"key":"{key}","lease":1}}"#));
    assert_contains(&put(LOCK_NAME), &["revision"]);
    assert_contains(&put(LEASE_1_KEY), &["database space exceeded"]);
    let lease_info = client.call("lease/timetolive", r#"{"ID":1,"keys":true}"#);
    let (_, keys) = lease_info.split_once(r#""keys":["#).unwrap();
    assert_eq!(keys.split(',').count(), MAX_KEYS_PER_LEASE as usize);
    // On a slow host, the request times out before the revocation finishes.
    wait_until("the lease to be revoked", || {
        client.call("lease/revoke", r#"{"ID":1}"#).contains("requested lease not found")
    });
    let remaining =
        client.call("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#);
    assert!(remaining.contains("revision") && !remaining.contains("count"), "{remaining}");
}

#[test]
fn only_one_concurrent_grant_of_same_id_succeeds() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut clients = [(); 4].map(|()| EtcdClient::connect(&gate));
    for id in 1..=10 {
        let grant = format!(r#"{{"ID":{id},"TTL":600}}"#);
        clients.iter_mut().for_each(|client| client.send("lease/grant", &grant));
        let responses = clients.each_mut().map(EtcdClient::read_response);
        let rejected =
            responses.iter().filter(|response| response.contains("lease already exists"));
        assert_eq!(rejected.count(), 3, "{responses:?}");
    }
}

#[test]
fn waiters_acquire_lock_in_order_across_election() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let (mut client, mut waiters) = (EtcdClient::connect(&gate), Vec::new());
    for lease in [1, 2, 3, 26] {
        grant_lease(&mut client, lease, 3600);
        waiters.push(start_candidate(&gate, "lock/lock", lease, ""));
        wait_for_candidates(&mut client, waiters.len());
    }
    let [mut holder, cancelled_waiter, mut revoked_waiter, mut last_waiter] =
        waiters.try_into().ok().unwrap();
    assert_eq!(json_string_field(&holder.read_response(), "key"), Some(LEASE_1_KEY));
    drop(cancelled_waiter);
    wait_for_candidates(&mut client, 3);
    client.call("lease/revoke", r#"{"ID":3}"#);

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    let unlock_response = wait_for("the next leader", || {
        let response = client.call("lock/unlock", &format!(r#"{{"key":"{LEASE_1_KEY}"}}"#));
        response.contains("revision").then_some(response)
    });
    let lock_response = last_waiter.read_response();
    assert_eq!(json_string_field(&lock_response, "key"), Some(LEASE_26_KEY), "{lock_response}");
    assert!(
        u64_field(&lock_response, "revision") >= u64_field(&unlock_response, "revision"),
        "the lock was acquired before its release"
    );
    assert_contains(&revoked_waiter.read_response(), &["mutex: session is expired"]);
    assert_contains(
        &start_candidate(&gate, "lock/lock", 3, "").read_response(),
        &["requested lease not found"],
    );
}

#[test]
fn gate_deletes_keys_of_cancelled_waiters_but_not_lock_acquired_elsewhere() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let (mut client, mut paused_gate) = (EtcdClient::connect(&gate), Gate::start(&cluster));
    [1, 2, 26].into_iter().for_each(|lease| grant_lease(&mut client, lease, 3600));
    assert_eq!(
        json_string_field(&start_candidate(&gate, "lock/lock", 1, "").read_response(), "key"),
        Some(LEASE_1_KEY)
    );

    // The call that wrote a key last deletes it when it is cancelled.
    let _first = start_candidate(&gate, "lock/lock", 2, "");
    wait_for_candidates(&mut client, 2);
    let second = start_candidate(&gate, "lock/lock", 2, "");
    wait_until("the second put", || {
        client.call("kv/range", CANDIDATE_RANGE).contains(r#""version":"2""#)
    });
    drop(second);
    wait_for_candidates(&mut client, 1);

    let abandoned = start_candidate(&paused_gate, "lock/lock", 26, "");
    wait_for_candidates(&mut client, 2);
    let _pending = start_candidate(&paused_gate, "lock/lock", 2, "");
    wait_for_candidates(&mut client, 3);
    paused_gate.process.signal(Signal::STOP);
    let mut retry = start_candidate(&gate, "lock/lock", 26, "");
    client.call("lock/unlock", &format!(r#"{{"key":"{LEASE_1_KEY}"}}"#));
    assert_eq!(json_string_field(&retry.read_response(), "key"), Some(LEASE_26_KEY));
    drop(abandoned);
    paused_gate.process.signal(Signal::CONT);
    paused_gate.process.shut_down();
    let remaining = client.call("kv/range", CANDIDATE_RANGE);
    assert_eq!(
        (json_string_field(&remaining, "key"), json_string_field(&remaining, "count")),
        (Some(LEASE_26_KEY), Some("1")),
        "{remaining}"
    );
}

#[test]
fn observer_sees_each_leader_and_proclamation() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let (mut client, mut observer) = (EtcdClient::connect(&gate), EtcdClient::connect(&gate));
    let election = format!(r#"{{"name":"{LOCK_NAME}"}}"#);
    assert_contains(&client.call("election/leader", &election), &["election: no leader"]);
    observer.send("election/observe", &election);
    let mut next_observed_value =
        || json_string_field(&observer.wait_for("\"kv\""), "value").unwrap().to_owned();
    grant_lease(&mut client, 1, 3600);
    let rev =
        u64_field(&start_candidate(&gate, "election/campaign", 1, "YQ==").read_response(), "rev");
    assert_eq!(next_observed_value(), "YQ==");
    // A candidate without a lease is granted a new one.
    let mut successor = start_candidate(&gate, "election/campaign", 0, "Yw==");
    wait_for_candidates(&mut client, 2);

    let leader = format!(r#"{{"name":"{LOCK_NAME}","key":"{LEASE_1_KEY}","rev":{rev},"lease":1}}"#);
    let proclaim = format!(r#"{{"leader":{leader},"value":"Yg=="}}"#);
    client.call("election/proclaim", &proclaim);
    assert_eq!(next_observed_value(), "Yg==");
    assert_eq!(
        json_string_field(&client.call("election/leader", &election), "value"),
        Some("Yg==")
    );
    let resigned = client.call("election/resign", &format!(r#"{{"leader":{leader}}}"#));
    assert!(u64_field(&successor.read_response(), "revision") >= u64_field(&resigned, "revision"));
    assert_eq!(next_observed_value(), "Yw==");
    assert_contains(&client.call("election/proclaim", &proclaim), &["election: not leader"]);
    assert_contains(&client.call("election/resign", "{}"), &["field must be provided"]);
}
