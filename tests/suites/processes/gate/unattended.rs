//! Simulates a year of cluster maintenance while BullMQ uses the cluster through the Sentinel
//! addresses of three gates. Programs are stopped and started, and raft.ini is edited, but nobody
//! runs `raft-ctl`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use raft_model::MemberRole;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, EXPANDED_CONFIG_FILE, PreviousRelease, Process, binary_path,
    isolated_command, repo_path, wait_until, wait_with_timeout,
};
use rustix::process::Signal;

use crate::membership::auto_join::{kill_and_wipe, wait_for_role};
use crate::membership::members::voter_ids;

const NEW_SETTINGS: &str = "[Cluster]\nAutoJoin = True\nMaxFeatureLevel = 13\n";

/// How many further jobs must have run after each step.
const JOBS_PER_STEP: usize = 5;

/// How long BullMQ may take to notice a job whose delivery was lost with a gate. It needs two
/// checks, 30 s apart. It skips a check while the previous check's key exists, and keys expire late
/// after an outage.
const STALLED_JOB_TIMEOUT: Duration = Duration::from_secs(150);

struct Deployment {
    /// The producer and the worker. They are never restarted.
    clients: Vec<Process>,
    gates: Vec<Process>,
    gate_addresses: Vec<String>,
    cluster: Cluster,
}

impl Deployment {
    fn start(node_binary: &Path) -> Deployment {
        let mut cluster = Cluster::new(&ClusterSpec {
            spare_count: 2,
            election_timeout: "1s",
            ..ClusterSpec::DEFAULT
        });
        (1..=3).for_each(|id| cluster.start_node_with_binary(id, node_binary));
        let address = |_| format!("{}:{}", cluster.address(1).0, cluster.allocate_port());
        let gate_addresses: Vec<String> = (0..3).map(address).collect();
        let mut deployment =
            Deployment { clients: Vec::new(), gates: Vec::new(), gate_addresses, cluster };
        deployment.gates = (0..3).map(|index| deployment.start_gate(index)).collect();
        let urls: Vec<String> =
            deployment.gate_addresses.iter().map(|addr| format!("sentinel://{addr}")).collect();
        for role in ["work", "produce"] {
            // The producer gets ten jobs a second.
            let line = r#"exec node "$@" < <(while echo $((job += 1)); do sleep 0.1; done)"#;
            let mut bash = Command::new("bash");
            bash.args(["-c", line, "bash"]).arg(repo_path("examples/queues/with_bullmq.js"));
            bash.args([role, &urls.join(";")]).env("PROGRAM", role);
            deployment.clients.push(deployment.cluster.launch(bash, role));
        }
        deployment.wait_for_jobs();
        deployment
    }

    fn start_gate(&self, index: usize) -> Process {
        let mut gate = isolated_command(&binary_path("raft-gate"));
        gate.args(["--etcd", "off", "--redis", &self.gate_addresses[index]]);
        self.cluster.launch(gate, "a gate")
    }

    /// Returns the jobs that have `event` in the clients' `record` file.
    fn jobs_with_event(&self, event: &str) -> BTreeSet<String> {
        let record =
            fs::read_to_string(self.cluster.directory().join("record")).unwrap_or_default();
        let jobs = record.lines().filter_map(|line| line.strip_prefix(event)?.split(' ').nth(1));
        jobs.map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_for_jobs(&self) {
        for event in ["acknowledged", "ran"] {
            let target = self.jobs_with_event(event).len() + JOBS_PER_STEP;
            wait_until("further jobs", || self.jobs_with_event(event).len() >= target);
        }
    }

    /// Starts a node with its unchanging command line, and waits until it is a voter and jobs run.
    #[track_caller]
    fn start_node(&mut self, id: u16, node_binary: &Path) {
        self.cluster.start_node_with_binary(id, node_binary);
        wait_for_role(&self.cluster, id, MemberRole::Voter);
        self.wait_for_jobs();
    }
}

#[test]
#[ignore = "needs BullMQ, the git history and --full"]
fn unattended_maintenance_loses_no_acknowledged_job() {
    let release = PreviousRelease::built();
    let mut deployment = Deployment::start(&release.raft_binary());
    let current_binary = deployment.cluster.node_binary.clone();

    // Upgrade.
    deployment.cluster.replace_in_config("[Cluster]\n", NEW_SETTINGS);
    for id in 1..=3 {
        deployment.cluster.node(id).shut_down();
        deployment.start_node(id, &current_binary);
    }

    // Kill each gate.
    for index in 0..3 {
        deployment.gates[index].kill();
        deployment.wait_for_jobs();
        deployment.gates[index] = deployment.start_gate(index);
    }

    // Wipe each node.
    for id in 1..=3 {
        kill_and_wipe(&mut deployment.cluster, id);
        deployment.start_node(id, &current_binary);
    }

    // Grow from three to five.
    let expanded_config =
        fs::read_to_string(deployment.cluster.directory().join(EXPANDED_CONFIG_FILE)).unwrap();
    deployment.cluster.write_config(&expanded_config.replace("[Cluster]\n", NEW_SETTINGS));
    deployment.cluster.start_node_with_binary(4, &current_binary);
    deployment.start_node(5, &current_binary);
    wait_for_role(&deployment.cluster, 4, MemberRole::Voter);

    // Restart everything, with all nodes at new addresses.
    deployment.cluster.stop_all(Signal::KILL);
    deployment.gates.clear();
    deployment.cluster.reassign_ports();
    (1..=5).for_each(|id| deployment.cluster.start_node_with_binary(id, &current_binary));
    deployment.gates = (0..3).map(|index| deployment.start_gate(index)).collect();
    deployment.wait_for_jobs();

    // Downgrade.
    deployment.cluster.replace_in_config(NEW_SETTINGS, "[Cluster]\n");
    for id in 1..=5 {
        deployment.cluster.node(id).shut_down();
        deployment.start_node(id, &release.raft_binary());
    }

    assert_eq!(voter_ids(&deployment.cluster), [1, 2, 3, 4, 5]);
    let acked_jobs = deployment.jobs_with_event("acknowledged");
    wait_with_timeout(STALLED_JOB_TIMEOUT, "each acknowledged job to have run", || {
        acked_jobs.is_subset(&deployment.jobs_with_event("ran")).then_some(())
    });
    assert!(deployment.clients.iter_mut().all(Process::is_running));
}
