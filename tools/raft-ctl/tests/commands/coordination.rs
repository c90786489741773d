//! Transactions, times to live, sessions and locks: what the commands print, and their exit codes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{FakeCluster, Mood, PROGRAM, interruptible, open_terminal, wait_until};

#[test]
fn a_transaction_carries_out_one_list_or_the_other_and_says_which() {
    let cluster = FakeCluster::start(Mood::Good);
    let text = "if absent(lock); then put lock \"me and you\"; incr turns; else get lock";
    assert_eq!(
        cluster.run(&["txn", text]).exits(0).out,
        "the conditions hold  entry 1, term 7\n  put \"lock\" \"me and you\": version 1\n  incr \
         \"turns\" 1: 1  version 1\n"
    );
    let told = cluster.run(&["txn", text, "--json"]).exits(1).out;
    let answer = r#"{"key":"lock","mod_index":1,"value":"me and you","version":1}"#;
    for part in [&format!("\"answers\":[{answer}]")[..], "\"index\":2", "\"matched\":false"] {
        assert!(told.contains(part), "{part}: {told}");
    }
    assert_eq!(
        cluster.run_with_input(&["txn"], b"get turns\nget nothing\n").exits(0).out,
        "done  entry 3, term 7\n  get \"turns\": \"1\"  version 1\n  get \"nothing\": absent\n"
    );
    cluster.run(&["txn", "put a b; incr lock"]).exits(2);
    cluster.ctl("get a").exits(1);
    cluster.run(&["txn", "put a"]).exits(2).says("line 1: expected a value, found the end");
}

#[test]
fn a_transaction_compares_numbers_and_says_what_it_takes_otherwise_than_it_was_meant() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put stock 9");
    for (condition, code) in [
        ("value(stock) < 10", 1),
        ("number(stock) < 10", 0),
        ("number(stock) >= 10", 1),
        ("value(stock) <=9", 0),
        ("value(stock) ==9", 0),
        ("number(absent) = 0", 0),
    ] {
        cluster.run(&["txn", &format!("if {condition}; then get stock")]).exits(code);
    }
    cluster.out("put stock nine");
    let ran = cluster.run(&["txn", "if number(stock) < 10; then put a b; else put a c", "--json"]);
    ran.exits(2).prints("\"code\":\"not_a_number\"");
    cluster.ctl("get a").exits(1);

    let ran = cluster.run(&["txn", "put a 'hello'"]);
    ran.exits(0).says("warning: the quotation marks in \"'hello'\"");
    assert_eq!(cluster.out("get a"), "'hello'\n");
    let ran = cluster.run(&["txn", " ; "]).exits(0);
    assert_eq!(ran.err, "the transaction is empty: it reads and changes nothing\n");
}

#[test]
fn a_transaction_is_read_from_what_windows_saves() {
    let cluster = FakeCluster::start(Mood::Good);
    let text = "\u{feff}IF absent(a)\r\n\r\nTHEN put a \"\u{20ac}\"\r\n";
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for saved in [text.as_bytes(), &big] {
        let ran = cluster.run_with_input(&["txn", "-"], saved);
        assert_eq!((ran.code, &ran.err[..]), (0, ""), "{ran:?}");
        assert_eq!(cluster.out("get a"), "\u{20ac}\n");
        cluster.out("del a");
    }
}

#[test]
fn a_time_to_live_is_set_shown_and_taken_back() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put k v --ttl 30s");
    assert_eq!(cluster.out("ttl k"), "29.0 s\n", "a second passes with each entry");
    assert_eq!(cluster.out("ttl k ever"), "set\n");
    assert_eq!(cluster.out("ttl k"), "stays\n");
    cluster.ctl("ttl nothing").exits(1);
    cluster.ctl("ttl nothing 5s").exits(1);
    cluster.out("ttl k 2s");
    for _ in 0..2 {
        cluster.out("incr time");
    }
    cluster.ctl("get k").exits(1);
}

