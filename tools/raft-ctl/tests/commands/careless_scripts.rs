//! Tests that a command changes only what its caller named, and that its exit code tells the truth,
//! whatever a script does to its environment and its output.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};

use raft_wire::HelloRejection;
use tempfile::TempDir;

use crate::offline::create_data_dir;
use crate::support::{
    FakeCluster, NodeBehavior, endpoints, raft_ctl, raft_ctl_command, split_args,
};

/// Returns the exit code and standard error.
fn run(command: &mut Command) -> (i32, String) {
    raft_test_support::deadline::start();
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Runs a command whose standard output has no reader, and returns its exit code.
fn run_into_closed_pipe(cluster: &FakeCluster, line: &str) -> i32 {
    let (_, pipe) = io::pipe().unwrap();
    let line = format!("-e {} {line}", cluster.endpoint());
    run(raft_ctl_command(&split_args(&line)).stdout(pipe)).0
}

#[test]
fn closed_pipe_does_not_stop_a_change_halfway() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    // The report of the first few keys fills the output buffer.
    let keys: Vec<String> = (0..8).map(|number| format!("k{number}").repeat(2000)).collect();
    keys.iter().for_each(|key| _ = cluster.run_ok(&format!("put {key} v")));
    assert_eq!(run_into_closed_pipe(&cluster, "scan"), 0);
    assert_eq!(run_into_closed_pipe(&cluster, &format!("del {}", keys.join(" "))), 0);
    assert_eq!(cluster.run_ok("scan --keys-only"), "");
}

#[test]
fn closed_pipe_hides_no_failure() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v");
    for line in ["cas k other new", "get k missing", "ttl missing 1h --json"] {
        assert_eq!(run_into_closed_pipe(&cluster, line), 1, "{line}");
    }

    let script = tempfile::NamedTempFile::new().unwrap();
    fs::write(&script, "cas k other new\ndel k\n").unwrap();
    let shell = format!("shell --file {}", script.path().display());
    assert_eq!(run_into_closed_pipe(&cluster, &shell), 1);
    assert_eq!(cluster.run_ok("get k"), "v\n", "the script should stop at the failed cas");

    assert_eq!(run_into_closed_pipe(&cluster, "user add ann"), 0);
    assert_eq!(run_into_closed_pipe(&cluster, "user token ann"), 8, "nobody has got the token");
}

/// Creates a directory whose raft.ini names `cluster`.
fn directory_with_config(cluster: &FakeCluster) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = {}\n", cluster.port);
    fs::write(directory.path().join("raft.ini"), text).unwrap();
    directory
}

#[test]
fn empty_variable_does_not_select_the_default_cluster_for_a_change() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = directory_with_config(&cluster);
    for variable in ["RAFT_CONFIG", "RAFT_ENDPOINTS", "RAFT_NODES"] {
        let run_line = |line| {
            run(raft_ctl_command(&split_args(line)).current_dir(&directory).env(variable, ""))
        };
        cluster.run_ok("put k v");
        for line in ["del k", "del --prefix k", "members rm 1", "shell"] {
            let (code, stderr) = run_line(line);
            assert!(code == 2 && stderr.contains(&format!("{variable} is empty")), "{stderr}");
        }
        assert_eq!(run_line("get k").0, 0, "{variable}");
        assert_eq!(run_line("-c raft.ini del k").0, 0, "{variable}");
        cluster.run_line("get k").expect_code(1);
    }
}

#[test]
fn endpoints_variable_does_not_divert_a_change_from_the_named_file() {
    let [staging, production] = [(); 2].map(|()| FakeCluster::start(NodeBehavior::Healthy));
    let directory = directory_with_config(&staging);
    let run_line = |line: &str, exported: &FakeCluster| {
        let mut command = raft_ctl_command(&split_args(line));
        run(command.current_dir(&directory).env("RAFT_ENDPOINTS", exported.endpoint()))
    };
    staging.run_ok("put k v");
    production.run_ok("put k v");
    for line in ["-c raft.ini del k", "-c raft.ini shell", "-c /dev/stdin del k"] {
        let (code, stderr) = run_line(line, &production);
        assert!(code == 2 && stderr.contains("as --endpoints"), "{line}: {stderr}");
    }
    production.run_ok("get k");

    assert_eq!(run_line("-c raft.ini del k", &staging).0, 0);
    staging.run_line("get k").expect_code(1);
    let explicit = format!("-c raft.ini -e {} del k", production.endpoint());
    assert_eq!(run_line(&explicit, &staging).0, 0);
    production.run_line("get k").expect_code(1);
}

#[test]
fn renewing_a_session_keeps_its_ttl() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("session open job --ttl 10m");
    cluster.run_line("session open job").expect_code(0).expect_stdout("expires after 10m");
    cluster.run_line("session ls --json").expect_stdout("\"timeout_seconds\":600.0");
    // A new session of the same name inherits nothing.
    cluster.run_ok("session close job");
    cluster.run_line("session open job").expect_code(0).expect_stdout("expires after 1h");
}

#[test]
fn session_is_not_opened_with_a_shorter_ttl_than_requested() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_line("session open job --ttl 61m").expect_code(2).expect_stderr("to 1h");
    assert_eq!(cluster.run_ok("session ls --json"), "");
}

#[test]
fn dry_run_writes_no_file_and_runs_no_command() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let (parent, data_dir) = create_data_dir();
    fs::write(data_dir.join("events.jsonl"), "").unwrap();
    let path = parent.path().join("out");
    for line in ["man".to_owned(), format!("events {} --plot", data_dir.display())] {
        let line = format!("--dry-run {line} {}", path.display());
        raft_ctl(&split_args(&line), b"").expect_code(0).expect_stdout("would write");
        assert!(!path.exists(), "{line}");
    }
    // The fake node treats the first entry as compacted.
    cluster.run_ok("put k old");
    cluster.run_ok("put k new");
    let line = format!("-e {} --dry-run watch k --since 2 -- /bin/echo ran", cluster.endpoint());
    let mut watch = raft_ctl_command(&split_args(&line)).stdout(Stdio::piped()).spawn().unwrap();
    let first_line = BufReader::new(watch.stdout.take().unwrap()).lines().next();
    // The watch ends because its reader is gone.
    watch.wait().unwrap();
    assert_eq!(first_line.unwrap().unwrap(), "2        \"k\" = \"new\"");
}

#[test]
fn hash_does_not_succeed_without_a_comparison() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let closed = FakeCluster::start(NodeBehavior::RejectHello(HelloRejection::WITHDRAWN));
    let output = raft_ctl(&["-e", &endpoints(&[&cluster, &closed]), "hash", "--json"], b"");
    output.expect_code(4).expect_stdout("\"agree\":null");
}
