//! Tests of `--gate` and `--single`, with which one supervisor runs a node and its gate.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, assert_contains, isolated_command, make_leader, number_after,
    raft_command, run, wait_for, wait_until, wrapped_raft_command,
};
use rustix::process::{Pid, Signal};

use crate::gate::redis_query;
use crate::identity::{restore_image, take_image};
use crate::supervisor::systemd::{JOURNAL_WRAPPER, MockSystemd};
use crate::supervisor::{last_started_pid, node_pid, send_signal, wait_until_exited};

/// A cluster that doesn't run yet, and an address for its gate.
struct GateHost {
    cluster: Cluster,
    redis_addr: SocketAddr,
}

impl GateHost {
    fn new(spec: &ClusterSpec) -> GateHost {
        let cluster = Cluster::new(spec);
        let redis_addr = SocketAddr::new(cluster.address(1).0, cluster.allocate_port());
        GateHost { cluster, redis_addr }
    }

    fn start(&self, mut command: Command, flags: &str) -> Process {
        command.args(["--set", &format!("Gate.Redis={}", self.redis_addr)]);
        command.args(["--set", "Gate.Etcd=off", "--set", "Gate.Timeout=20s"]);
        command.args(flags.split(' '));
        self.cluster.launch(command, flags)
    }

    /// Starts node 1 with a gate, and waits until the gate accepts writes.
    fn start_serving(&self, command: Command) -> Process {
        let supervisor = self.start(command, "-n 1 --gate");
        self.wait_for_reply("SET greeting hello", "OK");
        supervisor
    }

    fn query(&self, line: &str) -> redis::RedisResult<String> {
        let client = redis::Client::open(format!("redis://{}", self.redis_addr))?;
        redis_query(&mut client.get_connection()?, line)
    }

    #[track_caller]
    fn wait_for_reply(&self, line: &str, expected: &str) {
        assert_eq!(wait_for("the gate to reply", || self.query(line).ok()), expected);
    }
}

fn gate_pid(supervisor: &Process) -> Pid {
    last_started_pid(supervisor, "gate_started ")
}

/// The children of a process, including zombies.
fn child_pids(pid: Pid) -> Vec<Pid> {
    let ppid_line = format!("\nPPid:\t{pid}\n");
    let processes = fs::read_dir("/proc").expect("failed to read the directory").flatten();
    let children = processes.filter(|process| {
        fs::read_to_string(process.path().join("status"))
            .is_ok_and(|text| text.contains(&ppid_line))
    });
    children.filter_map(|child| Pid::from_raw(child.file_name().to_str()?.parse().ok()?)).collect()
}

#[test]
fn single_mode_ignores_config_file_and_persists_data() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    host.cluster.write_config("this is no configuration");
    let (ip, port) = host.cluster.address(1);
    let flags = format!("--single --host {ip} --port {port}");
    let mut first_run = host.start(raft_command(), &flags);
    first_run.wait_for_output(&format!("1 node is up, A leads; try: raft-ctl -e {ip}:{port} put "));
    assert_eq!(host.query("SET greeting hello").unwrap(), "OK");
    first_run.shut_down();

    let directory = host.cluster.directory();
    fs::rename(directory.join("datasets/single/1"), directory.join("moved")).unwrap();
    let mut second_run = host.start(raft_command(), &format!("{flags} --data moved"));
    host.wait_for_reply("GET greeting", "hello");
    second_run.shut_down();
}

#[test]
fn gate_of_all_nodes_survives_node_kill_and_logs_json() {
    let host = GateHost::new(&ClusterSpec::DEFAULT);
    let mut supervisor = host.start(raft_command(), "--all --gate --log-format json");
    host.wait_for_reply("SET greeting hello", "OK");
    let first_pid = number_after(&supervisor.output(), "\"process\":");
    send_signal(Pid::from_raw(first_pid as i32).expect("a process id"), Signal::KILL);
    supervisor.wait_for_output("\"left\":2");
    host.wait_for_reply("GET greeting", "hello");
    supervisor.shut_down();
    let output = supervisor.output();
    assert!(output.lines().all(|line| line.starts_with("{\"v\":1,")), "{output}");
}

#[test]
fn node_and_gate_reload_and_gate_stops_first() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start(raft_command(), "-n 1 --gate");
    // The children may not have installed their signal handlers yet.
    supervisor.wait_for_output("gate_started");
    supervisor.signal(Signal::HUP);
    // The first is the node's event, and the second the gate's.
    supervisor.wait_for_outputs(&["[reloaded]", " reloaded"]);
    host.wait_for_reply("SET greeting hello", "OK");
    supervisor.shut_down();
    let output = supervisor.output();
    let (_, after_gate_exit) =
        output.split_once("gate_ended how=\"exit 0").expect("the gate should exit cleanly");
    assert_contains(after_gate_exit, &["the process got a signal to stop"]);
}

