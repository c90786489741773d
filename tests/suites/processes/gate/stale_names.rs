//! Simulates a Kubernetes rolling update in which each node returns at a new IP address, while DNS
//! keeps returning the old one. Writes through the gate must not fail. The preloaded library
//! stale_names.c fakes the name resolution.

use std::net::{IpAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, binary_path, node_label, repo_path, run, wait_until,
};

use super::{Gate, redis_query};

struct PodCluster {
    cluster: Cluster,
    /// Listeners on the addresses of deleted pods, where a connection gets neither a response nor a
    /// reset.
    black_holes: Vec<TcpListener>,
}

impl PodCluster {
    fn start(cluster: Cluster) -> PodCluster {
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o"]).arg(cluster.directory().join("pod.so"));
        run(compile.arg(repo_path("tests/suites/processes/gate/stale_names.c"))).expect_code(0);
        let mut pods = PodCluster { cluster, black_holes: Vec::new() };
        for id in pods.cluster.ids() {
            pods.start_node(id, pods.cached_ip());
        }
        pods
    }

    /// The address that DNS keeps returning for every node.
    fn cached_ip(&self) -> IpAddr {
        self.cluster.address(1).0
    }

    /// The command that runs a program in a pod with this address. Only pods know the nodes by name.
    fn wrapper_command(&self, ip: IpAddr) -> Vec<String> {
        let mut args = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.cluster.directory().join("pod.so").display()),
            format!("CACHED_IP={}", self.cached_ip()),
            format!("POD_IP={ip}"),
        ];
        let host_variable = |id| format!("RAFT_NODE_{}_HOST=node-{id}.pods.test", node_label(id));
        args.extend(self.cluster.ids().map(host_variable));
        args
    }

    fn start_node(&mut self, id: u16, ip: IpAddr) {
        let mut wrapper = self.wrapper_command(ip);
        wrapper.push(format!("RAFT_NODE_{}_LISTEN={ip}", node_label(id)));
        self.cluster
            .start_node_with_wrapper(id, &Vec::from_iter(wrapper.iter().map(String::as_str)));
    }

    fn start_gate(&self) -> Gate {
        let mut wrapper = self.wrapper_command(self.cached_ip());
        wrapper.push("RAFT_LOG=debug".to_owned());
        Gate::start_with_wrapper(&self.cluster, &Vec::from_iter(wrapper.iter().map(String::as_str)))
    }

    fn transfer_leadership(&self, target: u16) {
        let wrapper = self.wrapper_command(self.cached_ip());
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(binary_path("raft-ctl"));
        command.args(["-c", "raft.ini", "transfer-leader", &target.to_string()]);
        command.current_dir(self.cluster.directory());
        wait_until("the transfer", || command.output().is_ok_and(|output| output.status.success()));
    }

    fn delete_pod(&mut self, id: u16) {
        self.cluster.node(id).shut_down();
        self.black_holes
            .push(TcpListener::bind(self.cluster.address(id)).expect("the port is free"));
    }

    /// Restarts a node at a new address, and returns that address once the node knows a leader.
    fn replace_pod(&mut self, id: u16) -> IpAddr {
        self.delete_pod(id);
        // Each cluster has an address that no other test uses.
        let (ip, _) = Cluster::new(&ClusterSpec::SINGLE_NODE).address(1);
        self.start_node(id, ip);
        wait_until("the node to know a leader", || {
            let output = self.cluster.node(id).output();
            output.contains(" following node ") || output.contains(" elected leader ")
        });
        ip
    }
}

/// Writes before, during and after `work`, and panics if any write fails.
fn write_during(mut client: redis::Connection, work: impl FnOnce()) {
    let mut write = move || {
        let started_at = Instant::now();
        redis_query::<u64>(&mut client, "INCR writes").expect("the command should succeed");
        started_at.elapsed()
    };
    write();
    let (stop_tx, stop_rx) = mpsc::channel::<()>();
    let writer = thread::spawn(move || {
        let mut max_latency = Duration::ZERO;
        while stop_rx.try_recv() == Err(TryRecvError::Empty) {
            max_latency = max_latency.max(write());
        }
        max_latency.max(write())
    });
    work();
    drop(stop_tx);
    println!("the longest write took {:?}", writer.join().expect("the client thread panicked"));
}

/// Updates the nodes from the last to the first, as Kubernetes does.
fn run_rolling_update(cluster: Cluster, leader: u16) {
    let mut pods = PodCluster::start(cluster);
    for id in pods.cluster.ids() {
        pods.cluster.node(id).wait_for_output("feature_level");
    }
    pods.transfer_leadership(leader);
    let mut gate = pods.start_gate();
    gate.process.wait_for_output("cluster_serves");
    write_during(gate.connect(), || {
        for id in [3, 2] {
            let ip = pods.replace_pod(id);
            // A real pod takes longer to become ready than the gate's probe interval.
            gate.process.wait_for_output(&format!("node {id} is at {ip}"));
        }
        // From now on no name resolves to a live node, so the two moved nodes must have found each
        // other.
        pods.delete_pod(1);
    });
}

#[test]
fn no_write_fails_if_the_leader_moves_last() {
    run_rolling_update(Cluster::new(&ClusterSpec::DEFAULT), 1);
}

#[test]
fn no_write_fails_with_tls_if_the_leader_moves_first() {
    run_rolling_update(Cluster::with_tls(&ClusterSpec::DEFAULT, "require"), 3);
}

#[test]
fn new_gate_finds_moved_leader() {
    let mut pods = PodCluster::start(Cluster::new(&ClusterSpec::DEFAULT));
    pods.cluster.wait_for_convergence();
    pods.replace_pod(3);
    pods.transfer_leadership(3);
    assert_eq!(redis_query(&mut pods.start_gate().connect(), "INCR writes"), Ok(1));
}
