//! An address that has led to one cluster leads to another, as after a move with a stale name in DNS.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;
use std::time::Duration;

use raft_client::{Access, Channel, Client, Failure, Greeting, Reason};
use raft_model::{ClusterId, StartNumber};
use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, copy, raw, wait_for, wait_until,
};
use raft_wire::HelloRefusal;

use crate::gate::etcd::Client as EtcdClient;
use crate::gate::{Gate, ask};

const IMPATIENT: [&str; 2] = ["--timeout", "1s"];

const ID: &str = "00112233445566778899aabbccddeeff";

/// Starts the only node again on this data directory, at the same address.
fn serve_from(cluster: &mut Cluster, directory: &str) {
    cluster.node(1).kill();
    cluster.start_node_with(1, &["--data", directory]);
    cluster.wait_for_leader();
}

fn start_payments() -> Cluster {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.start_node_with(1, &["--data", "payments"]);
    cluster
}

#[test]
fn a_gate_stays_with_its_cluster_and_a_new_one_takes_the_other() {
    let mut cluster = start_payments();
    let mut gate = Gate::start_with(&cluster, &IMPATIENT);
    let mut redis = gate.connect();
    wait_until("a write", || ask::<()>(&mut redis, "SET owner payments").is_ok());

    serve_from(&mut cluster, "staging");
    assert!(ask::<()>(&mut redis, "SET stray 1").is_err());
    let refused = ask::<()>(&mut gate.connect(), "HSET stray field 1").unwrap_err().to_string();
    assert_contains(&refused, &["this is cluster"]);
    // This side of the gate has no connection yet.
    let refused = EtcdClient::connect(&gate).ask("kv/put", r#"{"key":"c3RyYXk="}"#);
    assert_contains(&refused, &["this is cluster"]);
    gate.process.wait_for_output("cluster_replaced");
    assert_eq!(cluster.ctl("export"), "");
    assert_eq!(ask(&mut Gate::start(&cluster).connect(), "SET owner staging"), Ok(()));

    serve_from(&mut cluster, "payments");
    let owner: String = wait_for("its own cluster", || ask(&mut redis, "GET owner").ok());
    assert_eq!(owner, "payments");
}

#[test]
fn a_client_stays_with_a_cluster_that_has_formed_while_it_was_connected() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    let mut client = Client::new(cluster.patient());
    assert_eq!(client.status().unwrap().cluster, None);
    cluster.start_node(2);
    cluster.start_node(3);
    client.put(b"owner", b"payments").unwrap();

    for id in cluster.ids() {
        cluster.node(id).kill();
    }
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--data", &format!("staging-{id}")]);
    }
    cluster.wait_until_all_have_caught_up();
    let read = client.within(Duration::from_secs(2), |client| client.get(&[b"owner"]));
    let Err(Failure::Refused(refused)) = read else { panic!("it has moved: {read:?}") };
    assert!(matches!(refused.reason, Reason::Door { code: HelloRefusal::WRONG_CLUSTER, .. }));
}

#[test]
fn a_configured_id_keeps_programs_from_another_cluster() {
    let cluster = Cluster::elected(&Shape::LONE);
    let own = cluster.config();
    cluster.reconfigure("[Cluster]", &format!("[Cluster]\nClusterId = {ID}"));
    let refused = cluster.try_ctl("put stray 1 --json --timeout 1s");
    assert_contains(&refused.out, &[r#""code":"wrong_cluster""#, ID]);
    let gate = Gate::start_with(&cluster, &IMPATIENT);
    let refused = ask::<()>(&mut gate.connect(), "SET stray 1").unwrap_err().to_string();
    assert_contains(&refused, &[ID]);
    cluster.write_config(&own);
    assert_eq!(cluster.ctl("export"), "");
}

#[test]
fn a_gate_says_so_when_the_nodes_come_back_empty_or_older_under_a_configured_id() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.reconfigure("[Cluster]", &format!("[Cluster]\nClusterId = {ID}"));
    cluster.start_node(1);
    cluster.wait_for_leader();
    cluster.node(1).shut_down();
    copy(&cluster.data_directory(1), &cluster.directory().join("older"));
    cluster.start_node(1);
    let mut client = cluster.client();
    (0..20).for_each(|_| client.put_until_done("owner", "payments"));
    let mut gate = Gate::start(&cluster);
    gate.process.wait_for_output("cluster_serves");
    serve_from(&mut cluster, "unmounted");
    gate.process.wait_for_output("cluster_replaced");
    assert!(ask::<()>(&mut gate.connect(), "SET stray 1").is_err());
    assert_eq!(cluster.ctl("export"), "");
    serve_from(&mut cluster, "older");
    gate.process.wait_for_output("cluster_emptied");
}

#[test]
fn the_commands_of_a_shell_stay_with_one_cluster_whatever_their_options() {
    let mut cluster = start_payments();
    cluster.wait_for_leader();
    let mut command = cluster.ctl_command("shell");
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut shell = piped.spawn().unwrap();
    let mut lines = shell.stdin.take().unwrap();
    writeln!(lines, "put owner payments").unwrap();
    BufReader::new(shell.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();

    serve_from(&mut cluster, "staging");
    writeln!(lines, "put stray 1 --timeout 1s").unwrap();
    drop(lines);
    let errors = shell.wait_with_output().unwrap().stderr;
    assert_contains(&String::from_utf8_lossy(&errors), &["this is cluster"]);
    assert_eq!(cluster.ctl("export"), "");
}

#[test]
fn a_node_that_forms_a_cluster_disconnects_the_clients_of_another() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    cluster.wait_for_status(1);
    let access = Access::new().cluster_id(Some(ClusterId(7)));
    let greeting = Greeting::new(None, StartNumber(1)).with(&access);
    let mut socket = raw::connect(&cluster, 1);
    Channel::new(&greeting, None).write_to(&mut socket).unwrap();
    socket.read_exact(&mut [0]).unwrap();
    cluster.start_node(2);
    cluster.start_node(3);
    socket.read_to_end(&mut Vec::new()).expect("the node closes the connection");
}
