//! Tests of the liveness checks that the model checker runs on its states.

use raft_model::Message;
use raft_sim_script::{ScriptHost, ScriptRunner, stays_leader_when_isolated, try_recover};

fn build_cluster(commands: &[&str]) -> (Vec<ScriptHost>, Vec<Message>) {
    let mut runner = ScriptRunner::default();
    for command in commands {
        runner.execute(command);
    }
    (runner.hosts.into_values().collect(), runner.network)
}

#[test]
fn cluster_recovers_only_with_running_majority() {
    let (mut hosts, mut network) = build_cluster(&["cluster 3", "crash 2"]);
    assert!(try_recover(&mut hosts, &mut network));
    let (mut hosts, mut network) = build_cluster(&["cluster 3", "crash 2", "crash 3"]);
    assert!(!try_recover(&mut hosts, &mut network));
}

#[test]
fn isolated_leader_steps_down_unless_sole_voter() {
    for (cluster_command, stays_leader) in [("cluster 3", false), ("cluster 1", true)] {
        let (mut hosts, _) = build_cluster(&[cluster_command, "campaign 1", "stabilize"]);
        assert!(hosts[0].raft().leadership_term().is_some());
        assert_eq!(stays_leader_when_isolated(&mut hosts[0]), stays_leader);
    }
}
