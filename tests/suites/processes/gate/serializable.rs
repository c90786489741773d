//! Tests that etcd's serializable reads work without a majority, and are linearizable otherwise.
//! In base64, `YQ==` is "a", `Yg==` is "b", `b2xk` is "old" and `bmV3` is "new".

use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, DropRule, assert_contains, binary_path, copy_directory,
    json_string_field, make_leader, wait_for, wait_until,
};
use rustix::process::Signal;

use super::etcd::EtcdClient;
use super::{Gate, redis_query, users};
use crate::membership::failover::ProxiedCluster;

const SERIALIZABLE_GET: &str = r#"{"key":"YQ==","serializable":true}"#;
const LINEARIZABLE_GET: &str = r#"{"key":"YQ=="}"#;
const GET_BOT_KEY: &str = r#"{"key":"Ym90L2E=","serializable":true}"#;
const NO_LEADER: &str = r#""error":"etcdserver: no leader""#;

/// Kills nodes 1 and 2 once node 3 has applied all writes, and waits until it has lost its leader.
fn leave_only_node_3(cluster: &mut Cluster) {
    let commit = cluster.wait_for_leader_status().commit;
    wait_until("node 3 to catch up", || cluster.wait_for_status(3).applied >= commit);
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    wait_until("node 3 to lose the leader", || {
        cluster.status(3).is_some_and(|status| status.leader.is_none())
    });
}

fn call_with_token(gate: &Gate, token: &str, path: &str, request: &str) -> String {
    let mut client = EtcdClient::connect(gate);
    client.send_with_headers(&format!("Authorization: {token}\r\n"), path, request);
    client.read_response()
}

