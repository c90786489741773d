//! What admins do in a cluster with TLS and permissions.

use raft_client::{Access, Client as Library};

use super::*;
use crate::members::place;

const JOIN: [&str; 5] = ["--join", "--set", "Tls.Mode=require", "--set", "Tls.Directory=tls"];

#[test]
fn an_admin_with_a_token_adds_and_replaces_members() {
    let mut cluster = with_permissions(&Shape { spares: 1, ..SHAPE });
    ctl(&cluster, "tls issue node-4");
    new_token(&cluster, "admin");
    cluster.start_node_with(4, &JOIN);
    let add = format!("--token-file token members add {}", place(&cluster, 4));
    ctl(&cluster, &add);
    ctl(&cluster, &add);

    cluster.node(3).kill();
    fs::remove_dir_all(cluster.data_directory(3)).expect("it is ours");
    cluster.start_node_with(3, &JOIN);
    ctl(&cluster, "--token-file token members replace 3 -y");
    wait_for("four voters", || {
        try_ctl(&cluster, "status --json").1.matches("\"voter\":true").nth(3).map(drop)
    });
}

#[test]
fn a_token_that_a_waiting_node_cannot_check_gets_only_its_status_and_nothing_once_it_has_joined() {
    let mut cluster = with_permissions(&Shape { nodes: 1, spares: 1, ..SHAPE });
    ctl(&cluster, "tls issue node-2");
    ctl(&cluster, "put key secret");
    cluster.start_node_with(2, &JOIN);
    let nobody = Access::new().tls_files(ca_only(&cluster)).expect("the file is right");
    let guess = nobody.clone().token(b"a guess").expect("it has the right length");
    let options = Options { patient: false, fixed: true, ..cluster.options([2]) };
    let mut stranger = Library::with(options.clone().with(&guess));
    wait_for("the node to answer", || stranger.status().ok());
    stranger.events(0).expect_err("they are for users");
    Library::with(options.with(&nobody)).status().expect_err("it has no token at all");
    stranger.status().expect("it is connected");

    ctl(&cluster, &format!("members add {}", place(&cluster, 2)));
    let refused = stranger.status().expect_err("its connection was closed");
    assert!(refused.to_string().contains("a client needs a certificate"), "{refused}");
}

#[test]
fn a_new_node_that_refuses_the_admin_is_not_taken_for_one_that_is_down() {
    let mut cluster = with_permissions(&Shape { nodes: 1, spares: 1, ..SHAPE });
    let (other, directory) = (Authority::new("other"), cluster.directory().join("other"));
    fs::create_dir(&directory).expect("it is made");
    write(&directory.join("ca.pem"), &other.pem());
    other.issue("node-2.test.raft.internal", 2).write(&directory, "node-2");
    cluster.start_node_with(2, &[&JOIN[..4], &["Tls.Directory=other"]].concat());
    let (code, text) = try_ctl(&cluster, &format!("--json members add {}", place(&cluster, 2)));
    assert!(code != 0 && text.contains("the new node runs"), "{text}");
    assert!(text.contains("compare [Tls]") && !text.contains("start it"), "{text}");
}

/// A node that catches up doesn't know the admin's token yet. Here the admin doesn't know the node's CA,
/// which has the same effect and lasts.
#[test]
fn adding_a_node_can_be_repeated_while_only_the_leader_can_reach_it() {
    let mut cluster = with_permissions(&Shape { nodes: 1, spares: 1, ..SHAPE });
    let (other, directory) = (Authority::new("other"), cluster.directory().join("tls"));
    let first = fs::read_to_string(directory.join("ca.pem")).expect("it is there");
    write(&directory.join("first-ca"), &first);
    write(&directory.join("ca.pem"), &(first + &other.pem()));
    assert!(reload(&mut cluster, 1));
    other.issue("node-2.test.raft.internal", 2).write(&directory, "node-2");
    cluster.start_node_with(2, &JOIN);
    let add = format!("members add {}", place(&cluster, 2));
    ctl(&cluster, &add);
    ctl(&cluster, &format!("--ca tls/first-ca {add}"));
}

#[test]
fn a_node_that_ignores_permissions_is_named_until_it_is_restarted() {
    let mut cluster = with_permissions(&Shape { nodes: 1, ..SHAPE });
    for (flags, ignoring) in [(&["--ignore-permissions"][..], "[1]"), (&[], "[]")] {
        cluster.node(1).kill();
        cluster.start_node_with(1, flags);
        let is_ignored = !flags.is_empty();
        assert_eq!(ctl(&cluster, "user ls").contains("node 1 runs with --ignore"), is_ignored);
        let listed = ctl(&cluster, "user ls --json");
        assert!(listed.contains(&format!("\"ignored_by\":{ignoring}")), "{listed}");
        let (code, health) = try_ctl(&cluster, "health --json");
        assert_eq!(health.contains("\"permissions_ignored\",\"node\":1"), is_ignored, "{health}");
        assert!(code == 1 || !is_ignored, "{health}");
    }
}
