//! A rolling update in which each node returns at a new IP address, while DNS keeps giving the old one.

use std::net::{IpAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use raft_test_cluster::harness::{Cluster, Shape, in_project, label, run, tool, wait_until};

use super::{Gate, ask};

struct Pods {
    cluster: Cluster,
    /// Nothing answers at the address of a deleted pod, and nothing refuses either.
    deleted: Vec<TcpListener>,
}

impl Pods {
    fn start(cluster: Cluster) -> Pods {
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o"]).arg(cluster.directory().join("pod.so"));
        run(compile.arg(in_project("tests/suites/processes/gate/stale_names.c"))).expect(0);
        let mut pods = Pods { cluster, deleted: Vec::new() };
        for id in pods.cluster.ids() {
            pods.start_node(id, pods.cached_ip());
        }
        pods
    }

    fn cached_ip(&self) -> IpAddr {
        self.cluster.address(1).0
    }

    /// The command that runs a program in a pod with this address. Only pods know the nodes by name.
    fn starter(&self, ip: IpAddr) -> Vec<String> {
        let mut words = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.cluster.directory().join("pod.so").display()),
            format!("CACHED_IP={}", self.cached_ip()),
            format!("POD_IP={ip}"),
        ];
        let name = |id| format!("RAFT_NODE_{}_HOST=node-{id}.pods.test", label(id));
        words.extend(self.cluster.ids().map(name));
        words
    }

    fn start_node(&mut self, id: u16, ip: IpAddr) {
        let mut starter = self.starter(ip);
        starter.push(format!("RAFT_NODE_{}_LISTEN={ip}", label(id)));
        self.cluster.start_node_under(id, &Vec::from_iter(starter.iter().map(String::as_str)));
    }

    fn start_gate(&self) -> Gate {
        let mut starter = self.starter(self.cached_ip());
        starter.push("RAFT_LOG=debug".to_owned());
        Gate::start_under(&self.cluster, &Vec::from_iter(starter.iter().map(String::as_str)))
    }

    fn transfer_leadership(&self, to: u16) {
        let starter = self.starter(self.cached_ip());
        let mut command = Command::new(&starter[0]);
        command.args(&starter[1..]).arg(tool("raft-ctl"));
        command.args(["-c", "raft.ini", "transfer-leader", &to.to_string()]);
        command.current_dir(self.cluster.directory());
        wait_until("the transfer", || command.output().is_ok_and(|ran| ran.status.success()));
    }

    fn delete(&mut self, id: u16) {
        self.cluster.node(id).shut_down();
        self.deleted.push(TcpListener::bind(self.cluster.address(id)).expect("the port is free"));
    }

    /// Restarts a node at a new address, which it returns once the node knows a leader.
    fn replace(&mut self, id: u16) -> IpAddr {
        self.delete(id);
        // Each cluster has an address that no other test uses.
        let (ip, _) = Cluster::new(&Shape::LONE).address(1);
        self.start_node(id, ip);
        self.cluster.node(id).wait_for_output("leader leader=");
        ip
    }
}

/// Writes before, during and after `work`, and fails if a write does.
fn write_during(mut client: redis::Connection, work: impl FnOnce()) {
    let mut write = move || {
        let began = Instant::now();
        ask::<u64>(&mut client, "INCR writes").expect("no write fails");
        began.elapsed()
    };
    write();
    let (working, progress) = mpsc::channel::<()>();
    let writer = thread::spawn(move || {
        let mut longest = Duration::ZERO;
        while progress.try_recv() == Err(TryRecvError::Empty) {
            longest = longest.max(write());
        }
        longest.max(write())
    });
    work();
    drop(working);
    println!("the longest write took {:?}", writer.join().expect("all writes succeed"));
}

/// Updates the nodes from the last to the first, as Kubernetes does.
fn update_all(cluster: Cluster, leader: u16) {
    let mut pods = Pods::start(cluster);
    for id in pods.cluster.ids() {
        pods.cluster.node(id).wait_for_output("feature_level");
    }
    pods.transfer_leadership(leader);
    let mut gate = pods.start_gate();
    gate.process.wait_for_output("cluster_serves");
    write_during(gate.connect(), || {
        for id in [3, 2] {
            let ip = pods.replace(id);
            // A pod takes longer to become ready than the gate pauses between two probes.
            gate.process.wait_for_output(&format!("node {id} is at {ip}"));
        }
        // From now on no name leads to a node, and the two that have moved must have found each other.
        pods.delete(1);
    });
}

#[test]
fn no_write_fails_if_the_leader_moves_last() {
    update_all(Cluster::new(&Shape::USUAL), 1);
}

#[test]
fn no_write_fails_with_tls_if_the_leader_moves_first() {
    update_all(Cluster::secured(&Shape::USUAL, "require"), 3);
}

#[test]
fn a_new_gate_finds_a_leader_that_has_moved() {
    let mut pods = Pods::start(Cluster::new(&Shape::USUAL));
    pods.cluster.wait_until_all_have_caught_up();
    pods.replace(3);
    pods.transfer_leadership(3);
    assert_eq!(ask(&mut pods.start_gate().connect(), "INCR writes"), Ok(1));
}
