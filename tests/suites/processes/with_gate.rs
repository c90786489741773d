//! `--gate` and `--single`: one process runs a node and its gate.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, Process, Shape, assert_contains, lead, number_after, program, raft, raft_under, run,
    wait_for, wait_until,
};
use rustix::process::{Pid, Signal};

use crate::gate::ask;
use crate::identity::{put_back, take_image};
use crate::supervisor::{kill, last_started, process_of, wait_until_gone};
use crate::systemd::{JOURNAL, Manager};

/// A cluster that doesn't run yet, and an address for its gate.
struct Host {
    cluster: Cluster,
    redis: SocketAddr,
}

impl Host {
    fn new(shape: &Shape) -> Host {
        let cluster = Cluster::new(shape);
        let redis = SocketAddr::new(cluster.address(1).0, cluster.another_port());
        Host { cluster, redis }
    }

    fn start(&self, mut command: Command, flags: &str) -> Process {
        command.args(["--set", &format!("Gate.Redis={}", self.redis)]);
        command.args(["--set", "Gate.Etcd=off", "--set", "Gate.Timeout=20s"]);
        command.args(flags.split(' '));
        self.cluster.launch(command, flags)
    }

    /// Starts node 1 with a gate, and waits until that takes writes.
    fn serve(&self, command: Command) -> Process {
        let supervisor = self.start(command, "-n 1 --gate");
        self.wait_for_answer("SET greeting hello", "OK");
        supervisor
    }

    fn ask(&self, line: &str) -> redis::RedisResult<String> {
        let client = redis::Client::open(format!("redis://{}", self.redis))?;
        ask(&mut client.get_connection()?, line)
    }

    #[track_caller]
    fn wait_for_answer(&self, line: &str, expected: &str) {
        assert_eq!(wait_for("the gate to answer", || self.ask(line).ok()), expected);
    }
}

fn gate_of(supervisor: &Process) -> Pid {
    last_started(supervisor, "gate_started ")
}

/// The children of a process, including zombies.
fn children(pid: Pid) -> Vec<Pid> {
    let parent = format!("\nPPid:\t{pid}\n");
    let processes = fs::read_dir("/proc").expect("it is mounted").flatten();
    let children = processes.filter(|process| {
        fs::read_to_string(process.path().join("status")).is_ok_and(|text| text.contains(&parent))
    });
    children.filter_map(|child| Pid::from_raw(child.file_name().to_str()?.parse().ok()?)).collect()
}

#[test]
fn a_single_node_reads_no_file_and_keeps_its_data() {
    let host = Host::new(&Shape::LONE);
    host.cluster.write_config("this is no configuration");
    let (ip, port) = host.cluster.address(1);
    let flags = format!("--single --host {ip} --port {port}");
    let mut first = host.start(raft(), &flags);
    first.wait_for_output(&format!("1 node is up, A leads; try: raft-ctl -e {ip}:{port} put "));
    assert_eq!(host.ask("SET greeting hello").unwrap(), "OK");
    first.shut_down();

    let directory = host.cluster.directory();
    fs::rename(directory.join("datasets/single/1"), directory.join("moved")).unwrap();
    let mut second = host.start(raft(), &format!("{flags} --data moved"));
    host.wait_for_answer("GET greeting", "hello");
    second.shut_down();
}

#[test]
fn the_gate_of_all_nodes_outlives_one_of_them_and_logs_json() {
    let host = Host::new(&Shape::USUAL);
    let mut supervisor = host.start(raft(), "--all --gate --log-format json");
    host.wait_for_answer("SET greeting hello", "OK");
    let first = number_after(&supervisor.output(), "\"process\":");
    kill(Pid::from_raw(first as i32).expect("a process id"), Signal::KILL);
    supervisor.wait_for_output("\"left\":2");
    host.wait_for_answer("GET greeting", "hello");
    supervisor.shut_down();
    let output = supervisor.output();
    assert!(output.lines().all(|line| line.starts_with("{\"v\":1,")), "{output}");
}

