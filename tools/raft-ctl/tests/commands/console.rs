//! Tests of the commands that operators use interactively: `du`, `log-level`, `top` and `shell`.
//!
//! Exit codes: 1 negative result, 2 usage error, 4 temporary failure, 8 local I/O error, 130
//! interrupted.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{
    FakeCluster, NodeBehavior, RAFT_CTL_BIN, command_with_default_signals, raft_ctl_command,
    run_on_terminal, terminal_output, wait_until,
};

/// Runs a subcommand on a terminal, and types `keystrokes` into it.
fn run_interactive(
    cluster: &FakeCluster,
    subcommand: &str,
    keystrokes: &str,
    state_dir: &str,
) -> (i32, String) {
    let mut command = raft_ctl_command(&["-e", &cluster.endpoint(), subcommand]);
    run_on_terminal(80, Some(keystrokes), command.env("XDG_STATE_HOME", state_dir))
}

#[test]
fn du_lists_largest_prefixes_first_and_sums_the_rest() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for (key, bytes) in [("user:1", 10), ("user:2", 10), ("log/a/1", 500), ("log/b", 100), ("x", 1)]
    {
        assert_eq!(cluster.run_with_input(&["put", key, "-"], &vec![b'v'; bytes]).code, 0);
    }
    let output = cluster.run_line("du");
    assert_eq!(
        output.stdout,
        " SIZE  SHARE  KEYS  PREFIX\n612 B    95%     2  \"log/\"\n 32 B     5%     2  \"user:\"\n  \
         2 B     0%     1  \"\"\n5 keys, 646 B with their values\n"
    );
    let json = cluster.run_line("du --json --limit 1 --depth 2").stdout;
    assert_eq!(
        json,
        "{\"v\":1,\"keys\":5,\"bytes\":646,\"prefixes\":[{\"prefix\":\"log/a/\",\"keys\":1,\"bytes\":507}],\
         \"others\":{\"prefixes\":3,\"keys\":4,\"bytes\":139},\"read_index\":5}\n"
    );
    let json = cluster.run_line("du --json log/ --delimiter 1").stdout;
    assert!(json.contains("[{\"prefix\":\"log/a/1\",\"keys\":1,\"bytes\":507},"), "{json}");
    assert!(json.contains("{\"prefix\":\"log/\",\"keys\":1,\"bytes\":105}]"), "{json}");
    cluster.run_line("du --delimiter \u{e9}").expect_code(2);
    assert_eq!(cluster.run_line("du nothing").stdout.lines().count(), 2);
}

#[test]
fn log_levels_are_shown_set_and_reset() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_eq!(cluster.run_line("log-level").stdout, "NODE  LOG\n1     info\n");
    let output = cluster.run(&["log-level", "warn, wire=debug", "--json"]);
    let levels = "{\"v\":1,\"nodes\":[{\"id\":1,\"up\":true,\"levels\":\"warn,wire=debug\"}]}\n";
    assert_eq!((output.code, output.stdout.as_str()), (0, levels));
    assert_eq!(cluster.run_line("log-level --json").stdout, levels);
    assert!(cluster.run_line("log-level --reset").stdout.ends_with("1     info\n"));
    cluster
        .run_line("log-level wires=debug")
        .expect_code(2)
        .expect_stderr("there are node, raft, storage, wire");
    let unresponsive = FakeCluster::start(NodeBehavior::Unresponsive);
    // The timeout also limits the preceding status request. Exit code 3 means that it was late.
    let mut code = 3;
    wait_until("a status within the timeout", || {
        code = unresponsive.run(&["log-level", "-t", "50ms"]).code;
        code != 3
    });
    assert_eq!(code, 4);
}

