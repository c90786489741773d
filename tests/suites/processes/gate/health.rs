//! All health checks of a gate say whether a client can write through it.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::process::Command;
use std::{fs, thread};

use raft_test_cluster::harness::{
    Cluster, Image, PATIENCE, Process, Ran, Shape, Taps, assert_contains, label, lead, run,
    wait_for, wait_until,
};
use redis::{RedisResult, Value};
use rustix::process::Signal;

use super::etcd::Client;
use super::{Gate, ask, cluster_with_gate, in_project, python, start};

/// With these flags, an obstacle shows soon.
const HASTY: [&str; 2] = ["--timeout", "1s"];

/// The checks by which clients decide whether to look for another gate.
const ROLE_CHECKS: [&str; 4] = ["INFO", "ROLE", "SENTINEL", "HELLO"];

/// The status code and the body of a page.
fn get(address: (IpAddr, u16), target: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("the time isn't zero");
    write!(stream, "GET {target} HTTP/1.0\r\n\r\n").expect("it is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status code"), body.to_owned())
}

impl Gate {
    fn page(&self, target: &str) -> (u16, String) {
        get((self.host, self.etcd_port), target)
    }

    fn etcdctl(&self, line: &str) -> Ran {
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints={}:{}", self.host, self.etcd_port));
        run(command.args(line.split(' ')))
    }

    /// What each check says that doesn't wait for the cluster.
    fn verdicts(&self) -> [(&'static str, bool); 9] {
        let mut client = self.connect();
        let mut text = |line| ask::<String>(&mut client, line).unwrap_or_default();
        let ping = text("PING");
        let info = text("INFO replication");
        let metrics = text("RAFT.METRICS");
        text("CLIENT SETNAME redis_exporter");
        let exported = text("INFO server");
        let role: Vec<Value> = ask(&mut client, "ROLE").expect("it always answers");
        let hello: Vec<Value> = ask(&mut client, "HELLO").expect("it always answers");
        let masters: Vec<Value> = ask(&mut client, "SENTINEL MASTERS").expect("it always answers");
        let master = Value::BulkString(b"master".into());
        let writable = "\nraft_gate_writable 1\n";
        [
            ("PING", ping == "PONG"),
            ("INFO", info.contains("role:master\r\n")),
            ("INFO for redis_exporter", !exported.is_empty()),
            ("ROLE", role[0] == master),
            ("SENTINEL", !masters.is_empty()),
            ("HELLO", hello.contains(&master)),
            ("RAFT.METRICS", metrics.contains(writable)),
            ("/metrics", self.page("/metrics").1.contains(writable)),
            ("/readyz", self.page("/readyz").0 == 200),
        ]
    }

    #[track_caller]
    fn wait_until_writable(&self) {
        wait_until("all checks to pass", || {
            self.verdicts().iter().all(|(_, passes)| *passes) && self.page("/health").0 == 200
        });
    }

    fn passing_checks(&self) -> Vec<&'static str> {
        self.verdicts().into_iter().filter_map(|(name, passes)| passes.then_some(name)).collect()
    }

    #[track_caller]
    fn assert_without_leader(&self, reason: &str) {
        self.assert_unwritable(reason, &[]);
        let info = ask::<String>(&mut self.connect(), "INFO replication");
        assert_contains(
            &info.expect("ioredis needs an answer"),
            &["role:slave\r\n", "master_link_status:down\r\n"],
        );
    }

