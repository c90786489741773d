//! Tests that a CA rotation is checked against what the nodes have loaded. Each node has its own
//! directory, so that a copy can miss it.

use raft_client::{Client, ClientAuth};
use raft_test_cluster::harness::assert_contains;
use redis::Commands;

use super::*;
use crate::gate::Gate;

/// Copies files from the operator's directory to the host of node `id`.
fn copy_to_host(cluster: &Cluster, id: u16, files: &[&str]) {
    let host = cluster.directory().join(format!("host-{id}"));
    fs::create_dir_all(&host).expect("failed to create the directory");
    for file in files {
        fs::copy(cluster.directory().join("tls").join(file), host.join(file))
            .expect("failed to copy the file");
    }
}

/// Copies files, and makes the node load them at once.
fn deliver(cluster: &mut Cluster, id: u16, file: &str) {
    copy_to_host(cluster, id, &[file]);
    assert!(try_reload(cluster, id), "node {id} should load {file}");
}

fn start_node(cluster: &mut Cluster, id: u16) {
    cluster.start_node_with(id, &["--set", &format!("Tls.Directory=host-{id}")]);
}

fn start_cluster() -> Cluster {
    let mut cluster = Cluster::with_tls(&BASE_SPEC, "require");
    for id in cluster.ids() {
        copy_to_host(
            &cluster,
            id,
            &["ca.pem", &format!("node-{id}.pem"), &format!("node-{id}.key")],
        );
        start_node(&mut cluster, id);
    }
    ctl(&cluster, "put key value");
    cluster
}

/// Asserts that the command is refused for these reasons, and changes no certificate.
#[track_caller]
fn assert_refused(cluster: &Cluster, args: &str, reasons: &[&str]) -> String {
    let read_files = || {
        ["ca", "client", "node-1", "user-bob"]
            .map(|stem| fs::read(cluster.directory().join(format!("tls/{stem}.pem"))).ok())
    };
    let files = read_files();
    // On a busy host, a node may not respond within so short a timeout.
    let output = wait_for("the reasons", || {
        let (code, output) = try_ctl(cluster, &format!("{args} --timeout 500ms"));
        assert_eq!(code, 6, "{output}");
        reasons.iter().all(|reason| output.contains(reason)).then_some(output)
    });
    assert_eq!(read_files(), files);
    output
}

#[track_caller]
fn assert_unhealthy(cluster: &Cluster, args: &str, texts: &[&str]) {
    let (code, output) = try_ctl(cluster, args);
    assert_eq!(code, 1, "{output}");
    assert_contains(&output, texts);
}

#[test]
fn each_step_waits_for_the_nodes_and_clients_that_missed_the_previous_one() {
    let mut cluster = start_cluster();
    // The gate reloads the operator's files, but its idle connections keep the old certificate.
    let gate = Gate::start(&cluster);
    assert_eq!(gate.connect().incr("n", 1), Ok(1));
    ctl(&cluster, "tls renew ca");
    // It trusts both CAs, but never reloads its certificate.
    let auth = ClientAuth::new().tls(load_credentials(&cluster, "client"));
    let mut old_client = Client::from_setup(cluster.client_options([1]).with_auth(&auth));
    deliver(&mut cluster, 1, "ca.pem");
    assert_unhealthy(&cluster, "health", &["cas_differ", "by node 1, but not by nodes 2, 3"]);
    assert_unhealthy(&cluster, "tls show", &["node 2 doesn't trust", "node 3 doesn't trust"]);
    let output = assert_refused(&cluster, "tls renew", &["node 2 doesn't", "node 3 doesn't"]);
    assert!(!output.contains("node 1 doesn't"), "{output}");
    let (code, output) = try_ctl(&cluster, "tls issue user-bob --dry-run");
    assert_eq!(code, 6, "{output}");
    ctl(&cluster, "tls issue gate-example.com");

    // The command goes on by itself once the nodes have loaded the file.
    let mut renewal = cluster.start_ctl("tls renew");
    renewal.wait_for_output("waiting for files to be loaded");
    (2..=3).for_each(|id| deliver(&mut cluster, id, "ca.pem"));
    assert_eq!(renewal.wait(), 0, "{}", renewal.output());

    deliver(&mut cluster, 1, "node-1.pem");
    assert_contains(&ctl(&cluster, "tls show"), &["node 2 uses another certificate"]);
    assert_refused(&cluster, "tls revoke ca", &["node 2 uses a certificate", "node 3 uses a"]);
    assert_refused(&cluster, "tls revoke ca --offline", &["node 2 uses a certificate"]);
    deliver(&mut cluster, 2, "node-2.pem");
    cluster.node(3).kill();
    assert_refused(&cluster, "tls revoke ca", &["node 3 can't be asked", "--offline"]);
    copy_to_host(&cluster, 3, &["node-3.pem"]);
    start_node(&mut cluster, 3);
    wait_until("node 3", || try_ctl(&cluster, "health").0 == 0);
    wait_for("the old client to connect", || old_client.status().ok());
    assert_refused(&cluster, "tls revoke ca", &["user admin at 127.", "reaches node 1 with"]);
    drop(old_client);
    ctl(&cluster, "tls revoke ca");

    (1..=2).for_each(|id| deliver(&mut cluster, id, "ca.pem"));
    assert_unhealthy(&cluster, "health", &["cas_differ", "by node 3, but not by nodes 1, 2"]);
    assert_unhealthy(&cluster, "tls show", &["node 3 trusts", "which ca.pem lacks here"]);
    deliver(&mut cluster, 3, "ca.pem");
    ctl(&cluster, "tls show");
    ctl(&cluster, "put key rotated");
    assert_eq!(gate.connect().incr("n", 1), Ok(2));
    wait_until("a healthy cluster", || try_ctl(&cluster, "health").0 == 0);
}
