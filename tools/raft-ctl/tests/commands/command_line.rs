//! How the program handles other names of commands, the environment, and shell completion.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::support::{FakeCluster, Mood, program, raft_ctl};

/// The variables of all options.
const VARIABLES: &[(&str, &str)] = &[
    ("RAFT_CONFIG", ""),
    ("RAFT_NODE", "1"),
    ("RAFT_OUTPUT", "text"),
    ("RAFT_OUTPUT", "json"),
    ("RAFT_JSON", "0"),
    ("RAFT_JSON", "1"),
    ("RAFT_TIMEOUT", "5s"),
    ("RAFT_CONSISTENCY", "linearizable"),
    ("RAFT_CLIENT_ID", "job"),
    ("RAFT_SEQ", "2"),
    ("RAFT_YES", "1"),
    ("RAFT_DRY_RUN", "0"),
];

/// The exit code and the answer.
fn run(cluster: &FakeCluster, variables: &[(&str, &str)], arguments: &[&str]) -> (i32, String) {
    let mut command = program(arguments);
    command.env("RAFT_ENDPOINTS", cluster.endpoint());
    command.envs(variables.iter().copied());
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn no_variable_of_the_environment_is_in_the_way_of_the_command_line() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put k v");
    for variable in VARIABLES {
        let run = |arguments: &[&str]| run(&cluster, &[*variable], arguments);
        assert_eq!(run(&["get", "k", "--raw"]), (0, "v".to_owned()), "{variable:?}");
        assert_eq!(run(&["get", "k", "-o", "text"]), (0, "v\n".to_owned()), "{variable:?}");
        for json in [&["--json", "get", "k"][..], &["get", "k", "--json"]] {
            let (code, answer) = run(json);
            assert!(code == 0 && answer.starts_with("{\"v\":1"), "{variable:?}: {answer}");
        }
        let numbered = ["put", "n", "v", "--client-id", "a", "--seq", "1"];
        assert_eq!(run(&numbered).0, 0, "{variable:?}");
    }
}

#[test]
fn the_environment_completes_the_command_line() {
    let cluster = FakeCluster::start(Mood::Good);
    let session = [("RAFT_CLIENT_ID", "job")];
    for _ in 0..2 {
        // The request takes effect once, and each repetition gets the same answer.
        let (code, answer) = run(&cluster, &session, &["incr", "n", "--seq", "1"]);
        assert_eq!((code, answer.as_str()), (0, "1\n"));
    }
    // A script that has lost the number must not change anything without it.
    let lost = [("RAFT_CLIENT_ID", "job"), ("RAFT_SEQ", "")];
    assert_eq!(run(&cluster, &lost, &["incr", "n"]).0, 2);
    assert_eq!(run(&cluster, &session, &["get", "n"]), (0, "1\n".to_owned()));
    let (code, answer) = run(&cluster, &[("RAFT_JSON", "1")], &["get", "n"]);
    assert!(code == 0 && answer.starts_with("{\"v\":1"), "{answer}");
    let (code, answer) = run(&cluster, &[("RAFT_TIMEOUT", "5")], &["get", "n", "--json"]);
    assert_eq!(code, 2);
    assert!(answer.contains("this comes from the environment: see RAFT_TIMEOUT"), "{answer}");
    for half in [["--client-id", "a"], ["--seq", "1"]] {
        let (code, answer) = run(&cluster, &[], &["get", "n", half[0], half[1], "--json"]);
        assert_eq!(code, 2, "{half:?}");
        assert!(answer.contains("--client-id and --seq must be given together"), "{answer}");
    }
}

#[test]
fn names_from_other_tools_lead_to_the_command() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("set k v");
    for name in ["ls", "list"] {
        assert_eq!(cluster.run(&[name]).out, cluster.ctl("scan").out);
    }
    for (asked, meant) in [
        (&["help"][..], &["--help"][..]),
        (&["help", "members", "add"], &["members", "add", "--help"]),
        (&["members", "help", "add"], &["members", "add", "--help"]),
        (&["snapshot", "list", "--help"], &["snapshot", "ls", "--help"]),
        (&["members", "list", "--help"], &["members", "ls", "--help"]),
        (&["session", "list", "--help"], &["session", "ls", "--help"]),
        (&["log", "list", "--help"], &["log", "ls", "--help"]),
    ] {
        let (asked, meant) = (raft_ctl(asked, b""), raft_ctl(meant, b""));
        assert_eq!((asked.code, asked.out), (0, meant.out));
    }
    assert_eq!(cluster.ctl("get help").code, 1, "it is a key there");
}

/// The completions that bash proposes for the last of these words.
fn completed(words: &[&str]) -> Vec<String> {
    let script = raft_ctl(&["completions", "bash"], b"").out;
    let mut bash = Command::new("bash")
        .args(["--norc", "-s", "--"])
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // bash calls the function that `complete` names with the program, the word, and the word before
    // it.
    let ask = "COMP_WORDS=(\"$@\"); COMP_CWORD=$(($# - 1))
        function=$(complete -p raft-ctl | sed 's/.*-F \\([^ ]*\\).*/\\1/')
        $function \"$1\" \"${COMP_WORDS[COMP_CWORD]}\" \"${COMP_WORDS[COMP_CWORD - 1]}\"
        printf '%s\\n' \"${COMPREPLY[@]}\"\n";
    bash.stdin.take().unwrap().write_all(format!("{script}\n{ask}").as_bytes()).unwrap();
    let output = bash.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_and_options_at_every_depth() {
    assert_eq!(completed(&["raft-ctl", "transf"]), ["transfer-leader"]);
    assert_eq!(completed(&["raft-ctl", "put", "--tt"]), ["--ttl"]);
    assert_eq!(completed(&["raft-ctl", "transfer-leader", "--time"]), ["--timeout"]);
    assert_eq!(completed(&["raft-ctl", "members", "pro"]), ["promote"]);
    assert_eq!(completed(&["raft-ctl", "members", "add", "--lea"]), ["--learner-only"]);
    assert_eq!(completed(&["raft-ctl", "get", "--output", "j"]), ["json"]);
}
