//! Tests that `raft-ctl report`, which collects diagnostics, works in any cluster state and reveals
//! neither data nor secrets.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::process::Command;

use raft_storage::EVENT_FILES;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, json_string_field, run, wait_until,
};
use raft_test_support::certificates::write_private_file;
use rustix::process::Signal;

use crate::gate::{Gate, redis_query};

/// A marker in every key, value, script and wrong password of these tests. It must not reach a
/// report.
const CANARY: &str = "planted";

const SLOW_SCRIPT: &str = "redis.log(redis.LOG_WARNING, 'planted', KEYS[1]) while true do end";

/// Checks that the text and JSON reports contain all of `expected` and none of `secrets`.
#[track_caller]
fn check_report(cluster: &Cluster, line: &str, expected: &[&str], secrets: &[String]) {
    for format in ["text", "json"] {
        let mut command = cluster.ctl_command(line);
        command.args(["--output", format]).env("RAFT_GATE_KEY", "planted-in-place-of-a-path");
        let report = run(&mut command).expect_code(0);
        assert_contains(&report, expected);
        for secret in secrets.iter().map(String::as_str).chain([CANARY]) {
            assert!(!report.contains(secret), "{secret} is in {report}");
        }
    }
}

/// The lines of all private keys of the cluster.
fn private_key_lines(cluster: &Cluster) -> Vec<String> {
    let read = |name| fs::read_to_string(cluster.directory().join(format!("tls/{name}.key")));
    let keys = ["ca", "node-1", "client"].map(|name| read(name).expect("failed to read the file"));
    keys.concat().lines().filter(|line| line.len() > 20).map(str::to_owned).collect()
}

#[test]
fn no_key_value_token_or_private_key_reaches_the_report() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    let mut secrets = private_key_lines(&cluster);
    cluster.start_all();
    cluster.ctl("put planted/key planted-value --client-id planted-session --seq 1");
    cluster.ctl("role set root --admin");
    cluster.ctl("user add admin --role root");
    cluster.ctl("role set narrow --read planted/own/");
    cluster.ctl("user add bot --role narrow");
    let token = cluster.ctl("user token bot").trim_end().to_owned();
    write_private_file(&cluster.directory().join("bot.token"), &token);
    cluster.ctl("user enable admin");
    cluster.try_ctl("put planted/denied planted-value --token-file bot.token").expect_code(6);
    cluster.ctl("export");

    let gate = Gate::start_with(&cluster, &["--require-login=false"]);
    for login in [format!("AUTH {token} bot"), "AUTH planted-name planted-password".to_owned()] {
        redis_query::<()>(&mut gate.connect(), &login).expect_err("the login should fail");
    }
    let mut client = gate.connect();
    let digest: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(SLOW_SCRIPT).query(&mut client).unwrap();
    wait_until("`explain` to name the script", || {
        for _ in 0..3 {
            let call = format!("EVALSHA {digest} 1 planted/key planted-value");
            redis_query::<()>(&mut client, &call).expect_err("the script should time out");
        }
        cluster.try_ctl("explain --all").stdout.contains(&digest)
    });

    // Simulate a private key and a token that were pasted into raft.ini.
    let config = cluster.config();
    cluster.append_config(&format!("{}\nToken = {token}", secrets[1]));
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("not_reloaded");
    cluster.write_config(&config);

    wait_until("the gate to report the logins", || cluster.ctl("events").contains("login_failed"));
    // The raw events contain users' text, so the report has to redact it.
    let events = cluster.ctl("events");
    assert_contains(&events, &[CANARY, &digest]);
    let records = events + &cluster.node(1).output();
    assert!(!records.contains(&token) && !records.contains(&secrets[1]), "{records}");
    secrets.extend([token, digest]);
    let expected = [
        "permissions_changed",
        "request_denied",
        "login_failed",
        "all_keys_read",
        "slow_execution",
        "not_reloaded",
        "was running the script (withheld)",
    ];
    check_report(&cluster, "report", &expected, &secrets);
    check_report(&cluster, "report --token-file bot.token", &["the events of node 1: "], &secrets);
    cluster.node(1).shut_down();
    check_report(&cluster, "report data/1", &expected, &secrets);
}

/// Runs a report command, which may fail, and checks that it doesn't print `secret`. Returns the
/// output.
#[track_caller]
fn assert_not_leaked(secret: &str, command: &mut Command) -> String {
    const PREFIX_LEN: usize = 16;
    let output = run(command).combined() + &run(command.arg("--json")).combined();
    for word in secret.split_whitespace().filter(|word| word.len() >= PREFIX_LEN) {
        assert!(!output.contains(&word[..PREFIX_LEN]), "{command:?} prints {output}");
    }
    output
}

