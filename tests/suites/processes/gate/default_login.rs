//! Tests of who must log in at a gate whose `RequireLogin` is unset.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, WAIT_TIMEOUT, assert_contains, binary_path,
    isolated_command, repo_path, run, wait_until,
};

use super::Gate;
use super::etcd::EtcdClient;

/// Reads the key `k`, and watches it.
const RANGE: &str = r#"{"key":"aw=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;

/// A Redis connection that reads replies line by line.
struct RedisLines(BufReader<TcpStream>);

impl RedisLines {
    fn connect(gate: &Gate) -> RedisLines {
        let stream = TcpStream::connect((gate.host, gate.redis_port)).expect("the gate listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        RedisLines(BufReader::new(stream))
    }

    fn send(&mut self, command: &str) {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes()).expect("failed to send");
    }

    /// Returns an empty string once the gate has closed the connection.
    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the gate should reply");
        line.trim_end().to_owned()
    }

    fn call(&mut self, command: &str) -> String {
        self.send(command);
        self.read_line()
    }
}

/// Starts a node with TLS, whose permissions are still off. Also returns a token of `admin`, who is
/// the user of a gate without options.
fn start_cluster() -> (Cluster, String) {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add admin --role root");
    let token = cluster.ctl("user token admin").trim_end().to_owned();
    (cluster, token)
}