#[test]
fn failing_gate_is_restarted_while_node_keeps_running() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start_serving(raft_command());
    let config = host.cluster.config();
    host.cluster.append_config("Wrong = 1");
    send_signal(gate_pid(&supervisor), Signal::KILL);
    supervisor.wait_for_output("gate_ended how=\"exit 78");
    host.cluster.write_config(&config);
    host.wait_for_reply("GET greeting", "hello");
    supervisor.shut_down();
}

#[test]
fn gate_uses_its_nodes_cluster_while_other_hosts_run_an_empty_one() {
    assert_gate_follows_its_node(&ClusterSpec::DEFAULT);
    let extra_settings = "ClusterId = 00112233445566778899aabbccddeeff";
    assert_gate_follows_its_node(&ClusterSpec { extra_settings, ..ClusterSpec::DEFAULT });
}

fn assert_gate_follows_its_node(spec: &ClusterSpec) {
    let mut host = GateHost::new(spec);
    host.cluster.start_all();
    host.cluster.client().put_until_acked("owner", "payments");
    host.cluster.wait_for_convergence();
    host.cluster.stop_all(Signal::KILL);
    host.cluster.remove_member_records();
    for id in host.cluster.ids() {
        host.cluster.start_node_with(id, &["--data", &format!("unmounted-{id}")]);
    }
    host.cluster.client().put_until_acked("owner", "nobody");
    host.cluster.wait_for_convergence();

    // The volumes are remounted one by one. The short timeout is for the command that must fail.
    host.cluster.node(1).shut_down();
    host.cluster.wait_for_successor(1);
    let mut supervisor = host.start(raft_command(), "-n 1 --gate --set Gate.Timeout=1s");
    supervisor.wait_for_output("serving redis=");
    assert_eq!(host.query("GET owner").ok(), None);
    host.cluster.node(2).kill();
    host.cluster.start_node(2);
    host.wait_for_reply("GET owner", "payments");
    supervisor.shut_down();
}

#[test]
fn supervised_node_on_old_disk_image_rejoins_while_gate_serves() {
    let mut host = GateHost::new(&crate::membership::auto_join::AUTO_JOIN);
    host.cluster.start_all();
    let image = take_image(&mut host.cluster, 1);
    // Without node 3, the write needs the acknowledgement of node 1.
    make_leader(&host.cluster, 2);
    host.cluster.node(3).kill();
    host.cluster.client().put_until_acked("owner", "payments");
    host.cluster.start_node(3);
    restore_image(&mut host.cluster, 1, &image);

    let mut supervisor = host.start(raft_command(), "-n 1 --gate");
    supervisor.wait_for_outputs(&["regressed", "vote_restored"]);
    make_leader(&host.cluster, 1);
    host.wait_for_reply("GET owner", "payments");
    supervisor.shut_down();
}

#[test]
fn gate_is_upgraded_through_supervisor() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start_serving(raft_command());
    let config = host.cluster.config();
    host.cluster.append_config("Wrong = 1");
    supervisor.signal(Signal::USR2);
    supervisor.wait_for_output("not_restarted");
    host.cluster.write_config(&config);
    supervisor.signal(Signal::USR2);
    wait_until("the restart", || supervisor.output().matches("serving redis=").count() == 2);
    host.wait_for_reply("GET greeting", "hello");
    supervisor.shut_down();
    assert_eq!(supervisor.output().matches("gate_started").count(), 1);
}

#[test]
fn supervisor_exits_with_nodes_code_and_stops_gate() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start(raft_command(), "-n 1 --gate --set Gate.Timeout=1s");
    supervisor.wait_for_output("cluster_serves");
    fs::rename(host.cluster.data_directory(1), host.cluster.directory().join("moved")).unwrap();
    supervisor.expect_exit(6, &["gate_ended how=\"exit 0"]);
    assert!(TcpStream::connect(host.redis_addr).is_err());
}

#[test]
fn node_and_gate_exit_when_supervisor_is_killed() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start(raft_command(), "-n 1 --gate --join --set Gate.Timeout=1s");
    supervisor.wait_for_outputs(&["serving redis=", "waiting_to_join"]);
    supervisor.kill();
    wait_until_exited(&[node_pid(&supervisor, 1), gate_pid(&supervisor)]);
}

