//! SIGUSR2 replaces the program, and keeps its ports open.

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

use crate::support::{Gate, PUT, cluster, post, wait_for};

const PROGRAM: &str = env!("CARGO_BIN_EXE_raft-gate");

/// A connection that stays silent for longer may be closed as idle.
const PROMPT: Duration = Duration::from_millis(100);

/// Starts a gate with all kinds of sockets, through a link in the directory that is returned.
fn start() -> (Gate, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    fs::write(path.join("raft.ini"), cluster().0).unwrap();
    symlink(PROGRAM, path.join("gate")).unwrap();
    let mut command = Command::new(path.join("gate"));
    command.args(["--redis", "127.0.0.1:0", "--etcd", "127.0.0.1:0", "--redis-socket", "socket"]);
    command.env_clear().current_dir(&path);
    (Gate::spawn(command, directory).serving(), path)
}

fn install(program: impl AsRef<Path>, directory: &Path) {
    fs::remove_file(directory.join("gate")).unwrap();
    symlink(program, directory.join("gate")).unwrap();
}

/// Sends SIGUSR2, and waits for one more event of this name.
fn ask_to_restart(gate: &mut Gate, event: &str) {
    let before = gate.output().matches(event).count();
    gate.signal(Signal::USR2);
    wait_for(event, || (gate.output().matches(event).count() > before).then_some(()));
}

/// Sends a request on a new connection, and returns whether it was answered as expected.
fn visit<S: Read + Write>(
    connect: impl Fn() -> io::Result<S>,
    request: &str,
    expected: &str,
) -> bool {
    let began = Instant::now();
    let mut stream = connect().expect("no connection is refused");
    let sent = stream.write_all(request.as_bytes());
    let was_prompt = began.elapsed() < PROMPT;
    let mut line = String::new();
    let read = BufReader::new(stream).read_line(&mut line);
    let is_answered = line.starts_with(expected);
    assert!(is_answered || !was_prompt, "{request}: {sent:?}, {read:?}, {line}");
    is_answered
}

#[test]
fn every_new_connection_is_served_during_restarts_and_each_write_takes_effect_once() {
    let (mut gate, directory) = start();
    let redis = gate.address();
    let output = gate.output();
    let etcd = output.split(' ').find_map(|word| word.strip_prefix("etcd="));
    let etcd: SocketAddr = etcd.unwrap().parse().unwrap();
    let socket = directory.join("socket");
    let restarts = thread::spawn(move || {
        for _ in 0..3 {
            ask_to_restart(&mut gate, "cluster_serves");
        }
        gate
    });
    let turns = || (0..).take_while(|_| !restarts.is_finished());
    let over_tcp = || visit(|| TcpStream::connect(redis), "INCR n\n", ":");
    let over_unix = || visit(|| UnixStream::connect(&socket), "INCR n\n", ":");
    let put = || visit(|| TcpStream::connect(etcd), &post("kv/put", "", PUT), "HTTP/1.1 200");
    let visitors: [&(dyn Fn() -> bool + Sync); 3] = [&over_tcp, &over_unix, &put];
    let counts = thread::scope(|scope| {
        let threads =
            visitors.map(|visitor| scope.spawn(move || turns().filter(|_| visitor()).count()));
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(!counts.contains(&0));
    let mut gate = restarts.join().unwrap();
    assert_eq!(gate.connect().ask("INCRBY n 0"), format!(":{}", counts[0] + counts[1]));
    gate.shut_down();
    assert!(!socket.exists());
}

#[test]
fn a_gate_keeps_serving_until_the_installed_program_accepts_the_configuration() {
    let (mut gate, directory) = start();
    let mut client = gate.connect();
    for broken in ["missing", "/bin/false"] {
        install(broken, &directory);
        ask_to_restart(&mut gate, "not_restarted");
    }
    // A file that this process writes could still be open in a child of another test, and not executable.
    let next = directory.join("next");
    assert!(Command::new("cp").arg(PROGRAM).arg(&next).status().unwrap().success());
    install(&next, &directory);
    let file = fs::read_to_string(directory.join("raft.ini")).unwrap();
    let configure = |line| fs::write(directory.join("raft.ini"), format!("{file}[Gate]\n{line}\n"));
    for mistake in ["SentinelAddress = no-port", "SentinelNames = a b", "Certificate = none.pem"] {
        configure(mistake).unwrap();
        ask_to_restart(&mut gate, "not_restarted");
    }
    gate.wait_for_outputs(&["must be a host with a port", "must be names", "none.pem"]);
    assert_eq!(client.ask("PING"), "+PONG");

    configure("AllowFlush = True").unwrap();
    ask_to_restart(&mut gate, "cluster_serves");
    assert_eq!(fs::read_link(format!("/proc/{}/exe", gate.pid().as_raw_nonzero())).unwrap(), next);
    assert_eq!(gate.connect().ask("FLUSHDB"), "+OK");
}

#[test]
fn sigterm_turns_a_restart_into_a_shutdown() {
    let (mut gate, directory) = start();
    let mut idle = gate.connect();
    assert_eq!(idle.ask("PING"), "+PONG");
    // Half a request holds the restart up.
    let mut slow = gate.connect();
    slow.send("PING\nPI");
    assert_eq!(slow.line(), "+PONG");
    ask_to_restart(&mut gate, "restarting");
    assert_eq!(idle.rest(), b"");
    gate.signal(Signal::TERM);
    gate.wait_for_output("stopping");
    assert_eq!(slow.ask("NG"), "+PONG");
    gate.ends_with(0, &["shut down cleanly"]);
    assert!(!directory.join("socket").exists());
}

#[test]
fn a_wait_ends_with_nil_only_if_it_has_a_timeout() {
    let (mut gate, _) = start();
    let mut endless = gate.connect();
    endless.send("BLPOP jobs 0\n");
    let mut limited = gate.connect();
    limited.send("BLPOP jobs 1000\n");
    wait_for("both to wait", || {
        let mut observer = gate.connect();
        observer.send("INFO clients\n");
        String::from_utf8_lossy(&observer.finish()).contains("blocked_clients:2").then_some(())
    });
    gate.signal(Signal::USR2);
    assert_eq!(endless.rest(), b"");
    assert_eq!(limited.rest(), b"*-1\r\n");
}