/// Checks that `change` immediately locks the anonymous clients out of their open connections.
fn assert_locks_out(cluster: &Cluster, gate: &Gate, token: &str, change: &str) {
    let [mut client, mut subscriber, mut blocked, mut user] =
        [(); 4].map(|()| RedisLines::connect(gate));
    assert_eq!(client.call("SET k v"), "+OK");
    subscriber.send("SUBSCRIBE news");
    while subscriber.read_line() != ":1" {}
    blocked.send("BLPOP jobs 0");
    assert_eq!(user.call(&format!("AUTH {token}")), "+OK");
    let [mut etcd, mut watch] = [(); 2].map(|()| EtcdClient::connect(gate));
    watch.send("watch", WATCH);
    watch.wait_for("created");
    let login = format!(r#"{{"name":"admin","password":"{token}"}}"#);
    assert_contains(&etcd.call("auth/authenticate", &login), &[token]);

    cluster.ctl(change);
    assert_contains(&client.call("GET k"), &["-NOAUTH "]);
    assert_contains(&etcd.call("kv/range", RANGE), &["\"error\""]);
    assert_eq!(user.call("SET k secret"), "+OK");
    assert_eq!(user.call("RPUSH jobs secret"), ":1");
    assert!(user.call("PUBLISH news secret").starts_with(':'));
    assert_contains(&blocked.read_line(), &["-NO"]);
    assert_eq!(subscriber.read_line(), "");
    assert_contains(&watch.wait_for("result"), &["canceled"]);

    wait_until("the advice", || client.call("PING").contains("own user is an admin"));
    assert_contains(&etcd.call("kv/range", RANGE), &["user name is empty. This gate's own user"]);
    assert_contains(&client.call("AUTH default guess"), &["-WRONGPASS "]);
    assert_eq!(client.call(&format!("AUTH {token}")), "+OK");
    assert_eq!(client.call("DEL k jobs"), ":2");
    assert_eq!(client.call("RESET"), "+RESET");
    assert_contains(&client.call("GET k"), &["-NOAUTH "]);
}

#[test]
fn anonymous_clients_are_locked_out_as_soon_as_the_gate_is_an_admin() {
    let (cluster, token) = start_cluster();
    assert_locks_out(&cluster, &Gate::start(&cluster), &token, "user enable admin");

    cluster.ctl("role set app --read-all --write-all");
    cluster.ctl("user add gate --role app");
    cluster.ctl("tls issue user-gate");
    let gate = Gate::start_with(&cluster, &["--cert", "tls/user-gate.pem"]);
    assert_locks_out(&cluster, &gate, &token, "user add gate --role app --role root");

    let mut client = RedisLines::connect(&gate);
    assert_contains(&client.call("SET k v"), &["-NOAUTH "]);
    cluster.ctl("user add gate --role app --replace");
    wait_until("the gate to need no login", || client.call("SET k v") == "+OK");
}

#[test]
fn requests_that_precede_the_first_probe_get_no_admin_rights() {
    let (mut cluster, _) = start_cluster();
    cluster.ctl("user enable admin");
    cluster.node(1).shut_down();
    let gate = Gate::start_with(&cluster, &["--timeout", "1m"]);
    let mut client = RedisLines::connect(&gate);
    client.send("SET k v");
    cluster.start_node(1);
    assert_contains(&client.read_line(), &["-NOAUTH "]);
}

#[test]
fn health_names_a_gate_whose_anonymous_clients_are_admins() {
    let (cluster, _) = start_cluster();
    let start = |flags: &[&str]| {
        let mut gate = Gate::start_with(&cluster, flags);
        gate.process.wait_for_output("cluster_serves");
        gate
    };
    cluster.ctl("tls issue user-gate");
    let open = start(&["--require-login=false"]);
    let _closed = [start(&[]), start(&["--require-login=false", "--cert", "tls/user-gate.pem"])];
    let is_reported = || cluster.try_ctl("health --json").stdout.contains("anonymous_admin");
    assert!(!is_reported(), "without permissions there is no admin");

    cluster.ctl("user enable admin");
    assert_eq!(RedisLines::connect(&open).call("SET k v"), "+OK");
    let health = cluster.try_ctl("health --json");
    let name = format!("at the gate {}:{} on host 127.", open.host, open.redis_port);
    assert_contains(&health.expect_code(1), &["anonymous_admin", &name, "(user admin): remove"]);
    assert!(!open.output().contains("open_to_others"), "it listens only on loopback");
    drop(open);
    wait_until("the reason to go with the gate", || !is_reported());
}

#[test]
fn check_config_says_who_must_log_in_unless_that_is_written_out() {
    let cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    for program in ["raft", "raft-gate"] {
        let notes = |variables: &[(&str, &str)]| {
            let mut command = isolated_command(&binary_path(program));
            command.arg("--check-config").current_dir(cluster.directory());
            let output = run(command.envs(variables.iter().copied()));
            assert_eq!(output.code, 0, "{}", output.stderr);
            ["its own user is an admin", "at 0.0.0.0:1 requires a login from clients on other"]
                .map(|note| output.stderr.contains(note))
        };
        let (exposed, no_tls) = (("RAFT_GATE_ETCD", "0.0.0.0:1"), ("RAFT_TLS_MODE", "off"));
        assert_eq!(notes(&[]), [true, false], "{program}");
        assert_eq!(notes(&[exposed, no_tls]), [false, true], "{program}");
        for value in ["False", "True"] {
            assert_eq!(
                notes(&[exposed, ("RAFT_GATE_REQUIRELOGIN", value)]),
                [false; 2],
                "{program}"
            );
        }
    }
}

/// Runs a scenario of `default_login.py` with the programs beside these gates.
fn run_script(scenario: &str, gates: &[&Path]) {
    let mut script = isolated_command(Path::new("python3"));
    script.arg(repo_path("tests/suites/processes/gate/default_login.py")).arg(scenario);
    let output = run(script.args(gates.iter().filter_map(|gate| gate.parent())));
    assert_eq!(output.code, 0, "{}", output.combined());
}

#[test]
#[ignore = "needs root, python3, redis-cli and etcdctl"]
fn clients_on_other_hosts_must_log_in() {
    run_script("stranger", &[&binary_path("raft-gate")]);
}

#[test]
#[ignore = "needs root, python3, redis-cli, etcdctl and the git history"]
fn gate_with_the_setting_written_out_locks_nobody_out_when_upgraded() {
    run_script("upgrade", &[&binary_path("raft-gate"), &PreviousRelease::built().gate_binary()]);
}