#[test]
fn gate_startup_failure_fails_supervisor() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let lone_binary = host.cluster.directory().join("raft");
    fs::hard_link(raft_command().get_program(), &lone_binary).expect("failed to link the binary");
    let mut without_gate = isolated_command(&lone_binary);
    without_gate.env("PATH", host.cluster.directory());
    host.start(without_gate, "-n 1 --gate").expect_exit(78, &["raft-gate is missing"]);
    assert!(!host.cluster.data_directory(1).exists());

    let _listener = TcpListener::bind(host.redis_addr).expect("the port is free");
    for flags in ["-n 1 --gate", "--all --gate"] {
        let mut supervisor = host.start(raft_command(), flags);
        supervisor.expect_exit(75, &["gate | error: can't listen", "--set Gate.Redis=", "left=0"]);
        assert!(!supervisor.output().contains(" leads; "));
    }
}

#[test]
fn hung_gate_is_killed_and_node_still_shuts_down() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start(raft_command(), "-n 1 --gate --set Gate.Timeout=100ms");
    supervisor.wait_for_output("serving redis=");
    send_signal(gate_pid(&supervisor), Signal::STOP);
    supervisor.signal(Signal::TERM);
    supervisor.expect_exit(128 + 9, &["gate_killed", "label=A how=\"exit 0"]);
}

#[test]
fn supervisor_notifies_systemd_and_restarts_hung_gate() {
    let (host, systemd) = (GateHost::new(&ClusterSpec::SINGLE_NODE), MockSystemd::new());
    let [env, socket, _] = systemd.wrapper_command();
    let script = format!("export WATCHDOG_PID=$$ WATCHDOG_USEC=3000000; {JOURNAL_WRAPPER}");
    let mut supervisor =
        host.start(wrapped_raft_command(&[&env, &socket, "sh", "-c", &script]), "-n 1 --gate");
    assert_contains(&systemd.wait_for("READY=1\n"), &["STATUS=reading its data\n"]);
    TcpStream::connect(host.redis_addr).expect("failed to connect to the gate");
    TcpStream::connect(host.cluster.address(1)).expect("failed to connect to the node");
    supervisor.signal(Signal::HUP);
    systemd.wait_for("RELOADING=1\n");
    systemd.wait_for("READY=1\n");
    systemd.wait_for("WATCHDOG=1\n");

    // Neither the gate nor the supervisor feeds the watchdog for a node that hangs.
    send_signal(node_pid(&supervisor, 1), Signal::STOP);
    wait_until("the watchdog to starve", || systemd.is_silent_for(Duration::from_secs(3)));
    send_signal(node_pid(&supervisor, 1), Signal::CONT);

    send_signal(gate_pid(&supervisor), Signal::STOP);
    supervisor.wait_for_output("gate_killed reason=\"it didn't feed the watchdog\"");
    host.wait_for_reply("SET greeting hello", "OK");
    supervisor.signal(Signal::TERM);
    systemd.wait_for("STOPPING=1\n");
    // Each line starts with its syslog priority: 6 is info, and 4 is warning.
    supervisor.expect_exit(0, &["\n<6>gate | ", "\n<6>A | ", "\n<4>A | "]);
}

#[test]
#[ignore = "needs root"]
fn supervisor_as_pid_1_reaps_orphans_and_stops_on_signal() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut container =
        host.start_serving(wrapped_raft_command(&["unshare", "--pid", "--kill-child"]));
    let init_pid = child_pids(container.pid())[0];
    let supervised_pids = child_pids(init_pid);
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["--pid", "--target", &init_pid.to_string()]);
    run(nsenter.args(["sh", "-c", "sleep infinity >/dev/null 2>&1 &"])).expect_code(0);
    let orphan = child_pids(init_pid).into_iter().find(|child| !supervised_pids.contains(child));
    send_signal(orphan.expect("PID 1 should inherit the orphan"), Signal::KILL);
    wait_until("the orphan to be reaped", || child_pids(init_pid) == supervised_pids);
    send_signal(init_pid, Signal::TERM);
    container.expect_exit(0, &["gate_ended how=\"exit 0", "label=A how=\"exit 0"]);
}

#[test]
fn signals_of_log_rotation_stop_no_process() {
    let host = GateHost::new(&ClusterSpec::SINGLE_NODE);
    let mut supervisor = host.start_serving(raft_command());
    let (node, gate) = (node_pid(&supervisor, 1), gate_pid(&supervisor));
    send_signal(node, Signal::USR1);
    send_signal(node, Signal::USR2);
    send_signal(gate, Signal::USR1);
    supervisor.signal(Signal::USR1);
    // A signal that terminates a process has taken effect before it can reply.
    assert_eq!(host.query("SET greeting again").unwrap(), "OK");
    assert_eq!((node_pid(&supervisor, 1), gate_pid(&supervisor)), (node, gate));
    supervisor.shut_down();
}
