//! Tests that requests for protection take effect, and that data and secrets stay private.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, binary_path, isolated_command, run,
};

/// Runs a program with `umask 0`.
const NO_UMASK: [&str; 3] = ["sh", "-c", r#"umask 0; exec "$0" "$@""#];

/// A command for one of the three programs, in the cluster's directory.
fn program(cluster: &Cluster, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = isolated_command(&binary_path(words.next().expect("a program")));
    command.args(words).current_dir(cluster.directory());
    command
}

#[test]
fn misspelled_variable_stops_each_program_but_a_service_link_does_not() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (host, port) = cluster.address(1);
    for line in [
        "raft --check-config".to_owned(),
        format!("raft-gate --check-config -e {host}:{port}"),
        format!("raft-ctl ping -e {host}:{port}"),
    ] {
        let mut command = program(&cluster, &line);
        for service in ["RAFT", "RAFT_GATE", "RAFT_TLS"] {
            command.env(format!("{service}_PORT"), "tcp://127.0.0.1:1");
            command.env(format!("{service}_SERVICE_HOST"), "127.0.0.1");
        }
        run(&mut command).expect_code(0);
        let output = run(command.env("RAFT_GATE_REQUIRE_LOGIN", "true"));
        assert_ne!(output.code, 0, "{line}");
        assert_contains(&output.stderr, &["rename it to RAFT_GATE_REQUIRELOGIN"]);
    }
}

#[test]
fn endpoints_cancel_no_protection() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (host, port) = cluster.address(1);
    let with_endpoints = |line: &str| {
        let mut command = program(&cluster, line);
        command.env("RAFT_ENDPOINTS", format!("{host}:{port}"));
        command
    };
    cluster.append_config("[Gate]\nRequireLogin = True");
    let redis_port = cluster.allocate_port();
    let gate = with_endpoints(&format!("raft-gate --etcd off --redis {host}:{redis_port}"));
    let mut gate = cluster.launch(gate, "the gate");
    gate.wait_for_output("serving");
    let client = redis::Client::open(format!("redis://{host}:{redis_port}/")).unwrap();
    let reply = redis::cmd("GET").arg("k").exec(&mut client.get_connection().unwrap());
    assert_eq!(reply.unwrap_err().code(), Some("NOAUTH"));

    // The node would accept plaintext, but there are no certificates.
    cluster.append_config("[Tls]\nMode = require");
    for line in ["raft-gate --check-config", "raft-ctl ping"] {
        assert_contains(&run(&mut with_endpoints(line)).stderr, &["ca.pem"]);
        let mut without_file = with_endpoints(&format!("{line} -c /dev/null"));
        run(&mut without_file).expect_code(0);
        assert_contains(&run(without_file.env("RAFT_TLS_MODE", "require")).stderr, &["ca.pem"]);
    }
    run(&mut program(&cluster, &format!("raft-ctl ping -e {host}:{port}"))).expect_code(0);

    // A shell treats the file like a single command: `ping` ignores it, and `tls show` reads it.
    cluster.append_config("Directory = elsewhere");
    fs::write(cluster.directory().join("script"), "ping\ntls show\n").unwrap();
    let output =
        run(&mut program(&cluster, &format!("raft-ctl -e {host}:{port} shell --file script")));
    assert_contains(&output.combined(), &["elsewhere"]);
}

#[test]
fn data_backups_and_tokens_are_private_whatever_the_umask() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with_wrapper(1, &NO_UMASK);
    cluster.client().put_until_acked("key", "value");
    cluster.ctl("user add ann");
    let mut archiver = isolated_command(NO_UMASK[0].as_ref());
    archiver.args(&NO_UMASK[1..]).arg(binary_path("raft-ctl"));
    archiver.args(["backup", "follow", "out/archive"]);
    let mut archiver = cluster.launch(archiver, "the archiver");
    archiver.wait_for_output("stored a full backup");
    drop(archiver);
    let script = r#"set -e; umask 0
        "$0" snapshot save out/snapshot
        "$0" export > out/export
        "$0" backup export out/archive > out/archive-export
        "$0" user token ann > out/token
        "$0" user whoami --token-file out/token"#;
    let mut shell = isolated_command("sh".as_ref());
    shell.args(["-c", script]).arg(binary_path("raft-ctl")).current_dir(cluster.directory());
    run(&mut shell).expect_code(0);
    // Otherwise the node may remove a file while `find` runs.
    cluster.node(1).kill();
    let mut find = Command::new("find");
    find.arg(cluster.data_directory(1)).arg(cluster.directory().join("out"));
    assert_eq!(run(find.args(["-perm", "/077"])).expect_code(0), "");
}

#[test]
fn token_and_password_files_that_others_may_read_are_rejected() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let path = cluster.directory().join("secret");
    fs::write(&path, "sesame").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    for (line, variable, stops) in [
        ("raft-ctl ping", "RAFT_TOKEN_FILE", true),
        ("raft-gate --check-config", "RAFT_TOKEN_FILE", true),
        ("raft-gate --check-config", "RAFT_GATE_SENTINELPASSWORDFILE", true),
        ("raft --check-config", "RAFT_GATE_SENTINELPASSWORDFILE", false),
    ] {
        let output = run(program(&cluster, line).env(variable, "secret"));
        assert_eq!(output.code != 0, stops, "{line}");
        assert_contains(&output.stderr, &["others may read", "chmod"]);
    }
}

#[test]
fn secret_in_the_wrong_place_is_not_printed() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("user add ann");
    let token = "5e".repeat(32);
    for line in [
        "raft --check-config --set Gate.Key=TOKEN",
        "raft --check-config --set Gate.Password=sesame",
        "raft -n 1 TOKEN",
        "raft-gate --token-file TOKEN",
        "raft-gate --sentinel-password-file sesame --check-config",
        "raft-gate -e redis://:sesame@localhost",
        "raft-ctl ping --json --token-file TOKEN",
        "raft-ctl ping -e redis://:sesame@localhost",
        "raft-ctl user token ann --rm TOKEN",
        "raft-ctl user add TOKEN",
        "raft-ctl import ann:sesame@localhost:1",
        "raft-ctl TOKEN",
    ] {
        let output = run(&mut program(&cluster, &line.replace("TOKEN", &token))).combined();
        let has_leaked = output.contains(&token[..16]) || output.contains("sesame");
        assert!(!output.is_empty() && !has_leaked, "{line}: {output}");
    }
}