#[test]
fn top_shows_nodes_and_clients_and_fits_the_terminal() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let output = cluster.run_line("top --once");
    output
        .expect_code(0)
        .expect_stdout("\n1     A      leader  ")
        .expect_stdout("10.0.0.9:4711  ann   1  ");
    let json = cluster.run_line("top --once --json").stdout;
    assert!(json.contains("\"memory_bytes\":10485760,"), "{json}");
    assert!(json.contains("\"requests_per_second\":0.0,"), "{json}");
    let endpoint = cluster.endpoint();
    let screen = terminal_output(40, &["-e", &endpoint, "top", "--once"]);
    assert!(screen.lines().all(|line| line.chars().count() <= 40), "{screen}");
    assert!(screen.contains("10.0.0.9:4711  1 "), "{screen}");
}

#[test]
fn shell_script_shares_connection_and_stops_at_first_failure() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let script =
        "# fill\nput a 'x y'\nincr n 5\nraft-ctl get a --json\nstatus --json\nget gone\nget n";
    let output = cluster.run_with_input(&["shell"], script.as_bytes());
    output
        .expect_code(1)
        .expect_stdout("\n5\n{\"v\":1,\"key\":\"a\",\"value\":\"x y\",")
        .expect_stdout("\"role\":\"leader\"")
        .expect_stderr("line 6 of standard input ended with exit code 1; the rest");
    let output = cluster
        .run_with_input(&["--json", "shell", "--keep-going"], script.as_bytes())
        .expect_code(1);
    assert_eq!(output.stdout.lines().count(), 6, "{}", output.stdout);
    assert!(output.stdout.lines().all(|line| line.starts_with("{\"v\":1,")), "{}", output.stdout);
    let connections_before = cluster.connection_count();
    let output = cluster.run_with_input(&["shell"], b"get n\nincr n\nscan n\nexit\nget gone");
    assert_eq!((output.code, output.stdout.as_str()), (0, "10\n11\n\"n\" = \"11\"\n"));
    assert_eq!(cluster.connection_count(), connections_before + 1);
}

#[test]
fn shell_rejects_invalid_usage() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    // `put` must not read the next command as its value.
    let output = cluster.run_with_input(&["shell"], b"put a -\nput b 1\n");
    output.expect_code(2).expect_stderr("standard input has the commands, not a value");
    let output = cluster.run_with_input(&["shell"], b"put b 1\nput 'c\n");
    output.expect_code(2).expect_stderr("a quote in line 2 isn't closed");
    assert_eq!(cluster.run_line("get b").stdout, "1\n");
    cluster.run_line("--client-id s --seq 3 shell").expect_code(2);
    cluster.run_with_input(&["shell"], b"shell").expect_code(2);
    cluster.run_line("shell --file /nowhere").expect_code(8);
}

#[test]
fn ctrl_c_interrupts_pending_request() {
    let cluster = FakeCluster::start(NodeBehavior::Unresponsive);
    let mut shell = command_with_default_signals(RAFT_CTL_BIN)
        .args(["-e", &cluster.endpoint(), "-t", "1h", "shell", "--keep-going"])
        .env_clear()
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    stdin.write_all(b"get a\nget b\n").unwrap();
    wait_until("a request", || cluster.request_count() > 0);
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    let output = shell.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(130), "{stderr}");
    assert!(stderr.contains("interrupted in line 1 of standard input; the rest"), "{stderr}");
}

/// Builds a `raft-ctl shell` command that exports its process id as `SHELL_ID`.
fn shell_exporting_pid(cluster: &FakeCluster) -> Command {
    let mut command = command_with_default_signals("sh");
    command
        .args(["-c", "export SHELL_ID=$$; exec \"$0\" -e \"$1\" shell"])
        .arg(RAFT_CTL_BIN)
        .arg(cluster.endpoint());
    command
}

/// A command that sends SIGINT to its shell, as Ctrl-C does, and then succeeds.
const INTERRUPTING_COMMAND: &str = "lock l -- sh -c 'kill -INT $SHELL_ID'";