/// A transaction with these operations, each of which is a type and a request.
fn txn(success: &[(&str, &str)], failure: &[(&str, &str)]) -> String {
    let [success, failure] = [success, failure].map(|branch| {
        let format_operation = |(kind, request): &_| format!(r#"{{"request_{kind}":{request}}}"#);
        Vec::from_iter(branch.iter().map(format_operation)).join(",")
    });
    let compare = r#"{"key":"YQ==","target":"VALUE","value":"b2xk"}"#;
    format!(r#"{{"compare":[{compare}],"success":[{success}],"failure":[{failure}]}}"#)
}

#[test]
fn only_serializable_reads_work_without_a_majority_and_only_then_are_stale() {
    let mut proxied = ProxiedCluster::start(ClusterSpec::DEFAULT);
    proxied.cluster.ctl("put a old");
    let mut gate = Gate::start(&proxied.cluster);
    let mut client = EtcdClient::connect(&gate);
    leave_only_node_3(&mut proxied.cluster);
    let mut read = |path, request: &str| client.call_until_field("value", path, request);
    let serializable = ("range", SERIALIZABLE_GET);
    for response in [
        read("kv/range", SERIALIZABLE_GET),
        read("kv/range", r#"{"key":"YQ==","range_end":"Yg==","serializable":true}"#),
        read("kv/txn", &txn(&[serializable], &[serializable])),
    ] {
        assert_contains(&response, &[r#""value":"b2xk""#, "cluster_id", "raft_term"]);
    }

    gate.process.wait_for_output("no leader that a majority follows");
    let nested = txn(&[serializable], &[]);
    for (path, request) in [
        ("kv/range", LINEARIZABLE_GET.to_owned()),
        ("kv/txn", txn(&[serializable], &[("range", LINEARIZABLE_GET)])),
        ("kv/txn", txn(&[serializable], &[("put", LINEARIZABLE_GET)])),
        ("kv/txn", txn(&[("txn", &nested)], &[])),
        ("kv/txn", txn(&[], &[])),
    ] {
        let response = client.call(path, &request);
        assert!(response.contains(NO_LEADER), "{request}: {response}");
    }
    client.send_with_headers("Grpc-Metadata-hasleader: true\r\n", "kv/range", SERIALIZABLE_GET);
    assert_contains(&client.read_response(), &[NO_LEADER]);

    // The node that has served the stale reads stays behind.
    proxied.faults.set_drop_rule(Some(DropRule::EntriesFor(3)));
    [1, 2].into_iter().for_each(|id| proxied.start_node(id, &[]));
    make_leader(&proxied.cluster, 1);
    client.call_until_field("revision", "kv/put", r#"{"key":"YQ==","value":"bmV3"}"#);
    let response = client.call_until_field("value", "kv/range", SERIALIZABLE_GET);
    assert_eq!(json_string_field(&response, "value"), Some("bmV3"));
}

#[test]
fn stale_reads_never_go_back_behind_what_their_gate_has_served() {
    let mut proxied = ProxiedCluster::start(ClusterSpec::STABLE_LEADER);
    make_leader(&proxied.cluster, 1);
    proxied.cluster.ctl("put a old");
    // A read waits for a leader until the gate has had none for this timeout.
    let start_gate = || Gate::start_with(&proxied.cluster, &["--timeout", "1s"]);
    let [idle, mut etcd_writer, etcd_reader, watcher, redis_writer, redis_reader, subscriber] =
        [(); 7].map(|()| start_gate());
    let commit = proxied.cluster.wait_for_leader_status().commit;
    wait_until("node 3 to catch up", || proxied.cluster.wait_for_status(3).applied >= commit);
    let mut watch = EtcdClient::connect(&watcher);
    watch.send("watch", r#"{"create_request":{"key":"YQ=="}}"#);
    watch.wait_for("created");
    let mut connection = subscriber.connect();
    let mut subscription = connection.as_pubsub();
    wait_until("a subscription", || subscription.subscribe("news").is_ok());

    // Node 3 misses everything from here on, and each gate but one learns of that in its own way.
    proxied.faults.set_drop_rule(Some(DropRule::EntriesFor(3)));
    let put = r#"{"key":"YQ==","value":"bmV3"}"#;
    EtcdClient::connect(&etcd_writer).call_until_field("revision", "kv/put", put);
    EtcdClient::connect(&etcd_reader).call_until_field("value", "kv/range", LINEARIZABLE_GET);
    watch.wait_for("bmV3");
    let redis = |gate: &Gate, command| {
        wait_until(command, || redis_query::<()>(&mut gate.connect(), command).is_ok());
    };
    redis(&redis_writer, "SET b new");
    redis(&redis_reader, "GET a");
    redis(&redis_writer, "PUBLISH news new");
    subscription.get_message().unwrap();
    etcd_writer.process.signal(Signal::USR2);
    wait_until("the restart", || etcd_writer.output().matches("serving redis=").count() == 2);
    let commit = proxied.cluster.wait_for_status(1).commit;
    wait_until("node 2 to catch up", || proxied.cluster.wait_for_status(2).applied >= commit);
    proxied.cluster.node(2).shut_down();
    proxied.cluster.node(1).kill();

    let read = |gate: &Gate, request| {
        EtcdClient::connect(gate).call_until_field("value", "kv/range", request)
    };
    assert_contains(&read(&idle, SERIALIZABLE_GET), &[r#""value":"b2xk""#]);
    let informed = [etcd_writer, etcd_reader, watcher, redis_writer, redis_reader, subscriber];
    let transaction = txn(&[("range", SERIALIZABLE_GET)], &[]);
    for gate in &informed {
        wait_until("an outage", || gate.output().contains("no leader that a majority follows"));
        for (path, request) in [("kv/range", SERIALIZABLE_GET), ("kv/txn", &transaction)] {
            assert_contains(&EtcdClient::connect(gate).call(path, request), &[r#""error":"#]);
        }
    }

    // Node 2 is recent enough, but forms no majority with node 3.
    proxied.faults.set_drop_rule(Some(DropRule::Between(2, 3)));
    proxied.start_node(2, &[]);
    for gate in &informed {
        for request in
            [SERIALIZABLE_GET, r#"{"key":"YQ==","range_end":"Yg==","serializable":true}"#]
        {
            assert_contains(&read(gate, request), &[r#""value":"bmV3""#]);
        }
    }
}

#[test]
fn stale_reads_follow_a_cluster_that_went_back_to_an_older_log() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("put a old");
    let ids = [1, 2, 3];
    ids.into_iter().for_each(|id| cluster.node(id).kill());
    for id in ids {
        let copy = cluster.directory().join(format!("older{id}"));
        copy_directory(&cluster.data_directory(id), &copy);
        cluster.start_node(id);
    }
    let gate = Gate::start_with(&cluster, &["--timeout", "1s"]);
    let mut client = EtcdClient::connect(&gate);
    for _ in 0..30 {
        client.call_until_field("revision", "kv/put", r#"{"key":"YQ==","value":"bmV3"}"#);
    }
    let count = |event| gate.output().matches(event).count();
    wait_until("a probe", || count("cluster_serves") > 0);
    let outages = count("cluster_waits");
    ids.into_iter().for_each(|id| cluster.node(id).kill());
    wait_until("a failed probe", || count("cluster_waits") > outages);
    let recoveries = count("cluster_serves");
    cluster.remove_member_records();
    for id in ids {
        cluster.start_node_with(id, &["--data", &format!("older{id}")]);
    }
    wait_until("a probe of the older log", || count("cluster_serves") > recoveries);

    leave_only_node_3(&mut cluster);
    let response = client.call_until_field("value", "kv/range", SERIALIZABLE_GET);
    assert_eq!(json_string_field(&response, "value"), Some("b2xk"));
}

#[test]
#[ignore = "needs etcdctl"]
fn gate_that_starts_without_a_majority_serves_users_within_short_deadlines() {
    let (mut cluster, _, [token, _]) = users::start_with_users(&binary_path("raft-gate"));
    cluster.ctl("put bot/a mine");
    cluster.ctl("put cat/a secret");
    leave_only_node_3(&mut cluster);
    // With this timeout, the gate waits for an election throughout the test.
    let flags = ["--require-login", "--cert", "tls/user-gate.pem", "--timeout", "10m"];
    let gate = Gate::start_with(&cluster, &flags);
    // This token reaches the gate without a login.
    let read_with_token = |token: &str| call_with_token(&gate, token, "kv/range", GET_BOT_KEY);
    wait_until("a read", || read_with_token(&token).contains(r#""value":"bWluZQ==""#));
    assert_contains(&read_with_token(&format!("{token}0")), &[NO_LEADER]);

    let get = |key: &str| {
        let deadlines = "--dial-timeout=1s --command-timeout=2s";
        gate.etcdctl(&format!("--user=bot:{token} {deadlines} get --consistency=s {key}"))
    };
    let output = wait_for("a read", || Some(get("bot/a")).filter(|output| output.code == 0));
    assert_eq!(output.stdout, "bot/a\nmine\n");
    wait_until("a denial", || get("cat/a").stderr.contains("permission denied"));
    let anonymous = gate.etcdctl("get --consistency=s bot/a");
    assert_contains(&anonymous.stderr, &["user name is empty"]);
}

#[test]
fn token_that_a_stale_read_has_accepted_is_checked_again_with_a_leader() {
    let (mut cluster, gate, [revoked, valid]) = users::start_with_users(&binary_path("raft-gate"));
    cluster.ctl("user disable");
    leave_only_node_3(&mut cluster);
    let call = |token, path, request| call_with_token(&gate, token, path, request);
    for token in [&revoked, &valid] {
        wait_until("a read", || call(token, "kv/range", GET_BOT_KEY).contains("revision"));
    }

    [1, 2].into_iter().for_each(|id| cluster.start_node(id));
    cluster.wait_for_leader();
    cluster.ctl("user rm bot --yes");
    let put = r#"{"key":"YQ==","value":"bmV3"}"#;
    wait_until("a write", || call(&valid, "kv/put", put).contains("revision"));
    assert_contains(&call(&revoked, "kv/put", put), &["invalid auth token"]);
}

#[test]
fn wrong_tokens_are_audited_without_a_majority() {
    let (mut cluster, mut gate, [token, _]) = users::start_with_users(&binary_path("raft-gate"));
    leave_only_node_3(&mut cluster);
    gate.process.wait_for_output("no leader that a majority follows");
    let wrong_token = format!("{token}0");
    let login = format!(r#"{{"name":"bot","password":"{wrong_token}"}}"#);
    wait_until("a record of the login", || {
        assert_contains(
            &EtcdClient::connect(&gate).call("auth/authenticate", &login),
            &[NO_LEADER],
        );
        gate.output().contains("no user has this token")
    });
    let anonymous_records = || {
        let output = gate.output();
        let records = output.lines().filter(|line| line.contains("no user has this token"));
        records.filter(|line| !line.contains("user=bot")).count()
    };
    assert_eq!(anonymous_records(), 0);
    wait_until("a record of the read", || {
        assert_contains(
            &call_with_token(&gate, &wrong_token, "kv/range", GET_BOT_KEY),
            &[NO_LEADER],
        );
        anonymous_records() > 0
    });
}

#[test]
fn stale_denial_of_a_cached_token_is_not_final() {
    let (mut cluster, mut gate, [token, other]) =
        users::start_with_users(&binary_path("raft-gate"));
    wait_until("a read", || {
        call_with_token(&gate, &token, "kv/range", GET_BOT_KEY).contains("revision")
    });
    // To a node, a removed user looks like one that it hasn't learned of yet.
    cluster.ctl("user rm bot --yes");
    leave_only_node_3(&mut cluster);
    gate.process.wait_for_output("no leader that a majority follows");
    let read = |token| call_with_token(&gate, token, "kv/range", GET_BOT_KEY);
    wait_until("a stale read", || read(&other).contains("permission denied"));
    assert_contains(&read(&token), &[NO_LEADER]);
}

#[test]
fn node_that_is_cut_off_serves_no_stale_read_while_another_knows_a_leader() {
    let mut proxied = ProxiedCluster::start(ClusterSpec::STABLE_LEADER);
    make_leader(&proxied.cluster, 1);
    // Node 3 keeps following a silent leader.
    proxied.cluster.node(3).kill();
    proxied.start_node(3, &["--set", "Cluster.ElectionTimeout=10m"]);
    let knows_leader = |cluster: &Cluster, id| cluster.wait_for_status(id).leader.is_some();
    proxied.cluster.ctl("put a old");
    proxied.faults.set_drop_rule(Some(DropRule::Between(1, 2)));
    proxied.cluster.ctl("put a new");
    wait_until("node 2 to lose the leader", || !knows_leader(&proxied.cluster, 2));
    // Node 3 now fails reads, as it would with an overloaded leader.
    proxied.refuse_new_connections(1);
    proxied.cluster.node(1).freeze();

    let mut gate = Gate::start_with(&proxied.cluster, &["--timeout", "2s"]);
    gate.process.wait_for_output("reaches a follower, but not its leader");
    let mut client = EtcdClient::connect(&gate);
    // The error depends on which node rejects the read last. Node 3 does so just before the deadline,
    // and the delay makes it miss that.
    proxied.faults.set_delay(Duration::from_millis(50));
    wait_until("node 2 to reject a read last", || {
        let response = client.call("kv/range", SERIALIZABLE_GET);
        assert_contains(&response, &[r#""error":"#]);
        response.contains(NO_LEADER)
    });

    proxied.cluster.node(3).kill();
    client.call_until_field("revision", "kv/range", SERIALIZABLE_GET);
}
