//! The gate's answers to the questions for Redis Sentinel on its Redis port.

use std::net::SocketAddr;

use crate::support::{Client, Gate, cluster};

const WHO_IS_MASTER: &str = "SENTINEL get-master-addr-by-name any";

/// The lines of all replies with spaces between them, without the lengths of strings.
pub(crate) fn replies(mut client: Client, commands: &str) -> String {
    client.send(&format!("{commands}\n"));
    let text = String::from_utf8(client.finish()).unwrap();
    Vec::from_iter(text.lines().filter(|line| !line.starts_with('$'))).join(" ")
}

#[test]
fn a_gate_with_a_wildcard_address_names_the_one_that_the_client_has_used() {
    let (file, _) = cluster();
    for wildcard in ["0.0.0.0:0", "[::]:0"] {
        let mut gate = Gate::run("true", &file, &["--redis", wildcard, "--etcd", "off"]).serving();
        let port = gate.address().port();
        let connect = || Client::connect(SocketAddr::from(([127, 0, 0, 7], port)));
        assert_eq!(replies(connect(), WHO_IS_MASTER), format!("*2 127.0.0.7 {port}"));
        let masters = replies(connect(), "SENTINEL MASTERS");
        let expected = format!("*1 *18 name mymaster ip 127.0.0.7 port {port} flags master ");
        assert!(masters.starts_with(&expected), "{masters}");
    }
}

#[test]
fn the_address_and_the_names_can_be_set_and_resp3_gets_maps() {
    let file = cluster().0 + "[Gate]\nSentinelNames = jobs, cache\n";
    let mut gate = Gate::start(&file, &["--sentinel-address", "[::1]:7"]).serving();
    assert_eq!(replies(gate.connect(), WHO_IS_MASTER), "*2 ::1 7");
    let masters = replies(gate.connect(), "HELLO 3\nSENTINEL MASTERS\nSENTINEL MASTER other");
    for name in ["jobs", "cache", "other"] {
        assert!(masters.contains(&format!("%9 name {name} ip ::1 port 7 ")), "{masters}");
    }
    let others = "SENTINEL REPLICAS jobs\nSENTINEL SLAVES jobs\nSENTINEL SENTINELS jobs";
    assert_eq!(replies(gate.connect(), others), "*0 *0 *0");
    assert!(gate.connect().ask("SENTINEL MASTER").starts_with("-ERR wrong number"));
    assert!(gate.connect().ask("SENTINEL FAILOVER jobs").starts_with("-ERR unknown subcommand"));
}

#[test]
fn a_gate_without_a_leader_names_nobody_and_dismisses_only_hosts_that_have_asked() {
    let (mut gate, _node) = Gate::without_cluster("true", &["--timeout", "200ms"]);
    let mut worker = gate.connect();
    worker.send("BLPOP jobs 0\n");
    let mut of_other_host = Client::connect_from([127, 0, 0, 9], gate.address());
    assert!(of_other_host.ask("GET a").starts_with("-LOADING"));
    gate.wait_for_output("cluster_waits");

    let mut asker = gate.connect();
    assert_eq!(asker.ask(WHO_IS_MASTER), "*-1");
    assert_eq!(worker.rest(), b"");
    gate.wait_for_output("clients_dismissed clients=1 ");
    assert_eq!(asker.ask("SENTINEL MASTERS"), "*0");
    assert_eq!(asker.ask("SENTINEL MASTER any"), "-ERR No such master with that name");
    assert!(of_other_host.ask("GET a").starts_with("-LOADING"));
}

#[test]
fn no_client_can_publish_an_event_of_sentinel() {
    let mut gate = Gate::start(&cluster().0, &[]).serving();
    let mut subscriber = gate.connect();
    subscriber.send("SUBSCRIBE +switch-master news\n");
    while subscriber.line() != ":2" {}
    assert_eq!(replies(gate.connect(), "PUBLISH +switch-master a\nPUBLISH news b"), ":0 :1");
    let expected = "*3 message news b *3 unsubscribe +switch-master :1 *3 unsubscribe news :0";
    assert_eq!(replies(subscriber, "UNSUBSCRIBE"), expected);
}

#[test]
fn a_gate_that_requires_a_login_requires_it_for_sentinel_too() {
    let (mut gate, _node) = Gate::without_cluster("true", &["--require-login"]);
    assert!(gate.connect().ask(WHO_IS_MASTER).starts_with("-NOAUTH"));
}