#[test]
fn ctrl_c_skips_remaining_commands_even_if_current_one_succeeds() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let mut shell = shell_exporting_pid(&cluster).stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    stdin.write_all(format!("{INTERRUPTING_COMMAND}\nincr n\n").as_bytes()).unwrap();
    drop(stdin);
    assert_eq!(shell.wait().unwrap().code(), Some(130));
    cluster.run_line("get n").expect_code(1);

    let state_dir = tempfile::tempdir().unwrap();
    let mut prompt = shell_exporting_pid(&cluster);
    prompt.env("XDG_STATE_HOME", state_dir.path());
    // The escape sequences enclose a bracketed paste, so the first two commands arrive together.
    let pasted = format!("\x1b[200~{INTERRUPTING_COMMAND}\nincr n\x1b[201~\nput m 1\nexit\n");
    let (code, screen) = run_on_terminal(80, Some(&pasted), &mut prompt);
    assert_eq!(code, 0, "{screen}");
    assert_eq!(cluster.run_line("get n").code, 1, "{screen}");
    assert_eq!(cluster.run_line("get m").stdout, "1\n", "{screen}");
}

#[test]
fn background_shell_ignores_ctrl_c() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let mut shell = Command::new("sh")
        .args(["-c", "trap '' INT; exec \"$0\" -e \"$1\" shell"])
        .arg(RAFT_CTL_BIN)
        .arg(cluster.endpoint())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    stdin.write_all(b"incr n\n").unwrap();
    wait_until("a request", || cluster.request_count() > 0);
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    stdin.write_all(b"incr n\n").unwrap();
    drop(stdin);
    let output = shell.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"1\n2\n"[..]));
}

#[test]
fn prompt_requests_share_one_connection() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let state_dir = directory.path().display().to_string();
    let (code, screen) = run_interactive(&cluster, "shell", "incr n\nincr n\nexit\n", &state_dir);
    assert_eq!(code, 0, "{screen}");
    assert_eq!(cluster.run_line("get n").stdout, "2\n", "{screen}");
    // The second connection is from the `get` above.
    assert_eq!(cluster.connection_count(), 2);
}

#[test]
fn prompt_history_omits_commands_with_values() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let state_dir = directory.path().display().to_string();
    let keystrokes = format!(
        "put a 'two\nlines'\nSET c secret\nget a\n get b\nAUTH secret\nget x://secret@host\n\
         get a --token-file {}\nhealth\nexit\n",
        "5e".repeat(32)
    );
    let (code, screen) = run_interactive(&cluster, "shell", &keystrokes, &state_dir);
    assert_eq!(code, 0, "{screen}");
    assert!(screen.contains("two\r\nlines\r\n"), "{screen}");
    assert!(screen.contains("1 voter up"), "{screen}");
    let history = fs::read_to_string(directory.path().join("raft-ctl/history")).unwrap();
    assert_eq!(history, "#V2\nget a\nhealth\nexit\n");
    // The first Up arrow recalls `exit`, and the second one `health`.
    let (code, screen) = run_interactive(&cluster, "shell", "\x1b[A\x1b[A\nexit\n", &state_dir);
    assert_eq!((code, screen.matches("1 voter up").count()), (0, 1), "{screen}");
}

#[test]
fn top_writes_no_escape_sequences_to_dumb_terminal() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let mut command = Command::new("/usr/bin/env");
    command.args(["TERM=dumb", RAFT_CTL_BIN, "top"]);
    command.env_clear().env("RAFT_ENDPOINTS", cluster.endpoint());
    let (code, screen) = run_on_terminal(80, Some("q"), &mut command);
    assert_eq!(code, 0, "{screen}");
    assert!(screen.contains("10.0.0.9:4711  ann"), "{screen}");
    assert!(!screen.contains('\x1b'), "{screen:?}");
}

#[test]
fn top_quits_on_q_and_restores_terminal() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let (code, screen) = run_interactive(&cluster, "top", "q", "/");
    assert_eq!(code, 0, "{screen}");
    assert!(screen.contains("10.0.0.9:4711  ann"), "{screen}");
    // These sequences enable line wrapping, show the cursor and leave the alternate screen.
    assert!(screen.ends_with("\x1b[?7h\x1b[?25h\x1b[?1049l"), "{screen:?}");
}
