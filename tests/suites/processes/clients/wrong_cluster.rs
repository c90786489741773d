//! Tests in which a known address starts to serve a different cluster, as with a stale DNS name
//! after a migration. Clients and the gate must stay pinned to the first cluster that they reached.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use raft_client::{Channel, Client, ClientAuth, ClientError, HandshakeOptions, RejectionReason};
use raft_model::{ClusterId, StartNumber};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, copy_directory, raw, wait_for, wait_until,
};
use raft_wire::HelloRejection;

use crate::gate::etcd::EtcdClient;
use crate::gate::{Gate, redis_query};

const SHORT_TIMEOUT_ARGS: [&str; 2] = ["--timeout", "1s"];

const CLUSTER_ID: &str = "00112233445566778899aabbccddeeff";

/// Restarts the only node at the same address, with `directory` as its data directory.
fn restart_with_directory(cluster: &mut Cluster, directory: &str) {
    cluster.node(1).kill();
    cluster.remove_member_records();
    cluster.start_node_with(1, &["--data", directory]);
    cluster.wait_for_leader();
}

fn start_payments_cluster() -> Cluster {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--data", "payments"]);
    cluster
}

#[test]
fn gate_stays_pinned_to_its_first_cluster() {
    let mut cluster = start_payments_cluster();
    let mut gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
    let mut redis = gate.connect();
    wait_until("a write", || redis_query::<()>(&mut redis, "SET owner payments").is_ok());

    restart_with_directory(&mut cluster, "staging");
    assert!(redis_query::<()>(&mut redis, "SET stray 1").is_err());
    let error =
        redis_query::<()>(&mut gate.connect(), "HSET stray field 1").unwrap_err().to_string();
    assert_contains(&error, &["this is cluster"]);
    // The gate's etcd side hasn't connected to a node yet.
    let error = EtcdClient::connect(&gate).call("kv/put", r#"{"key":"c3RyYXk="}"#);
    assert_contains(&error, &["this is cluster"]);
    gate.process.wait_for_output("cluster_replaced");
    assert_eq!(cluster.ctl("export"), "");
    assert_eq!(redis_query(&mut Gate::start(&cluster).connect(), "SET owner staging"), Ok(()));

    restart_with_directory(&mut cluster, "payments");
    let owner: String =
        wait_for("the original cluster", || redis_query(&mut redis, "GET owner").ok());
    assert_eq!(owner, "payments");
}

#[test]
fn client_is_pinned_to_cluster_bootstrapped_after_it_connected() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    let mut client = Client::new(cluster.retrying_options());
    assert_eq!(client.status().unwrap().cluster, None);
    cluster.start_node(2);
    cluster.start_node(3);
    client.put(b"owner", b"payments").unwrap();

    for id in cluster.ids() {
        cluster.node(id).kill();
    }
    cluster.remove_member_records();
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--data", &format!("staging-{id}")]);
    }
    cluster.wait_for_convergence();
    let read = client.with_time_limit(Duration::from_secs(2), |client| client.get(&[b"owner"]));
    let Err(ClientError::Refused(error)) = read else {
        panic!("the client switched clusters: {read:?}")
    };
    assert!(matches!(
        error.reason,
        RejectionReason::Door { code: HelloRejection::WRONG_CLUSTER, .. }
    ));
}

#[test]
fn snapshot_save_does_not_take_the_later_snapshot_of_another_cluster() {
    let [cluster, mut other] =
        [(); 2].map(|()| Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE));
    // The other cluster gets the higher term and index.
    other.node(1).shut_down();
    other.start_node(1);
    (0..10).for_each(|number| drop(other.ctl(&format!("put other{number} 1"))));
    other.ctl("snapshot trigger");
    let [first, second] = [&cluster, &other].map(|it| std::net::SocketAddr::from(it.address(1)));
    let output = cluster.try_ctl(&format!("snapshot save file --endpoints {first},{second}"));
    assert_contains(&output.stderr, &["different clusters"]);
    assert!(output.code != 0 && !cluster.directory().join("file").exists());
}