#[test]
fn both_reload_and_the_gate_stops_before_the_node() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.start(raft(), "-n 1 --gate");
    // The children may not have their handlers yet.
    supervisor.wait_for_output("gate_started");
    supervisor.signal(Signal::HUP);
    wait_until("both to reload", || supervisor.output().matches(" reloaded").count() == 2);
    host.wait_for_answer("SET greeting hello", "OK");
    supervisor.shut_down();
    let output = supervisor.output();
    let (_, later) = output.split_once("gate_ended how=\"exit 0").expect("it has stopped cleanly");
    assert_contains(later, &["the process got a signal to stop"]);
}

#[test]
fn a_gate_is_restarted_until_it_works_and_its_node_runs_on() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.serve(raft());
    let config = host.cluster.config();
    host.cluster.configure("Wrong = 1");
    kill(gate_of(&supervisor), Signal::KILL);
    supervisor.wait_for_output("gate_ended how=\"exit 78");
    host.cluster.write_config(&config);
    host.wait_for_answer("GET greeting", "hello");
    supervisor.shut_down();
}

#[test]
fn a_gate_uses_the_cluster_of_its_node_while_the_other_hosts_run_an_empty_one() {
    assert_gate_follows_its_node(&Shape::USUAL);
    let cluster = "ClusterId = 00112233445566778899aabbccddeeff";
    assert_gate_follows_its_node(&Shape { cluster, ..Shape::USUAL });
}

fn assert_gate_follows_its_node(shape: &Shape) {
    let mut host = Host::new(shape);
    host.cluster.start_all();
    host.cluster.client().put_until_done("owner", "payments");
    host.cluster.wait_until_all_have_caught_up();
    host.cluster.end_all(Signal::KILL);
    for id in host.cluster.ids() {
        host.cluster.start_node_with(id, &["--data", &format!("unmounted-{id}")]);
    }
    host.cluster.client().put_until_done("owner", "nobody");
    host.cluster.wait_until_all_have_caught_up();

    // The volumes are mounted in turn. The short timeout is for the command that must fail.
    host.cluster.node(1).shut_down();
    host.cluster.wait_for_successor(1);
    let mut supervisor = host.start(raft(), "-n 1 --gate --set Gate.Timeout=1s");
    supervisor.wait_for_output("serving redis=");
    assert_eq!(host.ask("GET owner").ok(), None);
    host.cluster.node(2).kill();
    host.cluster.start_node(2);
    host.wait_for_answer("GET owner", "payments");
    supervisor.shut_down();
}

#[test]
fn a_supervised_node_on_an_old_image_rejoins_while_its_gate_serves() {
    let mut host = Host::new(&crate::auto_join::AUTOMATIC);
    host.cluster.start_all();
    let image = take_image(&mut host.cluster, 1);
    // Without node 3, the write needs the acknowledgement of node 1.
    lead(&host.cluster, 2);
    host.cluster.node(3).kill();
    host.cluster.client().put_until_done("owner", "payments");
    host.cluster.start_node(3);
    put_back(&mut host.cluster, 1, &image);

    let mut supervisor = host.start(raft(), "-n 1 --gate");
    supervisor.wait_for_outputs(&["regressed", "vote_restored"]);
    lead(&host.cluster, 1);
    host.wait_for_answer("GET owner", "payments");
    supervisor.shut_down();
}

#[test]
fn the_gate_is_upgraded_through_its_supervisor() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.serve(raft());
    let config = host.cluster.config();
    host.cluster.configure("Wrong = 1");
    supervisor.signal(Signal::USR2);
    supervisor.wait_for_output("not_restarted");
    host.cluster.write_config(&config);
    supervisor.signal(Signal::USR2);
    wait_until("the restart", || supervisor.output().matches("serving redis=").count() == 2);
    host.wait_for_answer("GET greeting", "hello");
    supervisor.shut_down();
    assert_eq!(supervisor.output().matches("gate_started").count(), 1);
}

#[test]
fn the_exit_code_is_that_of_the_node_and_no_process_stays() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.start(raft(), "-n 1 --gate --set Gate.Timeout=1s");
    supervisor.wait_for_output("cluster_serves");
    fs::remove_file(host.cluster.data_directory(1).join("identity")).unwrap();
    supervisor.ends_with(6, &["gate_ended how=\"exit 0"]);
    assert!(TcpStream::connect(host.redis).is_err());
}

