//! A year in the life of a cluster, while BullMQ uses it through Sentinel addresses. Programs are stopped and
//! started, and raft.ini is edited, but nobody runs `raft-ctl`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use raft_model::MemberRole;
use raft_test_cluster::harness::{
    Cluster, Earlier, GROWN, Process, Release, Shape, in_project, program, tool, wait_until,
    wait_up_to,
};
use rustix::process::Signal;

use crate::auto_join::{lose_directory, wait_for_role};
use crate::members::voters;

const NEW_KEYS: &str = "[Cluster]\nAutoJoin = True\nMaxFeatureLevel = 9\n";

/// How many further jobs must have run after each step.
const JOBS_PER_STEP: usize = 5;

/// How long BullMQ may take to notice a job whose delivery was lost with a gate. That needs two checks, 30 s apart.
/// It skips a check while the key of the last one lives, and keys expire late after an outage.
const STALLED_JOB_TIME: Duration = Duration::from_secs(150);

struct Site {
    /// The producer and the worker. They are never restarted.
    programs: Vec<Process>,
    gates: Vec<Process>,
    gate_addresses: Vec<String>,
    cluster: Cluster,
}

impl Site {
    fn start(release: &Path) -> Site {
        let mut cluster =
            Cluster::new(&Shape { spares: 2, election_timeout: "1s", ..Shape::USUAL });
        (1..=3).for_each(|id| cluster.start_node_of(id, release));
        let address = |_| format!("{}:{}", cluster.address(1).0, cluster.another_port());
        let gate_addresses: Vec<String> = (0..3).map(address).collect();
        let mut site = Site { programs: Vec::new(), gates: Vec::new(), gate_addresses, cluster };
        site.gates = (0..3).map(|number| site.start_gate(number)).collect();
        let urls: Vec<String> =
            site.gate_addresses.iter().map(|at| format!("sentinel://{at}")).collect();
        for role in ["work", "produce"] {
            // The producer gets ten jobs a second.
            let line = r#"exec node "$@" < <(while echo $((job += 1)); do sleep 0.1; done)"#;
            let mut bash = Command::new("bash");
            bash.args(["-c", line, "bash"]).arg(in_project("examples/queues/with_bullmq.js"));
            bash.args([role, &urls.join(";")]).env("PROGRAM", role);
            site.programs.push(site.cluster.launch(bash, role));
        }
        site.wait_for_jobs();
        site
    }

    fn start_gate(&self, number: usize) -> Process {
        let mut gate = program(&tool("raft-gate"));
        gate.args(["--etcd", "off", "--redis", &self.gate_addresses[number]]);
        self.cluster.launch(gate, "a gate")
    }

    /// The jobs for which the record has this event.
    fn jobs(&self, event: &str) -> BTreeSet<String> {
        let record =
            fs::read_to_string(self.cluster.directory().join("record")).unwrap_or_default();
        let jobs = record.lines().filter_map(|line| line.strip_prefix(event)?.split(' ').nth(1));
        jobs.map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_for_jobs(&self) {
        for event in ["acknowledged", "ran"] {
            let wanted = self.jobs(event).len() + JOBS_PER_STEP;
            wait_until("further jobs", || self.jobs(event).len() >= wanted);
        }
    }

    /// Starts a node with the one command line that it ever has, and waits until it votes and jobs run.
    #[track_caller]
    fn start_node(&mut self, id: u16, raft: &Path) {
        self.cluster.start_node_of(id, raft);
        wait_for_role(&self.cluster, id, MemberRole::Voter);
        self.wait_for_jobs();
    }
}

#[test]
#[ignore = "needs BullMQ, the git history and --full"]
fn no_acknowledged_job_is_lost_and_nobody_types_a_command() {
    let release = Earlier::built(Release::V0_8);
    let mut site = Site::start(&release.raft());
    let present = site.cluster.program.clone();

    // Upgrade.
    site.cluster.reconfigure("[Cluster]\n", NEW_KEYS);
    for id in 1..=3 {
        site.cluster.node(id).shut_down();
        site.start_node(id, &present);
    }

    // Kill each gate.
    for number in 0..3 {
        site.gates[number].kill();
        site.wait_for_jobs();
        site.gates[number] = site.start_gate(number);
    }

    // Empty each node.
    for id in 1..=3 {
        lose_directory(&mut site.cluster, id);
        site.start_node(id, &present);
    }

    // Grow from three to five.
    let grown = fs::read_to_string(site.cluster.directory().join(GROWN)).unwrap();
    site.cluster.write_config(&grown.replace("[Cluster]\n", NEW_KEYS));
    site.cluster.start_node_of(4, &present);
    site.start_node(5, &present);
    wait_for_role(&site.cluster, 4, MemberRole::Voter);

    // Restart everything, and all nodes at new addresses.
    site.cluster.end_all(Signal::KILL);
    site.gates.clear();
    site.cluster.move_all();
    (1..=5).for_each(|id| site.cluster.start_node_of(id, &present));
    site.gates = (0..3).map(|number| site.start_gate(number)).collect();
    site.wait_for_jobs();

    // Go back.
    site.cluster.reconfigure(NEW_KEYS, "[Cluster]\n");
    for id in 1..=5 {
        site.cluster.node(id).shut_down();
        site.start_node(id, &release.raft());
    }

    assert_eq!(voters(&site.cluster), [1, 2, 3, 4, 5]);
    let acknowledged = site.jobs("acknowledged");
    wait_up_to(STALLED_JOB_TIME, "each acknowledged job to have run", || {
        acknowledged.is_subset(&site.jobs("ran")).then_some(())
    });
    assert!(site.programs.iter_mut().all(Process::runs));
}
