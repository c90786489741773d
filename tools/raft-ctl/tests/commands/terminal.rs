//! Output on a terminal, and commands that end when nobody reads their output.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::offline::directory;
use crate::support::{
    FakeCluster, Mood, PROGRAM, interruptible, on_terminal, program, raft_ctl, wait_until,
    with_terminal,
};

/// Bytes that aren't text and would control a terminal.
const BYTES: &[u8] = b"\x1b[2J\x07\xff\x80\x00";

fn cluster() -> FakeCluster {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.run_with_input(&["put", "bytes"], &BYTES.repeat(500)).exits(0);
    cluster.run_with_input(&["put", "text"], &b"a word, ".repeat(100)).exits(0);
    cluster
}

/// Checks that no line is wider than the terminal, and that nothing controls it.
#[track_caller]
fn check(shown: &str, columns: usize) {
    for line in shown.lines() {
        assert!(line.chars().count() <= columns, "{line}");
        assert!(!line.contains(char::is_control), "{line:?}");
    }
}

#[test]
fn long_values_are_cut_to_the_terminal_and_whole_everywhere_else() {
    let cluster = cluster();
    let endpoint = cluster.endpoint();
    for columns in [60, 80, 200] {
        let shown = on_terminal(columns, &["-e", &endpoint, "scan"]);
        check(&shown, usize::from(columns));
        assert!(shown.contains("\"... (4,000 bytes)\n"), "{shown}");
        assert!(shown.contains("\"... (800 bytes)\n"), "{shown}");
    }
    let shown = on_terminal(80, &["-e", &endpoint, "get", "bytes"]);
    check(&shown, 80);
    assert!(shown.starts_with("\"\\u{1b}[2J\\u{7}\\xff\\x80\\u{0}"), "{shown}");
    assert!(shown.ends_with("\"... (4,000 bytes)\n"), "{shown}");

    let whole = on_terminal(80, &["-e", &endpoint, "get", "bytes", "--full"]);
    assert_eq!(whole.matches("\\u{1b}[2J").count(), 500);
    let whole = on_terminal(80, &["-e", &endpoint, "scan", "--full"]);
    assert_eq!(whole.matches("\\u{1b}[2J").count(), 500);
    assert_eq!(cluster.ctl("get bytes --raw").raw, BYTES.repeat(500));
    let json = cluster.ctl("scan --json").out;
    assert!(json.contains(&"a word, ".repeat(100)), "{json}");
}

#[test]
fn entries_of_a_log_fit_the_terminal() {
    let (_parent, path) = directory();
    let path = path.display().to_string();
    let shown = on_terminal(80, &["log", "dump", &path]);
    check(&shown, 80);
    assert!(shown.contains("index    term  date                      type  data\n"), "{shown}");
    assert!(shown.contains("put   \"user:1\" = \"ann\"\n"), "{shown}");
    let wide = on_terminal(160, &["log", "tail", &path]);
    assert!(wide.contains("segment:offset") && wide.contains("crc"), "{wide}");
    for full in [
        on_terminal(80, &["log", "dump", "--full", &path]),
        raft_ctl(&["log", "dump", &path], b"").out,
    ] {
        assert!(full.contains("segment:offset"), "{full}");
        assert!(full.contains("1 10.0.0.1:3111, 2 10.0.0.2:3111"), "{full}");
    }
    for index in ["1", "2"] {
        check(&on_terminal(80, &["log", "show", &path, index]), 80);
    }
}

#[test]
fn what_goes_on_until_interrupted_ends_with_its_reader() {
    let cluster = FakeCluster::start(Mood::Good);
    let endpoint = cluster.endpoint();
    let (_parent, path) = directory();
    let path = path.display().to_string();
    for arguments in [
        &["log", "tail", "--follow", path.as_str()][..],
        &["-e", endpoint.as_str(), "status", "--watch", "1h"],
    ] {
        let mut process = program(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut reader = BufReader::new(process.stdout.take().unwrap());
        reader.read_line(&mut line).unwrap();
        assert!(!line.is_empty());
        drop(reader);
        wait_until(&arguments.join(" "), || process.try_wait().unwrap().is_some());
        assert_eq!(process.wait().unwrap().code(), Some(0), "{arguments:?}");
    }
}

#[test]
fn what_goes_on_until_interrupted_succeeds_when_it_is() {
    let cluster = FakeCluster::start(Mood::Good);
    for value in ["forgotten", "v"] {
        cluster.run(&["put", "k", value]).exits(0);
    }
    let endpoint = cluster.endpoint();
    let (_parent, path) = directory();
    let path = path.display().to_string();
    for arguments in [
        &["log", "tail", "--follow", path.as_str()][..],
        &["-e", endpoint.as_str(), "status", "--watch", "1h"],
        &["-e", endpoint.as_str(), "watch", "--since", "2"],
    ] {
        for signal in [Signal::INT, Signal::TERM] {
            let mut process = interruptible(PROGRAM)
                .args(arguments)
                .env_clear()
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut reader = BufReader::new(process.stdout.take().unwrap());
            reader.read_line(&mut String::new()).unwrap();
            kill_process(Pid::from_child(&process), signal).unwrap();
            let status = process.wait().unwrap();
            assert_eq!(status.code(), Some(0), "{signal:?} {arguments:?}: {status}");
        }
    }
}

#[test]
fn a_shell_and_the_manual_are_told_of_every_command() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let ran = raft_ctl(&["completions", shell], b"").exits(0);
        assert!(ran.out.contains("transfer-leader"), "{shell}");
    }
    raft_ctl(&["man"], b"").prints(".TH raft-ctl 1");
    let directory = tempfile::tempdir().unwrap();
    // The command creates a directory that doesn't exist.
    let pages = directory.path().join("share/man1");
    raft_ctl(&["man", &pages.display().to_string()], b"").exits(0);
    for page in ["raft-ctl.1", "raft-ctl-log-verify.1", "raft-ctl-bench.1"] {
        assert!(pages.join(page).exists(), "{page}");
    }
}

#[test]
fn no_text_of_a_user_or_a_node_controls_the_terminal() {
    const TEXT: &str = "\u{202e}a\x1b[32m\x1b]0;title\x07\r\x7f\u{9b}2Jz";
    let cluster = FakeCluster::start(Mood::Good);
    cluster.run(&["put", TEXT, TEXT]).exits(0);
    cluster.run(&["session", "open", TEXT]).exits(0);
    let endpoint = cluster.endpoint();
    let commands: [&[&str]; 8] = [
        &["export"],
        &["scan"],
        &["get", TEXT],
        &["du", "--delimiter", "z"],
        &["session", "ls"],
        &["log-level", TEXT],
        &["import", TEXT],
        &[TEXT],
    ];
    for (command, format) in commands.iter().flat_map(|it| [(it, "text"), (it, "json")]) {
        let mut program = program(&["-e", &endpoint, "-o", format]);
        let (_, shown) = with_terminal(200, None, program.args(*command));
        let shown = shown.replace("\r\n", "\n");
        assert!(shown.contains("202e"), "{command:?} {format}: {shown:?}");
        // These commands print nothing in green.
        for harmful in ["\x1b[32m", "\x1b]", "\x07", "\x7f", "\u{9b}", "\u{202e}"] {
            assert!(!shown.contains(harmful), "{command:?} {format}: {shown:?}");
        }
    }
    let json = r#""\u202ea\u001b[32m\u001b]0;title\u0007\r\u007f\u009b2Jz""#;
    let exported = cluster.ctl("export").out;
    assert!(exported.starts_with(&format!("{{\"key\":{json},\"value\":{json},")), "{exported}");
}