#[test]
fn sessions_are_opened_listed_and_ended_and_tell_what_became_of_a_request() {
    let cluster = FakeCluster::start(Mood::Good);
    let numbered = |line, seq| cluster.ctl(&format!("{line} --client-id job --seq {seq}"));
    numbered("outcome", 1).exits(5);
    cluster.out("session open job --ttl 10m");
    assert!(numbered("outcome", 1).exits(1).out.starts_with("not done"));
    numbered("put k v", 1).exits(0);
    let done = numbered("outcome --json", 1).exits(0).out;
    assert!(done.contains("\"answer\":{\"version\":1}"), "{done}");
    assert!(done.contains("\"state\":\"done\"") && done.contains("\"index\":2,"), "{done}");
    let listed = cluster.out("session ls");
    let row = listed.lines().nth(1).unwrap_or_default();
    assert!(row.starts_with("\"job\"") && row.contains("10m"), "{listed}");
    let again = cluster.out("session open job --ttl 5m");
    assert!(again.starts_with("it was open already, and stays open\n"), "{again}");
    assert!(again.ends_with("expires after 5m without a change\n"), "{again}");
    numbered("outcome", 1).exits(0);
    assert_eq!(cluster.out("session close job"), "closed\n");
    numbered("outcome", 1).exits(5);
    // A repeated request of the closed session has no effect, whatever its number.
    let ran = cluster.ctl("put k late --client-id job --seq 1");
    ran.exits(5).says("Open a new session with `raft-ctl session open`");
    cluster.out("session open job");
    numbered("put k new", 2).exits(0);
    assert_eq!(cluster.out("session close other"), "there is no such session\n");
}

#[test]
fn who_opens_a_session_is_told_how_long_it_lives_and_how_to_number() {
    let cluster = FakeCluster::start(Mood::Good);
    assert_eq!(
        cluster.run(&["session", "open", "my job", "--ttl", "5h"]).exits(0).out,
        "open; use it with --client-id 'my job' and --seq 2, 3, ...\n\
         it expires after 1h without a change\n"
    );
    let told = cluster.out("session open other --ttl 10m --json");
    assert!(told.contains("\"timeout_seconds\":600.0"), "{told}");
    cluster.out("session close other");
    assert_eq!(cluster.out("session close other"), "there is no such session\n");
}

#[test]
fn a_command_runs_with_the_token_of_its_lock_and_gives_the_exit_code() {
    let cluster = FakeCluster::start(Mood::Good);
    let script = "echo \"token $RAFT_LOCK_TOKEN\"; exit 7";
    let first = cluster.run(&["lock", "l", "--", "sh", "-c", script]).exits(7).out;
    let second = cluster.run(&["lock", "l", "--", "sh", "-c", script]).exits(7).out;
    let token = |out: &str| out.trim().strip_prefix("token ").unwrap().parse::<u64>().unwrap();
    assert!(token(&first) < token(&second), "{first} {second}");
    assert_eq!(cluster.out("scan l/ --keys-only"), "", "nobody is in the queue");
    cluster.run(&["lock", "l", "--", "/no such program"]).exits(8);
    assert_eq!(cluster.out("scan l/ --keys-only"), "", "nobody is left in it either");
}

#[test]
fn only_places_of_open_sessions_count_in_the_queue_of_a_lock() {
    let cluster = FakeCluster::start(Mood::Good);
    // The last key looks like a place in the queue, as after an import, but belongs to no session.
    for key in ["l/last", "l/lock-timeout", "l/lock-0123456789abcdeF", "l/lock-0123456789abcdef"] {
        cluster.run(&["put", key, "30s"]).exits(0);
        assert_eq!(cluster.ctl("elect l").exits(1).out, "", "{key}");
        cluster.out("lock l --wait 0s -- true");
    }
}

#[test]
fn locks_whose_names_nest_do_not_block_each_other() {
    let cluster = FakeCluster::start(Mood::Good);
    let endpoint = cluster.endpoint();
    let inner = |name| [PROGRAM, "-e", &endpoint, "lock", name, "--wait", "0s", "--"];
    for (outer, name, code) in
        [("l/m", "l", 0), ("l/lock-a", "l", 0), ("l", "l/lock-a", 0), ("l", "l", 4)]
    {
        cluster.run(&[&["lock", outer, "--"], &inner(name)[..], &["true"]].concat()).exits(code);
    }
}

#[test]
fn a_lock_that_was_lost_while_nobody_looked_is_not_said_to_have_been_held() {
    let cluster = FakeCluster::start(Mood::Good);
    let raft_ctl = format!("{PROGRAM} -e {}", cluster.endpoint());
    // Its place in the queue is a key that ends with the name of its session.
    let script = format!(
        "key=$({raft_ctl} scan l/ --keys-only); session=${{key#*/}}; {raft_ctl} session close \
         ${{session%\\\"}}"
    );
    assert_eq!(cluster.run(&["lock", "l", "--", "sh", "-c", &script]).exits(5).out, "closed\n");
}

