//! What commands print on standard error while they run.

use std::io::{BufRead, BufReader, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;

use crate::support::{FakeCluster, Mood, program, raft_ctl};

#[test]
fn who_waits_is_told_whom_the_command_tries() {
    let nobody = ["-e", "127.0.0.1:1,127.0.0.1:2", "-t", "2s"];
    let cases = [
        (&["get", "k"][..], "no answer yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["put", "k", "v"], "no answer yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["watch"], "no answer yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["members", "rm", "1"], "no leader yet; asking 127.0.0.1:1, 127.0.0.1:2\n"),
    ];
    let check = |command: &[&str], notice: &str| {
        let arguments = [&nobody[..], command].concat();
        let ran = raft_ctl(&arguments, b"").exits(3);
        assert!(ran.err.starts_with(&format!("{notice}error: ")), "{command:?}: {}", ran.err);
        let ran = raft_ctl(&[&arguments[..], &["--json"]].concat(), b"");
        assert!(ran.err.starts_with("error: "), "{command:?}: {}", ran.err);
    };
    // Each waits for its whole timeout.
    std::thread::scope(|scope| {
        for (command, notice) in cases {
            scope.spawn(move || check(command, notice));
        }
    });
}

#[test]
fn a_node_that_takes_the_request_and_is_silent_is_named_too() {
    let cluster = FakeCluster::start(Mood::Silent);
    let ran = cluster.ctl("-t 2s put k v").exits(5);
    assert!(ran.err.starts_with("no answer yet; trying 127.0.0.1:PORT\nerror: "), "{}", ran.err);
}

#[test]
fn changing_a_cluster_of_another_name_is_warned_of() {
    let cluster = FakeCluster::start(Mood::Good);
    let file = tempfile::NamedTempFile::new().unwrap();
    let (path, port) = (file.path().to_str().unwrap(), cluster.port);
    let run = |name: &str, arguments: &[&str]| {
        let text = format!("{name}[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = {port}\n");
        std::fs::write(path, text).unwrap();
        raft_ctl(&[&["-c", path], arguments].concat(), b"").exits(0).err
    };
    let warning = "warning: the cluster that is being changed is named \"raft\", not \"other\" as configured\n";
    let other = "[Cluster]\nName = other\n";
    for change in [
        &["put", "k", "v"][..],
        &["put", "k", "v", "--json"],
        &["del", "x"],
        &["incr", "n"],
        &["bench", "put", "--seconds", "1", "--warm-up", "0", "--keys", "10", "--no-limits"],
    ] {
        assert_eq!(run(other, change), warning, "{change:?}");
    }
    assert_eq!(run(other, &["get", "k"]), "");
    assert_eq!(run("[Cluster]\nName = raft\n", &["put", "k", "v"]), "");
    assert_eq!(run("", &["put", "k", "v"]), "", "no name is given, so any will do");
}

#[test]
fn a_new_member_may_be_started_after_the_command() {
    let cluster = FakeCluster::start(Mood::Good);
    let spare = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = spare.local_addr().unwrap().port();
    drop(spare);
    let (leader, new) = (cluster.endpoint(), format!("127.0.0.1:{port}"));
    let mut add = program(&["-e", &leader, "-t", "60s", "members", "add", &new, "--no-wait"])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut errors = BufReader::new(add.stderr.take().unwrap());
    let mut line = String::new();
    errors.read_line(&mut line).unwrap();
    assert_eq!(line, format!("waiting for the new node to answer at {new}\n"));
    let _new = FakeCluster::joining(port, 2);
    let output = add.wait_with_output().unwrap();
    let mut rest = String::new();
    errors.read_to_string(&mut rest).unwrap();
    assert_eq!(output.status.code(), Some(0), "{rest}");
    assert!(String::from_utf8(output.stdout).unwrap().contains(&new));

    let ran = cluster.ctl("-t 200ms members add 127.0.0.1:1");
    ran.exits(3).says("the new node doesn't answer: 127.0.0.1:1");
}