#[test]
fn secret_given_as_path_appears_in_neither_report_nor_errors() {
    const ENV_VAR_SUFFIXES: &str = "TLS_KEY TLS_CERTIFICATE TLS_CA TLS_REVOKED TLS_DIRECTORY \
                                    GATE_KEY GATE_CERTIFICATE GATE_CLIENTCA CLUSTER_DATADIRECTORY \
                                    CA CERT CERT_KEY TOKEN_FILE TIMEOUT";
    let cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    let pem = fs::read_to_string(cluster.directory().join("tls/node-1.key")).unwrap();
    let pem_body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let token = "5e".repeat(32);
    let report_command = || cluster.ctl_command("report");
    for secret in [&pem, &pem.replace('\n', " "), &pem_body, &token] {
        for suffix in ENV_VAR_SUFFIXES.split(' ') {
            assert_not_leaked(secret, report_command().env(format!("RAFT_{suffix}"), secret));
        }
        assert_not_leaked(secret, report_command().args(["--cert-key", secret]));
        assert_not_leaked(secret, report_command().arg(secret));
    }
    let output = assert_not_leaked(&pem, report_command().env("RAFT_TLS_KEY", &pem));
    assert_contains(&output, &["environment RAFT_TLS_KEY: error", "--check-config"]);
    cluster.append_config(&format!("Key = {pem}"));
    assert_not_leaked(&pem, &mut report_command());
}

#[test]
fn secret_quoted_in_node_event_is_redacted() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    let secret = private_key_lines(&cluster).swap_remove(1);
    let data_dir = cluster.directory().join(format!("key {secret}"));
    cluster.start_node_with(1, &["--data", data_dir.to_str().unwrap()]);
    wait_until("an event with the path", || {
        cluster.try_ctl("events").stdout.contains(&secret[..16])
    });
    assert_not_leaked(&secret, &mut cluster.ctl_command("report"));
}

#[test]
fn report_works_without_leader_or_nodes() {
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    let (host, port) = cluster.address(3);
    cluster.append_config(&format!("Http = {host}:{}", cluster.allocate_port()));
    cluster.start_all();
    cluster.ctl("put planted/key planted-value");
    let always_present = ["ElectionTimeout = 500ms", "raft_up{", "\"cluster_name\":"];
    let from_nodes = ["won the vote", "process_resident_memory_bytes"];
    check_report(&cluster, "report", &[&always_present[..], &from_nodes].concat(), &[]);

    cluster.node(1).kill();
    cluster.node(2).kill();
    wait_until("the leader to be lost", || cluster.try_ctl("health").stdout.contains("no_leader"));
    let expected = ["no_leader", "the events of node 2: connection refused", "node_started"];
    check_report(&cluster, &format!("report -e {host}:{port}"), &expected, &[]);

    cluster.node(3).freeze();
    let expected = [&always_present[..], &["the events of node 3: "]].concat();
    check_report(&cluster, "report --timeout 500ms", &expected, &[]);
}

#[test]
fn report_includes_panic_location_but_not_message() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("put greeting hello");
    let events_path = cluster.data_directory(1).join(EVENT_FILES[1]);
    let read_events = || fs::read_to_string(&events_path).unwrap_or_default();
    wait_until("the events to be stored", || read_events().contains("leader_ready"));
    cluster.node(1).kill();
    // No request is known to cause a panic, so this adds the event that the node would record.
    let lines = read_events();
    let time =
        lines.lines().rev().find_map(|line| json_string_field(line, "time")).expect("an event");
    let common_fields = format!(r#""v":1,"time":"{time}","level":"error","node":1,"label":"A""#);
    let reason = r"thread 'main' panicked at src/state/kv/store.rs:7:9:\nno key planted/key";
    let mut file = OpenOptions::new().append(true).open(&events_path).unwrap();
    writeln!(file, r#"{{{common_fields},"event":"stopped","code":134,"reason":"{reason}"}}"#)
        .unwrap();
    cluster.start_all();
    cluster.ctl("put greeting again");

    assert_contains(&cluster.ctl("explain --all --since 1h"), &["no key planted/key"]);
    check_report(
        &cluster,
        "report",
        &[": thread 'main' panicked at src/state/kv/store.rs:7:9: (withheld)"],
        &[],
    );
}
