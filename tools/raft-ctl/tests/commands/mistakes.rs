//! Tests that the messages about common mistakes name the real cause.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;

use raft_model::{Configuration, Index};
use raft_test_cluster::fake::{self, FakeNode, Reaction};
use raft_wire::{PeerReport, ReplyBody, StatusReply, StatusRole};

use crate::support::{FakeCluster, NodeBehavior, member, raft_ctl, split_args, voter};

#[test]
fn value_that_looks_like_an_option_is_an_error_and_works_after_two_hyphens() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for value in ["-h db1", "-h", "--help", "-host", "-yh", "-n 5", "--ttl 5s"] {
        let request_count = cluster.request_count();
        for args in [&["put", "options", value][..], &["cas", "options", "old", value]] {
            cluster.run(args).expect_code(2).expect_stderr("write -- before");
        }
        assert_eq!(cluster.request_count(), request_count, "{value}");
        cluster.run(&["put", "--", "options", value]).expect_code(0);
        assert_eq!(cluster.run_ok("get options --raw"), value);
    }
    cluster.run(&["del", "-h db1", "--json"]).expect_code(2).expect_stdout("\"code\":\"usage\"");
    cluster.run(&["put", "k", "-5"]).expect_code(0);
    // The option is valid despite its space, and the value follows.
    let endpoint = format!("-e 127.0.1:{}", cluster.port);
    raft_ctl(&["put", "k", &endpoint, "v"], b"").expect_code(0);
    assert_eq!(cluster.run_ok("get k --raw"), "v");
    for line in ["-h", "-help", "-h put", "put -h", "put --help", "put k v -h", "get k --help"] {
        cluster.run_line(line).expect_code(0).expect_stdout("Usage:");
    }
}

#[test]
fn options_of_other_programs_get_a_tip() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = format!("[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = {}\n", cluster.port);
    fs::write(file.path(), text).unwrap();
    let run = |line: &str| {
        let args = split_args(line);
        let config = ["-c", file.path().to_str().unwrap()];
        raft_ctl(&[if args.contains(&"-c") { &[][..] } else { &config }, &args].concat(), b"")
    };
    for (line, tip) in [
        ("-h db1 -p 3111 get k", "--endpoints HOST:PORT"),
        ("status -h db1", "--endpoints HOST:PORT"),
        ("--host db1 get k", "--endpoints HOST:PORT"),
        ("status -p 3111", "--endpoints HOST:PORT"),
        ("-n db1:3111 get k", "for an address, use --endpoints"),
        ("-c db1:3111 get k", "for an address, use --endpoints"),
        ("-e http://db1:3111 get k", "it is a URL"),
        ("-c - get k", "-c /dev/stdin"),
        ("bench get -n 1000", "use --requests"),
        ("bench put --duration 5s", "use --seconds"),
        ("bench put -c 50", "use --clients"),
        ("scan -n 10", "use --limit"),
    ] {
        run(line).expect_code(2).expect_stderr(tip);
    }
    run("bench put -n 1000 --requests 5 --clients 1 --no-limits")
        .expect_code(0)
        .expect_stderr("ignores --node")
        .expect_stderr("use --requests");
    run("import --from db1:6379").expect_code(8).expect_stderr("needs a scheme");
    run("import /").expect_code(8).expect_stderr("start that server on it");
}

#[test]
fn port_of_another_protocol_is_not_blamed_on_a_stopped_node() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    for command in ["status", "ping", "get k"] {
        let output = raft_ctl(&split_args(&format!("-e {address} -t 2s {command}")), b"");
        assert_ne!(output.expect_stderr("not its Http port").code, 0);
    }
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_line(&format!("import --from redis://{address}")).expect_stderr("at this port");
}

