//! Tests of terminal output, and of how streaming commands exit.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::offline::create_data_dir;
use crate::support::{
    FakeCluster, NodeBehavior, RAFT_CTL_BIN, command_with_default_signals, raft_ctl,
    raft_ctl_command, run_on_terminal, terminal_output, wait_until,
};

/// Invalid UTF-8 that contains terminal control sequences.
const CONTROL_BYTES: &[u8] = b"\x1b[2J\x07\xff\x80\x00";

fn cluster_with_long_values() -> FakeCluster {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_with_input(&["put", "bytes", "-"], &CONTROL_BYTES.repeat(500)).expect_code(0);
    cluster.run_with_input(&["put", "text", "-"], &b"a word, ".repeat(100)).expect_code(0);
    cluster
}

/// Asserts that no line is wider than the terminal or contains control characters.
#[track_caller]
fn assert_fits_terminal(screen: &str, columns: usize) {
    for line in screen.lines() {
        assert!(line.chars().count() <= columns, "{line}");
        assert!(!line.contains(char::is_control), "{line:?}");
    }
}

#[test]
fn long_values_are_truncated_only_on_terminal() {
    let cluster = cluster_with_long_values();
    let endpoint = cluster.endpoint();
    for columns in [60, 80, 200] {
        let screen = terminal_output(columns, &["-e", &endpoint, "scan"]);
        assert_fits_terminal(&screen, usize::from(columns));
        assert!(screen.contains("\"... (4,000 bytes)\n"), "{screen}");
        assert!(screen.contains("\"... (800 bytes)\n"), "{screen}");
    }
    let screen = terminal_output(80, &["-e", &endpoint, "get", "bytes"]);
    assert_fits_terminal(&screen, 80);
    assert!(screen.starts_with("\"\\u{1b}[2J\\u{7}\\xff\\x80\\u{0}"), "{screen}");
    assert!(screen.ends_with("\"... (4,000 bytes)\n"), "{screen}");

    let untruncated = terminal_output(80, &["-e", &endpoint, "get", "bytes", "--full"]);
    assert_eq!(untruncated.matches("\\u{1b}[2J").count(), 500);
    let untruncated = terminal_output(80, &["-e", &endpoint, "scan", "--full"]);
    assert_eq!(untruncated.matches("\\u{1b}[2J").count(), 500);
    assert_eq!(cluster.run_line("get bytes --raw").stdout_bytes, CONTROL_BYTES.repeat(500));
    let json = cluster.run_line("scan --json").stdout;
    assert!(json.contains(&"a word, ".repeat(100)), "{json}");
}

#[test]
fn log_entries_fit_terminal() {
    let (_parent, path) = create_data_dir();
    let path = path.display().to_string();
    let screen = terminal_output(80, &["log", "dump", &path]);
    assert_fits_terminal(&screen, 80);
    assert!(screen.contains("index term time      type  data\n# 2026-11-23 UTC\n"), "{screen}");
    let line = "\n2     7    13:05:19~ put   UNCOMMITTED? \"user:1\" = \"ann\"\n";
    assert!(screen.contains(line), "{screen}");
    let wide_screen = terminal_output(160, &["log", "tail", &path]);
    assert!(wide_screen.contains("2026-11-23T13:05:19.000Z~ put "), "{wide_screen}");
    let wide_screen = terminal_output(160, &["log", "tail", "--offsets", &path]);
    assert!(wide_screen.contains("segment:offset") && wide_screen.contains("crc"), "{wide_screen}");
    for full_output in [
        terminal_output(80, &["log", "dump", "--full", &path]),
        raft_ctl(&["log", "dump", "--offsets", &path], b"").stdout,
    ] {
        assert!(full_output.contains("segment:offset"), "{full_output}");
        assert!(full_output.contains("1 10.0.0.1:3111, 2 10.0.0.2:3111"), "{full_output}");
    }
    for index in ["1", "2"] {
        assert_fits_terminal(&terminal_output(80, &["log", "show", &path, index]), 80);
    }
}

