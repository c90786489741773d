//! Tests of revocations that travel in the log. The nodes don't see the operator's revoked.pem.

use raft_client::{Client, ClientAuth};
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{NO_LOG_RETENTION, assert_contains, number_after};

use super::*;
use crate::membership::members::node_address;

const REVOKED: &str = "certificate was revoked";

/// Creates a cluster whose CA is in the directory `operator`, which `operate` uses. The nodes and the
/// other commands use copies of the certificates. No node is started.
fn cluster_with_operator(spec: &ClusterSpec, settings: &str) -> Cluster {
    let cluster = Cluster::new(spec);
    cluster.append_config(settings);
    write_tls_mode(&cluster, "require");
    let config = cluster.config().replace("Directory = tls", "Directory = operator");
    fs::write(cluster.directory().join("operator.ini"), config).expect("failed to write the file");
    operate(&cluster, "tls init");
    operate(&cluster, "tls issue node-4 user-ann user-bob");
    fs::create_dir(cluster.directory().join("tls")).expect("failed to create tls/");
    copy_file(&cluster, "ca.pem");
    for stem in ["node-1", "node-2", "node-3", "node-4", "client", "user-ann", "user-bob"] {
        if cluster.directory().join(format!("operator/{stem}.pem")).exists() {
            distribute(&cluster, stem);
        }
    }
    cluster
}

fn copy_file(cluster: &Cluster, name: &str) {
    let [from, to] = ["operator", "tls"].map(|it| cluster.directory().join(it).join(name));
    fs::copy(from, to).expect("failed to copy the file");
}

fn distribute(cluster: &Cluster, stem: &str) {
    copy_file(cluster, &format!("{stem}.key"));
    copy_file(cluster, &format!("{stem}.pem"));
}

#[track_caller]
fn operate(cluster: &Cluster, args: &str) -> String {
    ctl(cluster, &format!("-c operator.ini {args}"))
}

#[track_caller]
fn assert_refused(cluster: &Cluster, args: &str, parts: &[&str]) {
    let list = || fs::read(cluster.directory().join("operator/revoked.pem")).expect("no list");
    let list_before = list();
    for flag in [" --dry-run", ""] {
        let (code, output) = try_ctl(cluster, &format!("-c operator.ini {args}{flag}"));
        assert_ne!(code, 0, "{args}{flag}: {output}");
        assert_contains(&Vec::from_iter(output.split_whitespace()).join(" "), parts);
    }
    assert_eq!(list(), list_before);
}

/// A client that uses only node `id`, with the certificate that `stem` has in tls/ now.
fn client(cluster: &Cluster, id: u16, stem: &str) -> Client {
    let options = Options { patient: false, fixed: true, ..cluster.client_options([id]) };
    Client::from_setup(options.with_auth(&ClientAuth::new().tls(load_credentials(cluster, stem))))
}

#[track_caller]
fn wait_until_rejected(client: &mut Client, reason: &str) {
    wait_until(reason, || client.status().is_err_and(|error| error.to_string().contains(reason)));
}

/// Waits until these nodes follow a leader at the newest feature level, and have applied a new write.
fn wait_until_current(cluster: &Cluster, ids: impl IntoIterator<Item = u16>) {
    let index = wait_for("a write", || {
        let (code, output) = try_ctl(cluster, "-c operator.ini put key value --json");
        (code == 0).then(|| number_after(&output, "\"index\":"))
    });
    for id in ids {
        wait_until("the node to catch up", || {
            let status = client(cluster, id, "user-bob").status();
            status.is_ok_and(|it| it.applied.0 >= index && it.feature_level == FEATURE_LEVEL)
        });
    }
}

