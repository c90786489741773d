//! Tests of administrative operations in a cluster with TLS and permissions.

use raft_client::{Client, ClientAuth};
use raft_test_cluster::harness::Process;

use super::*;
use crate::membership::members::node_address;

const JOIN_ARGS: [&str; 5] = ["--join", "--set", "Tls.Mode=require", "--set", "Tls.Directory=tls"];

#[test]
fn admin_with_token_adds_and_replaces_members() {
    let mut cluster = cluster_with_permissions(&ClusterSpec { spare_count: 1, ..BASE_SPEC });
    ctl(&cluster, "tls issue node-4");
    issue_token(&cluster, "admin");
    cluster.start_node_with(4, &JOIN_ARGS);
    let add_command = format!("--token-file token members add {}", node_address(&cluster, 4));
    ctl(&cluster, &add_command);
    // The command is idempotent.
    ctl(&cluster, &add_command);

    cluster.node(3).kill();
    fs::remove_dir_all(cluster.data_directory(3)).expect("failed to remove the data directory");
    cluster.start_node_with(3, &JOIN_ARGS);
    ctl(&cluster, "--token-file token members replace 3 -y");
    wait_for("four voters", || {
        try_ctl(&cluster, "status --json").1.matches("\"voter\":true").nth(3).map(drop)
    });

    // Only the first entry of each change is the admin's. All nodes can read them from disk.
    cluster.node(1).kill();
    let changes = ctl(&cluster, "log dump 1 --type configuration --user admin --json");
    assert_eq!(changes.matches(r#""user":"admin""#).count(), 2, "{changes}");
    cluster.start_node(1);
    cluster.node(2).kill();
    wait_for("a write", || (try_ctl(&cluster, "put key value").0 == 0).then_some(()));
}

#[test]
fn unverified_token_gets_only_status_until_node_joins() {
    let mut cluster =
        cluster_with_permissions(&ClusterSpec { node_count: 1, spare_count: 1, ..BASE_SPEC });
    ctl(&cluster, "tls issue node-2");
    ctl(&cluster, "put key secret");
    cluster.start_node_with(2, &JOIN_ARGS);
    let anonymous =
        ClientAuth::new().tls_files(ca_only_files(&cluster)).expect("failed to load ca.pem");
    let wrong_token = anonymous.clone().token(b"a guess").expect("the token has a valid length");
    let options = Options { patient: false, fixed: true, ..cluster.client_options([2]) };
    let mut client = Client::from_setup(options.clone().with_auth(&wrong_token));
    wait_for("the node to respond", || client.status().ok());
    client.events(0).expect_err("events require an authenticated user");
    Client::from_setup(options.with_auth(&anonymous))
        .status()
        .expect_err("a client without a token should be rejected");
    client.status().expect("the client should still be connected");

    ctl(&cluster, &format!("members add {}", node_address(&cluster, 2)));
    let error = client.status().expect_err("the connection should have been closed");
    assert!(error.to_string().contains("a client needs a certificate"), "{error}");
}

#[test]
fn new_node_that_rejects_admin_is_not_reported_as_down() {
    let mut cluster =
        cluster_with_permissions(&ClusterSpec { node_count: 1, spare_count: 1, ..BASE_SPEC });
    let (other_ca, directory) = (TestCa::new("other"), cluster.directory().join("other"));
    fs::create_dir(&directory).expect("failed to create the directory");
    write_private_file(&directory.join("ca.pem"), &other_ca.pem());
    other_ca.issue("node-2.test.raft.internal", 2).write(&directory, "node-2");
    cluster.start_node_with(2, &[&JOIN_ARGS[..4], &["Tls.Directory=other"]].concat());
    let (code, output) =
        try_ctl(&cluster, &format!("--json members add {}", node_address(&cluster, 2)));
    assert!(code != 0 && output.contains("the new node is running"), "{output}");
    assert!(output.contains("compare [Tls]") && !output.contains("start it"), "{output}");
}

/// A node that is catching up doesn't know the admin's token yet. In this test the admin doesn't
/// trust the node's CA instead, which has the same effect but is permanent.
#[test]
fn adding_a_node_can_be_repeated_while_only_the_leader_can_reach_it() {
    let mut cluster =
        cluster_with_permissions(&ClusterSpec { node_count: 1, spare_count: 1, ..BASE_SPEC });
    let (other_ca, directory) = (TestCa::new("other"), cluster.directory().join("tls"));
    let first_ca = fs::read_to_string(directory.join("ca.pem")).expect("failed to read ca.pem");
    write_private_file(&directory.join("first-ca"), &first_ca);
    write_private_file(&directory.join("ca.pem"), &(first_ca + &other_ca.pem()));
    assert!(try_reload(&mut cluster, 1));
    other_ca.issue("node-2.test.raft.internal", 2).write(&directory, "node-2");
    cluster.start_node_with(2, &JOIN_ARGS);
    let add_command = format!("members add {}", node_address(&cluster, 2));
    ctl(&cluster, &add_command);
    ctl(&cluster, &format!("--ca tls/first-ca {add_command}"));
}

#[test]
fn node_that_ignores_permissions_is_reported_until_restart() {
    let mut cluster = cluster_with_permissions(&ClusterSpec { node_count: 1, ..BASE_SPEC });
    for (flags, ignored_by) in [(&["--ignore-permissions"][..], "[1]"), (&[], "[]")] {
        cluster.node(1).kill();
        cluster.start_node_with(1, flags);
        let ignores_permissions = !flags.is_empty();
        assert_eq!(
            ctl(&cluster, "user ls").contains("node 1 runs with --ignore"),
            ignores_permissions
        );
        let users_json = ctl(&cluster, "user ls --json");
        assert!(users_json.contains(&format!("\"ignored_by\":{ignored_by}")), "{users_json}");
        let (code, health) = try_ctl(&cluster, "health --json");
        assert_eq!(
            health.contains("\"permissions_ignored\",\"node\":1"),
            ignores_permissions,
            "{health}"
        );
        assert!(code == 1 || !ignores_permissions, "{health}");
    }
}

#[test]
fn workstation_with_a_token_replays_any_node_through_one_endpoint() {
    let cluster = cluster_with_permissions(&BASE_SPEC);
    for line in ["role set reader --backup", "user add eve --role reader", "snapshot trigger"] {
        ctl(&cluster, line);
    }
    issue_token(&cluster, "eve");
    assert_ne!(try_ctl(&cluster, "user rm admin").0, 0);
    let empty = cluster.directory().join("empty");
    fs::create_dir(&empty).expect("failed to create the directory");
    let (host, port) = cluster.address(1);
    let options = format!("-e {host}:{port} --ca ../tls/ca.pem --token-file ../token");
    let line = format!("{options} log tail 2 -f --type user_rm --replay");
    let mut command = cluster.ctl_command(&line);
    command.env_remove("RAFT_CONFIG").current_dir(&empty);
    let mut tail = Process::start(command, "tail", empty.join("output"));
    tail.wait_for_outputs(&["reading node 2 at ", "admin: REFUSED (last_admin): admin"]);
}
