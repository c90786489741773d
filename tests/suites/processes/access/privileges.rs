//! Tests of the `monitor` and `backup` privileges, of permission checks in dry runs, and of audit
//! events, including those of the gate.
//!
//! `raft-ctl` exits with 6 if permission is denied.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use raft_state::kv::{Permissions, Privilege};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, binary_path, json_string_field, raw, repo_path, wait_for,
};
use raft_test_support::certificates::write_private_file;
use raft_wire::{Consistency, ReplyBody, RequestBody};

use crate::gate::{Gate, cluster_with_gate};

/// Starts a cluster with TLS and permissions. The users `bot`, `dashboard` and `backup` have their
/// tokens in `NAME.token`.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add admin --role root");
    let users =
        [("bot", "--read bot/ --write bot/"), ("dashboard", "--monitor"), ("backup", "--backup")];
    for (name, role_flags) in users {
        cluster.ctl(&format!("role set {name} {role_flags}"));
        cluster.ctl(&format!("user add {name} --role {name}"));
        let token = cluster.ctl(&format!("user token {name}"));
        write_private_file(&cluster.directory().join(format!("{name}.token")), &token);
    }
    cluster.ctl("user enable admin");
    cluster
}

fn read_token(cluster: &Cluster, user: &str) -> String {
    let token = fs::read_to_string(cluster.directory().join(format!("{user}.token")));
    token.expect("failed to read the token file").trim_end().to_owned()
}

fn exit_code_as(cluster: &Cluster, user: &str, line: &str) -> i32 {
    cluster.try_ctl(&format!("--token-file {user}.token {line}")).code
}

/// The events as a user with `monitor` sees them.
fn fetch_events(cluster: &Cluster) -> String {
    cluster.ctl("--token-file dashboard.token events --json --level debug")
}

/// Waits for an event that has all these parts.
#[track_caller]
fn wait_for_event(cluster: &Cluster, parts: &[&str]) -> String {
    let is_match = |line: &&str| parts.iter().all(|part| line.contains(part));
    wait_for(&parts.join(" "), || fetch_events(cluster).lines().find(is_match).map(str::to_owned))
}