#[test]
fn who_is_elected_is_seen_by_others_as_long_as_the_command_runs() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.ctl("elect chair").exits(1);
    let raft_ctl = format!("{PROGRAM} -e {}", cluster.endpoint());
    let inner = format!("{raft_ctl} elect chair; {raft_ctl} lock chair --wait 0s -- true");
    let out = cluster.run(&["elect", "chair", "ann", "--", "sh", "-c", &inner]).exits(4).out;
    assert!(out.starts_with("\"ann\"  token "), "{out}");
    cluster.ctl("elect chair").exits(1);
}

/// Starts the program, through another one if `by` names one, and returns the first line that it
/// prints.
fn start(cluster: &FakeCluster, by: &[&str], arguments: &[&str]) -> (Child, String) {
    let endpoint = cluster.endpoint();
    let all = [by, &[PROGRAM, "-e", &endpoint], arguments].concat();
    let mut process = interruptible(all[0])
        .args(&all[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (process, line.trim().to_owned())
}

/// The state and the parent of a process, or `None` if it has exited.
fn process(pid: &str) -> Option<(char, Pid)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    let parent = Pid::from_raw(fields.next()?.parse().ok()?)?;
    (state != 'Z').then_some((state, parent))
}

/// A command that continues when the shell that has started it ends. `timeout` has a process group
/// of its own.
const BACKGROUND: [&str; 3] =
    ["sleep 600", "timeout 600 sleep 600", "sh -c 'kill -STOP $$; exec sleep 600'"];

#[test]
fn what_a_command_has_started_ends_before_the_lock_is_given_back() {
    let cluster = FakeCluster::start(Mood::Good);
    for started in BACKGROUND {
        let script = format!("{started} & echo $!; wait");
        let (mut holder, pid) = start(&cluster, &[], &["lock", "l", "--", "sh", "-c", &script]);
        assert!(process(&pid).is_some());
        kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
        assert_eq!(holder.wait().unwrap().code(), Some(143), "as the command ended");
        assert_eq!(process(&pid), None, "{started:?} works on without the lock");
    }
}

#[test]
fn a_command_ends_when_its_holder_is_killed() {
    let cluster = FakeCluster::start(Mood::Good);
    let stubborn = "sh -c 'trap : TERM; while :; do sleep 1; done'";
    for (number, started) in BACKGROUND.into_iter().chain([stubborn]).enumerate() {
        let signal = if number % 2 == 0 { Signal::KILL } else { Signal::USR1 };
        let script = format!("{started} & echo $!; wait");
        // After its holder was killed, the lock isn't free at once.
        let name = format!("l{number}");
        let (mut holder, pid) = start(&cluster, &[], &["lock", &name, "--", "sh", "-c", &script]);
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!(holder.wait().unwrap().signal(), Some(signal.as_raw()));
        wait_until(started, || process(&pid).is_none());
    }
}

#[test]
fn a_command_does_not_outlive_its_lock_when_the_process_that_started_it_is_killed() {
    let cluster = FakeCluster::start(Mood::Good);
    let script = "echo $$; exec sleep 600";
    let (mut holder, pid) = start(&cluster, &[], &["lock", "l", "--", "sh", "-c", script]);
    let (_, parent) = process(&pid).unwrap();
    assert_ne!(parent, Pid::from_child(&holder));
    kill_process(parent, Signal::KILL).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(137));
    assert_eq!(process(&pid), None, "it works on without the lock");
}

/// Root without the permission to signal processes of other users.
const WITHOUT_KILL: [&str; 3] = ["setpriv", "--bounding-set=-kill", "--inh-caps=-kill"];

#[test]
#[ignore = "needs root"]
fn a_lock_is_held_as_long_as_a_command_runs_that_cannot_be_signalled() {
    // As with a command that sudo runs: another user's, which raft-ctl may not signal.
    let other = "setpriv --reuid 65534 --clear-groups sh -c 'echo $$; exec sleep 600'";
    let possible = ["--reuid", "65534", "--clear-groups", "true"];
    let possible = Command::new(WITHOUT_KILL[0]).args(&WITHOUT_KILL[1..]).args(possible).status();
    assert!(possible.is_ok_and(|status| status.success()), "this test needs root");
    let cluster = FakeCluster::start(Mood::Good);
    let script = format!("{other} & wait");
    let (mut holder, pid) =
        start(&cluster, &WITHOUT_KILL, &["lock", "l", "--", "sh", "-c", &script]);
    let (_, shell) = process(&pid).unwrap();
    kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
    wait_until("the shell to end", || process(&shell.to_string()).is_none());
    let queue = cluster.out("scan l/ --keys-only");
    assert!(queue.starts_with("\"l/lock-"), "the lock was given back: {queue}");
    assert!(holder.try_wait().unwrap().is_none());
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(143));
    assert_eq!(cluster.out("scan l/ --keys-only"), "");
}

