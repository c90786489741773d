//! Tests of the output and exit codes of the commands for transactions, TTLs, sessions and locks.
//!
//! Exit codes: 1 negative result, 2 usage error, 4 temporary failure, 5 unknown outcome, 8 local
//! I/O error, and 128 + N if signal N terminated the lock's command.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{
    FakeCluster, NodeBehavior, RAFT_CTL_BIN, command_with_default_signals, open_pty, wait_until,
};

#[test]
fn txn_executes_one_branch_and_reports_which() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let text = "if absent(lock); then put lock \"me and you\"; incr turns; else get lock";
    assert_eq!(
        cluster.run(&["txn", text]).expect_code(0).stdout,
        "the conditions hold  entry 1, term 7\n  put \"lock\" \"me and you\": version 1\n  incr \
         \"turns\" 1: 1  version 1\n"
    );
    let json = cluster.run(&["txn", text, "--json"]).expect_code(1).stdout;
    let response = r#"{"key":"lock","mod_index":1,"value":"me and you","version":1}"#;
    for expected in [&format!("\"answers\":[{response}]")[..], "\"index\":2", "\"matched\":false"] {
        assert!(json.contains(expected), "{expected}: {json}");
    }
    assert_eq!(
        cluster.run_with_input(&["txn"], b"get turns\nget nothing\n").expect_code(0).stdout,
        "done  entry 3, term 7\n  get \"turns\": \"1\"  version 1\n  get \"nothing\": absent\n"
    );
    cluster.run(&["txn", "put a b; incr lock"]).expect_code(2);
    cluster.run_line("get a").expect_code(1);
    cluster
        .run(&["txn", "put a"])
        .expect_code(2)
        .expect_stderr("line 1: expected a value, found the end");
}

#[test]
fn txn_compares_numbers_and_warns_about_likely_mistakes() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put stock 9");
    for (condition, code) in [
        ("value(stock) < 10", 1),
        ("number(stock) < 10", 0),
        ("number(stock) >= 10", 1),
        ("value(stock) <=9", 0),
        ("value(stock) ==9", 0),
        ("number(absent) = 0", 0),
    ] {
        cluster.run(&["txn", &format!("if {condition}; then get stock")]).expect_code(code);
    }
    cluster.run_ok("put stock nine");
    let output =
        cluster.run(&["txn", "if number(stock) < 10; then put a b; else put a c", "--json"]);
    output.expect_code(2).expect_stdout("\"code\":\"not_a_number\"");
    cluster.run_line("get a").expect_code(1);

    let output = cluster.run(&["txn", "put a 'hello'"]);
    output.expect_code(0).expect_stderr("warning: the quotation marks in \"'hello'\"");
    assert_eq!(cluster.run_ok("get a"), "'hello'\n");
    let output = cluster.run(&["txn", " ; "]).expect_code(0);
    assert_eq!(output.stderr, "the transaction is empty: it reads and changes nothing\n");
}

#[test]
fn txn_accepts_windows_encodings() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let text = "\u{feff}IF absent(a)\r\n\r\nTHEN put a \"\u{20ac}\"\r\n";
    let utf16_be: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for encoded in [text.as_bytes(), &utf16_be] {
        let output = cluster.run_with_input(&["txn", "-"], encoded);
        assert_eq!((output.code, &output.stderr[..]), (0, ""), "{output:?}");
        assert_eq!(cluster.run_ok("get a"), "\u{20ac}\n");
        cluster.run_ok("del a");
    }
}

#[test]
fn ttl_is_set_shown_and_cleared() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v --ttl 30s");
    assert_eq!(cluster.run_ok("ttl k"), "29.0 s\n", "a second passes with each entry");
    assert_eq!(cluster.run_ok("ttl k ever"), "set\n");
    assert_eq!(cluster.run_ok("ttl k"), "stays\n");
    cluster.run_line("ttl nothing").expect_code(1);
    cluster.run_line("ttl nothing 5s").expect_code(1);
    cluster.run_ok("ttl k 2s");
    // Each write advances the fake node's clock by one second.
    for _ in 0..2 {
        cluster.run_ok("incr time");
    }
    cluster.run_line("get k").expect_code(1);
}

