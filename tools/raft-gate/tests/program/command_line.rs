//! Tests that `raft-gate` fails to start with invalid arguments or configuration. The exit code is
//! 2 for a usage error, 75 for an unavailable resource, and 78 for a configuration error.

use std::net::TcpListener;

use crate::support::gate_command;

#[track_caller]
fn assert_start_fails(args: &[&str], exit_code: i32, expected: &str) {
    let output = gate_command(args).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{stderr}");
    assert!(stderr.contains(expected), "{stderr}");
}

#[test]
fn invalid_arguments_exit_with_2_and_show_allowed_values() {
    assert_start_fails(&["--no-such-flag"], 2, "--help");
    assert_start_fails(&["--redis", "localhost:6379"], 2, "must be an IP address with a port");
    assert_start_fails(&["--timeout", "2"], 2, "a duration of 100ms..1h");
    assert_start_fails(&["--max-clients", "0"], 2, "must be 1..1000000");
    assert_start_fails(&["--endpoints", "nowhere"], 2, "there is no port");
}

#[test]
fn all_config_errors_are_reported_with_locations() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft.ini");
    let config = "[Gate]\nTimeout = soon\nColour = red\n[Nodes]\nNode1 = A\n[Node.A]\nHost = \
                127.0.0.1\nPort = 3111\n";
    std::fs::write(&path, config).unwrap();
    let path = path.to_str().unwrap();
    assert_start_fails(&["-c", path], 78, "raft.ini:2:11: error: Timeout = soon");
    assert_start_fails(&["-c", path], 78, "2 errors; nothing was started");
}

#[test]
fn start_fails_if_all_listeners_are_off() {
    assert_start_fails(
        &["-e", "127.0.0.1:3111", "--redis", "off", "--etcd", "off"],
        78,
        "there is nothing to serve",
    );
}

#[test]
fn invalid_certificate_config_is_reported() {
    let gate_args = |option, path| ["-e", "127.0.0.1:3111", option, path];
    assert_start_fails(
        &gate_args("--server-cert", "no/such.pem"),
        78,
        "no/such.pem: can't be read",
    );
    assert_start_fails(
        &gate_args("--server-cert-key", "gate.key"),
        78,
        "no Certificate that it belongs to",
    );
    let urls = ["--etcd-urls", "http://a:1"];
    let args = [&gate_args("--server-cert", "gate.pem")[..], &urls].concat();
    assert_start_fails(&args, 78, "EtcdUrls in [Gate] has only http URLs");
}

#[test]
fn port_in_use_is_reported_with_hint() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let args = ["-e", "127.0.0.1:3111", "--redis", &address];
    assert_start_fails(&args, 75, &format!("error: can't listen on {address}"));
    assert_start_fails(&args, 75, "it may be a Redis or etcd server");
    let args = ["-e", "127.0.0.1:3111", "--redis", "127.0.0.1:0", "--etcd", &address];
    assert_start_fails(&args, 75, "choose another port with --etcd");
}
