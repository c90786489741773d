//! Redis and etcd clients log in as users of the cluster, and may do what these may.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, Earlier, Release, Shape, tool};

use super::{Gate, Python, etcd, kill_leaders};

/// A cluster with TLS and permissions, and a gate that may do nothing itself. Returns the tokens of the
/// users bot and cat, who may use the keys that begin with their names and a slash.
pub(super) fn start(gate: &Path) -> (Cluster, Gate, [String; 2]) {
    let mut cluster = Cluster::secured(&Shape::USUAL, "prefer");
    cluster.ctl("tls issue user-gate");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add admin --role root");
    let tokens = ["bot", "cat"].map(|name| {
        cluster.ctl(&format!("role set {name} --read {name}/ --write {name}/"));
        cluster.ctl(&format!("user add {name} --role {name}"));
        cluster.ctl(&format!("user token {name}")).trim_end().to_owned()
    });
    cluster.ctl("user enable admin");
    assert_eq!(cluster.ctl("user whoami"), "admin\n");
    fs::write(cluster.directory().join("bot.token"), &tokens[0]).expect("a file can be written");
    assert_eq!(cluster.ctl("user whoami --token-file bot.token"), "bot\n");
    let flags = ["--require-login", "--cert", "tls/user-gate.pem"];
    let gate = Gate::start_of(&cluster, gate, &flags);
    (cluster, gate, tokens)
}

#[test]
#[ignore = "needs redis-py"]
fn users_may_use_only_their_own_keys_also_while_leaders_are_killed() {
    use_own_keys(&tool("raft-gate"));
}

#[test]
#[ignore = "needs redis-py and the git history"]
fn users_may_use_only_their_own_keys_through_the_gate_of_a_release() {
    for programs in Earlier::built_since(Release::V0_4) {
        use_own_keys(&programs.raft_gate());
    }
}

fn use_own_keys(gate: &Path) {
    let (mut cluster, gate, [bot, cat]) = start(gate);
    let python = Python::start(&gate, "users.py", &[&bot, &cat]);
    kill_leaders(&mut cluster, 2, || python.wait_for_changes(20));
    python.stop();
    let output = gate.output();
    assert!(!output.contains(&bot) && !output.contains(&cat), "a token is in the log");
    assert!(output.contains("cluster_serves"), "{output}");
}

#[test]
fn a_cache_hears_only_of_the_keys_that_its_user_may_read() {
    let (cluster, gate, [bot, _]) = start(&tool("raft-gate"));
    let mut stream = TcpStream::connect(format!("{}:{}", gate.host, gate.port)).unwrap();
    write!(stream, "HELLO 3 AUTH bot {bot}\r\nCLIENT TRACKING ON BCAST\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "+OK"));
    cluster.ctl("put cat/secret 1");
    cluster.ctl("put bot/own 1");
    cluster.ctl("role set bot --read other/");
    // The key, and then a flush for the change of rights.
    let expected = ">2 $10 invalidate *1 $7 bot/own >2 $10 invalidate _";
    assert_eq!(Vec::from_iter(lines.take(10)).join(" "), expected);
}

#[test]
fn wait_counts_the_follower_that_makes_a_majority_of_three() {
    let (_cluster, gate, [bot, _]) = start(&tool("raft-gate"));
    let mut connection = gate.connect();
    assert_eq!(super::ask(&mut connection, &format!("AUTH bot {bot}")), Ok(()));
    assert_eq!(super::ask(&mut connection, "WAIT 2 0"), Ok(1));
    assert_eq!(super::ask(&mut connection, "WAITAOF 1 1 0"), Ok((1, 1)));
}

#[test]
fn a_user_without_a_token_is_nobody() {
    let (cluster, gate, [bot, _]) = start(&tool("raft-gate"));
    let mut connection = gate.connect();
    let ask = super::ask::<String>;
    let code = |answer: Result<String, redis::RedisError>| {
        answer.expect_err("it is refused").code().map(str::to_owned)
    };
    assert_eq!(code(ask(&mut connection, "GET bot/1")).as_deref(), Some("NOAUTH"));
    assert_eq!(code(ask(&mut connection, "AUTH cat wrong")).as_deref(), Some("WRONGPASS"));
    assert_eq!(ask(&mut connection, &format!("AUTH bot {bot}")).as_deref(), Ok("OK"));
    assert_eq!(ask(&mut connection, "SET bot/1 v").as_deref(), Ok("OK"));

    let mut etcd = etcd::Client::connect(&gate);
    let refused = etcd.ask("kv/range", r#"{"key":"Ym90LzE="}"#);
    assert!(refused.contains("etcdserver: user name is empty"), "{refused}");
    // Patroni asks for this before it logs in.
    let gates = etcd.ask("cluster/member/list", "{}");
    let own = format!(r#""clientURLs":["http://{}:{}"]"#, gate.host, gate.etcd_port);
    assert!(gates.contains(&own), "{gates}");

    cluster.ctl("user rm bot");
    assert_eq!(code(ask(&mut connection, "GET bot/1")).as_deref(), Some("NOAUTH"));
    let refused = code(ask(&mut connection, &format!("AUTH bot {bot}")));
    assert_eq!(refused.as_deref(), Some("WRONGPASS"));
}