#[test]
fn monitoring_and_backup_need_no_admin_privilege() {
    let cluster = start_cluster();
    cluster.ctl("put secret v");
    for line in ["events", "explain", "health", "metrics", "log-level", "snapshot ls"] {
        assert_eq!(exit_code_as(&cluster, "dashboard", line), 0, "{line}");
    }
    for line in ["get secret", "scan", "session ls", "snapshot save --trigger x", "log-level debug"]
    {
        assert_eq!(exit_code_as(&cluster, "dashboard", line), 6, "{line}");
    }
    for line in ["put secret w", "events", "user ls", "transfer-leader"] {
        assert_eq!(exit_code_as(&cluster, "backup", line), 6, "{line}");
    }
    assert_contains(&cluster.ctl("role ls --json"), &[r#""monitor":true"#, r#""backup":true"#]);

    let directory = cluster.directory();
    let script = repo_path("tools/debian/raft-ctl/raft-backup");
    let script = fs::read_to_string(script).expect("failed to read the file");
    let script = script.replace("/etc/raft", &directory.display().to_string());
    let bin_dir = binary_path("raft-ctl").with_file_name("");
    fs::remove_file(directory.join("tls/client.key")).expect("failed to remove the file");
    let mut backup = Command::new("sh");
    backup.args(["-c", &script, "raft-backup"]).arg(directory);
    let result = backup.env("PATH", format!("{}:/usr/bin:/bin", bin_dir.display())).output();
    assert!(result.as_ref().is_ok_and(|output| output.status.success()), "{result:?}");
    let paths = fs::read_dir(directory)
        .expect("failed to read the directory")
        .flatten()
        .map(|entry| entry.path());
    assert_eq!(paths.filter(|path| path.extension().is_some_and(|ext| ext == "snap")).count(), 1);
}

#[test]
fn old_client_lists_roles_without_new_privileges() {
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("role set dashboard --monitor");
    for (feature_level, is_visible) in [(8, false), (9, true)] {
        let hello = raw::client_hello_with(|hello| hello.party.features.highest = feature_level);
        let mut client = raw::Client::connect(&cluster, 1, &hello);
        let query = Permissions::query().into();
        client.send(RequestBody::Read { consistency: Consistency::Linearizable, query });
        let ReplyBody::Answer { answer: response, .. } = client.read_reply().body else {
            panic!("the query was rejected")
        };
        let permissions = Permissions::decode_response(&response).unwrap();
        assert_eq!(
            permissions.roles().next().unwrap().1.has_privilege(Privilege::Monitor),
            is_visible
        );
    }
}

#[test]
fn dry_run_checks_permissions_and_changes_nothing() {
    let cluster = start_cluster();
    cluster.ctl("session open job");
    fs::write(cluster.directory().join("txn"), "del k").unwrap();
    let state = || {
        ["user ls", "role ls", "scan", "log-level", "snapshot ls"]
            .map(|command| cluster.ctl(command))
    };
    let before = state();
    for line in [
        "put k v",
        "del bot/1 k",
        "cas k --absent v",
        "incr k",
        "ttl k 1h",
        "txn @txn",
        "lock k",
        "--client-id job --seq 2 put bot/1 v",
        "session open job",
        "session close job",
        "role set new --admin",
        "user add new",
        "user token bot",
        "user rm bot",
        "user disable",
        "log-level debug",
        "transfer-leader",
        "members promote 1",
        "snapshot trigger",
        "snapshot save --trigger x",
    ] {
        let line = format!("--dry-run {line}");
        assert_eq!(exit_code_as(&cluster, "bot", &line), 6, "{line}");
        assert_eq!(cluster.try_ctl(&line).code, 0, "{line}");
    }
    assert_eq!(exit_code_as(&cluster, "bot", "--dry-run put bot/1 v"), 0);
    assert_contains(
        &cluster.try_ctl("--dry-run user add new --role none").combined(),
        &["no such role"],
    );
    assert_eq!(state(), before);
    assert_contains(&cluster.ctl("session close job"), &["closed"]);
}

#[test]
fn dry_run_of_a_prefix_needs_the_rights_for_the_keys_that_exist() {
    let cluster = start_cluster();
    cluster.ctl("role set bot --replace --read bot/ --write bot/own/");
    cluster.ctl("put bot/own/1 v");
    for (prefix, code) in [("bot/own/", 0), ("bot/", 0), ("bot", 6)] {
        assert_eq!(
            exit_code_as(&cluster, "bot", &format!("del --prefix {prefix} --dry-run")),
            code,
            "{prefix}"
        );
    }
    cluster.ctl("put bot/other v");
    assert_eq!(exit_code_as(&cluster, "bot", "del --prefix bot/ --dry-run"), 6);
    assert_eq!(cluster.ctl("del --prefix bot/ --dry-run"), "would delete 2 keys\n");
}

#[test]
fn audit_events_have_user_and_address_but_no_keys_or_tokens() {
    let cluster = start_cluster();
    assert_eq!(exit_code_as(&cluster, "bot", "put secret v"), 6);
    let denial_event =
        wait_for_event(&cluster, &[r#""event":"request_denied","user":"bot","address":"127."#]);
    assert_contains(&denial_event, &[r#""reason":"user bot may not write (hidden)","count":1"#]);
    write_private_file(&cluster.directory().join("wrong.token"), "guessed");
    // The client retries until its timeout, since the token might be new.
    let _client = cluster.start_ctl("--token-file wrong.token get secret");
    wait_for_event(&cluster, &[r#""event":"login_failed","user":"-","address":"127."#]);

    cluster.ctl("role set bot --read secret/ --replace");
    cluster.try_ctl("user add nobody --role missing");
    let by_admin = r#""event":"permissions_changed","user":"admin","address":"127."#;
    wait_for_event(&cluster, &[by_admin, r#""change":"role_set bot: read 1 prefix""#]);
    let event_log = fetch_events(&cluster);
    // `start_cluster` makes 12 changes, and this test one more.
    assert_eq!(event_log.matches("permissions_changed").count(), 13, "{event_log}");
    for secret in ["secret", "guessed", &read_token(&cluster, "bot")] {
        assert!(!event_log.contains(secret), "{secret}: {event_log}");
    }
}

#[test]
fn reading_all_data_is_audited_with_user_and_address() {
    let cluster = start_cluster();
    cluster.ctl("put bot/secret v");
    assert_eq!(exit_code_as(&cluster, "bot", "export"), 6);
    assert_eq!(exit_code_as(&cluster, "bot", "snapshot save denied.snapshot"), 6);
    assert_eq!(exit_code_as(&cluster, "bot", "scan bot/"), 0);
    cluster.ctl("du");
    let event_log = fetch_events(&cluster);
    assert!(!event_log.contains("_read\""), "{event_log}");

    cluster.ctl("snapshot trigger");
    for file in ["first.snapshot", "second.snapshot"] {
        assert_eq!(exit_code_as(&cluster, "backup", &format!("snapshot save {file}")), 0);
    }
    let snapshot_event = r#""event":"snapshot_read","user":"backup","address":"127."#;
    assert_eq!(fetch_events(&cluster).matches(snapshot_event).count(), 2);
    cluster.ctl("export");
    wait_for_event(&cluster, &[r#""event":"all_keys_read","user":"admin","address":"127."#]);
    let _watch = cluster.start_ctl("watch");
    wait_for_event(&cluster, &[r#""event":"all_keys_watched","user":"admin","address":"127."#]);
}

#[test]
fn full_range_read_through_gate_is_audited() {
    let (cluster, mut gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    gate.process.wait_for_output("cluster_serves");
    // The keys are in base64: "YQ==" is "a", and "AA==" is a zero byte, etcd's open bound.
    for (body, expected_events) in [
        (r#"{"key":"YQ==","range_end":"AA=="}"#, 0),
        (r#"{"key":"AA==","range_end":"AA==","keys_only":true}"#, 0),
        (r#"{"key":"AA==","range_end":"AA=="}"#, 1),
    ] {
        let head = format!("POST /v3/kv/range HTTP/1.1\r\nContent-Length: {}", body.len());
        let (_, status) = exchange(&gate, gate.etcd_port, &format!("{head}\r\n\r\n{body}"), 1);
        assert_contains(&status, &["200"]);
        assert_eq!(
            cluster.ctl("events").matches("all_keys_read").count(),
            expected_events,
            "{body}"
        );
    }
}

#[test]
fn membership_change_is_audited() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("members demote 3 --yes");
    let event_log = cluster.ctl("events --json");
    let changes: Vec<_> =
        event_log.lines().filter(|line| line.contains("members_changed")).collect();
    assert_eq!(changes.len(), 1, "{event_log}");
    assert_contains(changes[0], &[r#""address":"127."#, r#""change":"set 3 learner 127."#]);
}

/// Sends `request` to a port of the gate. Returns the client's address as a JSON field, and the
/// first `line_count` lines of the response.
fn exchange(gate: &Gate, port: u16, request: &str, line_count: usize) -> (String, String) {
    let mut stream = TcpStream::connect((gate.host, port)).expect("failed to connect to the gate");
    stream.write_all(request.as_bytes()).expect("failed to send the request");
    let address =
        format!(r#""address":"{}""#, stream.local_addr().expect("failed to get the local address"));
    (address, BufReader::new(stream).lines().take(line_count).map_while(Result::ok).collect())
}

#[test]
fn gate_reports_rejections_to_nodes_with_client_address() {
    let cluster = start_cluster();
    let flags = ["--require-login", "--token-file", "dashboard.token"];
    let mut gate = Gate::start_with(&cluster, &flags);
    let bot_token = read_token(&cluster, "bot");
    let post = |path: &str, token: &str, body: &str| {
        let head = format!("Authorization: {token}\r\nContent-Length: {}", body.len());
        (gate.etcd_port, format!("POST /v3/{path} HTTP/1.1\r\n{head}\r\n\r\n{body}"), 1)
    };
    let script = format!("AUTH {bot_token}\r\nEVAL \"redis.pcall('get','secret')\" 0\r\n");
    for ((port, request, line_count), expected, event_name, user) in [
        (
            (gate.redis_port, format!("AUTH {bot_token} swapped\r\n"), 1),
            "WRONGPASS",
            "login_failed",
            "-",
        ),
        ((gate.redis_port, "GET secret\r\n".to_owned(), 1), "NOAUTH", "request_denied", "-"),
        ((gate.redis_port, script, 2), "NOPERM", "request_denied", "bot"),
        (
            post("auth/authenticate", "", r#"{"name":"ann","password":"x"}"#),
            "400",
            "login_failed",
            "ann",
        ),
        (post("kv/range", &bot_token, r#"{"key":"c2VjcmV0"}"#), "403", "request_denied", "bot"),
    ] {
        let (address, response) = exchange(&gate, port, &request, line_count);
        assert_contains(&response, &[expected]);
        let fields =
            format!(r#""event":"{event_name}","user":"{user}",{address},"via":"dashboard@127."#);
        wait_for_event(&cluster, &[&fields]);
    }

    exchange(&gate, gate.redis_port, &"AUTH eve wrong\r\n".repeat(50), 50);
    gate.process.shut_down();
    let log = gate.process.output();
    let counts = log.lines().filter(|line| line.contains("login_failed user=eve"));
    let counts: Vec<u32> =
        counts.filter_map(|entry| entry.rsplit_once("count=")?.1.parse().ok()).collect();
    assert!(counts.len() < 50 && counts.iter().sum::<u32>() == 50, "{log}");
    let event_log = fetch_events(&cluster);
    assert!(
        !(log + &event_log).contains(&bot_token) && !event_log.contains("secret"),
        "{event_log}"
    );
    let is_direct_denial =
        |line: &&str| line.contains("request_denied") && !line.contains(r#""via""#);
    let users: Vec<_> = event_log
        .lines()
        .filter(is_direct_denial)
        .map(|line| json_string_field(line, "user"))
        .collect();
    assert_eq!(
        users,
        [Some("bot"); 2],
        "no request of the gate itself should be denied: {event_log}"
    );
}

#[test]
fn removed_user_counts_as_failed_login_but_script_error_does_not() {
    let cluster = start_cluster();
    let mut gate = Gate::start_with(&cluster, &["--token-file", "dashboard.token"]);
    let login = format!("AUTH {}\r\n", read_token(&cluster, "bot"));
    let script = "EVAL \"return redis.error_reply('NOAUTH x')\" 0\r\n";
    assert_contains(
        &exchange(&gate, gate.redis_port, &(login.clone() + script), 2).1,
        &["NOAUTH x"],
    );

    let stream = TcpStream::connect((gate.host, gate.redis_port)).unwrap();
    let mut replies = BufReader::new(&stream).lines();
    let mut call = |request: &str| {
        (&stream).write_all(request.as_bytes()).unwrap();
        replies.next().unwrap().unwrap()
    };
    assert_eq!([call(&login), call("GET bot/1\r\n")], ["+OK", "$-1"]);
    cluster.ctl("user rm bot");
    assert_contains(&call("GET bot/1\r\n"), &["NOAUTH"]);
    gate.process.shut_down();
    let log = gate.process.output();
    assert_eq!(log.matches("login_failed").count(), 1, "{log}");
    assert_contains(&log, &[&format!("user=bot address={} ", stream.local_addr().unwrap())]);
}
