//! Tests that nodes whose volumes are missing bootstrap no cluster, unless `raft-ctl bootstrap`
//! requests one.

use std::fs;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, assert_contains, raft_command, wait_until,
};
use rustix::process::Signal;

use super::auto_join::{AUTO_JOIN, bootstrap_cluster, wait_for_pending_reason};

const WAS_MEMBER: &str = "has been a member before";

/// Moves the parent of all data directories to `name`.
fn unmount(cluster: &Cluster, name: &str) {
    fs::rename(cluster.directory().join("data"), cluster.directory().join(name))
        .expect("the data exists");
}

fn restart_without_volumes(cluster: &mut Cluster, volume_name: &str) {
    cluster.stop_all(Signal::KILL);
    unmount(cluster, volume_name);
    cluster.start_all();
}

#[track_caller]
fn assert_all_on_hold(cluster: &Cluster, reason: &str) {
    cluster.ids().for_each(|id| wait_for_pending_reason(cluster, id, reason));
}

#[test]
fn former_members_wait_for_their_volumes_or_a_request() {
    let mut cluster = bootstrap_cluster(&AUTO_JOIN);
    cluster.client().put_until_acked("kept", "yes");
    restart_without_volumes(&mut cluster, "volume");
    assert_all_on_hold(&cluster, WAS_MEMBER);
    cluster.node(1).wait_for_outputs(&["bootstrap_on_hold", "raft.ini.state/member-1"]);
    let health = cluster.try_ctl("health --json").stdout;
    assert_contains(&health, &["not_formed", "mount the volumes", "`raft-ctl bootstrap`"]);

    cluster.stop_all(Signal::KILL);
    unmount(&cluster, "beneath");
    fs::rename(cluster.directory().join("volume"), cluster.directory().join("data")).unwrap();
    // Release 0.13 has left no records, so a member must write its own when it starts.
    cluster.remove_member_records();
    cluster.start_all();
    cluster.wait_until_all_respond();
    assert_contains(&cluster.ctl("bootstrap"), &["exists already; nothing was changed"]);
    assert_eq!(cluster.client().get("kept").as_deref(), Some("yes"));

    restart_without_volumes(&mut cluster, "volume");
    assert_all_on_hold(&cluster, WAS_MEMBER);
    assert_contains(&cluster.ctl("bootstrap"), &["bootstrapped cluster"]);
    assert_eq!(cluster.client().get("kept"), None);
}

#[test]
fn request_needs_all_nodes_and_a_certificate_and_works_once() {
    let spec = ClusterSpec { extra_settings: "FormCluster = False", ..ClusterSpec::DEFAULT };
    let mut cluster = Cluster::with_tls(&spec, "prefer");
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(1).wait_for_output("bootstrap_on_hold");
    wait_for_pending_reason(&cluster, 1, "FormCluster is off");
    let output = cluster.try_ctl("bootstrap --timeout 1s");
    assert_contains(&output.stderr, &["node 3", "nothing was changed"]);
    output.expect_code(4);

    cluster.start_node_with(3, &["--join"]);
    let output = cluster.try_ctl("bootstrap --timeout 60s");
    assert_contains(&output.stderr, &["node 3: it was started with --join"]);
    output.expect_code(6);
    cluster.node(3).kill();
    cluster.start_node(3);
    fs::write(cluster.directory().join("plain.ini"), cluster.config().replace("prefer", "off"))
        .unwrap();
    let output = cluster.try_ctl("-c plain.ini bootstrap --timeout 60s");
    assert_contains(&output.stderr, &["needs a certificate"]);
    output.expect_code(6);
    assert_contains(&cluster.ctl("bootstrap --dry-run"), &["would send"]);
    assert!(!cluster.ctl("events").contains("bootstrap_requested"));

    assert_contains(&cluster.ctl("bootstrap --json"), &[r#""bootstrapped":true"#]);
    assert_contains(&cluster.ctl("events"), &["bootstrap_requested"]);
    assert_contains(&cluster.ctl("bootstrap --json"), &[r#""bootstrapped":false"#]);
    restart_without_volumes(&mut cluster, "volume");
    assert_all_on_hold(&cluster, "FormCluster is off");
}

/// Starts node 1 with the home directory `home`, and no other state directory.
fn start_with_home(cluster: &Cluster, home: &str) -> Process {
    let mut command = raft_command();
    command.args(["-c", "raft.ini", "-n", "1", "--form"]).env_remove("XDG_STATE_HOME");
    command.env("HOME", cluster.directory().join(home));
    cluster.launch(command, "node 1")
}

#[test]
fn record_goes_to_the_home_directory_or_else_every_bootstrap_needs_a_request() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    // Unlike a mode, a file in the directory's place also stops root.
    fs::write(cluster.directory().join("raft.ini.state"), "").unwrap();
    let mut node = start_with_home(&cluster, "home");
    wait_for_pending_reason(&cluster, 1, "can't tell whether this is its first start");
    cluster.ctl("bootstrap");
    node.wait_for_output("member_not_recorded");
    node.kill();

    unmount(&cluster, "first");
    fs::create_dir(cluster.directory().join("home")).unwrap();
    let mut node = start_with_home(&cluster, "home");
    cluster.wait_for_leader();
    node.kill();
    unmount(&cluster, "second");
    let mut node = start_with_home(&cluster, "home");
    node.wait_for_output("home/.local/state/raft/member-1-");
    wait_for_pending_reason(&cluster, 1, WAS_MEMBER);
}

#[test]
fn cluster_of_one_supervisor_starts_afresh_without_its_data() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.client().put_until_acked("old", "value");
    cluster.stop_all(Signal::TERM);
    unmount(&cluster, "deleted");
    let _supervisor = cluster.supervise(raft_command(), &[]);
    wait_until("a new cluster", || {
        cluster.status(1).is_some_and(|status| status.cluster.is_some())
    });
    assert_eq!(cluster.client().get("old"), None);
}