#[test]
fn revocation_reaches_all_nodes_and_survives_snapshots_and_restarts() {
    let mut cluster = cluster_with_operator(&ClusterSpec::DEFAULT, NO_LOG_RETENTION);
    cluster.start_all();
    wait_until_current(&cluster, 1..=3);
    cluster.node(3).shut_down();
    wait_until_current(&cluster, 1..=2);
    let mut anns = [1, 2].map(|id| client(&cluster, id, "user-ann"));
    // Ann's copy is a predecessor now.
    operate(&cluster, "tls renew user-ann");
    operate(&cluster, "tls revoke user-ann --dry-run");
    anns.iter_mut().for_each(|ann| drop(ann.status().expect("a dry run should revoke nothing")));
    operate(&cluster, "tls revoke user-ann");
    anns.iter_mut().for_each(|ann| wait_until_rejected(ann, REVOKED));
    assert_contains(&operate(&cluster, "log dump 1 --type tls_revoke"), &["of user ann"]);

    // Node 3 learns it from a snapshot, since the entry is compacted. A restart ends its segment.
    for id in [1, 2] {
        cluster.node(id).shut_down();
        cluster.start_node(id);
    }
    wait_until("the logs to be compacted", || {
        try_ctl(&cluster, "put key value");
        try_ctl(&cluster, "snapshot trigger");
        let first = |id| client(&cluster, id, "user-bob").status().map(|status| status.first.0);
        (1..=2).all(|id| first(id).is_ok_and(|index| index > 1))
    });
    cluster.start_node(3);
    wait_until_current(&cluster, 1..=3);
    cluster.node(3).wait_for_output("snapshot_installed");
    wait_until_rejected(&mut client(&cluster, 3, "user-ann"), REVOKED);
    // It needs no leader to remember.
    cluster.stop_all(Signal::KILL);
    cluster.start_node(3);
    wait_until_rejected(&mut client(&cluster, 3, "user-ann"), REVOKED);
    client(&cluster, 3, "user-bob").status().expect("bob should be accepted");
}

#[test]
fn voter_and_admin_lose_only_certificates_that_they_have_replaced() {
    let mut cluster = cluster_with_operator(&BASE_SPEC, "");
    cluster.start_all();
    wait_until_current(&cluster, 1..=3);
    for command in ["role set root --admin", "user add admin --role root", "user enable admin"] {
        operate(&cluster, command);
    }
    for id in 1..=3 {
        let reason = format!("node {id} is a voter");
        assert_refused(&cluster, &format!("tls revoke user-ann node-{id}"), &[&reason]);
    }
    assert_refused(&cluster, "tls revoke client", &["last credential of an admin"]);
    assert_refused(&cluster, "--cert tls/user-bob.pem tls revoke user-ann", &["permission denied"]);
    client(&cluster, 1, "user-ann").status().expect("a refused command should revoke nothing");

    let mut old_clients = ["node-3", "client"].map(|stem| client(&cluster, 1, stem));
    operate(&cluster, "tls renew --new-key node-3 client");
    assert_refused(&cluster, "tls revoke --previous node-3", &["node 3 is a voter"]);
    cluster.node(3).shut_down();
    distribute(&cluster, "node-3");
    cluster.start_node(3);
    wait_until_current(&cluster, 1..=3);
    operate(&cluster, "tls revoke --previous node-3 client");
    old_clients.iter_mut().for_each(|client| wait_until_rejected(client, REVOKED));
    wait_until_current(&cluster, 1..=3);

    // With a token, the admin can do without the certificate.
    let token = operate(&cluster, "user token admin");
    write_private_file(&cluster.directory().join("token"), &token);
    distribute(&cluster, "client");
    operate(&cluster, "--token-file token tls revoke client");
    wait_until_rejected(&mut client(&cluster, 1, "client"), REVOKED);
}

