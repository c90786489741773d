//! Tests that no comparison of values takes a Redis collection for an empty value, and that no
//! write is taken for the retry of another.

use std::thread;

use raft_client::{ClientError, SwapResult};
use raft_state::kv::{
    Action, Comparand, CompareOp, Condition, ExpectedState, Operation, TransactionBuilder,
};
use raft_test_cluster::harness::{ClusterSpec, assert_contains, run};
use raft_wire::RejectionCause;

use crate::gate::etcd::EtcdClient;
use crate::gate::{cluster_with_gate, redis_query};

const EMPTY: ExpectedState<'_> = ExpectedState::Value(b"");

#[track_caller]
fn assert_rejected<T>(result: Result<T, ClientError>) {
    let Err(error @ ClientError::Refused(_)) = result else { panic!("it wasn't rejected") };
    assert_eq!(error.cause(), Some(RejectionCause::ComparesCollection), "{error}");
}

#[test]
fn collection_satisfies_no_comparison_of_values() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let (mut redis, mut client) = (gate.connect(), cluster.retrying_client());
    let ctl = |line: &str, args: &[&str]| run(cluster.ctl_command(line).args(args));
    for (kind, command) in [
        ("hash", "HSET k a b"),
        ("set", "SADD k a"),
        ("zset", "ZADD k 1 a"),
        ("stream", "XADD k 1-1 a b"),
        ("list", "RPUSH k a"),
    ] {
        redis_query::<()>(&mut redis, "DEL k").unwrap();
        redis_query::<()>(&mut redis, command).unwrap();
        assert_rejected(client.compare_and_swap(b"k", EMPTY, b"new"));
        let output = ctl("cas k --json", &["", "new"]);
        assert_contains(&output.expect_code(2), &["wrong_type", kind]);
    }
    for (line, args) in [
        ("cas k --dry-run", &["", "new"][..]),
        ("cas k --client-id new --seq 1", &["", "new"]),
        ("txn", &["if value(k) != done; then put k new"]),
    ] {
        assert_contains(&ctl(line, args).stderr, &["is a Redis list"]);
    }

    let put = Action::Change(Operation::Put { key: b"k", value: b"new" });
    for &sign in CompareOp::ALL {
        for value in [&b""[..], b"x"] {
            let mut inner = TransactionBuilder::default();
            inner.require(&Condition { key: b"k", sign, operand: Comparand::Value(value) });
            let inner = inner.then_do(&put).transaction().unwrap();
            let mut outer = TransactionBuilder::default();
            outer.require(&Condition::absent(b"k")).otherwise_do(&Action::Nested(inner));
            for transaction in [inner, outer.transaction().unwrap()] {
                match client.transact(&transaction) {
                    Ok(response) => assert!(!response.answer.matched),
                    rejection => assert_rejected(rejection),
                }
            }
        }
    }
    let mut builder = TransactionBuilder::default();
    let swap = Operation::CompareAndSwap { key: b"k", expected: EMPTY, value: b"new" };
    assert_rejected(
        client.transact(&builder.then_do(&Action::Attempt(swap)).transaction().unwrap()),
    );
    let etcd_txn = r#"{"compare":[{"key":"aw==","target":"VALUE","value":""}],
                       "success":[{"request_put":{"key":"aw==","value":"aw=="}}]}"#;
    let mut etcd = EtcdClient::connect(&gate);
    assert_contains(&etcd.call("kv/txn", etcd_txn), &["holds a Redis collection"]);
    assert_eq!(redis_query(&mut redis, "LRANGE k 0 -1"), Ok(vec!["a".to_owned()]));

    // A version is the way to replace a collection, and an empty string is still a value.
    ctl("cas k --version 1", &[""]).expect_code(0);
    assert_contains(&etcd.call("kv/txn", etcd_txn), &[r#""succeeded":true"#]);
    ctl("put k", &[""]).expect_code(0);
    let swap_once = || ctl("cas k --client-id job --seq 1", &["", "new"]).expect_code(0);
    let original_response = swap_once();
    redis_query::<()>(&mut redis, "DEL k").unwrap();
    redis_query::<()>(&mut redis, "RPUSH k a").unwrap();
    assert_eq!(swap_once(), original_response);
    assert_eq!(redis_query(&mut redis, "LLEN k"), Ok(1));
}

#[test]
fn only_the_same_write_may_reuse_a_sequence_number() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let ctl = |args: &[&str]| run(cluster.ctl_command("--client-id job --seq 1").args(args));
    let response = ctl(&["put", "k", "1"]).expect_code(0);
    for args in [&["put", "k", "2"][..], &["put", "other", "1"], &["del", "k"], &["txn", "del k"]] {
        let output = ctl(args);
        assert_contains(&output.stderr, &["for a different write"]);
        output.expect_code(2);
    }
    assert_eq!(ctl(&["put", "k", "1"]).expect_code(0), response);
    assert_eq!(cluster.ctl("scan"), "\"k\" = \"1\"\n");

    // The gate turns each of these Unix times into another step, as it would for a late retry.
    let mut redis = gate.connect();
    let mut once = |command: &str| redis_query::<()>(&mut redis, &format!("RAFT.ONCE s {command}"));
    for (seq, command) in (1..).zip(["SET k v XX EXAT", "EXPIREAT k"]) {
        for time in [4_000_000_000_u64, 3_900_000_000] {
            assert_eq!(once(&format!("{seq} {command} {time}")), Ok(()));
        }
    }
    assert_eq!(once("3 SET k v EXAT 1"), Ok(()));
    assert_eq!(once("3 SET k v EXAT 4000000000"), Ok(()));
    for command in ["1 SET k other XX EXAT 4000000000", "2 EXPIREAT other 4000000000"] {
        assert_contains(&once(command).unwrap_err().to_string(), &["for a different write"]);
    }
}

/// Many swaps arrive while the entry that creates the list is in the log, but not yet applied.
#[test]
fn swap_spares_a_collection_that_is_being_created() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::STABLE_LEADER);
    let mut redis = gate.connect();
    thread::scope(|scope| {
        let creator = scope.spawn(move || {
            for _ in 0..15 {
                for command in ["RPUSH k a", "RPUSH other a", "DEL k", "RENAME other k", "DEL k"] {
                    redis_query::<()>(&mut redis, command).unwrap();
                }
            }
        });
        let is_done = || creator.is_finished();
        thread::scope(|scope| {
            for mut client in [(); 4].map(|()| cluster.retrying_client()) {
                scope.spawn(move || {
                    while !is_done() {
                        match client.compare_and_swap(b"k", EMPTY, b"new") {
                            Ok(response) => assert_eq!(response.answer, SwapResult::Absent),
                            Err(ClientError::Unknown(_)) => {}
                            rejection => assert_rejected(rejection),
                        }
                    }
                });
            }
        });
    });
}
