//! Leases, locks and elections of etcd's API.

use std::time::Duration;

use raft_state::kv::{Action, TransactionBuilder};
use raft_test_cluster::harness::{Shape, assert_contains, field, wait_for, wait_until};
use rustix::process::Signal;

use super::etcd::Client;
use super::{Gate, cluster_with_gate, start};

/// In base64: "job", the range of its candidates, and the keys of those with the leases 1 and 26.
const JOB: &str = "am9i";
const CANDIDATES: &str = r#"{"key":"am9iLw==","range_end":"am9iMA=="}"#;
const JOB_1: &str = "am9iLzE=";
const JOB_1A: &str = "am9iLzFh";

#[track_caller]
fn grant(client: &mut Client, id: i64, seconds: u64) {
    let granted = client.ask("lease/grant", &format!(r#"{{"ID":{id},"TTL":{seconds}}}"#));
    assert_eq!(number(&granted, "TTL"), seconds);
}

#[track_caller]
fn number(answer: &str, name: &str) -> u64 {
    field(answer, name).and_then(|number| number.parse().ok()).expect(answer)
}

fn wait_for_candidates(client: &mut Client, count: usize) {
    let is_reached = || client.ask("kv/range", CANDIDATES).matches("\"key\"").count() == count;
    wait_until("the candidates", is_reached);
}

/// Begins to wait for a lock or an election on a connection of its own.
fn compete(gate: &Gate, path: &str, lease: i64, value: &str) -> Client {
    let mut client = Client::connect(gate);
    client.send(path, &format!(r#"{{"name":"{JOB}","lease":{lease},"value":"{value}"}}"#));
    client
}

#[test]
fn a_lease_has_any_length_that_etcd_grants() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut client = Client::connect(&gate);
    for (id, seconds) in [(1, 86_400), (-2, 9_000_000_000)] {
        grant(&mut client, id, seconds);
        let lease = format!(r#"{{"ID":{id}}}"#);
        assert_eq!(number(&client.ask("lease/keepalive", &lease), "TTL"), seconds);
        let left = client.ask("lease/timetolive", &lease);
        assert_eq!(number(&left, "grantedTTL"), seconds);
        assert!((seconds - 3600..=seconds).contains(&number(&left, "TTL")), "{left}");
    }
    assert_contains(&client.ask("lease/grant", r#"{"TTL":9000000001}"#), &["too large lease TTL"]);
    assert_contains(&client.ask("lease/grant", r#"{"ID":1,"TTL":5}"#), &["lease already exists"]);
    assert_contains(&cluster.ctl("session list"), &["etcd-lease-fffffffffffffffe"]);

    // Earlier gates grant and renew leases with these calls.
    let (mut library, minute) = (cluster.patient_client(), Duration::from_secs(60));
    library.create_session(b"etcd-lease-0000000000000003", minute).unwrap().unwrap();
    assert_eq!(number(&client.ask("lease/keepalive", r#"{"ID":3}"#), "TTL"), 60);
    library.renew_session(b"etcd-lease-fffffffffffffffe").unwrap().unwrap();
    assert!(number(&client.ask("lease/timetolive", r#"{"ID":-2}"#), "TTL") > 8_999_000_000);

    client.ask("lease/revoke", r#"{"ID":1}"#);
    assert_contains(&client.ask("lease/revoke", r#"{"ID":1}"#), &["requested lease not found"]);
    assert_eq!(field(&client.ask("lease/timetolive", r#"{"ID":1}"#), "TTL"), Some("-1"));
    assert_contains(&client.ask("lease/leases", "{}"), &[r#""leases":[{"ID":"3"},{"ID":"-2"}]"#]);
    grant(&mut client, 1, 2);
    wait_until("its end", || {
        field(&client.ask("lease/timetolive", r#"{"ID":1}"#), "TTL") == Some("-1")
    });
}

#[test]
#[ignore = "needs tools/test"]
fn a_full_lease_refuses_another_key_and_takes_all_keys_with_it() {
    const KEYS: u32 = 131_072;
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let (mut client, mut library) = (Client::connect(&gate), cluster.patient_client());
    grant(&mut client, 1, 3600);
    let session = b"etcd-lease-0000000000000001";
    for first in (1..KEYS).step_by(128) {
        let mut builder = TransactionBuilder::default();
        for key in (first..KEYS).take(128).map(u32::to_be_bytes) {
            builder.then_do(&Action::PutWithSession { key: &key, value: b"", session });
        }
        library.transact(&builder.transaction().unwrap()).unwrap();
    }
    let mut put = |key| client.ask("kv/put", &format!(r#"{{"key":"{key}","lease":1}}"#));
    assert_contains(&put(JOB), &["revision"]);
    assert_contains(&put(JOB_1), &["database space exceeded"]);
    let told = client.ask("lease/timetolive", r#"{"ID":1,"keys":true}"#);
    let (_, keys) = told.split_once(r#""keys":["#).unwrap();
    assert_eq!(keys.split(',').count(), KEYS as usize);
    // On a slow machine, the revocation outlasts its request.
    wait_until("the lease to end", || {
        client.ask("lease/revoke", r#"{"ID":1}"#).contains("requested lease not found")
    });
    let left = client.ask("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#);
    assert!(left.contains("revision") && !left.contains("count"), "{left}");
}

#[test]
fn of_simultaneous_grants_of_one_id_one_succeeds() {
    let (_cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut clients = [(); 4].map(|()| Client::connect(&gate));
    for id in 1..=10 {
        let grant = format!(r#"{{"ID":{id},"TTL":600}}"#);
        clients.iter_mut().for_each(|client| client.send("lease/grant", &grant));
        let answers = clients.each_mut().map(Client::answer);
        let refused = answers.iter().filter(|it| it.contains("lease already exists"));
        assert_eq!(refused.count(), 3, "{answers:?}");
    }
}

#[test]
fn waiters_get_a_lock_in_their_order_also_after_an_election() {
    let (mut cluster, gate) = start(&[]);
    let (mut client, mut waiters) = (Client::connect(&gate), Vec::new());
    for lease in [1, 2, 3, 26] {
        grant(&mut client, lease, 3600);
        waiters.push(compete(&gate, "lock/lock", lease, ""));
        wait_for_candidates(&mut client, waiters.len());
    }
    let [mut holder, leaving, mut expiring, mut last] = waiters.try_into().ok().unwrap();
    assert_eq!(field(&holder.answer(), "key"), Some(JOB_1));
    drop(leaving);
    wait_for_candidates(&mut client, 3);
    client.ask("lease/revoke", r#"{"ID":3}"#);

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    let unlocked = wait_for("the next leader", || {
        let answer = client.ask("lock/unlock", &format!(r#"{{"key":"{JOB_1}"}}"#));
        answer.contains("revision").then_some(answer)
    });
    let locked = last.answer();
    assert_eq!(field(&locked, "key"), Some(JOB_1A), "{locked}");
    assert!(number(&locked, "revision") >= number(&unlocked, "revision"), "it has waited");
    assert_contains(&expiring.answer(), &["mutex: session is expired"]);
    assert_contains(&compete(&gate, "lock/lock", 3, "").answer(), &["requested lease not found"]);
}

#[test]
fn a_gate_takes_back_the_keys_of_its_waiters_but_no_lock_that_one_has_got_elsewhere() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let (mut client, mut paused) = (Client::connect(&gate), Gate::start(&cluster));
    [1, 2, 26].into_iter().for_each(|lease| grant(&mut client, lease, 3600));
    assert_eq!(field(&compete(&gate, "lock/lock", 1, "").answer(), "key"), Some(JOB_1));

    // The call that has put a key last takes it back.
    let _first = compete(&gate, "lock/lock", 2, "");
    wait_for_candidates(&mut client, 2);
    let second = compete(&gate, "lock/lock", 2, "");
    wait_until("its put", || client.ask("kv/range", CANDIDATES).contains(r#""version":"2""#));
    drop(second);
    wait_for_candidates(&mut client, 1);

    let given_up = compete(&paused, "lock/lock", 26, "");
    wait_for_candidates(&mut client, 2);
    let _stopped = compete(&paused, "lock/lock", 2, "");
    wait_for_candidates(&mut client, 3);
    paused.process.signal(Signal::STOP);
    let mut retry = compete(&gate, "lock/lock", 26, "");
    client.ask("lock/unlock", &format!(r#"{{"key":"{JOB_1}"}}"#));
    assert_eq!(field(&retry.answer(), "key"), Some(JOB_1A));
    drop(given_up);
    paused.process.signal(Signal::CONT);
    paused.process.shut_down();
    let left = client.ask("kv/range", CANDIDATES);
    assert_eq!((field(&left, "key"), field(&left, "count")), (Some(JOB_1A), Some("1")), "{left}");
}

#[test]
fn an_observer_learns_each_leader_and_what_it_proclaims() {
    let (_cluster, gate) = cluster_with_gate(&Shape::LONE);
    let (mut client, mut observer) = (Client::connect(&gate), Client::connect(&gate));
    let name = format!(r#"{{"name":"{JOB}"}}"#);
    assert_contains(&client.ask("election/leader", &name), &["election: no leader"]);
    observer.send("election/observe", &name);
    let mut observe = || field(&observer.wait_for("\"kv\""), "value").unwrap().to_owned();
    grant(&mut client, 1, 3600);
    let rev = number(&compete(&gate, "election/campaign", 1, "YQ==").answer(), "rev");
    assert_eq!(observe(), "YQ==");
    // Without a lease, it gets one of its own.
    let mut second = compete(&gate, "election/campaign", 0, "Yw==");
    wait_for_candidates(&mut client, 2);

    let leader = format!(r#"{{"name":"{JOB}","key":"{JOB_1}","rev":{rev},"lease":1}}"#);
    let proclaim = format!(r#"{{"leader":{leader},"value":"Yg=="}}"#);
    client.ask("election/proclaim", &proclaim);
    assert_eq!(observe(), "Yg==");
    assert_eq!(field(&client.ask("election/leader", &name), "value"), Some("Yg=="));
    let resigned = client.ask("election/resign", &format!(r#"{{"leader":{leader}}}"#));
    assert!(number(&second.answer(), "revision") >= number(&resigned, "revision"));
    assert_eq!(observe(), "Yw==");
    assert_contains(&client.ask("election/proclaim", &proclaim), &["election: not leader"]);
    assert_contains(&client.ask("election/resign", "{}"), &["field must be provided"]);
}