#[test]
fn configured_cluster_id_keeps_ctl_and_gate_off_other_cluster() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let original_config = cluster.config();
    cluster.replace_in_config("[Cluster]", &format!("[Cluster]\nClusterId = {CLUSTER_ID}"));
    let error = cluster.try_ctl("put stray 1 --json --timeout 1s");
    assert_contains(&error.stdout, &[r#""code":"wrong_cluster""#, CLUSTER_ID]);
    let gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
    let error = redis_query::<()>(&mut gate.connect(), "SET stray 1").unwrap_err().to_string();
    assert_contains(&error, &[CLUSTER_ID]);
    cluster.write_config(&original_config);
    assert_eq!(cluster.ctl("export"), "");
}

#[test]
fn name_that_was_set_keeps_all_clients_off_other_cluster() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut owner = cluster.client();
    owner.put_until_acked("owner", "payments");
    let original_config = cluster.config();
    let mut library_clients = Vec::new();
    // Nodes leave the default name to the client to check.
    for name in ["staging", "raft"] {
        cluster.write_config(&original_config.replace("Name = test", &format!("Name = {name}")));
        let reason = format!(r#"the name of this cluster is "test", not "{name}""#);
        // The library tries for its default timeout, so it runs meanwhile.
        let path = cluster.directory().join(format!("client-{name}.ini"));
        fs::copy(cluster.config_path(), &path).unwrap();
        library_clients.push(thread::spawn(|| Client::connect_with_config(path).map(drop)));
        // On a busy host, a short timeout can end before the handshake does.
        for line in ["del owner", "backup follow archive", "snapshot save file"] {
            wait_until(line, || {
                let output = cluster.try_ctl(&format!("{line} --timeout 1s"));
                assert_ne!(output.code, 0, "{line}");
                output.stderr.contains(&reason)
            });
        }
        let mut gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
        wait_until("the reason for Redis", || {
            let error = redis_query::<()>(&mut gate.connect(), "DEL owner").unwrap_err();
            error.to_string().contains("the name of this cluster")
        });
        wait_until("the reason for etcd", || {
            let error = EtcdClient::connect(&gate).call("kv/deleterange", r#"{"key":"b3duZXI="}"#);
            error.contains("the name of this cluster")
        });
        gate.process.wait_for_outputs(&["other_cluster", "the name of this cluster"]);
    }
    for client in library_clients {
        let error = client.join().unwrap().unwrap_err();
        assert_contains(&error.to_string(), &["the name of this cluster"]);
    }
    assert_eq!(owner.get("owner").as_deref(), Some("payments"));

    cluster.write_config(&original_config.replace("Name = test", ""));
    cluster.ctl("put ctl 1");
    assert_eq!(redis_query(&mut Gate::start(&cluster).connect(), "SET gate 1"), Ok(()));
    Client::connect_with_config(cluster.config_path()).unwrap().put(b"library", b"1").unwrap();
}

#[test]
fn name_is_checked_on_reconnecting() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let follower = cluster.wait_for_followers()[0];
    let mut options = cluster.client_options([follower]);
    options.cluster = Some("test".to_owned());
    let mut client = Client::new(options);
    client.put(b"owner", b"payments").unwrap();

    // The data, and so the cluster's id, stay the same.
    cluster.ids().for_each(|id| cluster.node(id).kill());
    cluster.replace_in_config("Name = test", "Name = staging");
    cluster.start_all();
    cluster.wait_for_leader();
    let error = client.get_one(b"owner").unwrap_err();
    assert_contains(&error.to_string(), &[r#"is "staging", not "test""#]);
}

#[test]
fn gate_reports_empty_or_older_cluster_with_same_configured_id() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("[Cluster]", &format!("[Cluster]\nClusterId = {CLUSTER_ID}"));
    cluster.start_node(1);
    cluster.wait_for_leader();
    cluster.node(1).shut_down();
    copy_directory(&cluster.data_directory(1), &cluster.directory().join("older"));
    cluster.start_node(1);
    let mut client = cluster.client();
    (0..20).for_each(|_| client.put_until_acked("owner", "payments"));
    let mut gate = Gate::start(&cluster);
    gate.process.wait_for_output("cluster_serves");
    restart_with_directory(&mut cluster, "unmounted");
    gate.process.wait_for_output("cluster_replaced");
    assert!(redis_query::<()>(&mut gate.connect(), "SET stray 1").is_err());
    assert_eq!(cluster.ctl("export"), "");
    restart_with_directory(&mut cluster, "older");
    gate.process.wait_for_output("cluster_emptied");
}

#[test]
fn ctl_shell_stays_pinned_regardless_of_command_options() {
    let mut cluster = start_payments_cluster();
    cluster.wait_for_leader();
    let mut command = cluster.ctl_command("shell");
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut shell = piped.spawn().unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    writeln!(stdin, "put owner payments").unwrap();
    BufReader::new(shell.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();

    restart_with_directory(&mut cluster, "staging");
    writeln!(stdin, "put stray 1 --timeout 1s").unwrap();
    drop(stdin);
    let stderr = shell.wait_with_output().unwrap().stderr;
    assert_contains(&String::from_utf8_lossy(&stderr), &["this is cluster"]);
    assert_eq!(cluster.ctl("export"), "");
}

#[test]
fn bootstrap_disconnects_clients_of_other_cluster() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    cluster.wait_for_status(1);
    let auth = ClientAuth::new().cluster_id(Some(ClusterId(7)));
    let handshake = HandshakeOptions::new(None, StartNumber(1)).with_auth(&auth);
    let mut socket = raw::connect(&cluster, 1);
    Channel::new(&handshake, None).write_to(&mut socket).unwrap();
    socket.read_exact(&mut [0]).unwrap();
    cluster.start_node(2);
    cluster.start_node(3);
    socket.read_to_end(&mut Vec::new()).expect("the node should close the connection");
}