#[test]
fn streaming_commands_exit_when_stdout_is_closed() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let endpoint = cluster.endpoint();
    let (_parent, path) = create_data_dir();
    let path = path.display().to_string();
    for args in [
        &["log", "tail", "--follow", path.as_str()][..],
        &["-e", endpoint.as_str(), "status", "--watch", "1h"],
    ] {
        let mut child = raft_ctl_command(args).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut reader = BufReader::new(child.stdout.take().unwrap());
        reader.read_line(&mut line).unwrap();
        assert!(!line.is_empty());
        drop(reader);
        wait_until(&args.join(" "), || child.try_wait().unwrap().is_some());
        assert_eq!(child.wait().unwrap().code(), Some(0), "{args:?}");
    }
}

#[test]
fn streaming_commands_exit_successfully_on_signal() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    // The fake node treats the first entry as compacted, so the watch needs a second one.
    for value in ["forgotten", "v"] {
        cluster.run(&["put", "k", value]).expect_code(0);
    }
    let endpoint = cluster.endpoint();
    let (_parent, path) = create_data_dir();
    let path = path.display().to_string();
    for args in [
        &["log", "tail", "--follow", path.as_str()][..],
        &["-e", endpoint.as_str(), "status", "--watch", "1h"],
        &["-e", endpoint.as_str(), "watch", "--since", "2"],
    ] {
        for signal in [Signal::INT, Signal::TERM] {
            let mut child = command_with_default_signals(RAFT_CTL_BIN)
                .args(args)
                .env_clear()
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut reader = BufReader::new(child.stdout.take().unwrap());
            reader.read_line(&mut String::new()).unwrap();
            // The first two are ignored. Otherwise they would determine the exit status.
            for signal in [Signal::USR1, Signal::USR2, signal] {
                kill_process(Pid::from_child(&child), signal).unwrap();
            }
            let status = child.wait().unwrap();
            assert_eq!(status.code(), Some(0), "{signal:?} {args:?}: {status}");
        }
    }
}

#[test]
fn completions_and_man_pages_cover_subcommands() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = raft_ctl(&["completions", shell], b"").expect_code(0);
        assert!(output.stdout.contains("transfer-leader"), "{shell}");
    }
    raft_ctl(&["man"], b"").expect_stdout(".TH raft-ctl 1");
    let directory = tempfile::tempdir().unwrap();
    // The command creates a directory that doesn't exist.
    let man_dir = directory.path().join("share/man1");
    raft_ctl(&["man", &man_dir.display().to_string()], b"").expect_code(0);
    for page in ["raft-ctl.1", "raft-ctl-log-verify.1", "raft-ctl-bench.1"] {
        assert!(man_dir.join(page).exists(), "{page}");
    }
}

#[test]
fn untrusted_text_cannot_inject_control_sequences() {
    const CONTROL_TEXT: &str = "\u{202e}a\x1b[32m\x1b]0;title\x07\r\x7f\u{9b}2Jz";
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run(&["put", CONTROL_TEXT, CONTROL_TEXT]).expect_code(0);
    cluster.run(&["session", "open", CONTROL_TEXT]).expect_code(0);
    let endpoint = cluster.endpoint();
    let commands: [&[&str]; 8] = [
        &["export"],
        &["scan"],
        &["get", CONTROL_TEXT],
        &["du", "--delimiter", "z"],
        &["session", "ls"],
        &["log-level", CONTROL_TEXT],
        &["import", CONTROL_TEXT],
        &[CONTROL_TEXT],
    ];
    for (args, format) in commands.iter().flat_map(|case| [(case, "text"), (case, "json")]) {
        let mut command = raft_ctl_command(&["-e", &endpoint, "-o", format]);
        let (_, screen) = run_on_terminal(200, None, command.args(*args));
        let screen = screen.replace("\r\n", "\n");
        assert!(screen.contains("202e"), "{args:?} {format}: {screen:?}");
        // These commands print nothing in green.
        for sequence in ["\x1b[32m", "\x1b]", "\x07", "\x7f", "\u{9b}", "\u{202e}"] {
            assert!(!screen.contains(sequence), "{args:?} {format}: {screen:?}");
        }
    }
    let json = r#""\u202ea\u001b[32m\u001b]0;title\u0007\r\u007f\u009b2Jz""#;
    let exported = cluster.run_line("export").stdout;
    assert!(exported.starts_with(&format!("{{\"key\":{json},\"value\":{json},")), "{exported}");
}