#[test]
fn cluster_that_has_only_revoked_certificates_recovers_without_a_leader() {
    let mut cluster = cluster_with_operator(&ClusterSpec { node_count: 2, ..BASE_SPEC }, "");
    // Node 2 uses its new certificate only until its next restart.
    operate(&cluster, "tls renew --new-key node-2 client");
    cluster.start_node(1);
    cluster.start_node_with(2, &["--set", "Tls.Directory=operator"]);
    wait_until_current(&cluster, 1..=2);
    operate(&cluster, "tls revoke --previous node-2 client");
    cluster.node(2).shut_down();
    cluster.start_node(2);
    wait_until("health to name the cause", || {
        try_ctl(&cluster, "-c operator.ini -n 1 health --json --timeout 1s").1.contains(REVOKED)
    });
    assert_ne!(try_ctl(&cluster, "-c operator.ini put key value --timeout 300ms").0, 0);

    // Without new certificates, the nodes can be told to accept the old ones.
    cluster.stop_all(Signal::TERM);
    (1..=2).for_each(|id| cluster.start_node_with(id, &["--ignore-permissions"]));
    wait_until("a write by the old admin", || try_ctl(&cluster, "put key value").0 == 0);
    cluster.stop_all(Signal::TERM);
    cluster.start_all();
    wait_until_rejected(&mut client(&cluster, 1, "client"), REVOKED);

    // A new certificate needs no entry in the log.
    cluster.node(2).wait_for_output("listening on");
    distribute(&cluster, "node-2");
    assert!(try_reload(&mut cluster, 2));
    wait_until_current(&cluster, 1..=2);
}

#[test]
fn removed_member_reads_nothing_and_returns_with_a_new_certificate() {
    let mut cluster = cluster_with_operator(&ClusterSpec { spare_count: 1, ..BASE_SPEC }, "");
    let join = ["--join", "--set", "Tls.Mode=require", "--set", "Tls.Directory=tls"];
    let add = format!("members add {} -y", node_address(&cluster, 4));
    cluster.start_all();
    wait_until_current(&cluster, 1..=3);
    let mut clients = [1, 2, 3].map(|id| client(&cluster, id, "node-4"));
    clients[0].status().expect("an unknown node should be accepted");
    cluster.start_node_with(4, &join);
    operate(&cluster, &add);
    clients.iter_mut().for_each(|client| drop(client.status().expect("a member is accepted")));
    operate(&cluster, "members rm 4 -y");
    clients.iter_mut().for_each(|client| wait_until_rejected(client, "no longer a member"));
    cluster.node(4).wait();
    operate(&cluster, "tls revoke node-4");
    wait_until_current(&cluster, 1..=3);

    // Node 3 knows of the removal and the revocation, but misses the return.
    cluster.node(3).shut_down();
    fs::remove_dir_all(cluster.data_directory(4)).expect("failed to remove the data directory");
    operate(&cluster, "tls renew node-4");
    distribute(&cluster, "node-4");
    cluster.start_node_with(4, &join);
    wait_until("node 4 to be added", || try_ctl(&cluster, &add).0 == 0);
    wait_until("node 4 to lead", || try_ctl(&cluster, "transfer-leader 4").0 == 0);
    cluster.start_node(3);
    wait_until_current(&cluster, 1..=4);
    client(&cluster, 3, "node-4").status().expect("node 4 is a member again");
}

#[test]
fn without_the_feature_level_or_a_leader_only_the_file_can_revoke() {
    let spec = ClusterSpec { extra_settings: "MaxFeatureLevel = 13", ..ClusterSpec::SINGLE_NODE };
    let mut cluster = cluster_with_operator(&spec, "");
    assert_refused(&cluster, "tls revoke user-ann --timeout 200ms", &["--offline user-ann"]);
    cluster.start_all();
    wait_until("a write", || try_ctl(&cluster, "put key value").0 == 0);
    assert_refused(&cluster, "tls revoke user-ann", &["needs feature level 14", "--offline"]);
    let mut ann = client(&cluster, 1, "user-ann");
    ann.status().expect("ann should be accepted");
    operate(&cluster, "tls revoke --offline user-ann");
    copy_file(&cluster, "revoked.pem");
    assert!(try_reload(&mut cluster, 1));
    wait_until("the rejection", || ann.status().is_err());
    cluster.node(1).wait_for_output(REVOKED);
}