#[test]
fn sessions_are_opened_listed_and_closed_and_report_outcomes() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let run_with_seq = |line, seq| cluster.run_line(&format!("{line} --client-id job --seq {seq}"));
    run_with_seq("outcome", 1).expect_code(5);
    cluster.run_ok("session open job --ttl 10m");
    assert!(run_with_seq("outcome", 1).expect_code(1).stdout.starts_with("not done"));
    run_with_seq("put k v", 1).expect_code(0);
    let outcome = run_with_seq("outcome --json", 1).expect_code(0).stdout;
    assert!(outcome.contains("\"answer\":{\"version\":1}"), "{outcome}");
    assert!(
        outcome.contains("\"state\":\"done\"") && outcome.contains("\"index\":2,"),
        "{outcome}"
    );
    let listing = cluster.run_ok("session ls");
    let row = listing.lines().nth(1).unwrap_or_default();
    assert!(row.starts_with("\"job\"") && row.contains("10m"), "{listing}");
    let reopened = cluster.run_ok("session open job --ttl 5m");
    assert!(reopened.starts_with("it was open already, and stays open\n"), "{reopened}");
    assert!(reopened.ends_with("expires after 5m without a write\n"), "{reopened}");
    run_with_seq("outcome", 1).expect_code(0);
    assert_eq!(cluster.run_ok("session close job"), "closed\n");
    run_with_seq("outcome", 1).expect_code(5);
    // A retried request of the closed session has no effect, whatever its sequence number.
    let output = cluster.run_line("put k late --client-id job --seq 1");
    output.expect_code(5).expect_stderr("Open a new session with `raft-ctl session open`");
    cluster.run_ok("session open job");
    run_with_seq("put k new", 2).expect_code(0);
    assert_eq!(cluster.run_ok("session close other"), "there is no such session\n");
}

#[test]
fn session_open_prints_ttl_and_next_seq() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_eq!(
        cluster.run(&["session", "open", "my job", "--ttl", "1h"]).expect_code(0).stdout,
        "open; use it with --client-id 'my job' and --seq 2, 3, ...\n\
         it expires after 1h without a write\n"
    );
    let json = cluster.run_ok("session open other --ttl 10m --json");
    assert!(json.contains("\"timeout_seconds\":600.0"), "{json}");
    cluster.run_ok("session close other");
    assert_eq!(cluster.run_ok("session close other"), "there is no such session\n");
}

#[test]
fn lock_passes_token_to_command_and_returns_its_exit_code() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let script = "echo \"token $RAFT_LOCK_TOKEN\"; exit 7";
    let first = cluster.run(&["lock", "l", "--", "sh", "-c", script]).expect_code(7).stdout;
    let second = cluster.run(&["lock", "l", "--", "sh", "-c", script]).expect_code(7).stdout;
    let token =
        |stdout: &str| stdout.trim().strip_prefix("token ").unwrap().parse::<u64>().unwrap();
    assert!(token(&first) < token(&second), "{first} {second}");
    assert_eq!(cluster.run_ok("scan l/ --keys-only"), "", "the lock queue should be empty");
    cluster.run(&["lock", "l", "--", "/no such program"]).expect_code(8);
    assert_eq!(
        cluster.run_ok("scan l/ --keys-only"),
        "",
        "the lock queue should be empty after a failed spawn"
    );
}

#[test]
fn lock_queue_ignores_keys_without_open_session() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    // The last key looks like a waiter's key, as after an import, but belongs to no session.
    for key in ["l/last", "l/lock-timeout", "l/lock-0123456789abcdeF", "l/lock-0123456789abcdef"] {
        cluster.run(&["put", key, "30s"]).expect_code(0);
        assert_eq!(cluster.run_line("elect l").expect_code(1).stdout, "", "{key}");
        cluster.run_ok("lock l --wait 0s -- true");
    }
}

#[test]
fn locks_whose_names_nest_do_not_block_each_other() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let endpoint = cluster.endpoint();
    let inner_lock_args =
        |name| [RAFT_CTL_BIN, "-e", &endpoint, "lock", name, "--wait", "0s", "--"];
    for (outer_name, name, code) in
        [("l/m", "l", 0), ("l/lock-a", "l", 0), ("l", "l/lock-a", 0), ("l", "l", 4)]
    {
        cluster
            .run(&[&["lock", outer_name, "--"], &inner_lock_args(name)[..], &["true"]].concat())
            .expect_code(code);
    }
}

