//! Tests of Redis Sentinel commands on the gate's Redis data port.

use std::net::SocketAddr;

use crate::support::{GateProcess, TestClient, start_cluster};

const GET_MASTER_ADDR: &str = "SENTINEL get-master-addr-by-name any";

/// Sends `commands`, and returns the lines of all replies joined by spaces, without the bulk string
/// lengths.
pub(crate) fn run_commands(mut client: TestClient, commands: &str) -> String {
    client.send(&format!("{commands}\n"));
    let text = String::from_utf8(client.half_close_and_read()).unwrap();
    Vec::from_iter(text.lines().filter(|line| !line.starts_with('$'))).join(" ")
}

#[test]
fn wildcard_listener_reports_address_that_client_used() {
    let (config, _) = start_cluster();
    for wildcard in ["0.0.0.0:0", "[::]:0"] {
        let mut gate =
            GateProcess::start_with_args("true", &config, &["--redis", wildcard, "--etcd", "off"])
                .wait_until_serving();
        let port = gate.address().port();
        let connect = || TestClient::connect(SocketAddr::from(([127, 0, 0, 7], port)));
        assert_eq!(run_commands(connect(), GET_MASTER_ADDR), format!("*2 127.0.0.7 {port}"));
        let masters = run_commands(connect(), "SENTINEL MASTERS");
        let expected = format!("*1 *18 name mymaster ip 127.0.0.7 port {port} flags master ");
        assert!(masters.starts_with(&expected), "{masters}");
    }
}

#[test]
fn address_and_master_names_are_configurable_and_resp3_gets_maps() {
    let config = start_cluster().0 + "[Gate]\nSentinelNames = jobs, cache\n";
    let mut gate =
        GateProcess::start(&config, &["--sentinel-address", "[::1]:7"]).wait_until_serving();
    assert_eq!(run_commands(gate.connect(), GET_MASTER_ADDR), "*2 ::1 7");
    let masters = run_commands(gate.connect(), "HELLO 3\nSENTINEL MASTERS\nSENTINEL MASTER other");
    for name in ["jobs", "cache", "other"] {
        assert!(masters.contains(&format!("%9 name {name} ip ::1 port 7 ")), "{masters}");
    }
    let peer_queries = "SENTINEL REPLICAS jobs\nSENTINEL SLAVES jobs\nSENTINEL SENTINELS jobs";
    assert_eq!(run_commands(gate.connect(), peer_queries), "*0 *0 *0");
    assert!(gate.connect().call("SENTINEL MASTER").starts_with("-ERR wrong number"));
    assert!(gate.connect().call("SENTINEL FAILOVER jobs").starts_with("-ERR unknown subcommand"));
}

#[test]
fn leaderless_gate_reports_no_master_and_disconnects_only_sentinel_hosts() {
    let (mut gate, _node) = GateProcess::without_cluster("true", &["--timeout", "200ms"]);
    let mut worker = gate.connect();
    worker.send("BLPOP jobs 0\n");
    let mut other_host_client = TestClient::connect_from([127, 0, 0, 9], gate.address());
    assert!(other_host_client.call("GET a").starts_with("-LOADING"));
    gate.wait_for_output("cluster_waits");

    let mut sentinel_client = gate.connect();
    assert_eq!(sentinel_client.call(GET_MASTER_ADDR), "*-1");
    assert_eq!(worker.read_to_end(), b"");
    gate.wait_for_output("clients_dismissed clients=1 ");
    assert_eq!(sentinel_client.call("SENTINEL MASTERS"), "*0");
    assert_eq!(sentinel_client.call("SENTINEL MASTER any"), "-ERR No such master with that name");
    assert!(other_host_client.call("GET a").starts_with("-LOADING"));
}

#[test]
fn clients_cannot_publish_sentinel_events() {
    let mut gate = GateProcess::start(&start_cluster().0, &[]).wait_until_serving();
    let mut subscriber = gate.connect();
    subscriber.send("SUBSCRIBE +switch-master news\n");
    while subscriber.read_line() != ":2" {}
    assert_eq!(run_commands(gate.connect(), "PUBLISH +switch-master a\nPUBLISH news b"), ":0 :1");
    let expected = "*3 message news b *3 unsubscribe +switch-master :1 *3 unsubscribe news :0";
    assert_eq!(run_commands(subscriber, "UNSUBSCRIBE"), expected);
}

#[test]
fn require_login_applies_to_sentinel_commands() {
    let (mut gate, _node) = GateProcess::without_cluster("true", &["--require-login"]);
    assert!(gate.connect().call(GET_MASTER_ADDR).starts_with("-NOAUTH"));
}
