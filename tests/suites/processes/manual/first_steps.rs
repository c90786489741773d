//! Tests of what a new user reads while starting and killing nodes: the text log, and errors.

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, make_leader, wait_until};

#[test]
fn text_log_and_errors_describe_bootstrap_election_and_quorum_loss() {
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 5, ..ClusterSpec::DEFAULT });
    cluster.start_node(1);
    cluster.start_node_with(2, &["--log-format", "json"]);
    cluster.start_node(3);
    cluster.node(1).wait_for_output("waiting for nodes 4 and 5 to bootstrap");
    for command in ["put k v --timeout 1s", "-n 1 put k v --timeout 1s"] {
        wait_until("the advice to start the absent nodes", || {
            cluster.try_ctl(command).stderr.contains("hint: start raft on nodes 4 and 5,")
        });
    }
    assert_contains(&cluster.try_ctl("health").stdout, &["waiting for nodes 4 and 5"]);

    cluster.start_node(4);
    cluster.start_node(5);
    make_leader(&cluster, 2);
    cluster.node(4).kill();
    cluster.node(5).kill();
    make_leader(&cluster, 3);
    make_leader(&cluster, 1);
    cluster.node(1).wait_for_output(" with 3 of 5 votes [role]");
    cluster.node(3).wait_for_outputs(&["voted for node 1 in term ", "following node 1,"]);
    for command in ["transfer-leader 5 --timeout 1s", "transfer-leader 5 --dry-run"] {
        wait_until("the error that names the dead node", || {
            let output = cluster.try_ctl(command);
            output.code == 4 && output.stderr.contains("error: node 5 is unreachable")
        });
    }

    cluster.node(3).kill();
    cluster.node(1).wait_for_outputs(&["2 of 5 voters reachable, need 3", "Connection refused"]);
    let text = cluster.node(1).output();
    assert!(!text.contains("os error") && !text.contains("seconds="), "{text}");
    for json in [cluster.node(2).output(), cluster.ctl("events --json")] {
        assert_contains(&json, &[r#""event":"role","reason":"won the vote"}"#]);
        assert!(!json.contains("text_") && !json.contains("no_quorum"), "{json}");
    }
}

#[test]
fn log_commands_explain_that_in_memory_node_has_no_files() {
    let cluster = Cluster::new(&ClusterSpec {
        extra_settings: "StorageClass = InMemoryStorage",
        ..ClusterSpec::SINGLE_NODE
    });
    for command in ["-n 1 log ls", "log tail data/1", "-n 1 meta show", "log diff data/1 data/2"] {
        let output = cluster.try_ctl(command);
        assert_contains(&output.stderr, &["the nodes keep their logs only in memory"]);
        output.expect_code(2);
    }
}
