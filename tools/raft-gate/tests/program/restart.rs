//! Tests of the graceful restart: SIGUSR2 replaces the running binary, and keeps its ports open.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{GateProcess, PUT_BODY, post_request, start_cluster, wait_for};

const GATE_BINARY: &str = env!("CARGO_BIN_EXE_raft-gate");

/// A connection that stays silent for longer may be closed as idle.
const MAX_SEND_DELAY: Duration = Duration::from_millis(100);

/// Starts a gate with every kind of listener, through a symlink in the returned directory.
fn start_gate() -> (GateProcess, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    fs::write(path.join("raft.ini"), start_cluster().0).unwrap();
    symlink(GATE_BINARY, path.join("gate")).unwrap();
    let mut command = Command::new(path.join("gate"));
    command.args(["--redis", "127.0.0.1:0", "--etcd", "127.0.0.1:0", "--redis-socket", "socket"]);
    command.env_clear().current_dir(&path);
    (GateProcess::spawn(command, directory).wait_until_serving(), path)
}

fn install_binary(program: impl AsRef<Path>, directory: &Path) {
    fs::remove_file(directory.join("gate")).unwrap();
    symlink(program, directory.join("gate")).unwrap();
}

/// Sends SIGUSR2, and waits for one more event of this name.
fn request_restart(gate: &mut GateProcess, event: &str) {
    let initial_count = gate.output().matches(event).count();
    gate.signal(Signal::USR2);
    wait_for(event, || (gate.output().matches(event).count() > initial_count).then_some(()));
}

/// Sends a request on a new connection, and returns whether it got the expected response.
fn try_request<S: Read + Write>(
    connect: impl Fn() -> io::Result<S>,
    request: &str,
    expected: &str,
) -> bool {
    let started_at = Instant::now();
    let mut stream = connect().expect("no connection is refused");
    let write_result = stream.write_all(request.as_bytes());
    let was_sent_in_time = started_at.elapsed() < MAX_SEND_DELAY;
    let mut line = String::new();
    let read_result = BufReader::new(stream).read_line(&mut line);
    let is_served = line.starts_with(expected);
    assert!(is_served || !was_sent_in_time, "{request}: {write_result:?}, {read_result:?}, {line}");
    is_served
}

#[test]
fn restarts_serve_every_new_connection_and_apply_each_write_once() {
    let (mut gate, directory) = start_gate();
    let redis_addr = gate.address();
    let output = gate.output();
    let etcd_addr = output.split(' ').find_map(|word| word.strip_prefix("etcd="));
    let etcd_addr: SocketAddr = etcd_addr.unwrap().parse().unwrap();
    let socket_path = directory.join("socket");
    let restart_thread = thread::spawn(move || {
        for _ in 0..3 {
            request_restart(&mut gate, "cluster_serves");
        }
        gate
    });
    let iterations = || (0..).take_while(|_| !restart_thread.is_finished());
    let over_tcp = || try_request(|| TcpStream::connect(redis_addr), "INCR n\n", ":");
    let over_unix = || try_request(|| UnixStream::connect(&socket_path), "INCR n\n", ":");
    let put = || {
        try_request(
            || TcpStream::connect(etcd_addr),
            &post_request("kv/put", "", PUT_BODY),
            "HTTP/1.1 200",
        )
    };
    let workloads: [&(dyn Fn() -> bool + Sync); 3] = [&over_tcp, &over_unix, &put];
    let served_counts = thread::scope(|scope| {
        let threads = workloads
            .map(|workload| scope.spawn(move || iterations().filter(|_| workload()).count()));
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(!served_counts.contains(&0));
    let mut gate = restart_thread.join().unwrap();
    assert_eq!(
        gate.connect().call("INCRBY n 0"),
        format!(":{}", served_counts[0] + served_counts[1])
    );
    gate.shut_down();
    assert!(!socket_path.exists());
}

#[test]
fn gate_keeps_serving_until_new_binary_accepts_config() {
    let (mut gate, directory) = start_gate();
    let mut client = gate.connect();
    for broken_binary in ["missing", "/bin/false"] {
        install_binary(broken_binary, &directory);
        request_restart(&mut gate, "not_restarted");
    }
    // Use `cp`: a file that this process writes could still be open in another test's child, and so
    // not be executable.
    let new_binary = directory.join("next");
    assert!(Command::new("cp").arg(GATE_BINARY).arg(&new_binary).status().unwrap().success());
    install_binary(&new_binary, &directory);
    let config = fs::read_to_string(directory.join("raft.ini")).unwrap();
    let configure =
        |line| fs::write(directory.join("raft.ini"), format!("{config}[Gate]\n{line}\n"));
    for invalid_setting in
        ["SentinelAddress = no-port", "SentinelNames = a b", "Certificate = none.pem"]
    {
        configure(invalid_setting).unwrap();
        request_restart(&mut gate, "not_restarted");
    }
    gate.wait_for_outputs(&[
        "must be a host with a port",
        "must be comma-separated names",
        "none.pem",
    ]);
    assert_eq!(client.call("PING"), "+PONG");

    configure("AllowFlush = True").unwrap();
    request_restart(&mut gate, "cluster_serves");
    assert_eq!(
        fs::read_link(format!("/proc/{}/exe", gate.pid().as_raw_nonzero())).unwrap(),
        new_binary
    );
    assert_eq!(gate.connect().call("FLUSHDB"), "+OK");
}

#[test]
fn sigterm_turns_a_restart_into_a_shutdown() {
    let (mut gate, directory) = start_gate();
    let mut idle = gate.connect();
    assert_eq!(idle.call("PING"), "+PONG");
    // An incomplete request delays the restart.
    let mut slow = gate.connect();
    slow.send("PING\nPI");
    assert_eq!(slow.read_line(), "+PONG");
    request_restart(&mut gate, "restarting");
    assert_eq!(idle.read_to_end(), b"");
    gate.signal(Signal::TERM);
    gate.wait_for_output("stopping");
    assert_eq!(slow.call("NG"), "+PONG");
    gate.expect_exit(0, &["shut down cleanly"]);
    assert!(!directory.join("socket").exists());
}

#[test]
fn restart_unblocks_with_nil_only_if_command_has_timeout() {
    let (mut gate, _) = start_gate();
    let mut without_timeout = gate.connect();
    without_timeout.send("BLPOP jobs 0\n");
    let mut with_timeout = gate.connect();
    with_timeout.send("BLPOP jobs 1000\n");
    wait_for("both clients to block", || {
        let mut observer = gate.connect();
        observer.send("INFO clients\n");
        String::from_utf8_lossy(&observer.half_close_and_read())
            .contains("blocked_clients:2")
            .then_some(())
    });
    gate.signal(Signal::USR2);
    assert_eq!(without_timeout.read_to_end(), b"");
    assert_eq!(with_timeout.read_to_end(), b"*-1\r\n");
}