#[test]
fn pipes_are_named_where_they_do_not_work() {
    for line in ["snapshot verify /dev/stdin", "snapshot show /dev/stdin --keys", "snapshot show -"]
    {
        raft_ctl(&split_args(line), b"RAFTSNAP").expect_code(8).expect_stderr("from a pipe");
    }
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let shell = |script: &str| cluster.run_with_input(&["shell"], script.as_bytes());
    for operator in ["|", "<", ">", ">>"] {
        let output = shell(&format!("put k {operator}\n")).expect_code(0);
        assert!(!output.stderr.contains("pipes"), "{output:?}");
        assert_eq!(cluster.run_ok("get k --raw"), operator);
        let script = format!("put k v {operator} file\n");
        shell(&script).expect_code(2).expect_stderr("no pipes or redirections");
    }
    cluster.run_with_input(&["put", "n", "-"], b"5\n").expect_code(0);
    cluster.run_line("incr n").expect_stderr("ends with a newline");
}

#[test]
fn follower_that_applies_entries_without_storing_them_is_behind() {
    let start = |status: StatusReply| {
        FakeNode::start(move |_| Reaction::Reply(ReplyBody::Status(Box::new(status.clone()))))
    };
    let (commit, stored) = (Index(338), Index(120));
    let common = StatusReply {
        last: commit,
        commit,
        applied: commit,
        configuration: Configuration::new(vec![voter(1, 1, 1), voter(2, 2, 1)]),
        ..fake::leader_status()
    };
    let peer = PeerReport {
        member: member(2),
        connected: true,
        matched: stored,
        next: commit,
        inflight_bytes: 0,
        round_trip: None,
        heard_ago: None,
    };
    let leader = start(StatusReply {
        node: member(1),
        durable: commit,
        peers: vec![peer],
        ..common.clone()
    });
    let role = StatusRole::Follower;
    let follower = start(StatusReply { node: member(2), role, durable: stored, ..common });
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{}", leader.port(), follower.port());
    raft_ctl(&["-e", &endpoints, "status", "--json"], b"").expect_stdout("\"behind\":218,");
    let table = raft_ctl(&["-e", &endpoints, "status"], b"").stdout;
    let cells: Vec<&str> = table.split_whitespace().collect();
    assert!(cells.windows(3).any(|row| row == ["follower", "120", "218"]), "{table}");
}

#[test]
fn base_of_an_append_only_file_is_not_imported_alone() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let dump = |marker: u8| {
        [&b"REDIS0011\xfa\x08aof-base\xc0"[..], &[marker], b"\0\x01k\x01v\xff", &[0; 8]].concat()
    };
    let import = |name: &str, content: &[u8]| {
        let path = directory.path().join(name);
        fs::write(&path, content).unwrap();
        let output =
            cluster.run(&["import", "--dry-run", "--skip-unsupported", path.to_str().unwrap()]);
        let code = if output.stderr.contains("later writes") { 6 } else { 0 };
        output.expect_code(code).stderr
    };
    let (base, later) = ("appendonly.aof.2.base.rdb", "appendonly.aof.2.incr.aof");
    assert!(import(base, &dump(0)).contains("lacks the later writes in its .incr.aof files"));
    assert!(import("renamed.rdb", &dump(1)).contains("lacks the later writes"));
    fs::write(directory.path().join(later), "").unwrap();
    assert!(!import(base, &dump(1)).contains("later writes"));
    fs::write(directory.path().join(later), "*2\r\n").unwrap();
    assert!(import(base, &dump(1)).contains(&format!("later writes in {later} next to it")));
    assert!(!import("dump.rdb", &dump(0)).contains("later writes"));
}

#[test]
fn prefix_that_looks_like_a_pattern_gets_a_warning() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put user:1 ann");
    for command in ["scan", "scan --json", "get --prefix", "export", "du", "del --prefix"] {
        let output = cluster.run_line(&format!("{command} user:*")).expect_code(0);
        output.expect_stderr("not a pattern").expect_stderr("leave out the *");
    }
    cluster.run_line("role set app --read user:*").expect_code(0).expect_stderr("not a pattern");
    let stderr = cluster.run_line("scan *:1").expect_stderr("not a pattern").stderr;
    assert!(!stderr.contains("leave out"), "{stderr}");
    cluster.run_ok("put user:* star");
    for line in ["scan user:*", "scan none:", "del --prefix user:*"] {
        assert!(!cluster.run_line(line).expect_code(0).stderr.contains("pattern"), "{line}");
    }
}
