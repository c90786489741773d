//! Tests that Redis and etcd clients log in to the gate as cluster users, and get those users'
//! permissions.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, assert_contains, binary_path, wait_until,
};
use raft_test_support::certificates::write_private_file;

use super::{Gate, PythonWorker, etcd, kill_leaders};

/// Starts a cluster with TLS and permissions, and a gate that has no permissions of its own. Also
/// returns the tokens of the users `bot` and `cat`, who may use the keys under `NAME/`.
pub(super) fn start_with_users(gate_binary: &Path) -> (Cluster, Gate, [String; 2]) {
    let mut cluster = Cluster::with_tls(&ClusterSpec::DEFAULT, "prefer");
    cluster.ctl("tls issue user-gate");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add admin --role root");
    let tokens = ["bot", "cat"].map(|name| {
        cluster.ctl(&format!("role set {name} --read {name}/ --write {name}/"));
        cluster.ctl(&format!("user add {name} --role {name}"));
        cluster.ctl(&format!("user token {name}")).trim_end().to_owned()
    });
    cluster.ctl("user enable admin");
    assert_eq!(cluster.ctl("user whoami"), "admin\n");
    write_private_file(&cluster.directory().join("bot.token"), &tokens[0]);
    assert_eq!(cluster.ctl("user whoami --token-file bot.token"), "bot\n");
    let flags = ["--require-login", "--cert", "tls/user-gate.pem"];
    let gate = Gate::start_binary(&cluster, gate_binary, &flags);
    (cluster, gate, tokens)
}

#[test]
#[ignore = "needs redis-py"]
fn users_are_confined_to_their_keys_across_leader_kills() {
    assert_users_are_isolated(&binary_path("raft-gate"));
}

#[test]
#[ignore = "needs redis-py and the git history"]
fn users_are_confined_to_their_keys_through_old_gates() {
    let checkout = PreviousRelease::built();
    assert_users_are_isolated(&checkout.gate_binary());
}

fn assert_users_are_isolated(gate_binary: &Path) {
    let (mut cluster, gate, [bot_token, cat_token]) = start_with_users(gate_binary);
    let worker = PythonWorker::start(&gate, "users.py", &[&bot_token, &cat_token]);
    kill_leaders(&mut cluster, 2, || worker.wait_for_successes(20));
    worker.stop();
    let output = gate.output();
    assert!(!output.contains(&bot_token) && !output.contains(&cat_token), "a token is in the log");
    assert!(output.contains("cluster_serves"), "{output}");
}

#[test]
fn client_tracking_invalidates_only_readable_keys() {
    let (cluster, gate, [bot_token, _]) = start_with_users(&binary_path("raft-gate"));
    let mut stream = TcpStream::connect(format!("{}:{}", gate.host, gate.redis_port)).unwrap();
    write!(stream, "HELLO 3 AUTH bot {bot_token}\r\nCLIENT TRACKING ON BCAST\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "+OK"));
    cluster.ctl("put cat/secret 1");
    cluster.ctl("put bot/own 1");
    cluster.ctl("role set bot --read other/ --replace");
    // Expect an invalidation of the readable key, and then a flush for the permission change.
    let expected = ">2 $10 invalidate *1 $7 bot/own >2 $10 invalidate _";
    assert_eq!(Vec::from_iter(lines.take(10)).join(" "), expected);
}

#[test]
fn wait_command_counts_only_follower_needed_for_majority() {
    let (_cluster, gate, [bot_token, _]) = start_with_users(&binary_path("raft-gate"));
    let mut connection = gate.connect();
    assert_eq!(super::redis_query(&mut connection, &format!("AUTH bot {bot_token}")), Ok(()));
    assert_eq!(super::redis_query(&mut connection, "WAIT 2 0"), Ok(1));
    assert_eq!(super::redis_query(&mut connection, "WAITAOF 1 1 0"), Ok((1, 1)));
}

#[test]
fn removed_token_stops_working_while_permissions_are_off() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let [bot_token, cat_token] = ["bot", "cat"].map(|name| {
        cluster.ctl(&format!("user add {name}"));
        cluster.ctl(&format!("user token {name}")).trim_end().to_owned()
    });
    let gate = Gate::start_with(&cluster, &["--require-login"]);
    let query = super::redis_query::<String>;
    let [mut bot, mut cat] = [&bot_token, &cat_token].map(|token| {
        let mut connection = gate.connect();
        assert_eq!(query(&mut connection, &format!("AUTH {token}")).as_deref(), Ok("OK"));
        connection
    });
    let send = |token: &str, path, body| {
        let mut client = etcd::EtcdClient::connect(&gate);
        client.send_with_headers(&format!("Authorization: {token}\r\n"), path, body);
        client
    };
    let put = |token| send(token, "kv/put", r#"{"key":"aw==","value":"dg=="}"#).read_response();
    assert_contains(&put(&bot_token), &["revision"]);
    let mut watch = send(&bot_token, "watch", r#"{"create_request":{"key":"aw=="}}"#);
    watch.wait_for("created");

    cluster.ctl("user rm bot");
    assert_contains(&put(&bot_token), &["invalid auth token"]);
    assert_contains(&put(&cat_token), &["revision"]);
    assert_contains(&watch.wait_for("result"), &["canceled"]);
    assert!(query(&mut gate.connect(), &format!("AUTH {bot_token}")).is_err());
    wait_until("the connection to close", || query(&mut bot, "SET k v").is_err());
    assert_eq!(query(&mut cat, "SET k v").as_deref(), Ok("OK"));
}

#[test]
fn client_without_valid_token_is_unauthenticated() {
    let (cluster, gate, [bot_token, _]) = start_with_users(&binary_path("raft-gate"));
    let mut connection = gate.connect();
    let query = super::redis_query::<String>;
    let error_code = |reply: Result<String, redis::RedisError>| {
        reply.expect_err("the request should be rejected").code().map(str::to_owned)
    };
    assert_eq!(error_code(query(&mut connection, "GET bot/1")).as_deref(), Some("NOAUTH"));
    assert_eq!(error_code(query(&mut connection, "AUTH cat wrong")).as_deref(), Some("WRONGPASS"));
    assert_eq!(query(&mut connection, &format!("AUTH bot {bot_token}")).as_deref(), Ok("OK"));
    assert_eq!(query(&mut connection, "SET bot/1 v").as_deref(), Ok("OK"));

    let mut etcd = etcd::EtcdClient::connect(&gate);
    let rejection = etcd.call("kv/range", r#"{"key":"Ym90LzE="}"#);
    assert!(rejection.contains("etcdserver: user name is empty"), "{rejection}");
    // Patroni requests the member list before it logs in.
    let members = etcd.call("cluster/member/list", "{}");
    let gate_url = format!(r#""clientURLs":["http://{}:{}"]"#, gate.host, gate.etcd_port);
    assert!(members.contains(&gate_url), "{members}");

    cluster.ctl("user rm bot");
    assert_eq!(error_code(query(&mut connection, "GET bot/1")).as_deref(), Some("NOAUTH"));
    let rejection = error_code(query(&mut connection, &format!("AUTH bot {bot_token}")));
    assert_eq!(rejection.as_deref(), Some("WRONGPASS"));
}