#[test]
fn lock_lost_during_command_is_reported() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let raft_ctl = format!("{RAFT_CTL_BIN} -e {}", cluster.endpoint());
    // The holder's key in the lock queue ends with the name of its session.
    let script = format!(
        "key=$({raft_ctl} scan l/ --keys-only); session=${{key#*/}}; {raft_ctl} session close \
         ${{session%\\\"}}"
    );
    assert_eq!(
        cluster.run(&["lock", "l", "--", "sh", "-c", &script]).expect_code(5).stdout,
        "closed\n"
    );
}

#[test]
fn elected_candidate_is_visible_while_command_runs() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_line("elect chair").expect_code(1);
    let raft_ctl = format!("{RAFT_CTL_BIN} -e {}", cluster.endpoint());
    let script = format!("{raft_ctl} elect chair; {raft_ctl} lock chair --wait 0s -- true");
    let stdout =
        cluster.run(&["elect", "chair", "ann", "--", "sh", "-c", &script]).expect_code(4).stdout;
    assert!(stdout.starts_with("\"ann\"  token "), "{stdout}");
    cluster.run_line("elect chair").expect_code(1);
}

/// Spawns `raft-ctl`, through the `wrapper` command unless that is empty. Returns the child and the
/// first line that it prints.
fn spawn_and_read_line(cluster: &FakeCluster, wrapper: &[&str], args: &[&str]) -> (Child, String) {
    let endpoint = cluster.endpoint();
    let argv = [wrapper, &[RAFT_CTL_BIN, "-e", &endpoint], args].concat();
    let mut child = command_with_default_signals(argv[0])
        .args(&argv[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (child, line.trim().to_owned())
}

/// The state and the parent of a process, or `None` if it has exited.
fn process_state(pid: &str) -> Option<(char, Pid)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    let parent = Pid::from_raw(fields.next()?.parse().ok()?)?;
    (state != 'Z').then_some((state, parent))
}

/// Commands that outlive the shell that started them. `timeout` creates its own process group.
const BACKGROUND_COMMANDS: [&str; 3] =
    ["sleep 600", "timeout 600 sleep 600", "sh -c 'kill -STOP $$; exec sleep 600'"];

#[test]
fn descendants_exit_before_lock_is_released() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for background in BACKGROUND_COMMANDS {
        let script = format!("{background} & echo $!; wait");
        let (mut holder, pid) =
            spawn_and_read_line(&cluster, &[], &["lock", "l", "--", "sh", "-c", &script]);
        assert!(process_state(&pid).is_some());
        kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
        assert_eq!(
            holder.wait().unwrap().code(),
            Some(143),
            "the holder should exit with the command's exit code"
        );
        assert_eq!(process_state(&pid), None, "{background:?} is still running without the lock");
    }
}

#[test]
fn command_exits_when_lock_holder_is_killed() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let ignores_sigterm = "sh -c 'trap : TERM; while :; do sleep 1; done'";
    for (index, background) in BACKGROUND_COMMANDS.into_iter().chain([ignores_sigterm]).enumerate()
    {
        let signal = if index % 2 == 0 { Signal::KILL } else { Signal::ALARM };
        let script = format!("{background} & echo $!; wait");
        // Use a new lock each time, since a killed holder's lock isn't released immediately.
        let name = format!("l{index}");
        let (mut holder, pid) =
            spawn_and_read_line(&cluster, &[], &["lock", &name, "--", "sh", "-c", &script]);
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!(holder.wait().unwrap().signal(), Some(signal.as_raw()));
        wait_until(background, || process_state(&pid).is_none());
    }
}

#[test]
fn command_does_not_outlive_lock_when_its_parent_is_killed() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let script = "echo $$; exec sleep 600";
    let (mut holder, pid) =
        spawn_and_read_line(&cluster, &[], &["lock", "l", "--", "sh", "-c", script]);
    // The command's parent is a watchdog process, which the lock holder has spawned.
    let (_, watchdog) = process_state(&pid).unwrap();
    assert_ne!(watchdog, Pid::from_child(&holder));
    kill_process(watchdog, Signal::KILL).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(137));
    assert_eq!(process_state(&pid), None, "the command is still running without the lock");
}

/// A wrapper that runs a command as root without the capability to signal other users' processes.
const WITHOUT_CAP_KILL: [&str; 3] = ["setpriv", "--bounding-set=-kill", "--inh-caps=-kill"];

