//! Tests of the notices and warnings that commands print to standard error while they run.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use raft_test_cluster::lone_node::free_port;

use crate::support::{FakeCluster, NodeBehavior, raft_ctl, raft_ctl_command};

#[test]
fn waiting_command_prints_endpoints_being_tried() {
    let unreachable_args = ["-e", "127.0.0.1:1,127.0.0.1:2", "-t", "2s"];
    let cases = [
        (&["get", "k"][..], "no response yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["put", "k", "v"], "no response yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["watch"], "no response yet; trying 127.0.0.1:1, 127.0.0.1:2\n"),
        (&["members", "rm", "1"], "no leader yet; asking 127.0.0.1:1, 127.0.0.1:2\n"),
    ];
    let assert_notice = |command: &[&str], notice: &str| {
        let args = [&unreachable_args[..], command].concat();
        let output = raft_ctl(&args, b"").expect_code(3);
        assert!(
            output.stderr.starts_with(&format!("{notice}error: ")),
            "{command:?}: {}",
            output.stderr
        );
        let output = raft_ctl(&[&args[..], &["--json"]].concat(), b"");
        assert!(output.stderr.starts_with("error: "), "{command:?}: {}", output.stderr);
    };
    // Run the cases in parallel, since each waits for its full timeout.
    std::thread::scope(|scope| {
        for (command, notice) in cases {
            scope.spawn(move || assert_notice(command, notice));
        }
    });
}

#[test]
fn waiting_notice_names_unresponsive_node() {
    let cluster = FakeCluster::start(NodeBehavior::Unresponsive);
    let output = cluster.run_line("-t 2s put k v").expect_code(5);
    assert!(
        output.stderr.starts_with("no response yet; trying 127.0.0.1:PORT\nerror: "),
        "{}",
        output.stderr
    );
}

#[test]
fn differently_named_cluster_gets_no_request() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let file = tempfile::NamedTempFile::new().unwrap();
    let (path, port) = (file.path().to_str().unwrap(), cluster.port);
    let run = |cluster_section: &str, args: &[&str]| {
        let text = format!(
            "{cluster_section}[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = {port}\n"
        );
        std::fs::write(path, text).unwrap();
        raft_ctl(&[&["-c", path], args].concat(), b"")
    };
    // The fake node accepts any name, as nodes of 0.13 do.
    for (line, code) in [
        ("put k v", 6),
        ("del --prefix k --json", 6),
        ("get k", 6),
        ("watch", 6),
        ("lock k", 6),
        ("role set app", 6),
        ("bench put --seconds 1 --warm-up 0 --keys 10 --no-limits", 6),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let output = run("[Cluster]\nName = other\n", &args).expect_code(code);
        output.expect_stderr(r#"the name of this cluster is "raft", not "other""#);
    }
    assert_eq!(cluster.request_count(), 0);
    run("[Cluster]\nName = raft\n", &["put", "k", "v"]).expect_code(0);
}

#[test]
fn members_add_waits_for_new_node_to_start() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let port = free_port();
    let (leader_addr, new_addr) = (cluster.endpoint(), format!("127.0.0.1:{port}"));
    let mut child = raft_ctl_command(&[
        "-e",
        &leader_addr,
        "-t",
        "60s",
        "members",
        "add",
        &new_addr,
        "--no-wait",
    ])
    .stdin(Stdio::null())
    .stdout(Stdio::piped())
    .stderr(Stdio::piped())
    .spawn()
    .unwrap();
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    assert_eq!(line, format!("waiting for the new node to respond at {new_addr}\n"));
    let _new_node = FakeCluster::joining(port, 2);
    let add_output = child.wait_with_output().unwrap();
    let mut remaining_stderr = String::new();
    stderr.read_to_string(&mut remaining_stderr).unwrap();
    assert_eq!(add_output.status.code(), Some(0), "{remaining_stderr}");
    assert!(String::from_utf8(add_output.stdout).unwrap().contains(&new_addr));

    let output = cluster.run_line("-t 200ms members add 127.0.0.1:1");
    output.expect_code(3).expect_stderr("the new node doesn't respond: 127.0.0.1:1");
}
