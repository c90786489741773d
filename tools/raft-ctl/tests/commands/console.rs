//! What operators use at a terminal: `du`, `log-level`, `top` and `shell`.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{
    FakeCluster, Mood, PROGRAM, interruptible, on_terminal, program, wait_until, with_terminal,
};

/// Runs the program on a terminal, with what is typed there.
fn typed(cluster: &FakeCluster, command: &str, typed: &str, state: &str) -> (i32, String) {
    let mut program = program(&["-e", &cluster.endpoint(), command]);
    with_terminal(80, Some(typed), program.env("XDG_STATE_HOME", state))
}

#[test]
fn the_largest_prefixes_come_first_and_the_rest_is_summed_up() {
    let cluster = FakeCluster::start(Mood::Good);
    for (key, bytes) in [("user:1", 10), ("user:2", 10), ("log/a/1", 500), ("log/b", 100), ("x", 1)]
    {
        assert_eq!(cluster.run_with_input(&["put", key, "-"], &vec![b'v'; bytes]).code, 0);
    }
    let ran = cluster.ctl("du");
    assert_eq!(
        ran.out,
        " SIZE  SHARE  KEYS  PREFIX\n612 B    95%     2  \"log/\"\n 32 B     5%     2  \"user:\"\n  \
         2 B     0%     1  \"\"\n5 keys, 646 B with their values\n"
    );
    let json = cluster.ctl("du --json --limit 1 --depth 2").out;
    assert_eq!(
        json,
        "{\"v\":1,\"keys\":5,\"bytes\":646,\"prefixes\":[{\"prefix\":\"log/a/\",\"keys\":1,\"bytes\":507}],\
         \"others\":{\"prefixes\":3,\"keys\":4,\"bytes\":139},\"read_index\":5}\n"
    );
    let json = cluster.ctl("du --json log/ --delimiter 1").out;
    assert!(json.contains("[{\"prefix\":\"log/a/1\",\"keys\":1,\"bytes\":507},"), "{json}");
    assert!(json.contains("{\"prefix\":\"log/\",\"keys\":1,\"bytes\":105}]"), "{json}");
    cluster.ctl("du --delimiter \u{e9}").exits(2);
    assert_eq!(cluster.ctl("du nothing").out.lines().count(), 2);
}

#[test]
fn log_levels_are_shown_set_and_reset() {
    let cluster = FakeCluster::start(Mood::Good);
    assert_eq!(cluster.ctl("log-level").out, "NODE  LOG\n1     info\n");
    let ran = cluster.run(&["log-level", "warn, wire=debug", "--json"]);
    let levels = "{\"v\":1,\"nodes\":[{\"id\":1,\"up\":true,\"levels\":\"warn,wire=debug\"}]}\n";
    assert_eq!((ran.code, ran.out.as_str()), (0, levels));
    assert_eq!(cluster.ctl("log-level --json").out, levels);
    assert!(cluster.ctl("log-level --reset").out.ends_with("1     info\n"));
    cluster.ctl("log-level wires=debug").exits(2).says("there are node, raft, storage, wire");
    let down = FakeCluster::start(Mood::Silent);
    assert_eq!(down.run(&["log-level", "-t", "50ms"]).code, 4);
}

#[test]
fn top_shows_nodes_and_clients_and_fits_the_terminal() {
    let cluster = FakeCluster::start(Mood::Good);
    let ran = cluster.ctl("top --once");
    ran.exits(0).prints("\n1     A      leader  ").prints("10.0.0.9:4711  ann   1  ");
    let json = cluster.ctl("top --once --json").out;
    assert!(json.contains("\"memory_bytes\":10485760,"), "{json}");
    assert!(json.contains("\"requests_per_second\":0.0,"), "{json}");
    let endpoint = cluster.endpoint();
    let shown = on_terminal(40, &["-e", &endpoint, "top", "--once"]);
    assert!(shown.lines().all(|line| line.chars().count() <= 40), "{shown}");
    assert!(shown.contains("10.0.0.9:4711  1 "), "{shown}");
}

#[test]
fn a_script_shares_one_connection_and_ends_with_the_first_failure() {
    let cluster = FakeCluster::start(Mood::Good);
    let script =
        "# fill\nput a 'x y'\nincr n 5\nraft-ctl get a --json\nstatus --json\nget gone\nget n";
    let ran = cluster.run_with_input(&["shell"], script.as_bytes());
    ran.exits(1)
        .prints("\n5\n{\"v\":1,\"key\":\"a\",\"value\":\"x y\",")
        .prints("\"role\":\"leader\"")
        .says("line 6 of standard input ended with exit code 1; the rest");
    let ran =
        cluster.run_with_input(&["--json", "shell", "--keep-going"], script.as_bytes()).exits(1);
    assert_eq!(ran.out.lines().count(), 6, "{}", ran.out);
    assert!(ran.out.lines().all(|line| line.starts_with("{\"v\":1,")), "{}", ran.out);
    let before = cluster.connections();
    let ran = cluster.run_with_input(&["shell"], b"get n\nincr n\nscan n\nexit\nget gone");
    assert_eq!((ran.code, ran.out.as_str()), (0, "10\n11\n\"n\" = \"11\"\n"));
    assert_eq!(cluster.connections(), before + 1);
}

#[test]
fn a_shell_refuses_what_would_surprise() {
    let cluster = FakeCluster::start(Mood::Good);
    // The next command isn't the value.
    let ran = cluster.run_with_input(&["shell"], b"put a\nput b 1\n");
    ran.exits(2).says("standard input has the commands, not a value");
    let ran = cluster.run_with_input(&["shell"], b"put b 1\nput 'c\n");
    ran.exits(2).says("a quotation mark in line 2 has no end");
    assert_eq!(cluster.ctl("get b").out, "1\n");
    cluster.ctl("--client-id s --seq 3 shell").exits(2);
    cluster.run_with_input(&["shell"], b"shell").exits(2);
    cluster.ctl("shell --file /nowhere").exits(8);
}