#[test]
#[ignore = "needs root"]
fn lock_is_held_while_command_cannot_be_signalled() {
    // As under sudo, the command belongs to another user, so raft-ctl isn't allowed to signal it.
    let as_other_user = "setpriv --reuid 65534 --clear-groups sh -c 'echo $$; exec sleep 600'";
    let probe = ["--reuid", "65534", "--clear-groups", "true"];
    let probe = Command::new(WITHOUT_CAP_KILL[0]).args(&WITHOUT_CAP_KILL[1..]).args(probe).status();
    assert!(probe.is_ok_and(|status| status.success()), "this test needs root");
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let script = format!("{as_other_user} & wait");
    let (mut holder, pid) =
        spawn_and_read_line(&cluster, &WITHOUT_CAP_KILL, &["lock", "l", "--", "sh", "-c", &script]);
    let (_, shell) = process_state(&pid).unwrap();
    kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
    wait_until("the shell to exit", || process_state(&shell.to_string()).is_none());
    let queue = cluster.run_ok("scan l/ --keys-only");
    assert!(queue.starts_with("\"l/lock-"), "the lock was released: {queue}");
    assert!(holder.try_wait().unwrap().is_none());
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(143));
    assert_eq!(cluster.run_ok("scan l/ --keys-only"), "");
}

#[test]
fn user_signal_that_the_caller_ignores_is_not_forwarded() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let args = ["lock", "l", "--", "sh", "-c", "echo begun; sleep 1; exit 7"];
    let (mut holder, _) = spawn_and_read_line(&cluster, &["env", "--ignore-signal=USR1"], &args);
    kill_process(Pid::from_child(&holder), Signal::USR1).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(7));
}

#[test]
fn lock_holder_survives_sighup_under_nohup() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    // If the signal had an effect, the command would be terminated well before its sleep ends.
    for (wrapper, script, code) in [
        (&["nohup"][..], "echo begun; sleep 1; exit 7", 7),
        (&[], "echo begun; exec sleep 600", 143),
    ] {
        let args = ["lock", "l", "--", "sh", "-c", script];
        let (mut holder, _) = spawn_and_read_line(&cluster, wrapper, &args);
        kill_process(Pid::from_child(&holder), Signal::HUP).unwrap();
        assert_eq!(holder.wait().unwrap().code(), Some(code), "{wrapper:?}");
    }
}

#[test]
fn user_signals_reach_only_a_running_command() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let spawn = |args: &[&str]| {
        let mut command = command_with_default_signals(RAFT_CTL_BIN);
        command.args(["-e", &cluster.endpoint()]).args(args);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        (child, lines.map(Result::unwrap))
    };
    let (mut holder, mut lines) = spawn(&["lock", "l"]);
    assert!(lines.next().unwrap().starts_with("held"));
    let script = "trap 'echo USR1' USR1; trap 'echo USR2; exit 7' USR2; echo begun; \
                  for i in $(seq 600); do sleep 0.1; done";
    let (mut candidate, mut lines) = spawn(&["elect", "l", "ann", "--", "sh", "-c", script]);
    wait_until("the candidate to queue", || cluster.run_ok("scan l/").lines().count() == 2);
    for child in [&holder, &candidate] {
        kill_process(Pid::from_child(child), Signal::USR1).unwrap();
        kill_process(Pid::from_child(child), Signal::USR2).unwrap();
    }
    drop(holder.stdin.take());
    assert_eq!(holder.wait().unwrap().code(), Some(0));

    assert_eq!(lines.next().as_deref(), Some("begun"));
    for (signal, name) in [(Signal::USR1, "USR1"), (Signal::USR2, "USR2")] {
        kill_process(Pid::from_child(&candidate), signal).unwrap();
        assert_eq!(lines.next().as_deref(), Some(name));
    }
    assert_eq!(candidate.wait().unwrap().code(), Some(7));
    assert_eq!(cluster.run_ok("scan l/ --keys-only"), "", "the lock should be released");
}