    /// Waits until `PING` names this reason. Then all checks must fail, except these and those of liveness.
    #[track_caller]
    fn assert_unwritable(&self, reason: &str, passing: &[&str]) {
        let mut client = self.connect();
        wait_until(reason, || {
            let reply: RedisResult<String> = ask(&mut client, "PING");
            reply.is_err_and(|error| {
                error.code() == Some("LOADING") && error.to_string().contains(reason)
            })
        });
        assert_eq!(self.passing_checks(), passing);
        let (status, health) = self.page("/health");
        assert_eq!(status, 503, "{health}");
        assert_contains(&health, &[r#""health":"false""#, r#""reason":""#]);
        assert_contains(&self.page("/readyz").1, &["[-]linearizable_read failed: "]);
        for target in ["/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"] {
            assert_eq!(self.page(target).0, 200, "{target}");
        }
    }
}

#[test]
fn all_checks_fail_without_a_majority_and_without_any_node() {
    let (mut cluster, gate) = start(&HASTY);
    gate.wait_until_writable();
    for follower in cluster.wait_for_followers() {
        cluster.node(follower).kill();
    }
    gate.assert_without_leader("no leader that a majority follows");
    cluster.start_all();
    gate.wait_until_writable();
    cluster.end_all(Signal::KILL);
    gate.assert_without_leader("can't reach any node");
}

#[test]
fn all_checks_fail_if_the_gate_reaches_only_followers() {
    let mut cluster = Cluster::new(&Shape::STEADY);
    let taps = Taps::default();
    let behind = (cluster.address(1).0, cluster.another_port());
    let tap = taps.tap(cluster.address(1), behind);
    let listen = format!("Node.{}.Listen={}:{}", label(1), behind.0, behind.1);
    cluster.start_node_with(1, &["--set", &listen]);
    cluster.start_all();
    lead(&cluster, 1);
    cluster.wait_until_all_have_caught_up();
    // The followers keep their connections to the leader, but nobody gets a new one.
    drop(tap);
    wait_until("the tap to close", || TcpStream::connect(cluster.address(1)).is_err());
    let gate = Gate::start_with(&cluster, &HASTY);
    assert_eq!(gate.page("/readyz").0, 503, "it has never reached the leader");
    gate.assert_without_leader("reaches a follower, but not its leader");
}

#[test]
#[ignore = "needs root"]
fn gate_and_node_are_unhealthy_with_a_full_disk_and_the_gate_stays_the_master() {
    let mut cluster = Cluster::new(&Shape::LONE);
    let disk = Image::mount_tmpfs(&cluster.data_directory(1), 96);
    let http = (cluster.address(1).0, cluster.another_port());
    cluster.start_node_with(1, &["--set", &format!("Node.A.Http={}:{}", http.0, http.1)]);
    cluster.client().put_until_done("greeting", "hello");
    let gate = Gate::start_with(&cluster, &HASTY);
    gate.wait_until_writable();
    assert_eq!(get(http, "/health").0, 200);
    let mut reader = gate.connect();
    wait_until("a read", || ask::<String>(&mut reader, "GET greeting").is_ok());

    cluster.fill(&disk);
    gate.assert_unwritable("disk is full", &ROLE_CHECKS);
    assert_eq!([get(http, "/health").0, get(http, "/readyz").0], [503, 503]);
    assert_contains(&cluster.try_ctl("health").expect(1), &["disk_full"]);
    wait_until("the alarm", || gate.page("/health").1.contains("ALARM NOSPACE"));
    wait_until("a check without the alarm", || gate.page("/health?exclude=NOSPACE").0 == 200);
    wait_until("a read", || ask(&mut gate.connect(), "GET greeting") == Ok("hello".to_owned()));

    disk.make_room();
    gate.wait_until_writable();
    assert_eq!(ask(&mut reader, "ECHO here"), Ok("here".to_owned()), "it wasn't dismissed");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_gate_is_an_unhealthy_member_while_only_its_node_has_a_full_disk() {
    let (mut cluster, disk) = Cluster::start_on(&Shape::STEADY, Image::mount_tmpfs);
    lead(&cluster, 2);
    // The gate takes the next two ports, and is listed for the first node.
    let host = cluster.address(1).0;
    let first_port = cluster.another_port() + 1;
    let urls = [1, 3, 5].map(|offset| format!("http://{host}:{}", first_port + offset));
    cluster.configure(&format!("[Gate]\nEtcdUrls = {}", urls.join(",")));
    let gate = Gate::start(&cluster);
    wait_until("a healthy member", || gate.page("/health").0 == 200);

    cluster.fill(&disk);
    assert_eq!(gate.page("/health").0, 503);
    assert_eq!(gate.page("/readyz").0, 200);
    cluster.node(1).kill();
}

#[test]
fn a_gate_is_ready_as_long_as_its_commands_wait_for_an_election() {
    let (mut cluster, gate) = start(&[]);
    gate.wait_until_writable();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    cluster.node(leader % 3 + 1).kill();
    // This page asks the cluster, and gives up only after the gate's own probes have failed, too.
    assert_eq!(gate.page("/health").0, 503);
    let verdicts = gate.verdicts();
    assert!(verdicts.iter().all(|(_, passes)| *passes), "{verdicts:?}");
}

#[test]
#[ignore = "needs redis-py and grpcio"]
fn the_health_service_of_grpc_reports_each_change() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let gate = Gate::start_with(&cluster, &["--timeout", "3s"]);
    gate.wait_until_writable();
    let watch = |cluster: &Cluster| -> Process {
        let mut command = Command::new(python());
        command.arg(in_project("tests/suites/processes/gate/health.py"));
        command.arg(format!("{}:{}", gate.host, gate.etcd_port));
        cluster.launch(command, "health.py")
    };
    let mut first = watch(&cluster);
    first.wait_for_outputs(&["check=serving", "watch0=serving"]);
    cluster.node(1).kill();
    first.wait_for_output("watch1=not_serving");
    watch(&cluster).wait_for_output("check=not_serving");
    cluster.start_node(1);
    first.wait_for_output("watch2=serving");
}

#[test]
#[ignore = "needs etcdctl"]
fn a_gate_is_an_unhealthy_member_while_its_node_is_down_and_stays_ready() {
    let cluster = &mut Cluster::elected(&Shape::USUAL);
    // Each gate takes the next two ports, the second one for etcd's clients.
    let host = cluster.address(1).0;
    let first_port = cluster.another_port() + 1;
    let urls = [1, 3, 5].map(|offset| format!("http://{host}:{}", first_port + offset));
    cluster.configure(&format!("[Gate]\nEtcdUrls = {}", urls.join(",")));
    let gates = [(); 3].map(|()| Gate::start(cluster));
    let [first, second, _] = &gates;
    assert_eq!(urls[1], format!("http://{host}:{}", second.etcd_port));
    gates.iter().for_each(Gate::wait_until_writable);
    let tolerates = |cluster: &Cluster, count: u64| {
        wait_until("the number of tolerated failures", || {
            let metrics = cluster.try_ctl("metrics --timeout 2s").out;
            let mut lines = metrics.lines().filter(|line| line.starts_with("raft_tolerated_"));
            lines.next().is_some_and(|line| line.ends_with(&format!("}} {count}")))
        });
    };
    tolerates(cluster, 1);

    cluster.node(2).kill();
    assert_eq!(second.page("/health").0, 503, "no earlier answer counts");
    wait_until("the reason", || second.page("/health").1.contains("node 2 at "));
    assert_contains(&second.etcdctl("endpoint health").all(), &["is unhealthy"]);
    wait_until("the other member", || first.etcdctl("endpoint health").code == 0);
    assert_eq!(second.page("/readyz").0, 200);
    wait_until("a write", || second.etcdctl("put health good").code == 0);
    tolerates(cluster, 0);

    // The node runs again, but can't catch up.
    cluster.node(1).signal(Signal::STOP);
    cluster.node(3).signal(Signal::STOP);
    cluster.start_node(2);
    cluster.wait_for_status(2);
    assert_eq!(second.page("/health").0, 503);
    cluster.node(1).signal(Signal::CONT);
    cluster.node(3).signal(Signal::CONT);
    wait_until("the member", || second.etcdctl("endpoint health").code == 0);
    tolerates(cluster, 1);
}

#[test]
#[ignore = "needs etcdctl"]
fn maintenance_jobs_and_installers_get_what_etcd_3_5_24_promises() {
    let (_cluster, gate) = cluster_with_gate(&Shape::LONE);
    gate.wait_until_writable();
    wait_until("the defragmentation", || gate.etcdctl("defrag").code == 0);
    assert_contains(&gate.page("/version").1, &[r#""etcdserver":"3.5.24""#]);
    assert_eq!(gate.page("/livez?verbose").1, "[+]serializable_read ok\nok\n");
    assert_eq!(gate.page("/readyz/non_learner"), (200, "ok\n".to_owned()));
    assert_eq!(gate.page("/readyz/nothing").0, 404);

    let mut watch = Client::connect(&gate);
    watch.send("watch", r#"{"create_request":{"key":"YQ==","start_revision":-1}}"#);
    let answer = watch.wait_for("\"created\"");
    assert_contains(&answer, &[r#""canceled":true"#, "required revision has been compacted"]);
}

/// Starts HAProxy as the manual configures it, with this gate as each of its servers.
fn start_haproxy(cluster: &Cluster, gate: &Gate) -> (Process, redis::Client) {
    let manual = include_str!("../../../../docs/gates.md");
    let block = manual.split("```").find_map(|block| block.strip_prefix("haproxy"));
    let address = format!("{}:{}", gate.host, cluster.another_port());
    let localize = |line: &str| match line.trim().split(' ').collect::<Vec<_>>()[..] {
        ["bind", ..] => format!("bind {address}\n"),
        ["server", name, ..] => format!("server {name} {}:{}\n", gate.host, gate.port),
        _ => format!("{line}\n"),
    };
    let configuration: String = block.expect("the page has it").lines().map(localize).collect();
    fs::write(cluster.directory().join("haproxy.cfg"), configuration).expect("it can be written");
    let mut command = Command::new("haproxy");
    command.args(["-f", "haproxy.cfg"]);
    let client = redis::Client::open(format!("redis://{address}")).expect("it is an address");
    (cluster.launch(command, "haproxy"), client)
}

#[test]
#[ignore = "needs HAProxy"]
fn a_long_script_shows_in_monitoring_and_closes_no_connection() {
    // The stall lasts long enough for node, gate and HAProxy to notice it in turn.
    let cluster = Cluster::start_with(&Shape::LONE, "[Client]\nMaxScriptTime = 10s");
    let sentinel = format!("{}:0", cluster.address(1).0);
    let gate = Gate::start_with(&cluster, &["--timeout", "2s", "--sentinel", &sentinel]);
    gate.wait_until_writable();
    let (_haproxy, proxy) = start_haproxy(&cluster, &gate);
    let [mut listener, mut worker, mut caller] =
        [(); 3].map(|()| wait_for("HAProxy", || proxy.get_connection().ok()));
    let mut subscriber = listener.as_pubsub();
    subscriber.subscribe("news").expect("it is confirmed");

    let script =
        thread::spawn(move || redis::cmd("EVAL").arg("while true do end").arg(0).exec(&mut caller));
    wait_until("the stall", || !gate.passing_checks().contains(&"RAFT.METRICS"));
    let passing = gate.passing_checks();
    let popped = ask::<()>(&mut worker, "BLPOP jobs 1");
    let error = script.join().expect("it doesn't panic").expect_err("it takes too long");
    assert!(!error.is_io_error(), "{error}");
    assert_eq!(ask(&mut worker, "PUBLISH news over"), Ok(1), "after {popped:?}");
    assert_eq!(subscriber.get_message().expect("it is connected").get_payload_bytes(), b"over");
    assert_eq!(passing, [&["PING"], &ROLE_CHECKS[..], &["/readyz"]].concat());
}
