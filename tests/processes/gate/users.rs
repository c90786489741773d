//! Redis and etcd clients log in as users of the cluster, and may do what these may.

use std::fs;
use std::path::Path;

use super::{Gate, Python, etcd, kill_leaders};
use crate::bench::{Cluster, Earlier, Release, Shape, raft_ctl, tool};

/// Runs `raft-ctl`, and returns what it prints.
#[track_caller]
fn ctl(cluster: &Cluster, arguments: &str) -> String {
    let arguments = arguments.split(' ').chain(["--timeout", "60s"]);
    let output = raft_ctl(cluster).args(arguments).output().expect("raft-ctl starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// A cluster with TLS and permissions, and a gate that may do nothing itself. Returns the tokens of the
/// users bot and cat, who may use the keys that begin with their names and a slash.
fn start(gate: &Path) -> (Cluster, Gate, [String; 2]) {
    let mut cluster = Cluster::new(&Shape::default());
    let directory = cluster.directory().join("tls");
    cluster.configure(&format!("[Tls]\nMode = prefer\nDirectory = {}", directory.display()));
    ctl(&cluster, "tls init");
    ctl(&cluster, "tls issue user-gate");
    cluster.start_all();
    ctl(&cluster, "role set root --admin");
    ctl(&cluster, "user add admin --role root");
    let tokens = ["bot", "cat"].map(|name| {
        ctl(&cluster, &format!("role set {name} --read {name}/ --write {name}/"));
        ctl(&cluster, &format!("user add {name} --role {name}"));
        ctl(&cluster, &format!("user token {name}"))
    });
    ctl(&cluster, "user enable admin");
    assert_eq!(ctl(&cluster, "user whoami"), "admin");
    let file = directory.join("bot.token");
    fs::write(&file, &tokens[0]).expect("a file can be written");
    assert_eq!(ctl(&cluster, &format!("user whoami --token-file {}", file.display())), "bot");
    let certificate = directory.join("user-gate.pem").display().to_string();
    let gate = Gate::start_of(&cluster, gate, &["--require-login", "--cert", &certificate]);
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
    for programs in Earlier::find_since(Release::V0_4) {
        programs.build();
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
fn a_user_without_a_token_is_nobody() {
    let (cluster, gate, [bot, _]) = start(&tool("raft-gate"));
    let mut connection = gate.connect();
    let ask = |connection: &mut redis::Connection, words: &str| {
        let (name, arguments) = words.split_once(' ').expect("it has arguments");
        let arguments: Vec<&str> = arguments.split(' ').collect();
        redis::cmd(name).arg(arguments).query::<String>(connection)
    };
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

    ctl(&cluster, "user rm bot");
    assert_eq!(code(ask(&mut connection, "GET bot/1")).as_deref(), Some("NOAUTH"));
    let refused = code(ask(&mut connection, &format!("AUTH bot {bot}")));
    assert_eq!(refused.as_deref(), Some("WRONGPASS"));
}
