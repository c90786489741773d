//! Tests that all health checks of a gate reflect whether a client can write through it.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use raft_model::NodeId;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, DropRule, FaultInjector, Process, ProcessOutput, TestVolume,
    WAIT_TIMEOUT, assert_contains, make_leader, node_label, run, wait_for, wait_until,
};
use redis::{RedisResult, Value};
use rustix::process::Signal;

use super::etcd::EtcdClient;
use super::{
    Gate, cluster_with_gate, cluster_with_gate_flags, python_path, redis_query, repo_path,
};
use crate::membership::failover::ProxiedCluster;

/// Flags that make a gate report a failure quickly.
const SHORT_TIMEOUT_ARGS: [&str; 2] = ["--timeout", "1s"];

/// The checks by which clients decide whether to look for another gate.
const ROLE_CHECKS: [&str; 4] = ["INFO", "ROLE", "SENTINEL", "HELLO"];

/// The status code and the body of a page.
fn http_get(address: (IpAddr, u16), target: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("failed to connect");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
    write!(stream, "GET {target} HTTP/1.0\r\n\r\n").expect("failed to send the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("failed to read the response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status code"), body.to_owned())
}

impl Gate {
    fn get_page(&self, target: &str) -> (u16, String) {
        http_get((self.host, self.etcd_port), target)
    }

    pub(super) fn etcdctl(&self, line: &str) -> ProcessOutput {
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints={}:{}", self.host, self.etcd_port));
        run(command.args(line.split(' ')))
    }

    /// Runs each health check that doesn't wait for the cluster, and returns whether it passes.
    fn run_health_checks(&self) -> [(&'static str, bool); 9] {
        let mut client = self.connect();
        let mut query = |line| redis_query::<String>(&mut client, line).unwrap_or_default();
        let ping = query("PING");
        let info = query("INFO replication");
        let metrics = query("RAFT.METRICS");
        query("CLIENT SETNAME redis_exporter");
        let exporter_info = query("INFO server");
        let role: Vec<Value> =
            redis_query(&mut client, "ROLE").expect("the command should succeed");
        let hello: Vec<Value> =
            redis_query(&mut client, "HELLO").expect("the command should succeed");
        let masters: Vec<Value> =
            redis_query(&mut client, "SENTINEL MASTERS").expect("the command should succeed");
        let master = Value::BulkString(b"master".into());
        let writable = "\nraft_gate_writable 1\n";
        [
            ("PING", ping == "PONG"),
            ("INFO", info.contains("role:master\r\n")),
            ("INFO for redis_exporter", !exporter_info.is_empty()),
            ("ROLE", role[0] == master),
            ("SENTINEL", !masters.is_empty()),
            ("HELLO", hello.contains(&master)),
            ("RAFT.METRICS", metrics.contains(writable)),
            ("/metrics", self.get_page("/metrics").1.contains(writable)),
            ("/readyz", self.get_page("/readyz").0 == 200),
        ]
    }

    #[track_caller]
    fn wait_until_writable(&self) {
        wait_until("all checks to pass", || {
            self.run_health_checks().iter().all(|(_, passes)| *passes)
                && self.get_page("/health").0 == 200
        });
    }

    fn passing_checks(&self) -> Vec<&'static str> {
        self.run_health_checks()
            .into_iter()
            .filter_map(|(name, passes)| passes.then_some(name))
            .collect()
    }

    #[track_caller]
    fn assert_reports_no_leader(&self, reason: &str) {
        self.assert_unwritable(reason, &[]);
        let info = redis_query::<String>(&mut self.connect(), "INFO replication");
        assert_contains(
            &info.expect("INFO should succeed, because ioredis needs it"),
            &["role:slave\r\n", "master_link_status:down\r\n"],
        );
    }

    /// Waits until `PING` fails with `reason`. Then all checks must fail, except `passing` and the
    /// liveness checks.
    #[track_caller]
    fn assert_unwritable(&self, reason: &str, passing: &[&str]) {
        let mut client = self.connect();
        wait_until(reason, || {
            let reply: RedisResult<String> = redis_query(&mut client, "PING");
            reply.is_err_and(|error| {
                error.code() == Some("LOADING") && error.to_string().contains(reason)
            })
        });
        assert_eq!(self.passing_checks(), passing);
        let (status, health) = self.get_page("/health");
        assert_eq!(status, 503, "{health}");
        assert_contains(&health, &[r#""health":"false""#, r#""reason":""#]);
        assert_contains(&self.get_page("/readyz").1, &["[-]linearizable_read failed: "]);
        for target in ["/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"] {
            assert_eq!(self.get_page(target).0, 200, "{target}");
        }
    }
}

#[test]
fn all_checks_fail_without_a_majority_and_without_any_node() {
    let (mut cluster, gate) = cluster_with_gate_flags(&SHORT_TIMEOUT_ARGS);
    gate.wait_until_writable();
    for follower in cluster.wait_for_followers() {
        cluster.node(follower).kill();
    }
    gate.assert_reports_no_leader("no leader that a majority follows");
    cluster.start_all();
    gate.wait_until_writable();
    cluster.stop_all(Signal::KILL);
    gate.assert_reports_no_leader("can't reach any node");
}

#[test]
fn all_checks_fail_if_the_gate_reaches_only_followers() {
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    let faults = FaultInjector::default();
    let backend = (cluster.address(1).0, cluster.allocate_port());
    let proxy = faults.start_proxy(cluster.address(1), backend);
    let listen = format!("Node.{}.Listen={}:{}", node_label(1), backend.0, backend.1);
    cluster.start_node_with(1, &["--set", &listen]);
    cluster.start_all();
    make_leader(&cluster, 1);
    cluster.wait_for_convergence();
    // The followers keep their connections to the leader, but new connections fail.
    drop(proxy);
    wait_until("the proxy to close", || TcpStream::connect(cluster.address(1)).is_err());
    let gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
    assert_eq!(gate.get_page("/readyz").0, 503, "the gate has never reached the leader");
    gate.assert_reports_no_leader("reaches a follower, but not its leader");
}

#[test]
fn gate_names_the_leader_that_neither_it_nor_its_node_reaches() {
    let mut proxied = ProxiedCluster::start(ClusterSpec::STABLE_LEADER);
    make_leader(&proxied.cluster, 1);
    let follows_node_1 =
        |id| proxied.cluster.status(id).is_some_and(|status| status.leader == NodeId::new(1));
    wait_until("both followers to know the leader", || follows_node_1(2) && follows_node_1(3));
    proxied.faults.set_drop_rule(Some(DropRule::Between(1, 3)));
    proxied.refuse_new_connections(1);
    let cluster = &mut proxied.cluster;
    wait_until("node 3 to lose the leader", || {
        cluster.status(3).is_some_and(|status| status.leader.is_none())
    });
    let mut gate = Gate::start_with(cluster, &SHORT_TIMEOUT_ARGS);
    let (host, port) = cluster.address(1);
    let leader = format!("not its leader, node 1 at {host}:{port}");
    let explanation = [&leader, "`raft-ctl transfer-leader`", "a node that reaches everyone"];
    gate.process.wait_for_outputs(&explanation);
    gate.assert_reports_no_leader(&leader);
    for page in ["/readyz", "/health"] {
        assert_contains(&gate.get_page(page).1, &explanation);
    }
    for command in ["SET a b", "EVAL return 0", "SUBSCRIBE news"] {
        let error = redis_query::<()>(&mut gate.connect(), command).expect_err(command);
        assert_eq!(error.code(), Some("LOADING"), "{error}");
        assert_contains(&error.to_string(), &explanation);
    }
    // If a retry is in flight at the deadline, raft-ctl reports an unknown outcome instead.
    let rejection = wait_for("a put without effect", || {
        Some(cluster.try_ctl("put a b --timeout 2s")).filter(|output| output.code != 5)
    });
    assert_contains(&rejection.stderr, &explanation[1..]);

    let mut etcd = EtcdClient::connect(&gate);
    let response = etcd.call("kv/put", r#"{"key":"YQ=="}"#);
    // etcd's clients compare the whole text.
    assert_contains(&response, &[r#""error":"etcdserver: no leader""#, r#""code":14"#]);
    // The follower still serves linearizable reads.
    etcd.call_until_field("revision", "kv/range", r#"{"key":"YQ=="}"#);

    cluster.node(2).kill();
    gate.process.wait_for_output("no leader that a majority follows");
}

#[test]
#[ignore = "needs root"]
fn full_disk_makes_gate_and_node_unhealthy_but_gate_stays_master() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let volume = TestVolume::mount_tmpfs(&cluster.data_directory(1), 96);
    let http_addr = (cluster.address(1).0, cluster.allocate_port());
    cluster.start_node_with(1, &["--set", &format!("Node.A.Http={}:{}", http_addr.0, http_addr.1)]);
    cluster.client().put_until_acked("greeting", "hello");
    let gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
    gate.wait_until_writable();
    assert_eq!(http_get(http_addr, "/health").0, 200);
    let mut reader = gate.connect();
    wait_until("a read", || redis_query::<String>(&mut reader, "GET greeting").is_ok());

    cluster.fill_volume(&volume);
    gate.assert_unwritable("disk is full", &ROLE_CHECKS);
    assert_eq!([http_get(http_addr, "/health").0, http_get(http_addr, "/readyz").0], [503, 503]);
    assert_contains(&cluster.try_ctl("health").expect_code(1), &["disk_full"]);
    wait_until("the alarm", || gate.get_page("/health").1.contains("ALARM NOSPACE"));
    wait_until("a check without the alarm", || gate.get_page("/health?exclude=NOSPACE").0 == 200);
    wait_until("a read", || {
        redis_query(&mut gate.connect(), "GET greeting") == Ok("hello".to_owned())
    });

    volume.release_space();
    gate.wait_until_writable();
    assert_eq!(
        redis_query(&mut reader, "ECHO here"),
        Ok("here".to_owned()),
        "the connection should stay open"
    );
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn gate_is_unhealthy_member_while_only_its_node_has_full_disk() {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::STABLE_LEADER, TestVolume::mount_tmpfs);
    make_leader(&cluster, 2);
    // The gate takes the next two ports, and is listed for the first node.
    let host = cluster.address(1).0;
    let first_port = cluster.allocate_port() + 1;
    let urls = [1, 3, 5].map(|offset| format!("http://{host}:{}", first_port + offset));
    cluster.append_config(&format!("[Gate]\nEtcdUrls = {}", urls.join(",")));
    let gate = Gate::start(&cluster);
    wait_until("a healthy member", || gate.get_page("/health").0 == 200);

    cluster.fill_volume(&volume);
    assert_eq!(gate.get_page("/health").0, 503);
    assert_eq!(gate.get_page("/readyz").0, 200);
    cluster.node(1).kill();
}

#[test]
fn gate_stays_ready_while_commands_wait_for_election() {
    const DEFAULT_TIMEOUT: Duration = Duration::from_millis(2800);
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    gate.wait_until_writable();
    let leader = cluster.wait_for_leader();
    let killed_at = Instant::now();
    cluster.node(leader).kill();
    cluster.node(leader % 3 + 1).kill();
    // This endpoint queries the cluster, and times out only after the gate's own probes have failed
    // too.
    assert_eq!(gate.get_page("/health").0, 503);
    let results = gate.run_health_checks();
    let has_timed_out = killed_at.elapsed() >= DEFAULT_TIMEOUT;
    assert!(has_timed_out || results.iter().all(|(_, passes)| *passes), "{results:?}");
}

#[test]
#[ignore = "needs redis-py and grpcio"]
fn grpc_health_service_reports_each_change() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let gate = Gate::start_with(&cluster, &["--timeout", "3s"]);
    gate.wait_until_writable();
    let start_watcher = |cluster: &Cluster| -> Process {
        let mut command = Command::new(python_path());
        command.arg(repo_path("tests/suites/processes/gate/health.py"));
        command.arg(format!("{}:{}", gate.host, gate.etcd_port));
        cluster.launch(command, "health.py")
    };
    let mut watcher = start_watcher(&cluster);
    watcher.wait_for_outputs(&["check=serving", "watch0=serving"]);
    cluster.node(1).kill();
    watcher.wait_for_output("watch1=not_serving");
    start_watcher(&cluster).wait_for_output("check=not_serving");
    cluster.start_node(1);
    watcher.wait_for_output("watch2=serving");
}

#[test]
#[ignore = "needs etcdctl"]
fn gate_is_unhealthy_member_but_ready_while_its_node_is_down() {
    let cluster = &mut Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    // Each gate takes the next two ports, the second one for etcd's clients.
    let host = cluster.address(1).0;
    let first_port = cluster.allocate_port() + 1;
    let urls = [1, 3, 5].map(|offset| format!("http://{host}:{}", first_port + offset));
    cluster.append_config(&format!("[Gate]\nEtcdUrls = {}", urls.join(",")));
    let gates = [(); 3].map(|()| Gate::start(cluster));
    let [first_gate, second_gate, _] = &gates;
    assert_eq!(urls[1], format!("http://{host}:{}", second_gate.etcd_port));
    gates.iter().for_each(Gate::wait_until_writable);
    let wait_for_tolerance = |cluster: &Cluster, count: u64| {
        wait_until("the number of tolerated failures", || {
            let metrics = cluster.try_ctl("metrics --timeout 2s").stdout;
            let mut lines = metrics.lines().filter(|line| line.starts_with("raft_tolerated_"));
            lines.next().is_some_and(|line| line.ends_with(&format!("}} {count}")))
        });
    };
    wait_for_tolerance(cluster, 1);

    cluster.node(2).kill();
    assert_eq!(second_gate.get_page("/health").0, 503, "an earlier result must not be reused");
    wait_until("the reason", || second_gate.get_page("/health").1.contains("node 2 at "));
    assert_contains(&second_gate.etcdctl("endpoint health").combined(), &["is unhealthy"]);
    wait_until("the other member", || first_gate.etcdctl("endpoint health").code == 0);
    assert_eq!(second_gate.get_page("/readyz").0, 200);
    wait_until("a write", || second_gate.etcdctl("put health good").code == 0);
    wait_for_tolerance(cluster, 0);

    // The node runs again, but can't catch up.
    cluster.node(1).signal(Signal::STOP);
    cluster.node(3).signal(Signal::STOP);
    cluster.start_node(2);
    cluster.wait_for_status(2);
    assert_eq!(second_gate.get_page("/health").0, 503);
    cluster.node(1).signal(Signal::CONT);
    cluster.node(3).signal(Signal::CONT);
    wait_until("the member", || second_gate.etcdctl("endpoint health").code == 0);
    wait_for_tolerance(cluster, 1);
}

#[test]
#[ignore = "needs etcdctl"]
fn maintenance_and_probe_endpoints_match_etcd_3_5_24() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    gate.wait_until_writable();
    wait_until("the defragmentation", || gate.etcdctl("defrag").code == 0);
    assert_contains(&gate.get_page("/version").1, &[r#""etcdserver":"3.5.24""#]);
    assert_eq!(gate.get_page("/livez?verbose").1, "[+]serializable_read ok\nok\n");
    assert_eq!(gate.get_page("/readyz/non_learner"), (200, "ok\n".to_owned()));
    assert_eq!(gate.get_page("/readyz/nothing").0, 404);

    let mut watch = EtcdClient::connect(&gate);
    watch.send("watch", r#"{"create_request":{"key":"YQ==","start_revision":-1}}"#);
    let response = watch.wait_for("\"created\"");
    assert_contains(&response, &[r#""canceled":true"#, "required revision has been compacted"]);
}

/// Starts HAProxy as the manual configures it, with this gate as each of its servers.
fn start_haproxy(cluster: &Cluster, gate: &Gate) -> (Process, redis::Client) {
    let manual = include_str!("../../../../docs/guide/how-to/gates.md");
    let block = manual.split("```").find_map(|block| block.strip_prefix("haproxy"));
    let address = format!("{}:{}", gate.host, cluster.allocate_port());
    let localize = |line: &str| match line.trim().split(' ').collect::<Vec<_>>()[..] {
        ["bind", ..] => format!("bind {address}\n"),
        ["server", name, ..] => {
            format!("server {name} {}:{} port {}\n", gate.host, gate.redis_port, gate.etcd_port)
        }
        _ => format!("{line}\n"),
    };
    let configuration: String =
        block.expect("the manual should have an HAProxy block").lines().map(localize).collect();
    fs::write(cluster.directory().join("haproxy.cfg"), configuration)
        .expect("failed to write the file");
    let mut command = Command::new("haproxy");
    command.args(["-f", "haproxy.cfg"]);
    let client =
        redis::Client::open(format!("redis://{address}")).expect("the URL should be valid");
    (cluster.launch(command, "haproxy"), client)
}

#[test]
#[ignore = "needs HAProxy"]
fn long_script_shows_in_monitoring_and_closes_no_connection() {
    // The stall lasts long enough for node, gate and HAProxy to notice it in turn.
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, "[Client]\nMaxScriptTime = 10s");
    let sentinel_addr = format!("{}:0", cluster.address(1).0);
    let gate = Gate::start_with(&cluster, &["--timeout", "2s", "--sentinel", &sentinel_addr]);
    gate.wait_until_writable();
    let (_haproxy, proxy) = start_haproxy(&cluster, &gate);
    let [mut listener, mut worker, mut script_client] =
        [(); 3].map(|()| wait_for("HAProxy", || proxy.get_connection().ok()));
    let mut subscriber = listener.as_pubsub();
    subscriber.subscribe("news").expect("failed to subscribe");

    let script = thread::spawn(move || {
        redis::cmd("EVAL").arg("while true do end").arg(0).exec(&mut script_client)
    });
    wait_until("the stall", || !gate.passing_checks().contains(&"RAFT.METRICS"));
    let passing = gate.passing_checks();
    let pop_result = redis_query::<()>(&mut worker, "BLPOP jobs 1");
    let error =
        script.join().expect("the client thread panicked").expect_err("the script should time out");
    assert!(!error.is_io_error(), "{error}");
    assert_eq!(redis_query(&mut worker, "PUBLISH news over"), Ok(1), "after {pop_result:?}");
    assert_eq!(
        subscriber
            .get_message()
            .expect("the subscriber should still be connected")
            .get_payload_bytes(),
        b"over"
    );
    assert_eq!(passing, [&["PING"], &ROLE_CHECKS[..], &["/readyz"]].concat());
}