#[test]
fn a_holder_that_ignores_the_end_of_its_terminal_goes_on() {
    let cluster = FakeCluster::start(Mood::Good);
    // If the signal had an effect, the command would be terminated well within its second.
    let script = "echo begun; sleep 1; exit 7";
    let arguments = ["lock", "l", "--", "sh", "-c", script];
    for (by, code) in [(&["nohup"][..], 7), (&[], 143)] {
        let (mut holder, _) = start(&cluster, by, &arguments);
        kill_process(Pid::from_child(&holder), Signal::HUP).unwrap();
        assert_eq!(holder.wait().unwrap().code(), Some(code), "{by:?}");
    }
}

#[test]
fn the_end_of_a_command_is_seen_where_the_caller_ignores_those_of_its_children() {
    let cluster = FakeCluster::start(Mood::Good);
    for key in ["first", "second", "third"] {
        cluster.run(&["put", key, ""]).exits(0);
    }
    let script = "test $RAFT_KEY != third || exit 9";
    for (arguments, code) in [
        (["lock", "l", "--", "sh", "-c", "exit 7"], 7),
        (["watch", "--since=2", "--", "sh", "-c", script], 9),
    ] {
        let (mut process, _) = start(&cluster, &["env", "--ignore-signal=CHLD"], &arguments);
        assert_eq!(process.wait().unwrap().code(), Some(code), "{arguments:?}");
    }
}

/// Runs a shell script on a terminal of its own, and returns the other end of the terminal.
fn on_own_terminal(cluster: &FakeCluster, script: &str) -> (Child, File) {
    let (terminal, end) = open_terminal();
    let raft_ctl = format!("{PROGRAM} -e {}", cluster.endpoint());
    let process = interruptible("setsid")
        .args(["--ctty", "sh", "-c", &script.replace("RAFT_CTL", &raft_ctl)])
        .stdin(end.try_clone().unwrap())
        .stdout(end.try_clone().unwrap())
        .stderr(end)
        .spawn()
        .unwrap();
    (process, terminal)
}

/// Reads from a terminal until this text appears.
#[track_caller]
fn read_until(terminal: &mut File, text: &str) {
    let mut shown = Vec::new();
    while !String::from_utf8_lossy(&shown).contains(text) {
        let patience = Timespec { tv_sec: 60, tv_nsec: 0 };
        let ready = poll(&mut [PollFd::new(&*terminal, PollFlags::IN)], Some(&patience)).unwrap();
        let mut buffer = [0; 1024];
        let length = if ready > 0 { terminal.read(&mut buffer).unwrap_or(0) } else { 0 };
        assert!(length > 0, "{text:?} doesn't come: {:?}", String::from_utf8_lossy(&shown));
        shown.extend(&buffer[..length]);
    }
}

#[test]
fn a_command_can_ask_on_the_terminal_whatever_its_standard_input_is() {
    let cluster = FakeCluster::start(Mood::Good);
    let ask = "printf \"name? \"; read name < /dev/tty; echo \"hello $name\"";
    let script = format!("echo input | RAFT_CTL lock l -- sh -c '{ask}' | cat; echo \"over\"");
    let (mut process, mut terminal) = on_own_terminal(&cluster, &script);
    read_until(&mut terminal, "name? ");
    terminal.write_all(b"ann\n").unwrap();
    read_until(&mut terminal, "hello ann");
    assert_eq!(process.wait().unwrap().code(), Some(0));

    let script = format!("exec RAFT_CTL lock l -- sh -c '{ask}' < /dev/null");
    let (mut process, mut terminal) = on_own_terminal(&cluster, &script);
    read_until(&mut terminal, "name? ");
    terminal.write_all(b"\x03").unwrap();
    assert_eq!(process.wait().unwrap().code(), Some(130), "Ctrl-C ends it");
    assert_eq!(cluster.out("scan l/ --keys-only"), "", "the lock is given back");
}