#[test]
fn node_and_gate_end_when_their_supervisor_is_killed() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.start(raft(), "-n 1 --gate --join --set Gate.Timeout=1s");
    supervisor.wait_for_outputs(&["serving redis=", "waiting_to_join"]);
    supervisor.kill();
    wait_until_gone(&[process_of(&supervisor, 1), gate_of(&supervisor)]);
}

#[test]
fn a_gate_that_cannot_start_fails_the_whole_start() {
    let host = Host::new(&Shape::LONE);
    let alone = host.cluster.directory().join("raft");
    fs::hard_link(raft().get_program(), &alone).expect("both are in the target directory");
    let mut without_gate = program(&alone);
    without_gate.env("PATH", host.cluster.directory());
    host.start(without_gate, "-n 1 --gate").ends_with(78, &["raft-gate is missing"]);
    assert!(!host.cluster.data_directory(1).exists());

    let _taken = TcpListener::bind(host.redis).expect("the port is free");
    for flags in ["-n 1 --gate", "--all --gate"] {
        let mut supervisor = host.start(raft(), flags);
        supervisor.ends_with(75, &["gate | error: can't listen", "--set Gate.Redis=", "left=0"]);
        assert!(!supervisor.output().contains(" leads; "));
    }
}

#[test]
fn a_gate_that_does_not_stop_is_killed_and_the_node_still_shuts_down() {
    let host = Host::new(&Shape::LONE);
    let mut supervisor = host.start(raft(), "-n 1 --gate --set Gate.Timeout=100ms");
    supervisor.wait_for_output("serving redis=");
    kill(gate_of(&supervisor), Signal::STOP);
    supervisor.signal(Signal::TERM);
    supervisor.ends_with(128 + 9, &["gate_killed", "label=A how=\"exit 0"]);
}

#[test]
fn systemd_hears_of_the_node_and_a_gate_that_hangs_is_restarted() {
    let (host, manager) = (Host::new(&Shape::LONE), Manager::new());
    let [env, socket, _] = manager.start();
    let script = format!("export WATCHDOG_PID=$$ WATCHDOG_USEC=3000000; {JOURNAL}");
    let mut supervisor =
        host.start(raft_under(&[&env, &socket, "sh", "-c", &script]), "-n 1 --gate");
    assert_contains(&manager.wait_for("READY=1\n"), &["STATUS=reading its data\n"]);
    TcpStream::connect(host.redis).expect("the gate listens");
    TcpStream::connect(host.cluster.address(1)).expect("the node listens");
    supervisor.signal(Signal::HUP);
    manager.wait_for("RELOADING=1\n");
    manager.wait_for("READY=1\n");
    manager.wait_for("WATCHDOG=1\n");

    // Neither the gate nor the supervisor feeds the watchdog for a node that hangs.
    kill(process_of(&supervisor, 1), Signal::STOP);
    wait_until("the watchdog to starve", || manager.is_silent_for(Duration::from_secs(3)));
    kill(process_of(&supervisor, 1), Signal::CONT);

    kill(gate_of(&supervisor), Signal::STOP);
    supervisor.wait_for_output("gate_killed reason=\"it didn't feed the watchdog\"");
    host.wait_for_answer("SET greeting hello", "OK");
    supervisor.signal(Signal::TERM);
    manager.wait_for("STOPPING=1\n");
    supervisor.ends_with(0, &["\n<6>gate | ", "\n<6>A | ", "\n<4>A | "]);
}

#[test]
#[ignore = "needs root"]
fn as_process_1_it_reaps_orphans_and_stops_on_a_signal() {
    let host = Host::new(&Shape::LONE);
    let mut container = host.serve(raft_under(&["unshare", "--pid", "--kill-child"]));
    let init = children(container.pid())[0];
    let own = children(init);
    let mut enter = Command::new("nsenter");
    enter.args(["--pid", "--target", &init.to_string()]);
    run(enter.args(["sh", "-c", "sleep infinity >/dev/null 2>&1 &"])).expect(0);
    let orphan = children(init).into_iter().find(|child| !own.contains(child));
    kill(orphan.expect("process 1 has inherited it"), Signal::KILL);
    wait_until("the orphan to be reaped", || children(init) == own);
    kill(init, Signal::TERM);
    container.ends_with(0, &["gate_ended how=\"exit 0", "label=A how=\"exit 0"]);
}