#[test]
fn ctrl_c_ends_a_request_that_has_no_answer() {
    let cluster = FakeCluster::start(Mood::Silent);
    let mut shell = interruptible(PROGRAM)
        .args(["-e", &cluster.endpoint(), "-t", "1h", "shell", "--keep-going"])
        .env_clear()
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(b"get a\nget b\n").unwrap();
    wait_until("a request", || cluster.count() > 0);
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    let ended = shell.wait_with_output().unwrap();
    let told = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(130), "{told}");
    assert!(told.contains("interrupted in line 1 of standard input; the rest"), "{told}");
}

/// Runs a shell whose commands know its process id.
fn known_shell(cluster: &FakeCluster) -> Command {
    let mut program = interruptible("sh");
    program
        .args(["-c", "export SHELL_ID=$$; exec \"$0\" -e \"$1\" shell"])
        .arg(PROGRAM)
        .arg(cluster.endpoint());
    program
}

/// Succeeds, although Ctrl-C was pressed meanwhile.
const INTERRUPTED: &str = "lock l -- sh -c 'kill -INT $SHELL_ID'";

#[test]
fn no_command_begins_after_ctrl_c_even_if_the_last_one_has_succeeded() {
    let cluster = FakeCluster::start(Mood::Good);
    let mut shell = known_shell(&cluster).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(format!("{INTERRUPTED}\nincr n\n").as_bytes()).unwrap();
    drop(input);
    assert_eq!(shell.wait().unwrap().code(), Some(130));
    cluster.ctl("get n").exits(1);

    let state = tempfile::tempdir().unwrap();
    let mut prompt = known_shell(&cluster);
    prompt.env("XDG_STATE_HOME", state.path());
    let pasted = format!("\x1b[200~{INTERRUPTED}\nincr n\x1b[201~\nput m 1\nexit\n");
    let (code, shown) = with_terminal(80, Some(&pasted), &mut prompt);
    assert_eq!(code, 0, "{shown}");
    assert_eq!(cluster.ctl("get n").code, 1, "{shown}");
    assert_eq!(cluster.ctl("get m").out, "1\n", "{shown}");
}

#[test]
fn the_background_job_of_a_script_ignores_ctrl_c() {
    let cluster = FakeCluster::start(Mood::Good);
    let mut shell = Command::new("sh")
        .args(["-c", "trap '' INT; exec \"$0\" -e \"$1\" shell"])
        .arg(PROGRAM)
        .arg(cluster.endpoint())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(b"incr n\n").unwrap();
    wait_until("a request", || cluster.count() > 0);
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    input.write_all(b"incr n\n").unwrap();
    drop(input);
    let ended = shell.wait_with_output().unwrap();
    assert_eq!((ended.status.code(), &ended.stdout[..]), (Some(0), &b"1\n2\n"[..]));
}

#[test]
fn the_requests_of_a_prompt_share_a_connection() {
    let cluster = FakeCluster::start(Mood::Good);
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().display().to_string();
    let (code, shown) = typed(&cluster, "shell", "incr n\nincr n\nexit\n", &state);
    assert_eq!(code, 0, "{shown}");
    assert_eq!(cluster.ctl("get n").out, "2\n", "{shown}");
    // `get` has opened the other one.
    assert_eq!(cluster.connections(), 2);
}

#[test]
fn the_prompt_remembers_commands_but_no_values() {
    let cluster = FakeCluster::start(Mood::Good);
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().display().to_string();
    let keys = "put a 'two\nlines'\nget a\n get b\nhealth\nexit\n";
    let (code, shown) = typed(&cluster, "shell", keys, &state);
    assert_eq!(code, 0, "{shown}");
    assert!(shown.contains("two\r\nlines\r\n"), "{shown}");
    assert!(shown.contains("voters up"), "{shown}");
    let history = fs::read_to_string(directory.path().join("raft-ctl/history")).unwrap();
    assert_eq!(history, "#V2\nget a\nhealth\nexit\n");
    // The first arrow brings back `exit`, the second one `health`.
    let (code, shown) = typed(&cluster, "shell", "\x1b[A\x1b[A\nexit\n", &state);
    assert_eq!((code, shown.matches("voters up").count()), (0, 1), "{shown}");
}

#[test]
fn a_terminal_without_a_cursor_gets_only_text() {
    let cluster = FakeCluster::start(Mood::Good);
    let mut program = Command::new("/usr/bin/env");
    program.args(["TERM=dumb", PROGRAM, "top"]);
    program.env_clear().env("RAFT_ENDPOINTS", cluster.endpoint());
    let (code, shown) = with_terminal(80, Some("q"), &mut program);
    assert_eq!(code, 0, "{shown}");
    assert!(shown.contains("10.0.0.9:4711  ann"), "{shown}");
    assert!(!shown.contains('\x1b'), "{shown:?}");
}

#[test]
fn a_key_ends_top_and_the_terminal_is_as_before() {
    let cluster = FakeCluster::start(Mood::Good);
    let (code, shown) = typed(&cluster, "top", "q", "/");
    assert_eq!(code, 0, "{shown}");
    assert!(shown.contains("10.0.0.9:4711  ann"), "{shown}");
    assert!(shown.ends_with("\x1b[?7h\x1b[?25h\x1b[?1049l"), "{shown:?}");
}