#[test]
fn command_exit_is_detected_when_sigchld_is_ignored() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for key in ["first", "second", "third"] {
        cluster.run(&["put", key, ""]).expect_code(0);
    }
    let script = "test $RAFT_KEY != third || exit 9";
    for (args, code) in [
        (["lock", "l", "--", "sh", "-c", "exit 7"], 7),
        (["watch", "--since=2", "--", "sh", "-c", script], 9),
    ] {
        let (mut child, _) = spawn_and_read_line(&cluster, &["env", "--ignore-signal=CHLD"], &args);
        assert_eq!(child.wait().unwrap().code(), Some(code), "{args:?}");
    }
}

#[test]
fn signals_that_the_caller_blocks_or_ignores_still_end_command_and_lock() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let sleep = ["--", "sh", "-c", "echo $$; exec sleep 600"];
    for (name, option) in [("a", "--block-signal"), ("b", "--ignore-signal=TERM,CHLD")] {
        let spawn =
            |args: &[&[&str]]| spawn_and_read_line(&cluster, &["env", option], &args.concat());
        let exit_code = |mut child: Child| {
            wait_until("raft-ctl to exit", || child.try_wait().unwrap().is_some());
            child.wait().unwrap().code()
        };
        let (holder, _) = spawn(&[&["lock", name, "--", "sh", "-c", "sleep 0.1; exit 7"]]);
        assert_eq!(exit_code(holder), Some(7), "{option}");

        let (holder, _) = spawn(&[&["elect", name, "ann"], &sleep]);
        kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
        assert_eq!(exit_code(holder), Some(143), "{option}");

        let (mut holder, pid) = spawn(&[&["lock", name], &sleep]);
        holder.kill().unwrap();
        holder.wait().unwrap();
        wait_until("the command to exit", || process_state(&pid).is_none());
    }
}

/// Spawns a shell script with a new controlling terminal, and returns the terminal's master side.
fn spawn_on_terminal(cluster: &FakeCluster, script: &str) -> (Child, File) {
    let (master, slave) = open_pty();
    let raft_ctl = format!("{RAFT_CTL_BIN} -e {}", cluster.endpoint());
    let child = command_with_default_signals("setsid")
        .args(["--ctty", "sh", "-c", &script.replace("RAFT_CTL", &raft_ctl)])
        .stdin(slave.try_clone().unwrap())
        .stdout(slave.try_clone().unwrap())
        .stderr(slave)
        .spawn()
        .unwrap();
    (child, master)
}

/// Reads from a terminal until this text appears.
#[track_caller]
fn read_until(terminal: &mut File, text: &str) {
    let mut screen = Vec::new();
    while !String::from_utf8_lossy(&screen).contains(text) {
        let timeout = Timespec { tv_sec: 60, tv_nsec: 0 };
        let ready_count =
            poll(&mut [PollFd::new(&*terminal, PollFlags::IN)], Some(&timeout)).unwrap();
        let mut buffer = [0; 1024];
        let bytes_read = if ready_count > 0 { terminal.read(&mut buffer).unwrap_or(0) } else { 0 };
        assert!(bytes_read > 0, "{text:?} didn't appear: {:?}", String::from_utf8_lossy(&screen));
        screen.extend(&buffer[..bytes_read]);
    }
}

#[test]
fn command_can_prompt_on_terminal_regardless_of_stdin() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let prompt = "printf \"name? \"; read name < /dev/tty; echo \"hello $name\"";
    let script = format!("echo input | RAFT_CTL lock l -- sh -c '{prompt}' | cat; echo \"over\"");
    let (mut child, mut terminal) = spawn_on_terminal(&cluster, &script);
    read_until(&mut terminal, "name? ");
    terminal.write_all(b"ann\n").unwrap();
    read_until(&mut terminal, "hello ann");
    assert_eq!(child.wait().unwrap().code(), Some(0));

    let script = format!("exec RAFT_CTL lock l -- sh -c '{prompt}' < /dev/null");
    let (mut child, mut terminal) = spawn_on_terminal(&cluster, &script);
    read_until(&mut terminal, "name? ");
    terminal.write_all(b"\x03").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130), "Ctrl-C should interrupt the command");
    assert_eq!(cluster.run_ok("scan l/ --keys-only"), "", "the lock should be released");
}

#[test]
fn candidate_that_looks_like_a_file_needs_literal() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for candidate in ["-", "@/dev/null"] {
        cluster
            .run(&["elect", "e", candidate, "--", "true"])
            .expect_code(2)
            .expect_stderr("--literal");
    }
}
